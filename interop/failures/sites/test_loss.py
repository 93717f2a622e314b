"""Two voters, an arbiter and a replica lose a site under load, with default timeouts."""

import time

from clusters import eventually, run
from history import acknowledged, attempt, check, load, read_log, wait_for_progress
from layouts import ARBITER, EAST, REPLICA, TIMEOUT, WEST, Sites, three_sites
from links import Links

SERVING = [EAST, WEST, REPLICA]


def verify(cluster, history):
    cluster.hashes()
    for member in SERVING:
        check(history, read_log(cluster, member))
    print(f"  linearizable: {len(acknowledged(history))} puts, {sum(each.is_read and each.revision > 0 for each in history)} reads")


def lose_each_site(is_killed):
    cluster = three_sites()
    with load(cluster, SERVING, keys=5) as history:
        for site, lost, leader in [("east", [EAST], EAST), ("west", [WEST], WEST), ("office", [ARBITER, REPLICA], EAST)]:
            cluster.move_leader(leader)
            wait_for_progress(history, SERVING)
            role = "with" if any(map(cluster.leads, lost)) else "without"
            if is_killed:
                cluster.stop("kill", lost)
            else:
                cluster.links.cuts[site].set()
            since = time.time()
            pause = wait_for_progress(history, [member for member in SERVING if member not in lost])
            print(f"  {site}, {role} the leader: writes resume after {pause:.2f} s")
            assert not [each for each in history if each.member in lost and each.start > since and each.revision]
            if is_killed:
                cluster.resume(lost)
            else:
                cluster.links.cuts[site].clear()
            cluster.wait(lost)
        wait_for_progress(history, SERVING)
    verify(cluster, history)


def test_killed():
    lose_each_site(is_killed=True)


def test_cut_off():
    lose_each_site(is_killed=False)


def test_a_replica_that_reaches_only_followers():
    links = Links({("east", "west"): 0.002, ("east", "asia"): 0.02, ("west", "asia"): 0.02})
    cluster = Sites(links, ["east", "west", "west", "asia"])
    cluster.form()
    cluster.move_leader(EAST)
    cluster.ctl("put", "key", "value", members=[REPLICA])
    run(*links.hosts["asia"].enter, "ip", "route", "add", "blackhole", links.addresses["east"])
    eventually("it sheds its clients", lambda: "sending clients to other members" in cluster.log(REPLICA).read_text(), TIMEOUT)
    assert cluster.ctl("get", "key", "--consistency=s", members=[REPLICA]) == "key\nvalue\n"
    assert "no leader" in cluster.refused("watch", "key", members=[REPLICA])
    assert "does not reach the leader" in cluster.refused("snapshot", "save", cluster.dirs[REPLICA] / "copy", members=[REPLICA])
    for _ in range(8):
        cluster.ctl("put", "key", "at another member")


def test_only_the_arbiter_has_an_entry():
    cluster = three_sites()
    # Not with `move-leader`, which suspends priorities, and so the arbiter's hand-over, for ten minutes.
    cluster.stop(members=[WEST])
    eventually("the east leads", lambda: cluster.leads(EAST), TIMEOUT)
    cluster.resume([WEST])
    with load(cluster, SERVING, keys=5) as history:
        wait_for_progress(history, SERVING)
        cluster.stop("kill", [REPLICA])
        cluster.links.cuts["west"].set()
        put = attempt(cluster, EAST, False, "only", TIMEOUT)
        history.append(put)
        assert put.revision > int(cluster.status(WEST)["header"]["revision"])
        # The kernel would still deliver what the killed process has sent.
        cluster.links.cuts["east"].set()
        cluster.stop("kill", [EAST])
        cluster.links.cuts["west"].clear()
        print(f"  writes resume after {wait_for_progress(history, [WEST]):.2f} s")
        assert attempt(cluster, WEST, True, "only", TIMEOUT).value == put.value
        eventually("the arbiter hands over", lambda: cluster.leads(WEST), TIMEOUT)
        cluster.links.cuts["east"].clear()
        cluster.resume([EAST, REPLICA])
        wait_for_progress(history, SERVING)
    verify(cluster, history)
