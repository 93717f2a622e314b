"""Measures what an operation costs, and notes that at its side. Times are in seconds, and sizes in bytes."""

import contextlib
import os
import pathlib
import signal
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from programs import Word
from results import Quantity
from servers import COMMIT_SECONDS, Process, Side

GNU_TIME = pathlib.Path("/usr/bin/time")
TOOL_SECONDS_MAX = 120
SETTLE_STEP_SECONDS = 0.25
SETTLE_SECONDS_MAX = 15


def cpu(*processes: Process) -> float:
    """Returns the CPU time of all threads, also of those that have ended."""
    # The clock that clock_getcpuclockid(3) returns on Linux. /proc has only ticks of 10 ms.
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)


def _proc_field(process: Process, file: str, name: str) -> int:
    lines = pathlib.Path(f"/proc/{process.pid}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def peak_memory(process: Process) -> int:
    return _proc_field(process, "status", "VmHWM") * 1024


def written_bytes(process: Process) -> int:
    """Returns what the process has caused to be written to block devices."""
    return _proc_field(process, "io", "write_bytes")


def disk_space(directory: pathlib.Path) -> int:
    return sum(path.lstat().st_blocks * 512 for path in [directory, *directory.rglob("*")])


def settle(side: Side) -> None:
    """Waits until the servers are nearly idle."""
    idle_max = 0.008 if len(side.observed) == 1 else 0.02
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while time.monotonic() < deadline:
        before = cpu(*side.observed)
        time.sleep(SETTLE_STEP_SECONDS)
        if cpu(*side.observed) - before < idle_max:
            return


def calibrate(side: Side) -> None:
    """Waits for the end of a fixture's work, and measures the cost of idling."""
    time.sleep(0.6)
    settle(side)
    before = cpu(*side.observed)
    time.sleep(0.5)
    # More than this is work that is left over.
    side.idle_rate = min(0.008, (cpu(*side.observed) - before) / 0.5)


@contextlib.contextmanager
def timed(side: Side, operations: int = 1, *, writes: bool = False) -> Iterator[None]:
    """Notes the servers' CPU time for each operation of the block. Writes include their delayed commit, less the cost of idling meanwhile."""
    before = cpu(*side.observed)
    yield
    if writes:
        with side.waiting():
            time.sleep(COMMIT_SECONDS)
            settle(side)
            after = cpu(*side.observed) - side.idle_rate * (COMMIT_SECONDS + SETTLE_STEP_SECONDS)
    else:
        after = cpu(*side.observed)
    side.note(Quantity.CPU, (after - before) / operations)


def repeat(side: Side, count: int, operation: Callable[[int], object], *, writes: bool = False) -> None:
    with timed(side, count, writes=writes):
        for number in range(count):
            operation(number)


def calls(side: Side, method: str, requests: Sequence[bytes], *, writes: bool = False) -> None:
    """Measures unary calls, one at a time."""
    with timed(side, len(requests), writes=writes):
        side.grpc.calls(method, requests)


class Command(NamedTuple):
    words: Sequence[Word]
    stdin: bytes = b""
    statuses: Collection[int] = (0,)
    # Whether the next command waits until the servers are idle.
    settles: bool = False


def tools(side: Side, commands: Sequence[Command], operations: float = 1, *, with_server: bool = False) -> None:
    """Notes the CPU time of the commands for each of the operations that they amount to, and the highest peak of memory."""
    before = cpu(*side.observed) if with_server else 0
    used, peaks = zip(*(_run_tool(side, command) for command in commands), strict=True)
    total = sum(used)
    if with_server:
        settle(side)
        total += cpu(*side.observed) - before
    side.note(Quantity.CPU, total / operations)
    side.note(Quantity.MEMORY, max(peaks))


def tool(side: Side, words: Sequence[Word], *, count: int = 1, stdin: bytes = b"", with_server: bool = False) -> None:
    """Notes the cost of one command, as the mean of `count` runs."""
    tools(side, [Command(words, stdin)] * count, count, with_server=with_server)


def _run_tool(side: Side, command: Command) -> tuple[float, int]:
    """Returns the CPU time and the peak of memory. The peak of a direct child would include the memory of this process."""
    peak = side.folder / "peak"
    process = side.spawn(GNU_TIME, "--format=%M", f"--output={peak}", *command.words, stdin=command.stdin)
    timeout = threading.Timer(TOOL_SECONDS_MAX, os.killpg, [process.pid, signal.SIGKILL])
    timeout.start()
    try:
        _, status, usage = os.wait4(process.pid, 0)
    finally:
        timeout.cancel()
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode not in command.statuses:
        raise process.failure(f"has exited with status {process.returncode}")
    if command.settles:
        settle(side)
    return usage.ru_utime + usage.ru_stime, int(peak.read_text().split()[-1]) * 1024


def running_tool(side: Side, process: Process, is_done: Callable[[], bool]) -> None:
    """Notes the CPU time of a command that does not end by itself, and kills it."""
    deadline = time.monotonic() + TOOL_SECONDS_MAX
    while not is_done():
        process.ensure_running()
        if time.monotonic() > deadline:
            raise process.failure(f"has not done its work within {TOOL_SECONDS_MAX} s")
        time.sleep(0.1)
    side.note(Quantity.CPU, cpu(process))
    process.kill_group()
