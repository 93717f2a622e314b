"""Measures arbiters, replicas and promotions. Run it on an idle machine. $SCALE, 1 by default, multiplies sizes, rates and times.

All members and the relay share the machine's CPUs and disk, which distant members would not.
"""

import json
import os
import pathlib
import re
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import OURS, eventually, metric, run
from history import attempt
from layouts import ARBITER, EAST, REPLICAS, TIMEOUT, VOTERS, three_sites, two_regions

SCALE = float(os.environ.get("SCALE", "1"))
OBJECTS, RATE = int(1_000_000 * SCALE), max(50, int(5000 * SCALE))
SECONDS, ROUNDS = max(2, int(10 * SCALE)), max(1, int(5 * SCALE))
QUOTA = f"--quota-backend-bytes={10**9 + OBJECTS * 8000}"
COPY_TIMEOUT = 1800


def bench(cluster, *arguments):
    return json.loads(run(OURS, "bench", *arguments, f"--endpoints={cluster.clients[0]}", "--keep", "-w", "json"))["operations"][0]


def puts(cluster, rate, seconds=SECONDS):
    return bench(cluster, "put", f"--rate={rate}", f"--duration={seconds}s")


def fill(cluster, objects):
    cluster.move_leader(0)
    bench(cluster, "fill", f"--keys={objects}", "--value-bytes=3000", "--objects", "--command-timeout=60s")
    eventually("all members have the objects", lambda: all(metric(cluster, "etcd_debugging_mvcc_keys_total", member) >= objects for member in cluster.processes), COPY_TIMEOUT)


def print_latency(name, cluster):
    cluster.move_leader(0)
    for rate in (RATE // 10, RATE):
        rounds = [puts(cluster, rate) for _ in range(ROUNDS)]
        columns = ([each[field] for each in rounds] for field in ("p50_ms", "p99_ms"))
        p50, p99 = (f"{statistics.median(each):.2f} ({min(each):.2f} to {max(each):.2f})" for each in columns)
        print(f"  {name}, {rate} puts/s: p50 {p50} ms, p99 {p99} ms")


def test_arbiter_memory():
    cluster = three_sites(QUOTA, has_replica=False)
    fill(cluster, OBJECTS)
    time.sleep(SECONDS)
    for name, member in [("arbiter", ARBITER), ("leader", EAST)]:
        status = pathlib.Path(f"/proc/{cluster.processes[member].pid}/status").read_text()
        sizes = [f"{field} {int(size) // 1024} MiB" for field, size in re.findall(r"(VmHWM|VmRSS|RssAnon):\s+(\d+)", status)]
        print(f"  {name} with {OBJECTS} objects:", ", ".join(sizes))


def test_slow_arbiter():
    cluster = three_sites(has_replica=False)
    print_latency("ordinary arbiter", cluster)
    cluster.stop(members=[ARBITER])
    cluster.resume([ARBITER], "strace", "-Df", "--seccomp-bpf", "-o/dev/null", "--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_enter=50000")
    cluster.wait([ARBITER])
    print_latency("slow arbiter", cluster)
    seconds, count = (metric(cluster, f"etcd_disk_wal_fsync_duration_seconds_{part}", ARBITER) for part in ("sum", "count"))
    print(f"  its syncs took {1000 * seconds / count:.0f} ms")


def test_distant_replicas():
    for name, has_replicas in [("no replicas", False), ("three replicas", True)]:
        cluster = two_regions(has_replicas=has_replicas)
        print_latency(name, cluster)
        cluster.remove()


def test_replica_lag():
    """From the start of a put at the leader to its event at a replica. The metric of the lag is only exact to a second."""
    cluster, lags = two_regions(), []
    cluster.move_leader(0)
    first = attempt(cluster, 0, False, "probe", TIMEOUT)
    events = cluster.watch(REPLICAS[0], key=first.key, start_revision=first.revision)
    next(events)

    def lag(put):
        assert next(events)["value"] == put.value
        return time.time() - put.start

    with ThreadPoolExecutor(1) as writer, ThreadPoolExecutor(1) as watcher:
        load = writer.submit(puts, cluster, RATE, ROUNDS * SECONDS)
        while not load.done():
            lags.append(watcher.submit(lag, attempt(cluster, 0, False, "probe", TIMEOUT)))
            time.sleep(0.02)
    percentiles = statistics.quantiles([each.result() for each in lags], n=100, method="inclusive")
    print(f"  lag of {len(lags)} probes: p50 {percentiles[49]:.3f} s, p99 {percentiles[98]:.3f} s, beside {load.result()}")


def test_promotion():
    for objects in (max(1, OBJECTS // 1000), OBJECTS):
        cluster = two_regions(QUOTA)
        fill(cluster, objects)
        cluster.stop("kill", VOTERS)
        run("rm", "-r", *cluster.dirs[:len(VOTERS)])
        cluster.wait_for_dry_run()
        founder = int(cluster.standby("promote")["founder"].removeprefix("m"))
        started = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            command = pool.submit(subprocess.run, cluster.standby_command("promote", "--apply"), capture_output=True, timeout=COPY_TIMEOUT)
            eventually("the founder takes a write", lambda cluster=cluster, founder=founder: attempt(cluster, founder, False, "first", 0.5).revision, TIMEOUT)
            first = time.monotonic() - started
        assert command.result().returncode == 0, command.result().stderr
        print(f"  {objects} objects: the first write after {first:.1f} s, three voters after {time.monotonic() - started:.0f} s")
        cluster.remove()
