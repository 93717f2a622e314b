#!/usr/bin/env python3
"""Snapshots between etcd and ours: $BIN is the directory of the reference's binaries, $SERVER our binary, $WORK a directory of its own.

Snapshots of both, restored by the tools of both, start the servers of both, as one member and as three, with the same hash.
"""

import itertools

from clusters import ETCD, OURS, REFERENCE, UTL, WORK, Cluster, fill, run

SERVERS = {"etcd": ETCD, "ours": [OURS]}
TOOLS = {"etcd": [REFERENCE / "etcdutl"], "ours": UTL}


def snapshots():
    """Makes a snapshot of each server, and returns it with its hash."""
    for kind, server in SERVERS.items():
        cluster = Cluster(f"source-{kind}", 1)
        cluster.start(server)
        fill(cluster)
        path = WORK / f"{kind}.snapshot"
        cluster.ctl("snapshot", "save", path)
        status = {run(*tool, "snapshot", "status", path, "-w", form) for tool in TOOLS.values() for form in ["json"]}
        assert len(status) == 1, f"snapshot status: {status}"
        yield kind, path, cluster.hashes()
        cluster.remove()


def restored():
    bumped = ["--bump-revision=1000", "--mark-compacted"]
    hashes = {}
    for kind, path, expected in snapshots():
        for tool, server, size in itertools.product(TOOLS, SERVERS, [1, 3]):
            for options in [[], bumped] if size == 1 else [[]]:
                cluster = Cluster(f"{kind}-{tool}-{server}-{size}-{len(options)}", size)
                cluster.restore(TOOLS[tool], path, options)
                cluster.start(SERVERS[server])
                found = cluster.hashes()
                if options:
                    expected_here = hashes.setdefault(kind, found)
                    assert found[1] > 1000, f"revisions before the restore are not compacted: {found}"
                else:
                    expected_here = expected
                assert found == expected_here, f"{cluster.dirs[0]}: {found}, not {expected_here}"
                cluster.ctl("put", "after", "restore")
                cluster.remove()
                print(f"snapshot of {kind}, restored by {tool}, {size} members of {server} {' '.join(options)}: equal")


restored()
