"""The services of one test's compose file, on the engine of `with-docker`."""

import atexit
import json
import os
import subprocess
import urllib.error
import urllib.request
from typing import Any

from clusters import REFERENCE, WORK, eventually, run

assert os.environ.get("DOCKER_HOST") == "unix:///run/suite-docker.sock", "run below with-docker"

QUORATE = "quorate:tested"
ETCD = "etcd:3.5"
SCRIPTS = "/opt/bitnami/scripts/etcd"
OPEN = {"ALLOW_NONE_AUTHENTICATION": "yes"}
PROJECT = WORK.name.replace(".", "-")
TIMEOUT = 120
DEFINITIONS: dict[str, dict[str, Any]] = {}


def attempt(*command: object) -> subprocess.CompletedProcess[str]:
    words = [str(word) for word in command]
    return subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def compose(*arguments: str) -> None:
    volumes: dict[str, object] = {f"{name}_data": {} for name in DEFINITIONS}
    file = WORK / "compose.json"
    content = json.dumps({"services": DEFINITIONS, "volumes": volumes})
    file.write_text(content.replace("$", "$$"))
    run("docker-compose", "--project-name", PROJECT, "--file", file, *arguments)


@atexit.register
def remove_all() -> None:
    for name, definition in DEFINITIONS.items():
        log = attempt("docker", "logs", definition["container_name"]).stdout
        (WORK / f"{name}.log").write_text(log)
    if DEFINITIONS:
        compose("down", "--volumes", "--timeout=0")


class Service:
    """Has a named volume at /bitnami/etcd, and `mounts`. `keys` are those of a compose file."""

    def __init__(
        self, environment: dict[str, str], *mounts: str, name: str = "etcd", **keys: Any
    ) -> None:
        self.name = name
        self.container = f"{PROJECT}-{name}"
        # Flags for `ctl`.
        self.credentials: list[str] = []
        volumes = [f"{name}_data:/bitnami/etcd", *mounts]
        DEFINITIONS[name] = {
            "container_name": self.container, "environment": environment, "volumes": volumes,
            "image": QUORATE, "stop_grace_period": f"{TIMEOUT}s", **keys,
        }

    def launch(self, image: str = QUORATE) -> None:
        """Replaces the container, and does not wait."""
        DEFINITIONS[self.name]["image"] = image
        compose("up", "--detach", "--force-recreate", self.name)

    def start(self, image: str = QUORATE) -> None:
        self.launch(image)
        self.wait_until_serving()

    def wait_until_serving(self) -> None:
        def serves() -> bool:
            assert self.inspect(".State.Running") == "true", self.log()
            return self.try_ctl("get", "any").returncode == 0
        eventually(f"{self.name} serves", serves, TIMEOUT, 0.2)

    def wait_until_healthy(self) -> None:
        eventually("healthy", lambda: self.inspect(".State.Health.Status") == "healthy", TIMEOUT)

    def refuses(self, *texts: str) -> None:
        self.launch()
        eventually("the exit", lambda: self.inspect(".State.Running") == "false", TIMEOUT)
        log = self.log()
        assert self.inspect(".State.ExitCode") != "0" and all(text in log for text in texts), log

    def inspect(self, path: str) -> str:
        return str(run("docker", "inspect", "--format={{" + path + "}}", self.container)).strip()

    def log(self) -> str:
        return attempt("docker", "logs", self.container).stdout

    def exec(self, *command: str) -> str:
        return str(run("docker", "exec", self.container, *command)).strip()

    def address(self) -> str:
        [network] = json.loads(self.inspect("json .NetworkSettings.Networks")).values()
        assert network["IPAddress"], self.log()
        return f"{network['IPAddress']}:2379"

    def try_ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs etcd's own client outside the container."""
        flags = [f"--endpoints={self.address()}", "--dial-timeout=30s", "--command-timeout=30s"]
        return attempt(REFERENCE / "etcdctl", *flags, *self.credentials, *arguments)

    def ctl(self, *arguments: str) -> str:
        done = self.try_ctl(*arguments)
        assert done.returncode == 0, done
        return done.stdout.strip()

    def keys(self) -> list[str]:
        return self.ctl("get", "", "--prefix", "--keys-only").split()

    def http(self, path: str, body: str | None = None) -> tuple[int, str]:
        data = None if body is None else body.encode()
        try:
            response = urllib.request.urlopen(f"http://{self.address()}{path}", data, TIMEOUT)
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        return response.status, response.read().decode()
