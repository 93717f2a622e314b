"""Three replicas become a cluster of their own."""

import contextlib
import fcntl
import json
import os
import re
import subprocess
import time

from clusters import eventually
from history import acknowledged, check, load, read_log, wait_for_progress
from layouts import REPLICAS, TIMEOUT, VOTERS, complete_up_to, two_regions

# A promotion needs 30 election timeouts without a leader.
FAST = ["--election-timeout=500", "--heartbeat-interval=50"]
# No key is written twice, so each write can be found after the compaction.
KEYS = 2**100
# Time for members to do what they must not do.
OBSERVATION_SECONDS = 10


@contextlib.contextmanager
def writing(cluster):
    with load(cluster, VOTERS[:2], KEYS) as history:
        wait_for_progress(history, VOTERS[:2])
        now = time.time()
        eventually("the replicas confirm writes", lambda: all(each["completeUpTo"] and complete_up_to(each) > now for each in cluster.standby("status")), TIMEOUT, 1)
        yield history


def lose_region(cluster):
    with writing(cluster) as history:
        cluster.links.cuts["europe"].set()
        cluster.stop("kill", VOTERS)
    return history


def ask(cluster, member, *arguments):
    return json.loads(cluster.ctl(*arguments, "-w", "json", "--command-timeout=30s", members=[member]))


def membership(cluster, member, *options):
    found = ask(cluster, member, "member", "list", *options)
    return found["header"]["cluster_id"], {(each["name"], each["ID"], each.get("isLearner", False)) for each in found["members"]}


def stages(cluster):
    eventually("the replicas answer", lambda: cluster.refusal("status") is None, TIMEOUT, 0.5)
    return sorted(each["stage"] for each in cluster.standby("status"))


def verify(cluster, history, plan, *options, members=REPLICAS):
    """Checks that `members` are the voters of the new cluster, and have each write from before the printed time."""
    puts = {(each.key, each.value, each.revision): each.end for each in acknowledged(history)}
    promised = {put for put, end in puts.items() if end <= complete_up_to(plan)}
    assert promised
    contents = []
    for member in members:
        assert ask(cluster, member, "put", "promoted", "yes", *options)["header"]["revision"] > 10**9
        contents.append({(each["key"], each["value"], each["mod_revision"]) for each in ask(cluster, member, "get", "key", "--prefix", *options)["kvs"]})
        assert promised <= contents[-1] == contents[0], f"member {member} differs, or lacks {promised - contents[-1]}"
        cluster_id, found = membership(cluster, member, *options)
        assert f"{cluster_id:x}" == plan["cluster"]
        assert sorted((name, is_learner) for name, _, is_learner in found) == [(f"m{each}", False) for each in members]
    print(f"  all {len(promised)} writes before the printed time are there, {len(puts.keys() - contents[0])} later ones are lost")


def take_one_step(cluster):
    """Kills `promote --apply` after one step. It cannot take a second one, because it reports the first into a full pipe."""
    def steps():
        return sum(cluster.log(member).read_text().count("took a step of a promotion") for member in REPLICAS)

    cluster.wait_for_dry_run()
    before, (reader, writer) = steps(), os.pipe()
    os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
    command = subprocess.Popen(cluster.standby_command("promote", "--apply"), stderr=writer)
    eventually("the command takes a step", lambda: steps() > before, TIMEOUT)
    command.kill()
    command.wait()
    os.close(reader)
    os.close(writer)


def old_region_returns(repair):
    cluster = two_regions(*FAST, f"--auto-repair={repair}")
    old = membership(cluster, 0)
    # On a busy machine, a replica may just have missed its heartbeats.
    assert re.search("has a leader", cluster.refusal("promote", "--apply"))
    history = lose_region(cluster)
    cluster.wait_for_dry_run()
    assert stages(cluster) == ["following"] * 3
    plan = cluster.standby("promote", "--apply")
    assert "compacted" in cluster.refused("get", "key", f"--rev={acknowledged(history)[-1].revision}")
    cluster.ctl("put", "promoted", "yes")
    cluster.links.cuts["europe"].clear()
    # The first one hears only members of the new cluster.
    for members in (VOTERS[:1], VOTERS[1:]):
        cluster.resume(members)
        time.sleep(OBSERVATION_SECONDS)
    verify(cluster, history, plan)
    verify_old_region(cluster, history, old)


def verify_old_region(cluster, history, old):
    cluster.wait(VOTERS)
    for member in VOTERS:
        check(history, read_log(cluster, member))
        assert membership(cluster, member) == old
        assert not list(cluster.dirs[member].glob("member.*"))


