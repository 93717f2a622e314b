"""Restores, drills and forks in one location, clocks that step, and members that are away."""

import datetime
import json
import os
import re
import shutil
import signal
import subprocess
import time

from backups import FAST, backed_up, backup, content, directory, load, put_all, refused, settle
from clusters import OURS, UTL, WORK, Cluster, eventually, metric, run


def now():
    return datetime.datetime.now(datetime.UTC).isoformat()


def restored(url, *options):
    return backup("restore", url, f"--output={time.monotonic_ns()}.db", *options)


def refusal(url, *options):
    return refused("utl", "backup", "restore", url, "--output=refused.db", *options)


def doctor(cluster):
    return run(OURS, "ctl", f"--endpoints={cluster.clients[0]}", "doctor")


def test_a_drill_only_reads():
    url = directory()
    source = backed_up(url)
    source.ctl("put", "key", "value")
    source.stop()
    before = sorted((WORK / "store").rglob("*"))
    drill = Cluster("drill", 1)
    drill.start([OURS], f"--restore-from-url={url}", "--restore-from-backup=latest")
    assert drill.ctl("get", "key") == "key\nvalue\n"
    assert "Backup: none is configured" in doctor(drill)
    drill.stop()
    assert sorted((WORK / "store").rglob("*")) == before
    (WORK / "empty").mkdir()
    assert "has no backup" in refused("--data-dir=other", f"--restore-from-url={WORK}/empty", "--restore-from-backup=latest",
                                      f"--listen-peer-urls={drill.peers[0]}", *(f"--{kind}-client-urls=http://{drill.clients[0]}" for kind in ["listen", "advertise"]))


def test_a_drill_that_writes_is_a_fork_but_the_member_finds_its_own_history():
    url = directory()
    options = [f"--backup-url={url}", FAST, "--restore-from-backup=latest"]
    source, drill = backed_up(url), Cluster("drill", 1)
    # A member refuses to restore by itself while the source writes, but this start looks like any other.
    drill.restore(UTL, restored(url)["output"], [])
    drill.start([OURS], f"--backup-url={url}", FAST)
    drill.ctl("put", "key", "drill")
    settle(drill)
    source.ctl("put", "key", "source")
    settle(source)
    seen = content(drill)["revision"]
    drill.stop()
    assert "has forked" in refusal(url) and "has forked" in refused("utl", "backup", "verify", url)
    source.remove()
    source.start([OURS], *options)
    settle(source)
    assert source.ctl("get", "key") == "key\nsource\n" and content(source)["revision"] > seen
    first, second, third = backup("list", url)["histories"]
    assert (first["replaced"], second["replaced"], third["parent"]["history"]) == (True, True, first["name"])
    backup("verify", url)


def test_a_cluster_that_begins_again_is_a_fork_until_one_is_chosen():
    url = directory()
    cluster = backed_up(url)
    put_all(cluster, ["key"])
    settle(cluster)
    cluster.remove()
    cluster.start([OURS], f"--backup-url={url}", FAST, "--initial-cluster-token=new")
    eventually("the member reports it", lambda: metric(cluster, 'quorate_backup_problems{kind="fork"}'))
    assert "The backup has forked" in doctor(cluster)
    listed = backup("list", url)
    old, new = (history["name"] for history in listed["histories"])
    assert listed["latest"] is None and restored(url, f"--history={old}")["revision"] == 2
    cluster.stop()
    for history, revision in [(old, 2), (new, 1), (old, 2)]:
        backup("choose", url, f"--history={history}")
        assert restored(url)["revision"] == revision


