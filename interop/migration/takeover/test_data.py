"""Ours starts on data directories that etcd has left, and etcd on what `utl convert` makes of them.

Before and after, everything that clients and operators can see has to be the same.
"""

import functools
import hashlib
import json
import re
import shutil
import subprocess
import urllib.request

from clusters import ETCD, OURS, REFERENCE, UTL, Cluster, eventually, fill, run

ROOT = "--user=root:secret"


def add_users(cluster):
    cluster.ctl("user", "add", ROOT.removeprefix("--user="))
    cluster.ctl("user", "grant-role", "root", "root")
    cluster.ctl("role", "add", "reader")
    cluster.ctl("role", "grant-permission", "reader", "read", "key", "--prefix")
    cluster.ctl("user", "add", "guest:guest")
    cluster.ctl("user", "grant-role", "guest", "reader")
    cluster.ctl("auth", "enable")
    return users(cluster, ROOT)


def seen(cluster, *options):
    """What clients see, as text."""
    found = [cluster.ctl(*command.split(), *options) for command in ["alarm list", "lease list", "member list"]]
    kvs = json.loads(cluster.ctl("get", "--prefix", "key", "-w", "json", *options))["kvs"]
    return [*found, json.dumps(kvs), cluster.hashes(*options)]


def users(cluster, *options):
    """Users and roles, which only etcd tells so far."""
    commands = ["user list", "user get guest", "role list", "role get reader"]
    return [cluster.ctl(*command.split(), *options) for command in commands]


def go_back(cluster, known_users, *flags, member=0):
    """Stops ours, and lets etcd go on."""
    expected = seen(cluster)
    cluster.stop(members=[member])
    run(*UTL, "convert", "--to=etcd", f"--data-dir={cluster.dirs[member]}", *flags)
    cluster.start(ETCD, *flags, members=[member])
    found = seen(cluster)
    assert found == expected, f"back to etcd: {found}, not {expected}"
    assert users(cluster) == known_users


def killed(name, etcd):
    """Users, roles, leases and a separate log directory."""
    cluster = Cluster(name, 1)
    log = f"--wal-dir={cluster.dirs[0]}-wal"
    cluster.start(etcd, log, "--snapshot-count=20")
    lease, revision = fill(cluster), 30
    known_users = add_users(cluster)
    cluster.ctl("auth", "disable", ROOT)
    expected = seen(cluster)
    cluster.stop("kill")
    cluster.start([OURS], log)
    found = seen(cluster)
    assert found == expected, f"{found}, not {expected}"
    assert "leased" in cluster.ctl("lease", "timetolive", lease, "--keys")
    cluster.ctl("lease", "keep-alive", lease, "--once")
    watch = subprocess.Popen(cluster.command("watch", "", "--prefix", f"--rev={revision}"), stdout=subprocess.PIPE, text=True)
    assert watch.stdout.readline() == "PUT\n", "a watch goes on at an old revision"
    watch.kill()
    watch.wait()
    cluster.ctl("put", "key of ours", "value")
    go_back(cluster, known_users, log)
    cluster.remove()
    shutil.rmtree(f"{cluster.dirs[0]}-wal")


def full(name, etcd):
    """An alarm for want of space."""
    cluster = Cluster(name, 1)
    cluster.start(etcd, "--quota-backend-bytes=400000")
    fill(cluster)
    known_users = add_users(cluster)
    cluster.ctl("auth", "disable", ROOT)
    eventually("there is no space", lambda: not cluster.succeeds("put", "large", "v" * 100_000))
    expected = seen(cluster)
    assert "NOSPACE" in "".join(map(str, expected))
    cluster.stop("kill")
    # Unhealthy until the alarm is gone.
    cluster.launch([OURS])
    eventually("it answers", lambda: cluster.succeeds("get", "key1"))
    found = seen(cluster)
    assert found == expected, f"{found}, not {expected}"
    assert "database space exceeded" in cluster.refused("put", "key1", "value")
    cluster.ctl("alarm", "disarm")
    cluster.ctl("put", "key1", "value")
    go_back(cluster, known_users)
    cluster.remove()


def with_authentication(name, etcd):
    """Users keep their passwords and rights, here and on the way back."""
    cluster = Cluster(name, 1)
    cluster.start(etcd)
    fill(cluster)
    known_users = add_users(cluster)
    expected = seen(cluster, ROOT)
    cluster.stop("kill")
    cluster.launch([OURS])
    eventually("it serves root", lambda: cluster.succeeds("get", "key1", ROOT))
    found = seen(cluster, ROOT)
    assert found == expected, f"{found}, not {expected}"
    assert users(cluster, ROOT) == known_users
    assert "user name is empty" in cluster.refused("get", "key1")
    assert "permission denied" in cluster.refused("put", "key1", "value", "--user=guest:guest")
    cluster.stop()
    run(*UTL, "convert", "--to=etcd", f"--data-dir={cluster.dirs[0]}")
    cluster.launch(ETCD)
    eventually("etcd serves", lambda: cluster.succeeds("get", "key1", ROOT))
    found = seen(cluster, ROOT)
    assert found == expected, f"{found}, not {expected}"
    assert users(cluster, ROOT) == known_users
    assert "permission denied" in cluster.refused("put", "key1", "value", "--user=guest:guest")
    cluster.remove()


