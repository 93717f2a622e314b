"""A cluster of three members, and the programs beside it. The network is the test's own, so ports are fixed."""

import contextlib
import os
import pathlib
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator

from clusters import ETCD, OURS, REFERENCE, WORK, Cluster, eventually, run

__all__ = ["ETCD", "OPENER", "OURS", "PROGRAMS", "WORK", "Cluster", "Lab", "eventually", "http", "in_lab", "run"]

PROGRAMS = REFERENCE.parent / "programs"
PROXY = "127.0.0.1:23790"
# The API server makes its own certificate.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl._create_unverified_context()))


def http(url: str, method: str = "GET", body: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
    """Returns status and content, with status 0 if there is no answer."""
    try:
        with OPENER.open(urllib.request.Request(url, body, headers or {}, method=method), timeout=20) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except OSError as error:
        return 0, str(error).encode()


class Lab:
    """The processes and files of one test."""

    def __init__(self, name: str) -> None:
        self.folder = WORK / name
        self.folder.mkdir()
        self.cluster = Cluster(f"{name}/member", 3)
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.flags: tuple[str, ...] = ()

    def start_cluster(self, *flags: str, has_proxy: bool = False) -> list[str]:
        """Returns the endpoints for programs."""
        self.flags = flags
        self.cluster.start([OURS], *flags)
        if not has_proxy:
            return [f"http://{client}" for client in self.cluster.clients]
        members = ",".join(self.cluster.clients)
        self.start("proxy", OURS, "grpc-proxy", "start", f"--endpoints={members}", f"--listen-addr={PROXY}", "--shared-watch-streams-min=0")
        eventually("the proxy is healthy", lambda: http(f"http://{PROXY}/health")[0] == 200)
        return [f"http://{PROXY}"]

    def start(self, name: str, *command: str | pathlib.Path) -> subprocess.Popen[bytes]:
        with open(self.folder / f"{name}.log", "wb") as log:
            environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder)}
            self.programs[name] = subprocess.Popen(command, cwd=self.folder, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log)
        return self.programs[name]

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    @contextlib.contextmanager
    def without_leader(self) -> Iterator[None]:
        """Kills the leader, waits for the next one, and starts it again afterwards. No program may exit meanwhile."""
        statuses = self.cluster.statuses()
        leader = [status["header"]["member_id"] == status["leader"] for status in statuses].index(True)
        self.cluster.stop("kill", members=[leader])
        eventually("the others have a leader", self.cluster.serves)
        yield
        self.cluster.start([OURS], *self.flags, members=[leader])
        exited = [name for name, process in self.programs.items() if process.poll() is not None]
        assert not exited, f"{exited} have exited"

    def close(self) -> None:
        for process in self.programs.values():
            process.kill()
            process.wait()
        self.cluster.remove()


def in_lab(test: Callable[..., None], **arguments: object) -> Callable[[], None]:
    """Returns a function that calls `test` with a new lab, and prints the logs of its programs if it fails."""
    def call() -> None:
        with contextlib.closing(Lab("lab")) as lab:
            try:
                test(lab, **arguments)
            except Exception:
                print(*(f"--- {program}\n{lab.log(program)[-1500:]}" for program in lab.programs), sep="\n")
                raise
    return call
