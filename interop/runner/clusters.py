"""Clusters of etcd and of ours: $BIN is the directory of the reference's binaries, $SERVER our binary, $WORK a directory of the suite's own.

As a program, it starts one member that logs to $1, and runs the command from $2 on with its $ENDPOINT and two free $PORTS.
"""

import atexit
import base64
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from typing import Any

REFERENCE, OURS = pathlib.Path(os.environ["BIN"]).absolute(), pathlib.Path(os.environ["SERVER"]).absolute()
WORK = pathlib.Path(os.environ["WORK"]).absolute()
ETCD = [REFERENCE / "etcd"]
UTL = [OURS, "utl"]
TIMEOUT = 30
OURS_ONLY: list[Callable[[], None]] = []

# So that a suite that runs out of time ends its servers, too.
signal.signal(signal.SIGTERM, lambda *_: sys.exit("out of time"))


def ports(count):
    held = [socket.socket() for _ in range(count)]
    for each in held:
        each.bind(("127.0.0.1", 0))
    return [each.getsockname()[1] for each in held]


def run(*command, stdin=None):
    done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def eventually(what, condition, timeout=TIMEOUT, interval=0.05):
    """Returns what `condition` does as soon as that is true."""
    until = time.monotonic() + timeout
    while not (found := condition()):
        assert time.monotonic() < until, f"not within {timeout} s: {what}"
        time.sleep(interval)
    return found


