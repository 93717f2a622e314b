#!/usr/bin/env python3
"""A snapshot of 8 GB in 2,000,000 keys is restored, and converted by the first start, in less than 500 MB of
memory. $BIN is the directory of the reference's binaries, $SERVER our binary, $WORK a directory of the suite's own on a disk with 30 GB free,
and $LAB the binary of crates/lab.
"""

import os
import pathlib
import re
import subprocess
import time

from clusters import OURS, UTL, WORK, Cluster, eventually, run

KEYS = int(os.environ.get("KEYS", 2_000_000))
VALUE_BYTES = 3_900
MEMORY_MAX = 500e6


def peak(process):
    """The most memory that a process has had, without pages of files."""
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return 1024 * int(re.search(r"VmHWM:\s+(\d+) kB", status)[1])


def judge(what, size, seconds, memory):
    print(f"{what}: {size / 1e6:.0f} MB in {seconds:.1f} s, {size / seconds / 1e6:.0f} MB/s, {memory / 1e6:.0f} MB of memory", flush=True)
    return memory <= MEMORY_MAX


def main():
    snapshot = WORK / "large.snapshot"
    run(os.environ["LAB"], "snapshot", "--file", snapshot, "--keys", KEYS, "--value-bytes", VALUE_BYTES)
    size = snapshot.stat().st_size
    cluster = Cluster("large", 1)

    started = time.monotonic()
    command = [*UTL, "snapshot", "restore", snapshot, "--skip-hash-check", *cluster.formed(0)]
    restore = subprocess.Popen(list(map(str, command)), stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(restore.pid, 0)
    assert status == 0, "the restore failed"
    is_good = judge("restore", size, time.monotonic() - started, usage.ru_maxrss * 1024)
    snapshot.unlink()

    started = time.monotonic()
    cluster.launch([OURS])
    process = cluster.processes[0]
    is_ready = lambda: "ready to serve client requests" in cluster.log(0).read_text()
    eventually("it serves or exits", lambda: is_ready() or process.poll() is not None, timeout=600)
    assert process.poll() is None, cluster.log(0).read_text()[-2000:]
    is_good &= judge("conversion and start", size, time.monotonic() - started, peak(process))
    assert cluster.ctl("get", "", "--prefix", "--count-only", "-w", "fields").split()[-1] == str(KEYS)
    print(f"serving: {peak(cluster.processes[0]) / 1e6:.0f} MB of memory at most so far")
    cluster.remove()
    assert is_good, "too much memory"


main()