def test_each_restore_of_three_members_raises_the_revision():
    url = directory()
    source = backed_up(url)
    put_all(source, map(str, range(5)), per_request=1)
    source.stop()
    chain, cluster, seen = backup("list", url)["chains"][0]["name"], Cluster("three", 3), 6
    # At other addresses, the members would first wait a minute to see whether the source still runs.
    cluster.peers[0] = source.peers[0]
    cluster.name_first(3)
    for attempt, revision in enumerate([5, 2, 2]):
        options = [f"--backup-url={url}", FAST, f"--restore-from-backup={chain}@{revision}", f"--initial-cluster-token={attempt}"]
        cluster.start([OURS], *options, members=[0, 1])
        settle(cluster)
        cluster.start([OURS], *options, members=[2])
        for member in range(3):
            settle(cluster, member)
        assert content(cluster)["revision"] > seen
        put_all(cluster, ["after"])
        seen = content(cluster)["revision"]
        cluster.remove()
    # The file has the higher raise, so the restore needs no flag.
    file = restored(url, "--to-revision=2")["output"]
    usual = ["--data-dir=refused", "--bump-revision=1000000000", "--mark-compacted"]
    assert "needs at least 4000000000" in refused("utl", "snapshot", "restore", file, *usual)
    assert not (WORK / "refused").exists()
    cluster.restore(UTL, file, [])
    cluster.start([OURS])
    assert content(cluster)["revision"] > seen
    cluster.remove()
    backup("delete", url, f"--history={backup('list', url)['histories'][1]['name']}", "--force", "--apply")
    backup("verify", url)


def test_a_forced_cluster_continues_its_own_past_only():
    url = directory()
    cluster = backed_up(url, size=3)
    cluster.ctl("put", "key", "shared")
    cluster.ctl("put", "other", "value")
    settle(cluster)
    cluster.stop(members=[0])
    eventually("the others serve", cluster.serves)
    put_all(cluster, ["key"] * 20, per_request=1)
    time.sleep(1.1)
    abandoned = now()
    settle(cluster, member=1)
    cluster.stop("kill")
    cluster.start([OURS], f"--backup-url={url}", FAST, "--force-new-cluster", members=[0])
    cluster.ctl("del", "key")
    revision = content(cluster)["revision"]
    settle(cluster)
    assert backup("log", url, "--min-deleted=1")["revision"] == restored(url)["revision"] == revision > 23
    assert restored(url, "--to-revision=4")["history"] != restored(url)["history"]
    revert = ["ctl", f"--endpoints={cluster.clients[0]}", "revert", "key", "--apply", f"--backup-url={url}"]
    assert "that the cluster has left" in refused(*revert, f"--to-time={abandoned}")
    run(OURS, *revert, "--to-revision=2")
    assert cluster.ctl("get", "key") == "key\nshared\n"


def test_a_cluster_that_shrinks_to_one_member_keeps_its_window_and_settles_no_fork():
    url = directory()
    cluster = backed_up(url)

    def shrink_and_restart():
        learner = json.loads(cluster.ctl("member", "add", "learner", "--learner", f"--peer-urls={Cluster('unused', 1).peers[0]}", "-w", "json"))
        cluster.ctl("member", "remove", f"{learner['member']['ID']:x}")
        put_all(cluster, ["key"])
        cluster.stop()
        cluster.start([OURS], f"--backup-url={url}", FAST)
        settle(cluster)

    for _ in range(2):
        shrink_and_restart()
        assert backup("verify", url)["window"]["first"]["revision"] == 1 and restored(url, "--to-revision=2")
    shutil.rmtree(min((WORK / "store").glob("2*")))
    assert "should reach back to" in refused("utl", "backup", "verify", url)
    cluster.remove()
    cluster.start([OURS], f"--backup-url={url}", FAST, "--initial-cluster-token=new")
    settle(cluster)
    shrink_and_restart()
    assert "has forked" in refusal(url)


def test_a_restart_under_load_leaves_no_gap_and_a_crash_shows_its_gap():
    url = directory()
    cluster = backed_up(url)
    writer = load(cluster, 500, 100)
    eventually("the load runs", lambda: content(cluster)["revision"] > 100)
    cluster.stop()
    cluster.start([OURS], f"--backup-url={url}", "--backup-interval=1h")
    eventually("a chain has begun", lambda: metric(cluster, "quorate_backup_oldest_timestamp_seconds"))
    backup("verify", url)
    assert re.search(r"Backup: restores .*to 2\S+ \(\d+ s ago\), by m0", doctor(cluster))
    writer.kill()
    put_all(cluster, ["key"] * 5, per_request=1)
    cluster.ctl("snapshot", "save", "durable.db")
    cluster.stop("kill")
    cluster.start([OURS], f"--backup-url={url}", FAST)
    eventually("the member reports it", lambda: metric(cluster, 'quorate_backup_problems{kind="gap"}'))
    assert "no chain has the revisions" in refused("utl", "backup", "verify", url)
    assert "the list is incomplete" in refused("utl", "backup", "log", url, "absent")
    backup("verify", url, "--max-gap=5m")
    backup("verify", url, "--since=now")
    assert "the backup ends at" in refused("utl", "backup", "verify", url, "--max-gap=5m", "--max-age=1ms")


