"""Starts on what real tools leave behind. Where etcd ends well, it runs as the control."""

import os
import shutil
import signal
import subprocess
import time

from clusters import OURS, REFERENCE, WORK, eventually, run
from operated import TIMEOUT, Operated

PROGRAMS: dict[str, list[object]] = {"etcd": [REFERENCE / "etcd"], "data": [OURS], "full": [OURS, "--auto-repair=full"]}
VALUES = {
    "program": list(PROGRAMS), "mode": ["data", "full"], "plain": ["etcd", "data"], "past": ["aged", "replaced"],
    "mounted": ["directory", "parent"], "rest": ["leading", "leaderless"],
    "older": ["snapshot", "image"],
}
FORCE = "--force-new-cluster"
# The peers of a waiting member quote the rest of its line.
WAITS = '"activity":"waiting for the other members: '


def operated(program: str, *flags: str) -> Operated:
    # The check only makes each change of the members wait for five seconds.
    return Operated(*map(str, PROGRAMS[program][1:]), "--strict-reconfig-check=false", *flags, program=PROGRAMS[program][0])


def await_log(cluster: Operated, member: int, text: str) -> None:
    eventually(f"m{member} logs {text!r}", lambda: text in cluster.log(member).read_text(), TIMEOUT)


def await_exit(cluster: Operated, member: int) -> int:
    return int(cluster.processes.pop(member).wait(TIMEOUT))


def await_write(cluster: Operated, member: int) -> None:
    eventually(f"m{member} takes a write", lambda: cluster.succeeds("put", "other", "value", members=[member]), TIMEOUT)


def send(cluster: Operated, number: int, *members: int) -> None:
    for member in members:
        cluster.processes[member].send_signal(number)


def save_images(cluster: Operated, *members: int) -> None:
    send(cluster, signal.SIGSTOP, *members)
    for member in members:
        run("cp", "-a", cluster.dirs[member], WORK / f"image{member}")
    send(cluster, signal.SIGCONT, *members)


def put_back(cluster: Operated, *members: int) -> None:
    cluster.lose(*members)
    for member in members:
        run("cp", "-a", WORK / f"image{member}", cluster.dirs[member])
    cluster.resume(*members)


def force(cluster: Operated, member: int) -> None:
    cluster.stop()
    cluster.launch(cluster.programs[member], *cluster.settings[member], FORCE, member=member)
    cluster.check()


def force_restored(cluster: Operated, member: int) -> None:
    """Quorate ignores the flag on a restore of several members, so etcd has done it."""
    cluster.stop()
    cluster.launch(PROGRAMS["etcd"], *cluster.settings[member], FORCE, member=member)
    cluster.check()
    cluster.stop()
    cluster.resume(member)
    cluster.check()


def restore_files(cluster: Operated, member: int) -> None:
    """As most runbooks do it: with etcd's tool and the old token, after removing only `member`."""
    shutil.rmtree(cluster.dirs[member] / "member", ignore_errors=True)
    run(REFERENCE / "etcdutl", "snapshot", "restore", WORK / "saved", *cluster.formed(member), cluster.initial_cluster(0, 1, 2))


def restore(cluster: Operated, *members: int) -> None:
    cluster.stop()
    for member in members:
        restore_files(cluster, member)
    cluster.resume(*members)
    eventually("the restored members are ready", cluster.is_ready, TIMEOUT)


def aged() -> Operated:
    """Returns a cluster that has moved from etcd after etcd had removed its first log segment."""
    limit = "--max-request-bytes=9000000"
    cluster = operated("etcd", "--snapshot-count=5", "--max-wals=1", limit, "--unsafe-no-fsync").form()
    while not list(cluster.dirs[0].glob("member/wal/0000000000000001-*")):
        # The unknown lease keeps the value out of the database.
        subprocess.run(cluster.command(limit, "put", "--lease=1", "filler"), input=b"x" * 8_000_000, capture_output=True, check=False)
    for _ in range(12):
        await_write(cluster, 0)
    cluster.restart_all()
    eventually("the first segments are gone", lambda: not list(WORK.glob("*/member/wal/0000000000000000-*")), TIMEOUT)
    for member in range(3):
        cluster.stop(members=[member])
        cluster.programs[member] = [OURS]
        cluster.resume(member)
        cluster.check()
    eventually("it has a history", lambda: any("all members run Quorate" in cluster.log(it).read_text() for it in range(3)), TIMEOUT)
    return cluster


