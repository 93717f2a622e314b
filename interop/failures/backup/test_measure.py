"""The figures of the backup in docs/internals/measurements.md. Run one at a time, on an idle machine."""

import json
import os
import socket
import statistics
import subprocess
import time

from backups import directory, key_file, load, put_all, settle
from clusters import OURS, UTL, Cluster, metric
from servers import s3_url

ROUNDS = 5
SECONDS = 10


def test_puts():
    # Connections to it open, and nothing reads them.
    hanging = socket.create_server(("127.0.0.1", 0))
    stores = {"none": [], "directory": [f"--backup-url={directory()}", key_file()],
              "hanging": [f"--backup-url={s3_url(f'http://127.0.0.1:{hanging.getsockname()[1]}')}"]}
    results = {name: [] for name in stores}
    for _ in range(ROUNDS):
        for name, options in stores.items():
            cluster = Cluster("measured", 1)
            cluster.start([OURS], *options)
            steady = json.loads(load(cluster, 5000, SECONDS).communicate()[0])
            before = [metric(cluster, name) for name in ("process_cpu_seconds_total", "etcd_mvcc_put_total")]
            load(cluster, 0, SECONDS // 2).wait()
            time.sleep(0.7)
            cpu = (metric(cluster, "process_cpu_seconds_total") - before[0]) / (metric(cluster, "etcd_mvcc_put_total") - before[1])
            results[name].append((cpu * 1e6, steady["operations"][0]["p99_ms"]))
            cluster.remove()
    for name, rounds in results.items():
        cpu, p99 = (f"{statistics.median(each):.2f} ({min(each):.2f} to {max(each):.2f})" for each in zip(*rounds))
        print(f"  {name}: {cpu} µs per put at full rate, p99 {p99} ms at 5,000 per second")


def restore(keys, value_bytes):
    url, key, cluster = directory(), key_file(), Cluster("large", 1)
    cluster.start([OURS], f"--backup-url={url}", key, "--quota-backend-bytes=8000000000", "--max-txn-ops=2000")
    for start in range(0, keys, 10_000):
        put_all(cluster, (f"/registry/pods/{number}" for number in range(start, start + 10_000)), value_bytes, 400_000 // value_bytes)
    settle(cluster, timeout=300)
    cluster.remove()
    os.sync()
    for folder, _, files in os.walk("store"):
        for name in files:
            with open(f"{folder}/{name}") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    started = time.monotonic()
    process, peak = subprocess.Popen([*UTL, "backup", "restore", url, key, "--output=large.db"], stdout=subprocess.DEVNULL), 0
    while process.poll() is None:
        with open(f"/proc/{process.pid}/status") as status:
            peak = max([peak, *(int(line.split()[1]) * 1024 for line in status if line.startswith("VmHWM"))])
        time.sleep(0.05)
    took, data = time.monotonic() - started, keys * value_bytes / 1e6
    print(f"  {data:.0f} MB of values, a file of {os.path.getsize('large.db') / 1e6:.0f} MB: {took:.1f} s, {data / took:.0f} MB/s, {peak / 1e6:.0f} MB of memory")
    assert peak <= 256e6


def test_restore_large_values():
    restore(700_000, 3000)


def test_restore_small_values():
    restore(8_000_000, 256)
