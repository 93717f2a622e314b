#!/usr/bin/env python3
"""Starts on etcd's data directory are killed 100 times while they convert it, and each next one goes on: $BIN is the directory of the
reference's binaries, $SERVER our binary, $WORK a directory of the suite's own.
"""

import random
import shutil
import time

from clusters import ETCD, OURS, Cluster, eventually, fill

KILLS = 100
SEED = 7


def snap(cluster):
    return cluster.dirs[0] / "member/snap"


def conversion_time(cluster, before):
    """How long a start takes until the database is converted."""
    shutil.copytree(before, cluster.dirs[0])
    started = time.monotonic()
    cluster.launch([OURS])
    eventually("the database is converted", (snap(cluster) / "db.etcd").exists)
    return time.monotonic() - started


def main():
    numbers = random.Random(SEED)
    cluster = Cluster("killed", 1)
    cluster.start(ETCD)
    fill(cluster)
    for number in range(200):
        cluster.ctl("put", f"large{number}", numbers.randbytes(50_000).hex())
    expected = cluster.hashes()
    cluster.stop("kill")
    before = cluster.dirs[0].with_suffix(".before")
    cluster.dirs[0].rename(before)
    longest = conversion_time(cluster, before)
    states, kills = {}, 0
    while kills < KILLS:
        cluster.remove()
        shutil.copytree(before, cluster.dirs[0])
        # Several starts in a row are killed, then one is not.
        for _ in range(4):
            cluster.launch([OURS])
            time.sleep(numbers.uniform(longest / 4, longest))
            cluster.stop("kill")
            left = {path.name for path in snap(cluster).glob("db*")}
            if {"db", "db.etcd"} <= left:
                break
            state = " ".join(sorted(left))
            states[state] = states.get(state, 0) + 1
            kills += 1
        cluster.start([OURS])
        found = cluster.hashes()
        assert found == expected, f"after {kills} kills: {found}, not {expected}"
    cluster.remove()
    shutil.rmtree(before)
    for state, count in states.items():
        print(f"killed {count} times with {state}")


main()
