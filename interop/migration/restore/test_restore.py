"""Snapshots between etcd and ours.

Snapshots of both, restored by the tools of both, start the servers of both, as one member and as three, with the same hash.
"""

import itertools
import shutil
import subprocess

from clusters import ETCD, OURS, REFERENCE, UTL, WORK, Cluster, eventually, fill, run

SERVERS = {"etcd": ETCD, "ours": [OURS]}
TOOLS = {"etcd": [REFERENCE / "etcdutl"], "ours": UTL}
VALUES = {"kind": list(SERVERS)}


def snapshot(kind):
    """Makes a snapshot of a server, and returns it with its hash."""
    cluster = Cluster(f"source-{kind}", 1)
    cluster.start(SERVERS[kind])
    fill(cluster)
    path = WORK / f"{kind}.snapshot"
    cluster.ctl("snapshot", "save", path)
    status = {run(*tool, "snapshot", "status", path, "-w", "json") for tool in TOOLS.values()}
    assert len(status) == 1, f"snapshot status: {status}"
    return path, cluster.hashes()


def test_restored(kind):
    exact, bumped = ["--bump-revision=0"], ["--bump-revision=1000", "--mark-compacted"]
    hashes = {}
    path, expected = snapshot(kind)
    for tool, server, size in itertools.product(TOOLS, SERVERS, [1, 3]):
        for options in [exact, bumped] if size == 1 else [exact]:
            cluster = Cluster(f"{kind}-{tool}-{server}-{size}-{len(options)}", size)
            cluster.restore(TOOLS[tool], path, options)
            cluster.start(SERVERS[server])
            found = cluster.hashes()
            if options == bumped:
                expected_here = hashes.setdefault(kind, found)
                assert found[1] > 1000, f"revisions before the restore are not compacted: {found}"
            else:
                expected_here = expected
            assert found == expected_here, f"{cluster.dirs[0]}: {found}, not {expected_here}"
            cluster.ctl("put", "after", "restore")
            cluster.remove()
            print(f"snapshot of {kind}, restored by {tool}, {size} members of {server} {' '.join(options)}: equal")


def test_raised_by_default():
    """The result equals that of etcd's tool with the flags that its manual advises."""
    flags = {"etcd": ["--bump-revision=1000000000", "--mark-compacted"], "ours": []}
    path, _ = snapshot("ours")
    cluster = Cluster("raised", 3)
    for member, tool in enumerate(["etcd", "ours", "ours"]):
        run(*TOOLS[tool], "snapshot", "restore", path, *cluster.formed(member), *flags[tool])
    cluster.launch(ETCD, member=2)
    cluster.start([OURS], members=[0, 1])
    cluster.ctl("put", "after", "restore")
    for member in range(3):
        cluster.ctl("get", "after", members=[member])
    assert cluster.hashes()[1] > 1_000_000_000
    cluster.remove()


def test_log_of_a_killed_etcd():
    """A restore for one member replays it. For several, `salvage` does."""
    source = Cluster("killed", 1)
    source.start(ETCD, "--backend-batch-interval=1h")
    for number in range(20):
        source.ctl("put", f"key{number}", "value")
    source.stop("kill")
    database, salvaged = source.dirs[0] / "member/snap/db", WORK / "salvaged.db"
    one, three = Cluster("from-log", 1), Cluster("salvaged", 3)
    one.restore(UTL, database, ["--skip-hash-check"])
    refused = subprocess.run([*UTL, "snapshot", "restore", database, "--skip-hash-check", *three.formed(0)], capture_output=True, text=True)
    assert refused.returncode == 1 and "utl salvage" in refused.stderr, refused
    run(*UTL, "salvage", f"--data-dir={source.dirs[0]}", f"--output={salvaged}")
    three.restore(UTL, salvaged, [])
    for cluster in [one, three]:
        cluster.start([OURS])
        assert len(cluster.ctl("get", "key", "--prefix", "--keys-only").split()) == 20
        cluster.remove()


def test_forced():
    """A real etcd joins a forced member, and continues on its directory."""
    cluster = Cluster("forced", 2)
    cluster.start([OURS])
    fill(cluster)
    cluster.stop("kill")
    shutil.rmtree(cluster.dirs[1])
    cluster.start([OURS], "--force-new-cluster", members=[0])
    cluster.add_learner(1)
    cluster.launch(ETCD, "--initial-cluster-state=existing", member=1)
    learner = next(line for line in cluster.ctl("member", "list", members=[0]).splitlines() if line.endswith("true")).split(",")[0]
    eventually("the learner is promoted", lambda: cluster.succeeds("member", "promote", learner, members=[0]), interval=0.5)
    eventually("both serve", cluster.serves)
    expected = cluster.hashes()
    assert expected[1] > 1_000_000_000
    cluster.stop(members=[0])
    run(*UTL, "convert", "--to=etcd", f"--data-dir={cluster.dirs[0]}")
    cluster.start(ETCD, members=[0])
    assert cluster.hashes() == expected
    cluster.remove()