def learner(name, etcd):
    """A member without a vote, which gets one afterwards."""
    cluster = Cluster(name, 2)
    both, cluster.initial = cluster.initial, cluster.initial.split(",")[0]
    cluster.start(etcd, members=[0])
    fill(cluster)
    known_users = add_users(cluster)
    cluster.ctl("auth", "disable", ROOT)
    added = cluster.ctl("member", "add", "m1", "--learner", f"--peer-urls={cluster.peers[1]}")
    cluster.initial = both
    cluster.launch(etcd, "--initial-cluster-state=existing", member=1)
    eventually("the learner has caught up", lambda: "published local member" in cluster.log(1).read_text())
    cluster.stop("kill", members=[1])
    cluster.launch([OURS], member=1)
    promote = ["member", "promote", re.search(r"Member +([0-9a-f]+) added", added)[1]]
    eventually("the learner gets its vote", lambda: cluster.succeeds(*promote, members=[0]))
    eventually("both serve", cluster.serves)
    cluster.hashes()
    go_back(cluster, known_users, member=1)
    cluster.remove()


def with_received_snapshot(name, etcd):
    """A crash between receiving a leader's database and installing it."""
    cluster = Cluster(name, 3)
    experimental = "experimental-" if etcd[0].name == "etcd-3.5" else ""
    short = ["--snapshot-count=10", f"--{experimental}snapshot-catchup-entries=5"]
    cluster.start(etcd, *short)
    fill(cluster)
    known_users = add_users(cluster)
    cluster.ctl("auth", "disable", ROOT)
    snap = cluster.dirs[2] / "member/snap"
    cluster.stop(members=[2])
    shutil.copy(snap / "db", snap.parent / "old")
    for number in range(40):
        cluster.ctl("put", f"key{number}", "while one was away")
    cluster.start(etcd, *short, members=[2])
    cluster.hashes()
    cluster.stop("kill", members=[2])
    # As it was before the last step of the installation.
    newest = max(snap.glob("*.snap")).stem.split("-")[1]
    (snap / "db").rename(snap / f"{newest}.snap.db")
    (snap.parent / "old").rename(snap / "db")
    cluster.start([OURS], members=[2])
    assert "installing the database that a leader has sent" in cluster.log(2).read_text()
    cluster.hashes()
    go_back(cluster, known_users, member=2)
    cluster.remove()


def with_legacy_keys(name, etcd):
    """Keys of the v2 API, which only 3.5 has: refused, with nothing touched."""
    for count in [1000, 5]:
        cluster = Cluster(f"{name}-{count}", 1)
        cluster.start(etcd, "--enable-v2", f"--snapshot-count={count}")
        fill(cluster)
        request = urllib.request.Request(f"http://{cluster.clients[0]}/v2/keys/old", data=b"value=1", method="PUT")
        urllib.request.urlopen(request, timeout=10).read()
        for number in range(20):
            cluster.ctl("put", f"key{number}", "value")
        expected = cluster.hashes()
        snapshot = cluster.dirs[0].with_suffix(".snapshot")
        cluster.ctl("snapshot", "save", snapshot)
        cluster.stop("kill")
        before = contents(cluster.dirs[0])
        cluster.launch([OURS])
        assert cluster.processes.pop(0).wait(20) != 0, "it was not refused"
        text = cluster.log(0).read_text()
        assert "keys of the v2 API" in text and "etcdctl snapshot save" in text, text[-2000:]
        assert contents(cluster.dirs[0]) == before, "something was changed"
        # What the error says helps.
        shutil.rmtree(cluster.dirs[0])
        cluster.restore(UTL, snapshot, ["--bump-revision=0"])
        cluster.start([OURS])
        assert cluster.hashes() == expected
        cluster.remove()


def contents(directory):
    """All files with their digests, but for the lock of ours."""
    files = [path for path in directory.rglob("*") if path.is_file() and path.name != "lock"]
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}


TESTS = {}
for release in ["etcd-3.5", "etcd-3.6", "etcd"]:
    cases = [killed, full, with_authentication, learner, with_received_snapshot]
    for case in cases + [with_legacy_keys] * (release == "etcd-3.5"):
        TESTS[f"data.{release}:{case.__name__}"] = functools.partial(case, case.__name__, [REFERENCE / release])
