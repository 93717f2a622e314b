"""Ours takes over clusters whose members an etcd has changed.

Afterwards the members and the hash are those that etcd has reported. Each history runs with snapshot files and without.
"""

import functools
import json
import re
import shutil

from clusters import OURS, REFERENCE, UTL, WORK, Cluster, eventually, fill, run

# The release from which each one is upgraded.
EARLIER = {"etcd-3.5.16": "etcd-3.4", "etcd-3.5": "etcd-3.5.16", "etcd-3.6": "etcd-3.5", "etcd": "etcd-3.6"}
# Without it, each change of the members waits for five seconds.
FLAGS = ["--strict-reconfig-check=false", "--heartbeat-interval=50", "--election-timeout=500"]


def server(release):
    return [REFERENCE / release]


def restorer(release):
    if release == "etcd-3.4":
        return [REFERENCE / "etcdctl-3.4"]
    return [REFERENCE / release.replace("etcd", "etcdutl")]


def members(cluster, **options):
    listed = json.loads(cluster.ctl("member", "list", "-w", "json", **options))["members"]
    return sorted((each["ID"], each.get("name"), each["peerURLs"], each.get("clientURLs"), each.get("isLearner", False)) for each in listed)


def join(cluster, command, member, flags, as_learner):
    """Adds a member to those that run, and starts it. A learner is promoted, as kubeadm does."""
    running = sorted(cluster.processes)
    learner = ["--learner"] * as_learner
    added = cluster.ctl("member", "add", f"m{member}", f"--peer-urls={cluster.peers[member]}", *learner, members=running)
    cluster.initial = ",".join(f"m{each}={cluster.peers[each]}" for each in [*running, member])
    cluster.launch(command, *flags, "--initial-cluster-state=existing", member=member)
    if as_learner:
        promote = ["member", "promote", re.search(r"Member +([0-9a-f]+) added", added)[1]]
        eventually("the learner is promoted", lambda: cluster.succeeds(*promote, members=running))
    eventually("all serve", cluster.serves)


def grown(name, release, flags, as_learners=False):
    cluster = Cluster(name, 4)
    cluster.initial = cluster.initial.split(",")[0]
    cluster.start(server(release), *flags, members=[0])
    fill(cluster)
    for member in [1, 2]:
        join(cluster, server(release), member, flags, as_learners)
    return cluster


def promoted(name, release, flags):
    return grown(name, release, flags, as_learners=True)


def shrunk(name, release, flags):
    """One member is removed, and another gets a second peer URL."""
    cluster = Cluster(name, 4)
    cluster.start(server(release), *flags)
    fill(cluster)
    ids = {name: f"{number:x}" for number, name, *_ in members(cluster)}
    cluster.stop(members=[3])
    eventually("three serve", cluster.serves)
    cluster.ctl("member", "remove", ids["m3"])
    cluster.ctl("member", "update", ids["m2"], f"--peer-urls={cluster.peers[2]},{cluster.peers[3]}")
    return cluster


def backup(name, release):
    """Returns a stopped cluster, and a snapshot from before its last write."""
    source, snapshot = Cluster(name, 3), WORK / f"{name}.snapshot"
    source.start(server(release) if release else [OURS], *FLAGS)
    fill(source)
    source.hashes()
    source.ctl("snapshot", "save", snapshot, members=[0])
    source.ctl("put", "key1", "after the snapshot")
    source.hashes()
    source.stop("kill")
    return source, snapshot


def restored(name, release, flags):
    """By the tool of the same release, with other URLs."""
    source, snapshot = backup(f"{name}-source", release)
    source.remove()
    cluster = Cluster(name, 3)
    cluster.restore(restorer(release), snapshot, [])
    cluster.start(server(release), *flags)
    return cluster


def upgraded(name, release, flags):
    cluster = promoted(name, EARLIER[release], flags)
    for member in range(3):
        cluster.stop(members=[member])
        cluster.start(server(release), *flags, members=[member])
    return cluster


