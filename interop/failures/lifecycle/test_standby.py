"""The advice of commands around a promotion, and a proxy in front of it."""

import re
import shutil
import subprocess

from clusters import OURS, REFERENCE, UTL, WORK, eventually, run
from operated import STANDBY, TIMEOUT, Operated


def test_advice_and_proxy() -> None:
    cluster = Operated(*STANDBY).form(voters=1)
    cluster.add(1, "replica")
    with open(WORK / "proxy.log", "w") as log:
        subprocess.Popen([OURS, "grpc-proxy", "start", f"--endpoints={cluster.clients[1]}", "--listen-addr=127.0.0.1:2390",
                          "--endpoints-auto-sync-interval=1s"], stderr=log)
    eventually("the proxy follows the list", lambda: "updated the endpoints" in (WORK / "proxy.log").read_text(), TIMEOUT)
    cluster.ask("put", "large", "x" * 100_000, member=1)
    cluster.lose_region(0)
    assert not cluster.dry_run().stderr
    remedy = cluster.findings()["no-leader"]["remedy"]
    assert "standby promote" in remedy and "force" not in remedy
    cluster.stop()
    cluster.launch(cluster.programs[1], *cluster.settings[1], "--force-new-cluster", member=1)
    assert cluster.processes[1].wait(TIMEOUT) and "standby promote" in cluster.log(1).read_text()
    cluster.launch(cluster.programs[1], *cluster.settings[1], "--quota-backend-bytes=50000", member=1)
    assert "exceeds the quota of m1" in cluster.dry_run().stderr
    cluster.stop()
    cluster.resume(1)
    cluster.promote()
    put = [f"{REFERENCE}/etcdctl", "--endpoints=127.0.0.1:2390", "put", "through", "proxy"]
    eventually("the proxy takes writes", lambda: not subprocess.run(put, capture_output=True, check=False).returncode, TIMEOUT)


def test_replicas_of_two_clusters() -> None:
    cluster, other = Operated().form(voters=1), Operated()
    other.settings[2] = [other.initial_cluster(2)]
    other.resume(2)
    other.check()
    cluster.add(1, "replica")
    other.add(3, "replica")
    for command in (["standby", "status"], ["compare"]):
        done = cluster.ours(*command, members=[1, 3])
        assert done.returncode == 1 and re.search("different clusters|another cluster", done.stderr), done


def test_compare_with_a_plain_learner() -> None:
    cluster = Operated().form(voters=1)
    cluster.register(1, "learner")
    cluster.resume(1)
    eventually("the members are equal", lambda: "All 2 members" in cluster.ours("compare", members=[0]).stdout, TIMEOUT, 1)


def test_founder_lost_before_its_copy() -> None:
    cluster = Operated(*STANDBY).form(voters=1)
    for member in (1, 2):
        cluster.delay_renames(member)
        cluster.add(member, "replica")
    cluster.lose_region(0)
    cluster.promote_until(OURS, "promoted", "ordered")
    founder, other = (1, 2) if cluster.stage(1) == "promoted" else (2, 1)
    cluster.programs[other] = [OURS]
    cluster.resume(other)
    advice = rf"copy (\S+) from the data directory of m{other} .* `utl (.*)`"
    found = eventually("the command advises", lambda: re.search(advice, cluster.ours("standby", "promote", f"--without=m{founder}").stderr), TIMEOUT, 1)
    cluster.stop()
    old = shutil.move(cluster.dirs[other], WORK / "old")
    restore = [*map(str, UTL), *found[2].split(), *cluster.formed(other), cluster.initial_cluster(other)]
    refused = subprocess.run([*restore, f"{old}/member/snap/db"], capture_output=True, text=True, check=False)
    assert refused.returncode == 1 and "has applied nothing" in refused.stderr, refused
    run(*restore, f"{old}/{found[1]}")
    cluster.settings[other].remove("--replica")
    cluster.resume(other)
    cluster.check()