def test_lost_disk_after_kubeadm_upgrade(mode: str) -> None:
    cluster = operated(mode).form("grown")
    cluster.settings = {member: [cluster.initial_cluster(member)] for member in range(3)}
    cluster.stop("kill")
    cluster.lose(1)
    cluster.resume(1)
    eventually("it cannot know better", cluster.is_ready, TIMEOUT)
    cluster.resume(0)
    await_log(cluster, 1, "It serves nothing, and has changed nothing")
    assert not cluster.succeeds("put", "stray", "value", "--command-timeout=1s", members=[1])
    cluster.resume(2)
    if mode == "data":
        assert await_exit(cluster, 1) == 1
        cluster.programs[1] = [*PROGRAMS["full"]]
        cluster.resume(1)
    cluster.check()


def test_kubeadm_reset(program: str) -> None:
    cluster = operated(program).form(voters=1)
    for _ in range(2):
        run("find", cluster.dirs[0], "-mindepth", "1", "-delete")
        if program != "etcd":
            await_log(cluster, 0, "so it serves nothing")
        cluster.stop()
        assert not os.listdir(cluster.dirs[0])
        cluster.log(0).unlink()
        cluster.keys.clear()
        cluster.resume(0)
        cluster.check()


def test_restore_under_a_running_container(plain: str, mounted: str) -> None:
    folder_in_mount = "data" if mounted == "parent" else ""
    cluster = operated(plain, "--election-timeout=500").form(voters=1)
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    cluster.stop()
    host, mount = WORK / "host", WORK / "mount"
    for folder in (host, mount):
        folder.mkdir()
    cluster.dirs[0].rename(host / folder_in_mount)
    cluster.dirs[0] = mount / folder_in_mount
    container = ["unshare", "--mount", "sh", "-c", f'mount --bind "{host}" "{mount}" && exec "$@"', "sh"]
    cluster.programs[0] = [*container, *cluster.programs[0]]
    cluster.resume(0)
    await_write(cluster, 0)
    shutil.rmtree(host)
    restored = f"--data-dir={host / folder_in_mount}"
    run(REFERENCE / "etcdutl", "snapshot", "restore", WORK / "saved", *cluster.formed(0), cluster.initial_cluster(0), restored)
    assert await_exit(cluster, 0)
    cluster.resume(0)
    cluster.check()
    assert not cluster.ask("get", "other")


def test_exchange_under_a_running_container() -> None:
    cluster = operated("data").form(voters=1)
    cluster.stop()
    host, mount = WORK / "host", WORK / "mount"
    mount.mkdir()
    cluster.dirs[0].rename(host)
    run("cp", "-a", host, WORK / "copy")
    cluster.dirs[0] = mount
    container = ["unshare", "--mount", "sh", "-c", f'mount --bind "{host}" "{mount}" && exec "$@"', "sh"]
    cluster.programs[0] = [*container, *cluster.programs[0]]
    cluster.resume(0)
    await_write(cluster, 0)
    host.rename(WORK / "aside")
    await_log(cluster, 0, "which the host has renamed")
    assert not cluster.succeeds("put", "lost", "value")
    assert cluster.processes[0].poll() is None, "a new container would find no directory"
    (WORK / "copy").rename(host)
    cluster.stop()
    cluster.resume(0)
    cluster.check()
    assert not cluster.ask("get", "other")