def take_over(cluster, release, flags):
    """One member after the other. etcd 3.4 shares no cluster with ours, so the side with the majority serves."""
    for number in range(25):
        cluster.ctl("put", f"key{number}", "before the take-over")
    expected = members(cluster), cluster.hashes()
    for member in range(3):
        cluster.stop("kill" if member == 1 else "terminate", members=[member])
        report = json.loads(run(*UTL, "check", f"--data-dir={cluster.dirs[member]}", "-w", "json"))
        voters = [int(each["id"], 16) for each in report["members"] if not each["isLearner"]]
        assert voters == [each[0] for each in expected[0]], f"{cluster.dirs[member]}: {report}"
        if release != "etcd-3.4" or member == 2:
            cluster.start([OURS], *flags, members=[member])
            continue
        cluster.launch([OURS], *flags, member=member)
        eventually("it names the old peer", lambda member=member: "cannot run beside Quorate" in cluster.log(member).read_text())
        majority = [[1, 2], [0, 1]][member]
        # The next majority has to keep this write.
        eventually("the majority serves", lambda member=member, majority=majority: cluster.succeeds("put", f"moved{member}", "value", members=majority))
        cluster.check_processes()
    if release == "etcd-3.4":
        assert cluster.ctl("get", "moved", "--prefix", "--keys-only").split() == ["moved0", "moved1"]
        assert cluster.ctl("endpoint", "hashkv", f"--rev={expected[1][2]}").count(f" {expected[1][0]},") == 3
        expected = expected[0], cluster.hashes()
    assert_equal(cluster, expected)


def assert_equal(cluster, expected):
    for member in cluster.processes:
        found = members(cluster, members=[member]), cluster.hashes()
        assert found == expected, f"{cluster.dirs[member]}: {found}, not {expected}"
    cluster.ctl("put", "key1", "afterwards")
    cluster.hashes()
    cluster.remove()


def snapshot_of_leader(release):
    """Ours joins, and gets the leader's database."""
    experimental = "experimental-" if "3.5" in release else ""
    flags = [*FLAGS, "--snapshot-count=10", f"--{experimental}snapshot-catchup-entries=5"]
    cluster = promoted("leader", release, flags)
    for number in range(40):
        cluster.ctl("put", f"key{number}", "before ours joins")
    join(cluster, [OURS], 3, FLAGS, as_learner=True)
    assert "received database snapshot" in cluster.log(3).read_text()
    assert_equal(cluster, (members(cluster, members=[0]), cluster.hashes()))


def test_same_ids():
    """etcdutl restores with the old ids. An etcd may take part, but not a member from before."""
    name = "same-ids"
    cluster, snapshot = backup(name, None)
    cluster.dirs[2].rename(WORK / f"{name}-old")
    cluster.remove()
    cluster.restore(restorer("etcd"), snapshot, [])
    cluster.start([OURS], *FLAGS, members=[0, 1])
    cluster.start(server("etcd"), *FLAGS, members=[2])
    for number in range(60):
        cluster.ctl("put", f"new{number}", "after the restore")
    cluster.hashes()
    cluster.stop(members=[2])
    cluster.start([OURS], *FLAGS, members=[2])
    cluster.hashes()
    cluster.stop(members=[2])
    shutil.rmtree(cluster.dirs[2])
    (WORK / f"{name}-old").rename(cluster.dirs[2])
    cluster.launch([OURS], *FLAGS, member=2)
    eventually("the old member says why it does not serve", lambda: "belongs to another timeline" in cluster.log(2).read_text())
    assert not cluster.succeeds("get", "key1", "--command-timeout=1s", "--dial-timeout=1s", members=[2])
    cluster.remove()


def after(history, release, count):
    flags = [*FLAGS, f"--snapshot-count={count}"]
    take_over(history(history.__name__, release, flags), release, flags)


TESTS = {}
for release in ["etcd-3.4", *EARLIER]:
    for history in [grown, promoted, shrunk, restored, *[upgraded] * (release in EARLIER)]:
        for count in [10, 100_000]:
            TESTS[f"members.{release}:{history.__name__}-{count}"] = functools.partial(after, history, release, count)
    if release != "etcd-3.4":
        TESTS[f"members.{release}:leader"] = functools.partial(snapshot_of_leader, release)
