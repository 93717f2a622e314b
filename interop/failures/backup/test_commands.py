"""`utl backup` and `ctl revert`, with a directory as the store."""

import json
import time

from backups import FAST, backed_up, backup, content, directory, in_etcd, key_file, load, put_all, refused, settle
from clusters import ETCD, OURS, UTL, WORK, Cluster, eventually, fill, page, run


def revert(cluster, *arguments):
    report = json.loads(run(OURS, "ctl", f"--endpoints={cluster.clients[0]}", "revert", "-w", "json", *arguments))
    return {name: part["count"] for name, part in report.items() if isinstance(part, dict) and part["count"]}


def values(cluster, prefix):
    return [(each["key"], each["value"]) for each in json.loads(cluster.ctl("get", prefix, "--prefix", "-w", "json")).get("kvs", [])]


def test_deleted_keys_come_back_under_load_after_a_compaction():
    url, key = directory(), key_file()
    cluster = backed_up(url, key, size=3)
    put_all(cluster, (f"/app/{number}" for number in range(10_000)))
    before, writer = values(cluster, "/app/"), load(cluster, 1000, 300)
    time.sleep(1)
    cluster.ctl("del", "/app/", "--prefix")
    settle(cluster)
    accident = backup("log", url, "/app/", "--since=5m", "--min-deleted=100", key)
    assert (accident["deleted"], accident["put"]) == (10_000, 0)
    cluster.ctl("compact", "--physical", accident["revision"] + 1)
    which = ["/app/", "--prefix", f"--to-revision={accident['revision'] - 1}"]
    refusal = refused("ctl", f"--endpoints={cluster.clients[0]}", "revert", *which)
    assert "name the backup with --backup-url" in refusal and "retrying" not in refusal, refusal
    which += [f"--backup-url={url}", key]
    assert revert(cluster, *which) == {"created": 10_000}
    assert values(cluster, "/app/") == []
    started = time.monotonic()
    assert revert(cluster, *which, "--apply") == {"created": 10_000}
    print(f"  10,000 keys in {time.monotonic() - started:.1f} s")
    assert values(cluster, "/app/") == before
    assert writer.poll() is None


def test_revert_works_from_the_history_of_an_etcd_with_small_limits():
    cluster = Cluster("etcd", 1)
    cluster.start(ETCD, "--max-txn-ops=5")
    put_all(cluster, (f"a/{number:02}" for number in range(40)), per_request=5)
    kept, ended = (cluster.ctl("lease", "grant", "900").split()[1] for _ in range(2))
    cluster.ctl("put", "a/kept", "value", f"--lease={kept}")
    cluster.ctl("put", "a/ended", "value", f"--lease={ended}")
    which = ["a/", "--prefix", f"--to-revision={content(cluster)['revision']}", "--apply"]
    cluster.ctl("del", "a/02", "a/z", "--range")
    cluster.ctl("lease", "revoke", ended)
    put_all(cluster, ["a/00", "a/new"])
    assert revert(cluster, *which) == {"created": 39, "unchanged": 1, "differs": 1, "leaseEnded": 1, "newer": 1}
    assert revert(cluster, *which, "--overwrite") == {"reset": 1, "unchanged": 40, "leaseEnded": 1, "newer": 1}
    assert "a/kept" in cluster.ctl("lease", "timetolive", kept, "--keys")
    assert values(cluster, "a/new")


def test_revert_leaves_a_key_that_is_written_meanwhile():
    cluster = Cluster("ours", 1)
    cluster.start([OURS])
    load(cluster, 0, 60, "--keys=50", "--clients=32", "--prefix=busy/")
    eventually("keys are written", lambda: len(values(cluster, "busy/")) == 50)
    which = ["busy/", "--prefix", f"--to-revision={content(cluster)['revision']}", "--apply", "--overwrite"]
    eventually("a comparison fails", lambda: "changedMeanwhile" in revert(cluster, *which))