def test_deletion_with_generated_certificates() -> None:
    cluster = operated("full", "--peer-auto-tls", "--election-timeout=500")
    cluster.peers = [url.replace("http:", "https:") for url in cluster.peers]
    cluster.form()
    shutil.rmtree(cluster.dirs[2])
    await_log(cluster, 2, "unless you stop it")
    assert not cluster.dirs[2].exists()
    cluster.check()
    cluster.restart_all()


def test_lost_disk_beside_etcds_whose_ids_do_not_show_the_token() -> None:
    cluster = operated("etcd", "--initial-cluster-token=unchanged").form("grown")
    cluster.retire(0)
    # etcd drops a change of the members that it has forwarded to the removed leader.
    await_write(cluster, 1)
    cluster.add(0, "voter")
    cluster.lose(1)
    cluster.programs[1][0], cluster.settings[1] = OURS, [cluster.initial_cluster(1)]
    cluster.resume(1)
    assert await_exit(cluster, 1) == 1


def test_kubeadm_init_beside_old_members() -> None:
    cluster = operated("data")
    # At a loopback address, a founder would not listen for callers first.
    run("ip", "address", "add", "192.0.2.1/32", "dev", "lo")
    cluster.peers[0] = "http://192.0.2.1:2380"
    cluster.form("grown")
    cluster.lose(0)
    cluster.resume(0)
    assert await_exit(cluster, 0) == 1
    await_log(cluster, 0, "set a new --initial-cluster-token")
    assert os.listdir(cluster.dirs[0]) == ["member"]
    cluster.settings[0].append("--initial-cluster-token=new")
    cluster.resume(0)
    await_write(cluster, 0)
    assert list(cluster.listed(at=0)) == [0] and os.listdir(cluster.dirs[0]) == ["member"]


def test_vanished_files_come_back_after_a_pause() -> None:
    cluster = operated("full", "--election-timeout=500").form()
    old = cluster.id(2)
    shutil.rmtree(cluster.dirs[2])
    await_log(cluster, 2, "unless you stop it")
    assert not cluster.dirs[2].exists() and cluster.id(2) == old
    cluster.check()
    assert cluster.id(2) != old


def test_removal_and_deletion(mode: str) -> None:
    cluster = operated(mode).form("grown", voters=2)
    cluster.ask("member", "remove", cluster.id(0), member=1)
    shutil.rmtree(cluster.dirs[0], ignore_errors=True)
    assert await_exit(cluster, 0) == 0


def test_new_token_host_by_host(program: str) -> None:
    cluster = operated(program).form()
    for token in ("second", "third"):
        for member in range(3):
            cluster.lose(member)
            cluster.settings[member].append(f"--initial-cluster-token={token}")
            cluster.resume(member)
            time.sleep(2)
        cluster.keys.clear()
        cluster.check()


def test_join_without_advertised_url(program: str) -> None:
    cluster = operated(program)
    # The first member has the URL that the second one advertises by default.
    cluster.peers[0] = "http://localhost:2380"
    cluster.form(voters=1)
    cluster.register(1, "voter")
    cluster.settings[1].append(f"--initial-advertise-peer-urls={cluster.peers[0]}")
    cluster.resume(1)
    cluster.check()


def test_old_member_beside_a_restore(past: str) -> None:
    cluster = aged() if past == "aged" else operated("data").form()
    if past == "replaced":
        cluster.retire(0)
        cluster.add(0, "voter")
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    cluster.ask("put", "unwanted", "value", member=2)
    restore(cluster, 0, 1)
    cluster.resume(2)
    await_log(cluster, 0, "ignoring a member whose data belongs to another cluster")
    await_write(cluster, 0)
    assert not cluster.ask("get", "unwanted")


def test_restored_member_is_forced_before_the_others_start(program: str) -> None:
    cluster = operated(program).form()
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    cluster.stop()
    for member in range(3):
        restore_files(cluster, member)
    force_restored(cluster, 0)
    cluster.stop()
    cluster.resume(1, 2)
    await_write(cluster, 1)
    cluster.resume(0)
    for member in (1, 2):
        await_exit(cluster, member)
    await_write(cluster, 0)


