"""What a reader of the manual has: a shell into which blocks are pasted, `quorate`, Go, and Python with its clients."""

import os
import pathlib
import re
import subprocess

import manual
from clusters import ETCD, OURS, REFERENCE, WORK, Cluster, eventually

ROOT = pathlib.Path(__file__).resolve().parents[3]
SERVERS = {"quorate": OURS, "etcd": ETCD[0]}
VENV = REFERENCE.parent / "venv"

# The runner imports this module before it gives each test another $HOME, and passes these variables on.
for variable in ("GOCACHE", "GOMODCACHE"):
    os.environ[variable] = os.environ.get(variable) or subprocess.getoutput(f"go env {variable}")


def blocks(suite):
    if not (WORK / "quorate").exists():
        (WORK / "quorate").symlink_to(OURS)
        os.environ["PATH"] = f"{WORK}:{os.environ['PATH']}"
    return manual.blocks(suite)


def serve(server):
    cluster = Cluster("member", 1)
    cluster.start([SERVERS[server]])
    os.environ["ETCDCTL_ENDPOINTS"] = f"http://{cluster.clients[0]}"


def use_cached_packages():
    """Lets `go get` and `pip install` work without a network, from what the prerequisites have fetched."""
    (packages,) = VENV.glob("lib/*/site-packages")
    os.environ.update(
        GOPROXY=f"file://{os.environ['GOMODCACHE']}/cache/download",
        GOSUMDB="off",
        CGO_ENABLED="0",
        # The settings of the prerequisites, whose compiled packages are cached. Without symbols, Go links faster.
        GOFLAGS="-buildvcs=false -trimpath -ldflags=-s",
        PIP_NO_INDEX="1",
        PYTHONPATH=str(packages),
    )


def wait_for_text(path: pathlib.Path, pattern: str) -> None:
    """Waits for the output of a background job, which may not have created its file yet."""
    eventually(f"{path} has {pattern}", lambda: path.exists() and re.search(pattern, path.read_text(), re.DOTALL))


class Process:
    """Its children end with the namespace of the test."""

    def __init__(self, name, *command):
        self.log = WORK / f"{name}.log"
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True, start_new_session=True)

    def prints(self, pattern, since=0, timeout=30):
        return eventually(f"{self.log.name} has {pattern}", lambda: re.search(pattern, self.log.read_text()[since:]), timeout)

    def type(self, text):
        """Returns where the output of this input begins."""
        since = len(self.log.read_text())
        self.process.stdin.write(text)
        self.process.stdin.flush()
        return since


class Shell(Process):
    """One shell for many blocks, which keeps their variables and jobs."""

    def __init__(self, name):
        super().__init__(name, "bash", "-uo", "pipefail")
        self.type("trap 'echo \"[status $?]\"' ERR\n")

    def paste(self, commands, expected="", statuses=()):
        """Returns the output. `statuses` are those of the commands that have to fail."""
        since = self.type(f"{{\n{commands}\n}} </dev/null\necho '[done]'\n")
        output = self.prints(r"(?s)(.*)\[done\]\n", since, timeout=120)[1]
        # Clients log their retries, which a busy machine causes.
        output = re.sub(r'(?m)^\{"level":"warn".*\n', "", output)
        failed = tuple(map(int, re.findall(r"\[status (\d+)\]", output)))
        assert failed == tuple(statuses) and re.search(expected, output, re.DOTALL), f"{commands}printed, instead of {expected}:\n{output}"
        return output
