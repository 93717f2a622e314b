#!/usr/bin/env python3
"""A killed etcd leaves 1,000,000 keys to ours: $BIN is the directory of the reference's binaries, $SERVER our binary, $WORK a directory of
the suite's own. The arguments are the names of the etcds in $BIN.
"""

import subprocess
import sys
import time

from clusters import OURS, REFERENCE, Cluster

KEYS = 1_000_000
KEYS_PER_TXN = 10_000

for release in sys.argv[1:] or ["etcd"]:
    cluster = Cluster(release, 1)
    cluster.start([REFERENCE / release], f"--max-txn-ops={KEYS_PER_TXN}")
    for first in range(0, KEYS, KEYS_PER_TXN):
        puts = "".join(f"put key{number:07} value{number}\n" for number in range(first, first + KEYS_PER_TXN))
        subprocess.run(cluster.command("txn"), input=f"\n{puts}\n\n", text=True, check=True, stdout=subprocess.DEVNULL)
    lease = cluster.ctl("lease", "grant", "9000").split()[1]
    expected = cluster.hashes()
    cluster.stop("kill")
    started = time.monotonic()
    cluster.start([OURS])
    seconds = time.monotonic() - started
    assert cluster.hashes() == expected, release
    count = cluster.ctl("get", "", "--prefix", "--count-only", "-w", "fields").split()[-1]
    assert count == str(KEYS), f"{release}: {count} keys"
    assert "remaining" in cluster.ctl("lease", "timetolive", lease), release
    print(f"{release}: {KEYS} keys are served after {seconds:.1f} s", flush=True)
    cluster.remove()