def test_a_time_in_a_pause_is_refused_with_times_that_work():
    url, cluster = directory(), Cluster("three", 3)
    cluster.start([OURS], members=[0, 1])
    cluster.start([OURS], f"--backup-url={url}", FAST, members=[2])
    settle(cluster, member=2)
    cluster.processes[2].send_signal(signal.SIGSTOP)
    time.sleep(1.5)
    cluster.ctl("put", "key", "value", members=[0])
    time.sleep(1.5)
    moment = now()
    cluster.processes[2].send_signal(signal.SIGCONT)
    time.sleep(2)
    settle(cluster, member=2)
    nearest = re.search(r"that it covers: (\S+) and (\S+)", refusal(url, f"--to-time={moment}")).groups()
    assert [restored(url, f"--to-time={each}")["revision"] for each in nearest] == [1, 2]
    assert backup("log", url, f"--until={moment}")["between"]


def test_a_clock_that_is_wrong_at_the_start_and_then_corrected():
    url, cluster, offset = directory(), Cluster("alone", 1), WORK / "offset"
    offset.write_text("+1d")
    library = next(line for line in run("dpkg", "--listfiles", "libfaketime").splitlines() if line.endswith("libfaketimeMT.so.1"))
    faked = ["env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={offset}", "FAKETIME_CACHE_DURATION=1", "DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]
    cluster.start([*faked, OURS], f"--backup-url={url}", FAST)
    eventually("a chain has begun", lambda: metric(cluster, "quorate_backup_oldest_timestamp_seconds"))
    cluster.ctl("put", "key", "old")
    assert "clock differs" in doctor(cluster) and "clock differs" in refused("utl", "backup", "verify", url)
    wrong = now()
    time.sleep(1)
    offset.write_text("+0")
    eventually("the clocks agree", lambda: metric(cluster, "quorate_backup_clock_skew_seconds") == 0)
    cluster.ctl("put", "key", "new")
    time.sleep(1.5)
    right = now()
    cluster.ctl("del", "key")
    settle(cluster)
    assert metric(cluster, "quorate_backup_confirmed_timestamp_seconds") <= time.time()
    assert restored(url, f"--to-time={right}")["revision"] == 3
    chain, own = re.search(r"add --chain (\S+)\. .* time to (\S+)", refusal(url, f"--to-time={wrong}")).groups()
    assert restored(url, f"--chain={chain}", f"--to-time={own}")["revision"] == 2
    backup("verify", url)


def test_prune_keeps_the_retention_and_verify_misses_what_was_promised():
    url = directory()
    cluster = backed_up(url, "--backup-snapshot-interval=1s")
    while backup("list", url)["chains"][0]["restorable"][0]["snapshots"] < 4:
        put_all(cluster, ["key"])
        time.sleep(0.3)
    cluster.stop()
    expected = restored(url)["sha256"]
    assert "No file has expired" in run(*UTL, "backup", "prune", url, "--apply")
    planned = backup("prune", url, "--retention=1ms")["chains"]
    backup("verify", url)
    assert backup("prune", url, "--retention=1ms", "--apply")["chains"] == planned != []
    assert restored(url)["sha256"] == expected
    assert "should reach back to" in refused("utl", "backup", "verify", url)


def test_members_continue_a_backup_of_format_1():
    shutil.copytree(os.path.join(os.path.dirname(__file__), "../../../crates/backup/testdata/format-1/plain"), WORK / "store")
    url = f"file://{WORK}/store"
    verified = subprocess.run([*UTL, "backup", "verify", url, "-w", "json"], capture_output=True, check=False)
    assert (verified.returncode, [each["kind"] for each in json.loads(verified.stdout)["window"]["problems"]]) == (1, ["stale"])
    backup("verify", url, "--max-age=0")
    assert content(backed_up(url, "--restore-from-backup=latest"))["revision"] == 6 + 10**9
    assert [history["replaced"] for history in backup("list", url)["histories"]] == [True, False]