def interrupt_each_step(kills_replicas):
    cluster = two_regions(*FAST)
    history = lose_region(cluster)
    plans = []
    for following, detached, promoted in [(2, 1, 0), (1, 2, 0), (0, 3, 0), (0, 2, 1), (0, 1, 2), (0, 0, 3)]:
        take_one_step(cluster)
        if kills_replicas:
            cluster.stop("kill")
            cluster.resume(REPLICAS)
        expected = ["detached"] * detached + ["following"] * following + ["promoted"] * promoted
        eventually(f"the stages are {expected}", lambda expected=expected: stages(cluster) == expected, TIMEOUT)
        cluster.wait_for_dry_run()
        plans.append(cluster.standby("promote"))
        if promoted:
            assert "cannot be undone" in cluster.refusal("cancel")
            founder = int(plans[0]["founder"].removeprefix("m"))
            cluster.wait([founder])
            ask(cluster, founder, "put", f"step{promoted}", "yes")
    plan = cluster.standby("promote", "--apply")
    assert cluster.standby("promote", "--apply") == plan
    assert all(each == plan | {"applied": False, "cluster": None} for each in plans)
    assert all(ask(cluster, member, "get", "step", "--prefix")["count"] == 3 for member in REPLICAS)
    verify(cluster, history, plan)
    cluster.hashes()


def test_command_and_replicas_killed():
    interrupt_each_step(kills_replicas=True)


def test_command_killed():
    interrupt_each_step(kills_replicas=False)


def test_dead_region_returns():
    old_region_returns("data")


def test_dead_region_returns_with_full_repair():
    old_region_returns("full")


def test_cut_off_region_keeps_writing():
    cluster = two_regions(*FAST, "--auto-repair=full")
    old = membership(cluster, 0)
    with writing(cluster) as history:
        cluster.links.cuts["europe"].set()
        cluster.wait_for_dry_run()
        plan = cluster.standby("promote", "--apply")
        copied = ask(cluster, REPLICAS[0], "get", "key", "--prefix")["kvs"]
        wait_for_progress(history, VOTERS[:2])
        cluster.links.cuts["europe"].clear()
        time.sleep(OBSERVATION_SECONDS)
        wait_for_progress(history, VOTERS[:2])
    assert ask(cluster, REPLICAS[0], "get", "key", "--prefix")["kvs"] == copied
    verify(cluster, history, plan)
    verify_old_region(cluster, history, old)


def test_replicas_restart_without_region():
    cluster = two_regions(*FAST)
    with writing(cluster) as history:
        cluster.stop("kill", REPLICAS[1:])
        # A replica stores its confirmation every ten seconds.
        time.sleep(12)
        cluster.stop("kill")
    cluster.resume(REPLICAS)
    cluster.wait_for_dry_run()
    plan = cluster.standby("promote", "--apply")
    assert plan["founder"] == "m3"
    verify(cluster, history, plan)


def test_cancel():
    cluster = two_regions(*FAST)
    history = lose_region(cluster)
    for _ in REPLICAS:
        take_one_step(cluster)
    cluster.links.cuts["europe"].clear()
    cluster.resume(VOTERS)
    with load(cluster, VOTERS[:1] + REPLICAS, KEYS) as later:
        wait_for_progress(later, VOTERS[:1])
        time.sleep(OBSERVATION_SECONDS)
        assert all(each["stage"] == "detached" and each["revision"] < acknowledged(later)[0].revision for each in cluster.standby("status"))
        assert [each["stage"] for each in cluster.standby("cancel")] == ["following"] * 3
        wait_for_progress(later, REPLICAS)
    cluster.hashes()
    check(history + later, read_log(cluster, REPLICAS[0]))


def test_cancel_without_founder():
    cluster = two_regions(*FAST)
    history = lose_region(cluster)
    for _ in REPLICAS:
        take_one_step(cluster)
    founder = cluster.standby("promote")["founder"]
    cluster.stop("kill", [int(founder.removeprefix("m"))])
    others, without = sorted(cluster.processes), f"--without={founder}"
    assert "may be promoted already" in cluster.refusal("cancel", members=others)
    cluster.standby("cancel", without, members=others)
    cluster.wait_for_dry_run(without, members=others)
    verify(cluster, history, cluster.standby("promote", "--apply", without, members=others), members=others)


def test_authentication():
    cluster, root = two_regions(*FAST, "--bcrypt-cost=4"), "--user=root:secret"
    with writing(cluster) as history:
        for user in ("root", "guest"):
            cluster.ctl("user", "add", f"{user}:secret")
    cluster.ctl("auth", "enable")
    for member in REPLICAS:
        ask(cluster, member, "get", "key", root)
    cluster.stop("kill", VOTERS + REPLICAS[:1])
    cluster.resume(REPLICAS[:1])
    cluster.wait_for_dry_run(root)
    for login, error in [([], "user name is empty"), (["--user=root:wrong"], "authentication failed"), (["--user=guest:secret"], "permission denied")]:
        for command in (["status"], ["promote", "--apply"], ["cancel"]):
            assert error in (refusal := cluster.refusal(*command, *login)), (command, refusal)
    verify(cluster, history, cluster.standby("promote", "--apply", root), root)
    assert "permission denied" in cluster.refused("get", "key", "--user=guest:secret")