def test_a_learner_backs_up_real_etcds():
    url, cluster = directory(), Cluster("etcd", 4)
    everyone, cluster.initial = cluster.initial, cluster.initial.rpartition(",")[0]
    # So that the learner gets a snapshot of etcd's.
    cluster.start(ETCD, "--snapshot-count=10", "--snapshot-catchup-entries=5", members=[0, 1, 2])
    fill(cluster)
    eventually("the learner is added", lambda: cluster.succeeds("member", "add", "m3", "--learner", f"--peer-urls={cluster.peers[3]}"))
    cluster.initial = everyone
    cluster.launch([OURS], "--initial-cluster-state=existing", f"--backup-url={url}", FAST, member=3)
    eventually("a chain has begun", lambda: backup("list", url)["latest"])
    put_all(cluster, map(str, range(2000)))
    for command in ["user add alice:secret", "role add readers", "lease grant 900", "del 1 --prefix"]:
        cluster.ctl(*command.split(), members=[0])
    settle(cluster, member=3)
    expected, restored = content(cluster, members=[0]), in_etcd(url)
    assert content(restored) == expected
    cluster.stop(members=[3])
    cluster.ctl("compact", "--physical", expected["revision"])
    assert restored.hashes() == cluster.hashes()


def test_a_restore_of_many_large_files_has_every_value():
    url = directory()
    cluster = backed_up(url)
    for step in [1, 3]:
        put_all(cluster, map(str, range(0, 400, step)), 100_000, per_request=10)
    settle(cluster)
    assert content(in_etcd(url)) == content(cluster)


def test_a_time_restores_users_and_nodes_of_v2():
    url = directory()
    cluster = backed_up(url, "--enable-v2")
    page(cluster, "/v2/keys/dir/node", "value=old", "PUT")
    nodes = page(cluster, "/v2/keys/?recursive=true")
    cluster.ctl("user", "add", "root:secret")
    settle(cluster)
    time.sleep(1)
    moment = f"--to-time={time.strftime('%H:%M:%S')}"
    cluster.ctl("user", "delete", "root")
    page(cluster, "/v2/keys/dir?recursive=true", method="DELETE")
    settle(cluster)
    assert list(revert(cluster, "", "--prefix", moment, f"--backup-url={url}", "--apply")) == ["v2"]
    advice = run(*UTL, "backup", "restore", url, moment, "--output=then.db").splitlines()[-1].split()
    assert "name a new file" in refused("utl", "backup", "restore", url, "--output=then.db")
    restored = Cluster("restored", 1)
    run(OURS, *advice[1:], *restored.formed(0))
    restored.start([OURS], "--enable-v2")
    assert page(restored, "/v2/keys/?recursive=true") == nodes
    restored.ctl("auth", "enable")
    restored.ctl("--user=root:secret", "put", "key", "value")


def test_another_member_s_chain_replaces_a_damaged_one():
    url = directory()
    cluster = backed_up(url, size=2)
    settle(cluster, member=1)
    put_all(cluster, map(str, range(500)))
    expected = content(cluster)
    for member in (0, 1):
        settle(cluster, member)
    # An entry that only the damaged chain has could be a change of a user, so `latest` would be refused.
    eventually("both end at one index", lambda: len({max(path.glob("changes/*-last")).name.split("-")[3] for path in (WORK / "store").glob("2*")}) == 1)
    cluster.stop("kill")
    chain = backup("list", url)["latest"].partition("@")[0]
    damaged = max((WORK / "store" / chain / "changes").iterdir(), key=lambda path: path.stat().st_size)
    damaged.write_bytes(damaged.read_bytes()[:-9])
    assert damaged.name in refused("utl", "backup", "verify", url)
    assert content(in_etcd(url)) == expected
    assert "--force" in refused("utl", "backup", "delete", url, f"--chain={chain}", "--apply")
    backup("delete", url, f"--chain={chain}", "--force", "--apply")
    assert len(backup("verify", url)["chains"]) == 1
