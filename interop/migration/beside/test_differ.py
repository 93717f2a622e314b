"""A member that starts on other keys than the majority's does not serve beside it, and equal members raise no alarm."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import OURS, REFERENCE, TIMEOUT, UTL, WORK, Cluster, eventually, fill, run
from members import PROGRAMS, Mixed, text

VALUES = {"other": ["etcd37", "etcd36", "etcd35", "latest"]}
ETCDUTL = [REFERENCE / "etcdutl"]
BUMP = ["--bump-revision=1000000000", "--mark-compacted"]
EQUAL = "all voters have the same keys"


def restored(odd_program: str, other_program: str, *options: str) -> Cluster:
    """etcd's tool restores the last member, and ours the others, with a higher revision."""
    source, snapshot = Cluster("source", 1), WORK / "source.snapshot"
    source.start([OURS])
    fill(source)
    source.ctl("snapshot", "save", snapshot)
    source.remove()
    cluster = Cluster("restored", 3)
    for member, (tool, bump) in enumerate([(UTL, BUMP), (UTL, BUMP), (ETCDUTL, [])]):
        run(*tool, "snapshot", "restore", snapshot, *cluster.formed(member), *bump)
    cluster.start([PROGRAMS[other_program]], members=[0, 1])
    cluster.launch([PROGRAMS[odd_program]], *options, member=2)
    return cluster


def test_odd_member_stops() -> None:
    cluster = restored("ours", "etcd37")
    assert cluster.processes.pop(2).wait(TIMEOUT) == 1
    log = cluster.log(2).read_text()
    assert "has other keys than the majority" in log and "ready to serve" not in log, log
    cluster.ctl("put", "after", "restore")


def test_odd_etcd_is_named() -> None:
    cluster = restored("etcd37", "ours")
    alarms = eventually("there is an alarm", lambda: cluster.ctl("alarm", "list", members=[0]), interval=0.5)
    odd = cluster.statuses([2])[0]["header"]["member_id"]
    assert alarms.split() == [f"memberID:{odd}", "alarm:CORRUPT"], alarms


def test_odd_tool() -> None:
    """Members of ours name their history in each message, so the odd one never has a leader."""
    cluster = restored("ours", "ours", "--auto-repair=full")
    eventually("it says why it does not serve", lambda: "another timeline" in cluster.log(2).read_text())
    cluster.ctl("put", "after", "restore", members=[0])
    time.sleep(5)
    assert "ready to serve" not in cluster.log(2).read_text()
    assert not (cluster.dirs[2] / "member/member.damaged").exists()


def test_busy(other: str) -> None:
    """Restarts on an empty store, at a compaction, and between writes and compactions."""
    cluster = Mixed(other, other, "ours")
    done = threading.Event()

    def restart() -> None:
        before = cluster.log(2).read_text().count(EQUAL)
        cluster.restart(2, "ours")
        eventually("the members are compared", lambda: cluster.log(2).read_text().count(EQUAL) > before)

    def write(path: str, key: str) -> None:
        # A stop of the leader may fail a call.
        if header := cluster.attempt(0, path, key=text(key)).get("header"):
            cluster.attempt(0, "kv/compaction", revision=header["revision"])

    def churn() -> None:
        while not done.wait(0.2):
            for number in range(20):
                cluster.attempt(0, "kv/put", key=text(str(number)))
            write("kv/deleterange", "0")

    restart()
    for path, key in [("kv/put", "a"), ("kv/deleterange", "a"), ("kv/put", "b"), ("kv/put", "c"), ("kv/deleterange", "b")]:
        write(path, key)
        restart()
    with ThreadPoolExecutor() as pool:
        client = pool.submit(churn)
        try:
            for _ in range(5):
                restart()
        finally:
            done.set()
        client.result()
    assert "other keys" not in cluster.log(2).read_text()