def test_survivor_is_forced_beside_an_empty_majority(plain: str) -> None:
    cluster = operated(plain).form()
    cluster.stop("kill")
    cluster.lose(1, 2)
    cluster.resume(1, 2)
    await_write(cluster, 1)
    cluster.launch(cluster.programs[0], *cluster.settings[0], FORCE, member=0)
    for member in (1, 2):
        await_exit(cluster, member)
    cluster.check()


def test_removed_members_bootstrap_before_the_last_one_returns(plain: str, rest: str) -> None:
    cluster = operated(plain).form()
    for member in (2, 1):
        cluster.ask("member", "remove", cluster.id(member), member=0)
        await_exit(cluster, member)
        await_write(cluster, 0)
    if rest == "leaderless":
        cluster.ask("member", "add", "absent", "--peer-urls=http://127.0.0.1:1", member=0)
    cluster.stop()
    cluster.lose(1, 2)
    cluster.resume(1, 2)
    await_write(cluster, 1)
    cluster.resume(0)
    for member in (1, 2):
        await_exit(cluster, member)


def test_second_restore_of_one_member_is_forced(program: str) -> None:
    cluster = operated(program).form()
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    restore(cluster, 0, 1, 2)
    await_write(cluster, 0)
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    cluster.stop("kill")
    restore_files(cluster, 0)
    force_restored(cluster, 0)
    cluster.resume(1, 2)
    for member in (1, 2):
        await_exit(cluster, member)
    await_write(cluster, 0)


def test_restore_under_a_process_that_was_forced() -> None:
    cluster = operated("data").form()
    force(cluster, 0)
    for member in (1, 2):
        cluster.add(member, "voter")
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    cluster.stop(members=[1, 2])
    (cluster.dirs[0] / "member").rename(WORK / "moved")
    await_log(cluster, 0, "so it serves nothing")
    for member in range(3):
        restore_files(cluster, member)
    cluster.resume(1, 2)
    cluster.check()
    assert len(cluster.listed(at=0)) == 3


def test_older_data_is_put_under_running_members(program: str, older: str) -> None:
    cluster = operated(program).form()
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    restore(cluster, 0, 1, 2)
    await_write(cluster, 0)
    save_images(cluster, 0, 1, 2)
    cluster.ask("put", "unwanted", "value")
    # The databases get that write.
    cluster.ask("defrag", "--cluster")
    for member in range(3):
        (cluster.dirs[member] / "member").rename(WORK / f"moved{member}")
        if program != "etcd":
            await_log(cluster, member, f"{WAITS}the log is gone")
        if older == "snapshot":
            restore_files(cluster, member)
        else:
            run("cp", "-a", WORK / f"image{member}/member", cluster.dirs[member])
        if program != "etcd":
            await_log(cluster, member, f"{WAITS}older data has replaced")
    cluster.stop("kill")
    cluster.resume(0, 1, 2)
    await_write(cluster, 0)
    assert not cluster.ask("get", "unwanted")


def test_restore_after_a_force_and_a_repair() -> None:
    cluster = operated("data").form()
    force(cluster, 0)
    for member in (1, 2):
        cluster.add(member, "voter")
    for _ in range(2):
        cluster.stop(members=[2])
        os.truncate(cluster.dirs[2] / "member/snap/db", 4096)
        cluster.resume(2)
        cluster.check()
    cluster.ask("snapshot", "save", str(WORK / "saved"))
    restore(cluster, 0, 1, 2)
    cluster.check()


def test_old_copy_of_a_member_that_was_forced() -> None:
    cluster = operated("data").form(voters=1)
    force(cluster, 0)
    save_images(cluster, 0)
    for member in (1, 2):
        cluster.add(member, "voter")
    # A rollback and a new upgrade pass through etcd's format.
    cluster.stop()
    for member in range(3):
        run(OURS, "utl", "convert", "--to=etcd", "--data-dir", cluster.dirs[member])
    cluster.resume(0, 1, 2)
    cluster.check()
    put_back(cluster, 0)
    assert await_exit(cluster, 0) == 1
    await_log(cluster, 0, "Nothing was deleted")


