#!/usr/bin/env python3
"""A snapshot of ours becomes a member of real etcd with the same contents: $BIN is the directory of the reference's binaries,
$SERVER our binary, $ENDPOINT our server, $WORK a directory of its own.
"""

import functools
import json
import os

from clusters import ETCD, REFERENCE, WORK, Cluster, run

ours = functools.partial(run, REFERENCE / "etcdctl", f"--endpoints={os.environ['ENDPOINT']}")
for number in range(1, 41):
    ours("put", f"key{number % 15}", f"value {number}")
ours("del", "key3")
ours("put", "big", stdin="x" * 300_000)
lease = ours("lease", "grant", 9000).split()[1]
ours("put", "leased", "value", f"--lease={lease}")
ours("compact", 20, "--physical")
ours("put", "after", "compaction")

snapshot = WORK / "snapshot.db"
ours("snapshot", "save", snapshot)
status = json.loads(run(REFERENCE / "etcdutl", "snapshot", "status", snapshot, "-w", "json"))
hashed = json.loads(ours("endpoint", "hashkv", "-w", "json"))[0]["HashKV"]
assert status["revision"] == hashed["header"]["revision"], (status, hashed)
# Status counts records: keys, history above the compaction, tombstones.
assert status["totalKey"] > 15, status

etcd = Cluster("restored", 1)
etcd.restore([REFERENCE / "etcdutl"], snapshot, [])
etcd.start(ETCD)
assert etcd.hashes()[0] == hashed["hash"], "hashes differ"
everything = ["get", "", "--from-key", "-w", "json"]
assert json.loads(ours(*everything))["kvs"] == json.loads(etcd.ctl(*everything))["kvs"], "contents differ"
lifetime = etcd.ctl("lease", "timetolive", lease, "--keys")
assert "granted with TTL(9000s)" in lifetime and "leased" in lifetime, lifetime
etcd.ctl("put", "more", "works")
print("snapshot: all passed")