class Cluster:
    """Members of one cluster. Their data is removed with the last use of it: see `remove`."""

    def __init__(self, name, size, member_names=None):
        numbers = ports(2 * size)
        self.size = size
        self.clients = [f"127.0.0.1:{port}" for port in numbers[:size]]
        self.peers = [f"http://127.0.0.1:{port}" for port in numbers[size:]]
        self.dirs = [WORK / f"{name}-{member}" for member in range(size)]
        self.member_names = member_names or {}
        self.initial = ",".join(f"{self.member_name(member)}={url}" for member, url in enumerate(self.peers))
        self.processes = {}

    def member_name(self, member: int) -> str:
        return str(self.member_names.get(member, f"m{member}"))

    def formed(self, member):
        """Leaves out an empty `initial`, which discovery does not allow."""
        initial = [f"--initial-cluster={self.initial}"] if self.initial else []
        return [f"--name={self.member_name(member)}", f"--data-dir={self.dirs[member]}", *initial,
                f"--initial-advertise-peer-urls={self.peers[member]}"]

    def name_first(self, count: int) -> None:
        """Limits --initial-cluster to the first members, because the others join later."""
        self.initial = ",".join(f"{self.member_name(member)}={self.peers[member]}" for member in range(count))

    def add_learner(self, member: int) -> None:
        """Adds the next member without starting it. A cluster refuses that in its first seconds."""
        add = ["member", "add", self.member_name(member), "--learner", f"--peer-urls={self.peers[member]}"]
        eventually("the learner is added", lambda: self.succeeds(*add, members=[0]), interval=0.5)
        self.name_first(member + 1)

    def restore(self, tool, snapshot, options):
        for member in range(self.size):
            run(*tool, "snapshot", "restore", snapshot, *self.formed(member), *options)

    def log(self, member):
        return pathlib.Path(f"{self.dirs[member]}.log")

    def launch(self, server, *options, member=0):
        """Starts one member, and does not wait."""
        client, peer = f"http://{self.clients[member]}", self.peers[member]
        urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
        command = [*server, *self.formed(member), *urls, *options]
        with open(self.log(member), "ab") as log:
            process = subprocess.Popen(list(map(str, command)), stdout=log, stderr=log)
        atexit.register(process.kill)
        self.processes[member] = process

    def start(self, server, *options, members=None):
        """Starts members, all by default, and waits until those that run serve."""
        for member in range(self.size) if members is None else members:
            self.launch(server, *options, member=member)
        eventually(f"{self.dirs[0]} serves: see its log", self.serves)

    def check_processes(self) -> None:
        for member, process in self.processes.items():
            assert process.poll() is None, f"it has ended with status {process.returncode}: {self.log(member).read_text()[-2000:]}"

    def serves(self):
        self.check_processes()
        return self.succeeds("endpoint", "health")

    def wait_for_http(self, path: str) -> None:
        """Waits until a GET of `path` succeeds on all members that run. Needs no etcdctl."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def responds() -> bool:
            self.check_processes()
            try:
                for member in self.processes:
                    opener.open(f"http://{self.clients[member]}{path}", timeout=1).close()
            except OSError:
                return False
            return True
        eventually(f"{self.dirs[0]} serves {path}: see its log", responds)

    def stop(self, how="terminate", members=None):
        """Ends members, all that run by default."""
        stopped = [self.processes.pop(member) for member in list(self.processes) if members is None or member in members]
        for process in stopped:
            getattr(process, how)()
        for process in stopped:
            process.wait(TIMEOUT)

    def remove(self):
        """Ends all members and removes their data. Their logs stay."""
        self.stop("kill")
        for path in self.dirs:
            shutil.rmtree(path, ignore_errors=True)

    def command(self, *arguments, members=None):
        """The command line of a client of these members, of all that run by default."""
        endpoints = ",".join(self.clients[member] for member in (members or sorted(self.processes)))
        return list(map(str, [REFERENCE / "etcdctl", f"--endpoints={endpoints}", *arguments]))

    def ctl(self, *arguments, **options):
        return run(*self.command(*arguments, **options))

    def succeeds(self, *arguments, **options):
        return subprocess.run(self.command(*arguments, **options), capture_output=True, check=False).returncode == 0

    def refused(self, *arguments, members=None):
        """Returns the error of a command that has to fail."""
        done = subprocess.run(self.command(*arguments, members=members), capture_output=True, text=True, check=False)
        assert done.returncode != 0, f"{arguments} was not refused: {done.stdout}"
        return done.stderr

    def statuses(self, members: list[int] | None = None) -> list[Any]:
        """Returns what `endpoint status` reports for these members, for all that run by default."""
        return [answer["Status"] for answer in json.loads(self.ctl("endpoint", "status", "-w", "json", members=members))]

    def hashes(self, *options):
        """The one hash of all members, once they agree on the revision."""
        def agreed():
            answers = [answer["HashKV"] for answer in json.loads(self.ctl("endpoint", "hashkv", "-w", "json", *options))]
            found = {(answer["hash"], answer.get("compact_revision", 0), answer["header"]["revision"]) for answer in answers}
            return found.pop() if len(found) == 1 else None
        return eventually("members have the same hash", agreed)


def page(cluster: Cluster, path: str, body: str | None = None, method: str | None = None, member: int | None = None) -> str:
    address = cluster.clients[min(cluster.processes) if member is None else member]
    request = urllib.request.Request(f"http://{address}{path}", None if body is None else body.encode(), method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return str(response.read(), "utf-8")


def metric(cluster: Cluster, name: str, member: int = 0) -> float:
    return float(re.findall(rf"^{re.escape(name)} (\S+)", page(cluster, "/metrics", member=member), re.MULTILINE)[0])


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def ours_only(test: Callable[[], None]) -> Callable[[], None]:
    """Marks a test that etcd fails."""
    OURS_ONLY.append(test)
    return test


def fill(cluster):
    """Some of everything. Returns a lease."""
    for number in range(40):
        cluster.ctl("put", f"key{number % 15}", f"value {number}")
    cluster.ctl("del", "key3")
    cluster.ctl("compact", "20")
    lease = cluster.ctl("lease", "grant", "9000").split()[1]
    cluster.ctl("put", "leased", "value", f"--lease={lease}")
    return lease


def with_member(log: str, *command: str) -> int:
    """Returns the exit status of `command`. Fails if the member exits before it."""
    cluster = Cluster("interop", 1, {0: "interop"})
    pathlib.Path(log).write_bytes(b"")
    cluster.log(0).symlink_to(pathlib.Path(log).absolute())
    (WORK / "interop-backup").mkdir()
    cluster.launch([OURS], f"--backup-url={WORK}/interop-backup", "--log-level=warn")
    cluster.wait_for_http("/health")
    variables = {"ENDPOINT": cluster.clients[0], "PORTS": " ".join(map(str, ports(2)))}
    # On SIGTERM, `subprocess.call` would kill the command before it has cleaned up.
    status = subprocess.Popen(command, env=os.environ | variables).wait()
    cluster.check_processes()
    cluster.stop("kill")
    return status


if __name__ == "__main__":
    sys.exit(with_member(*sys.argv[1:]))