def test_forced_clone(plain: str) -> None:
    cluster = operated(plain).form(voters=1)
    shared_url = "--advertise-client-urls=http://0.0.0.0:2379"
    cluster.settings[0].append(shared_url)
    force(cluster, 0)
    cluster.add(1, "voter")
    save_images(cluster, 0)
    (WORK / "image0").rename(cluster.dirs[3])
    cluster.launch(cluster.programs[3], FORCE, shared_url, member=3)
    await_write(cluster, 3)
    assert len(cluster.listed(at=3)) == 1 and len(cluster.listed(at=0)) == 2


def test_leftover_force_at_a_new_address() -> None:
    cluster = operated("data").form(voters=1)
    force(cluster, 0)
    for member in (1, 2):
        cluster.add(member, "voter")
    cluster.ask("member", "update", cluster.id(0), "--peer-urls=http://127.0.0.1:2390")
    cluster.peers[0] = "http://127.0.0.1:2390"
    cluster.stop(members=[0])
    cluster.settings[0].append(FORCE)
    cluster.resume(0)
    cluster.check()


def test_files_that_are_copied_back_slowly() -> None:
    cluster = operated("data").form(voters=1)
    (cluster.dirs[0] / "member").rename(WORK / "moved")
    await_log(cluster, 0, "so it serves nothing")
    [log] = WORK.glob("moved/wal/*.wal")
    (cluster.dirs[0] / "member/wal").mkdir(parents=True)
    with open(log, "rb") as source, open(cluster.dirs[0] / "member/wal" / log.name, "wb") as target:
        while target.write(source.read(1 << 20)):
            time.sleep(0.05)
    time.sleep(5)
    shutil.copytree(WORK / "moved/snap", cluster.dirs[0] / "member/snap")
    cluster.check()


def test_all_machines_put_back(plain: str) -> None:
    cluster = operated(plain).form()
    before = cluster.listed()
    save_images(cluster, 0, 1, 2)
    cluster.check()
    early = next(it for it, status in enumerate(cluster.statuses()) if status["leader"] != status["header"]["member_id"])
    put_back(cluster, early)
    assert await_exit(cluster, early)
    put_back(cluster, *cluster.processes)
    cluster.keys.pop()
    cluster.resume(early)
    cluster.check()
    assert cluster.listed() == before
    cluster.restart_all()


def test_callers_with_wrong_urls() -> None:
    cluster = operated("etcd")
    cluster.programs[0][0] = OURS
    cluster.form(voters=1)
    for member in (1, 2):
        cluster.register(member, "voter")
        cluster.settings[member].append("--initial-advertise-peer-urls=http://127.0.0.1:2390")
        cluster.resume(member)
        cluster.check()
    eventually("it refuses", lambda: "it is an etcd" in cluster.ours("member", "replace", "m1", members=[0]).stderr, TIMEOUT, 1)
    cluster.lose(0)
    send(cluster, signal.SIGSTOP, 1, 2)
    cluster.resume(0)
    await_write(cluster, 0)
    send(cluster, signal.SIGCONT, 1, 2)
    await_log(cluster, 0, "It serves nothing")


def test_etcd_killed_while_it_catches_up(plain: str) -> None:
    cluster = operated("etcd").form()
    cluster.stop(members=[2])
    await_write(cluster, 0)
    cluster.ask("put", "missed-by-the-log", "value")
    [log] = cluster.dirs[2].glob("member/wal/*.wal")
    early = log.read_bytes()
    cluster.resume(2)
    eventually("it has caught up", cluster.is_ready, TIMEOUT)
    cluster.stop()
    # These are the files after a kill during the write of the log.
    log.write_bytes(early)
    cluster.programs[2] = [*PROGRAMS[plain]]
    cluster.resume(0, 1, 2)
    cluster.check()
    assert cluster.ask("get", "missed-by-the-log", member=2)
    cluster.restart_all()
    cluster.hashes()
