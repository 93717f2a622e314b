"""Starts commands, each in a process group that is stopped afterwards."""

import contextlib
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence

STOP_SECONDS = 10


class Failure(Exception):
    """A command has failed. The text ends with the last lines of its log."""

    def __init__(self, reason: str, log: pathlib.Path) -> None:
        lines = log.read_text(errors="replace").splitlines()[-40:]
        super().__init__("\n        ".join([reason, *lines]))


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


def shell(name: str, script: str, limit: int, variables: dict[str, str], log: pathlib.Path, wrapper: Sequence[str] = ()) -> None:
    """Raises Failure unless the script succeeds within `limit` seconds."""
    with started([*wrapper, "bash", "-euo", "pipefail", "-c", script], variables, log) as process:
        try:
            status = process.wait(limit)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} did not finish within {limit} s", log) from None
    if status != 0:
        raise Failure(f"{name} exited with status {status}", log)
