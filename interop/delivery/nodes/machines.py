"""Machines on the network of `isolate`, and the commands of the manual that run on them."""

import os
import pathlib
import subprocess
import time

from clusters import REFERENCE, WORK, eventually, run

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PROGRAMS = REFERENCE.resolve().parent / "nodes"
PACKAGES = pathlib.Path(os.environ.get("PACKAGES", PROGRAMS / "package"))
# For one step, on a busy machine.
TIMEOUT = 420
STARTED = time.monotonic()


def package(pattern: str) -> pathlib.Path:
    [found] = PACKAGES.glob(pattern)
    return found


def step(text: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {text}", flush=True)


class Shell:
    """Runs Bash scripts behind the command `enter`."""

    def __init__(self, *enter: str) -> None:
        self.enter = list(enter)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        command = [*self.enter, "bash", "-euo", "pipefail", "-c", script]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", timeout=TIMEOUT, check=False)

    def sh(self, script: str) -> str:
        done = self.attempt(script)
        assert done.returncode == 0, f"status {done.returncode} of:\n{script}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout

    def refuses(self, script: str, reason: str) -> None:
        done = self.attempt(script)
        assert done.returncode != 0 and reason in done.stderr, done

    def wait_for(self, script: str) -> None:
        eventually(script, lambda: self.attempt(script).returncode == 0, TIMEOUT, 2)


class Machine(Shell):
    """Has the address 10.0.0.NUMBER, and cgroups and a directory of its own."""

    def __init__(self, number: int) -> None:
        super().__init__()
        assert os.path.exists("/sys/class/net/lan/bridge") and not os.access("/", os.W_OK), f"run this below {HERE}/isolate"
        self.number, self.name, self.address = number, f"node{number}", f"10.0.0.{number}"
        self.files = WORK / self.name
        self.files.mkdir()
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", self.name, "up", "master", "lan", "type", "veth", "peer", "eth0", "netns", self.name)
        for command in ["link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0", "route add default dev eth0"]:
            run("ip", "-netns", self.name, *command.split())
        pathlib.Path("/sys/fs/cgroup/cpuset/cgroup.clone_children").write_text("1")
        for hierarchy in pathlib.Path("/sys/fs/cgroup").iterdir():
            (hierarchy / self.name).mkdir()

    def launch(self, environment: list[str], *command: object) -> None:
        """Runs `command`, whose child is the machine's process 1."""
        join = f'for group in /sys/fs/cgroup/*/{self.name}; do echo $$ >"$group/cgroup.procs"; done; exec "$@"'
        words = ["sh", "-ec", join, "sh", "nsenter", f"--net=/run/netns/{self.name}", "env", "-i", *environment, *map(str, command)]
        with open(WORK / f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        first = eventually(f"{self.name} boots", self.first_process)
        self.enter = ["nsenter", f"--target={first}", "--all", "env", "-i", *environment]

    def first_process(self) -> str:
        found = subprocess.run(["pgrep", "--parent", str(self.process.pid), "--exact", "bash|systemd"], capture_output=True, text=True, check=False)
        return found.stdout.strip()
