"""Starts commands and the server of a suite, each in a process group that is stopped afterwards."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator

STOP_SECONDS = 10
START_SECONDS = 20


class Failure(Exception):
    """A command or a server has failed. The text ends with the last lines of its log."""

    def __init__(self, reason: str, log: pathlib.Path) -> None:
        lines = log.read_text(errors="replace").splitlines()[-40:]
        super().__init__("\n        ".join([reason, *lines]))


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as held:
        return [held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextlib.contextmanager
def started(command: list[str], variables: dict[str, str], log: pathlib.Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command in a process group of its own, which ends with the block."""
    with log.open("wb") as output:
        process = subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            stop_group(process)
        process.wait()


def stop_group(leader: subprocess.Popen[bytes]) -> None:
    """Gives all processes of the group time to stop their own children. Raises ProcessLookupError when none is left."""
    deadline = time.monotonic() + STOP_SECONDS
    try:
        os.killpg(leader.pid, signal.SIGTERM)
        while time.monotonic() < deadline:
            # An exited leader stays in its group until its status is read.
            leader.poll()
            os.killpg(leader.pid, 0)
            time.sleep(0.02)
    finally:
        os.killpg(leader.pid, signal.SIGKILL)


def shell(name: str, script: str, limit: int, variables: dict[str, str], log: pathlib.Path) -> None:
    """Raises Failure unless the script succeeds within `limit` seconds."""
    with started(["bash", "-euo", "pipefail", "-c", script], variables, log) as process:
        try:
            status = process.wait(limit)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} did not finish within {limit} s", log) from None
    if status != 0:
        raise Failure(f"{name} exited with status {status}", log)


@contextlib.contextmanager
def server(binary: str, work: pathlib.Path, log: pathlib.Path) -> Iterator[str]:
    """Yields the endpoint of a fresh member. Raises Failure if it does not start, or exits during the block."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    (work / "data-backup").mkdir()
    command = [
        binary, "--name=interop", f"--data-dir={work}/data", f"--backup-url={work}/data-backup", "--log-level=warn",
        f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=interop={peer}",
    ]
    with started(command, {}, log) as process:
        deadline = time.monotonic() + START_SECONDS
        while not is_healthy(client):
            if process.poll() is not None or time.monotonic() > deadline:
                raise Failure("the server does not serve", log)
            time.sleep(0.05)
        try:
            yield client.removeprefix("http://")
        finally:
            if process.poll() is not None:
                raise Failure(f"the server exited with status {process.returncode}", log)


def is_healthy(url: str) -> bool:
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/health", timeout=1).close()
    except OSError:
        return False
    return True
