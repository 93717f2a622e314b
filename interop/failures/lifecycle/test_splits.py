"""`doctor` reports members that are split, and no others."""

import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import OURS, REFERENCE, eventually
from operated import TIMEOUT, Operated

PROGRAMS = {"ours": OURS, "etcd": REFERENCE / "etcd"}
VALUES = {"program": list(PROGRAMS)}
# The others do not reach a member with this flag, so it cannot notice the split by itself.
HIDDEN = "--listen-peer-urls=http://127.0.0.1:2390"


def expect(cluster: Operated, text: str, *endpoints: int) -> None:
    eventually("all members are ready", cluster.is_ready, TIMEOUT, 0.5)
    found = cluster.findings(*endpoints)
    assert "split" in found and "cut-link" not in found, found
    assert text in found["split"]["text"] and found["split"]["severity"] == "critical", found


def test_first_member_alone(program: str) -> None:
    cluster = Operated(program=PROGRAMS[program]).form("grown")
    cluster.lose(0)
    cluster.settings[0].append(HIDDEN)
    cluster.resume(0)
    expect(cluster, "timelines" if program == "ours" else "leaders", 1)
    cluster.lose(0)
    cluster.settings[0].append("--initial-cluster-token=other")
    cluster.resume(0)
    expect(cluster, "cluster IDs", 1)


def test_forced_beside_a_majority(program: str) -> None:
    cluster = Operated(program=PROGRAMS[program]).form()
    cluster.stop()
    cluster.settings[0] += [HIDDEN, "--force-new-cluster"]
    cluster.resume(0)
    eventually("the forced member is ready", cluster.is_ready, TIMEOUT, 0.5)
    cluster.resume(1, 2)
    expect(cluster, "timelines" if program == "ours" else "leaders", 0, 1)


def test_twins_without_a_history() -> None:
    cluster = Operated(program=PROGRAMS["etcd"]).form(voters=1)
    cluster.settings[1] = [*cluster.settings[0], "--name=m0", f"--initial-advertise-peer-urls={cluster.peers[0]}"]
    cluster.resume(1)
    eventually("the twin is ready", cluster.is_ready, TIMEOUT, 0.5)
    # It takes an entry, like the other's put, but no revision.
    cluster.ask("del", "nothing", member=1)
    expect(cluster, "revisions", 0, 1)


def test_no_split_in_a_busy_mixed_cluster() -> None:
    cluster = Operated()
    cluster.programs[1] = [PROGRAMS["etcd"]]
    cluster.form()
    subprocess.Popen(["sh", "-c", f"""while sleep 0.02; do curl -s -m 1 {cluster.clients[0]}/v3/kv/put -d '{{"key": "YQ=="}}'; done >/dev/null"""])

    def disturb() -> None:
        for member in (1, 2, 1, 2):
            cluster.ask("member", "add", "m3", "--learner", f"--peer-urls={cluster.peers[3]}")
            cluster.ctl("move-leader", cluster.id(member), "--command-timeout=30s")
            cluster.processes[member].send_signal(signal.SIGSTOP)
            eventually("the others go on", lambda: cluster.succeeds("put", "a", "b", "--command-timeout=1s", members=[0]), TIMEOUT)
            cluster.retire(3)
            time.sleep(2)
            cluster.processes[member].send_signal(signal.SIGCONT)

    with ThreadPoolExecutor() as pool:
        disturbed = pool.submit(disturb)
        while not disturbed.done():
            assert "split" not in (found := cluster.findings()), found
        disturbed.result()
