"""`--restore-from-backup`, and settings that prevent a start."""

import shutil

from backups import FAST, age, backed_up, backup, content, directory, key_file, settle
from clusters import OURS, WORK, Cluster, eventually, fill, metric


def refusal(cluster, *options, member=0):
    cluster.launch([OURS], *options, member=member)
    assert cluster.processes.pop(member).wait(30) != 0
    return cluster.log(member).read_text().splitlines()[-1]


def bumped(state):
    return {**state, "revision": state["revision"] + 10**9}


def test_one_member_comes_back_each_time_that_it_loses_its_disk():
    options = [f"--backup-url={directory()}", key_file(), "--restore-from-backup=latest", f"--wal-dir={WORK}/wal", FAST]
    cluster = Cluster("alone", 1)
    assert "may not be mounted" in refusal(cluster, *options)
    (WORK / "store/.quorate-backup").touch()
    cluster.start([OURS], *options)
    assert "the member starts empty" in cluster.log(0).read_text()
    for writes in [fill, settle, lambda cluster: cluster.ctl("del", "key1")]:
        settle(cluster)
        writes(cluster)
        expected = content(cluster)
        # A stop uploads the rest.
        cluster.stop()
        cluster.remove()
        shutil.rmtree(WORK / "wal")
        cluster.start([OURS], *options)
        assert content(cluster) == bumped(expected)
    cluster.stop()
    # A marker beside a complete member, as after a crash at the very end, restores nothing.
    (cluster.dirs[0] / "member/restore.tmp").mkdir()
    cluster.start([OURS], *options)
    assert content(cluster) == bumped(expected)
    settle(cluster)
    cluster.stop()
    (cluster.dirs[0] / "member/restore.tmp").mkdir()
    shutil.rmtree(WORK / "wal")
    assert "has not finished" in refusal(cluster)
    cluster.start([OURS], *options)
    assert content(cluster)["kvs"] == expected["kvs"]


def test_three_members_restore_one_named_point():
    url = directory()
    source = backed_up(url)
    fill(source)
    expected = content(source)
    source.stop()
    age()
    cluster, options = Cluster("three", 3), [f"--backup-url={url}", FAST]
    assert "needs a cluster of one member" in refusal(cluster, *options, "--restore-from-backup=latest")
    options.append(f"--restore-from-backup={backup('list', url)['latest']}")
    cluster.start([OURS], *options, members=[0, 1])
    cluster.start([OURS], *options, members=[2])
    assert content(cluster) == bumped(expected)
    assert "restores nothing" not in cluster.log(2).read_text()
    cluster.stop(members=[2])
    cluster.start([OURS], *options, members=[2])
    assert "restores nothing" in cluster.log(2).read_text()
    cluster.stop("kill", members=[2])
    shutil.rmtree(cluster.dirs[2])
    assert "already been bootstrapped" in refusal(cluster, *options, member=2)


def test_a_member_that_cannot_read_its_backup_does_not_start_empty():
    url = directory()
    cluster = backed_up(url, key_file())
    cluster.remove()
    assert "is encrypted" in refusal(cluster, f"--backup-url={url}", "--restore-from-backup=latest")
    assert "the directory has to exist" in refusal(cluster, f"--backup-url={url}/typo", "--restore-from-backup=latest")


def test_mistakes_in_settings_are_named():
    cluster, url = Cluster("refused", 1), f"--backup-url={directory()}"
    for text, *options in [("needs --backup-url", "--restore-from-backup=latest"), ("CHAIN@REVISION", url, "--restore-from-backup=true"),
                           ("give it a unit", url, "--backup-retention=168ns"), ("key file", url, "--backup-key-file=absent"),
                           ("--max-request-bytes", url, "--max-request-bytes=100000000"), ("no scheme", "--backup-url=bucket")]:
        assert text in refusal(cluster, *options), text
    assert not cluster.dirs[0].exists()
    assert "credentials belong in" in refusal(cluster, "--backup-url", "s3://dummy:hunter2@bucket?endpoint=http://127.0.0.1:1")
    assert "hunter2" not in cluster.log(0).read_text()
    (WORK / "config.yml").write_text(f"backup-url: {WORK}/store\nbackup-interval: 5s\nbackup-retention: 168\n")
    assert "backup-retention in the configuration file: give it a unit" in refusal(cluster, f"--config-file={WORK}/config.yml")


def test_turning_encryption_on_leaves_the_backup_valid():
    url, key = directory(), key_file()
    backed_up(url).stop()
    backed_up(url, key).stop()
    assert [bool(chain["lastGood"]) for chain in backup("verify", url, key)["chains"]] == [True, True]


def test_a_founder_without_the_key_uploads_no_plain_text():
    url, key = directory(), key_file()
    cluster = Cluster("forgetful", 3)
    cluster.launch([OURS], f"--backup-url={url}", FAST, member=2)
    cluster.start([OURS], f"--backup-url={url}", FAST, key, members=[0, 1])
    cluster.ctl("put", "secret", "value")
    eventually("it names the cause", lambda: "uploads nothing without --backup-key-file" in cluster.log(2).read_text())
    for member in 0, 1:
        settle(cluster, member)
    assert [bool(chain["lastGood"]) for chain in backup("verify", url, key)["chains"]] == [True, True]


def test_a_new_chain_reports_no_gap_that_another_member_is_about_to_fill():
    url, key = directory(), key_file()
    cluster = backed_up(url, size=3)
    for member in 0, 1:
        # Member 1 cannot upload these writes, and member 0 does so only at its next interval.
        for value in "abc":
            cluster.ctl("put", "rolled", value, members=[member])
        cluster.ctl("snapshot", "save", "durable.db", members=[member])
        cluster.stop("kill", members=[member])
        cluster.start([OURS], f"--backup-url={url}", "--backup-interval=8s", key, members=[member])
        eventually("the member has listed", lambda member=member: metric(cluster, "quorate_backup_oldest_timestamp_seconds", member), 60)
    assert metric(cluster, 'quorate_backup_problems{kind="gap"}', 1) == 0


def test_a_stop_before_the_first_commit_uploads_the_writes():
    options = [f"--backup-url={directory()}", "--restore-from-backup=latest", "--backend-batch-interval=1h"]
    (WORK / "store/.quorate-backup").touch()
    cluster = Cluster("alone", 1)
    for number in range(3):
        cluster.start([OURS], *options)
        cluster.ctl("put", f"key{number}", "value")
        expected = content(cluster)
        cluster.stop()
    cluster.remove()
    cluster.start([OURS], *options)
    assert content(cluster) == bumped(expected)
