"""Node's etcd3 repeats every write that fails. Its counter at a follower must not go back when the leader returns."""

import itertools
import json
import pathlib
import signal
import subprocess
import time

from clusters import OURS, REFERENCE, WORK, Cluster, eventually
from hosts import Host, silence

LEADER, FOLLOWER = 0, 1
# The leader's successor is elected after 1 to 2 s, and TCP sends a packet again after 1.4, 3 and 6.2 s.
OUTAGES = (1, 1.8, 2.7, 4)
VALUES = {"outage": ["cut", "pause"], "members": ["ours", "mixed"]}
COUNTER = pathlib.Path(__file__).parents[2] / "clients/node/counter.mjs"


def start(servers):
    cluster, hosts = Cluster("member", 3), [Host() for _ in servers]
    cluster.clients = [f"{host.addresses[0]}:2379" for host in hosts]
    cluster.peers = [f"http://{host.addresses[0]}:2380" for host in hosts]
    cluster.name_first(3)
    for member, server in enumerate(servers):
        cluster.launch([*hosts[member].enter, server], member=member)
    eventually("the cluster serves", cluster.serves)
    return cluster, hosts


def cut(hosts, seconds):
    pairs = [pair for other in hosts[1:] for pair in [(hosts[LEADER], other), (other, hosts[LEADER])]]
    for source, target in pairs:
        silence(source.enter, target.addresses[0])
    time.sleep(seconds)
    for source, target in pairs:
        subprocess.check_call([*source.enter, "ip", "neighbor", "delete", target.addresses[0], "dev", "lan"])


def history(cluster, last):
    """Returns all values of the counter, up to the first one above `last`."""
    values = []
    with subprocess.Popen(cluster.command("watch", "counter", "--rev=1", members=[FOLLOWER]), stdout=subprocess.PIPE, text=True) as watch:
        for line in watch.stdout:
            if line.strip().isdigit():
                values.append(int(line))
                if values[-1] > last:
                    watch.kill()
                    return values
    raise AssertionError("the watch has ended")


def test_no_value_goes_back(outage, members):
    cluster, hosts = start([OURS] * 3 if members == "ours" else [REFERENCE / "etcd", OURS, REFERENCE / "etcd"])
    status = json.loads(cluster.ctl("endpoint", "status", "-w", "json", members=[LEADER]))
    leader = f"{status[0]['Status']['header']['member_id']:x}"
    output = WORK / "acknowledged"
    counter = subprocess.Popen(["env", f"ENDPOINT={cluster.clients[FOLLOWER]}", "node", COUNTER], stdout=output.open("w"))

    def count():
        assert counter.poll() is None, "the program has seen an error"
        return len(output.read_text().split())

    def goes_on():
        before = count()
        eventually("the counter goes on", lambda: count() > before + 20)

    for seconds in OUTAGES:
        eventually("the first member leads", lambda: cluster.succeeds("move-leader", leader), interval=0.5)
        goes_on()
        if outage == "cut":
            cut(hosts, seconds)
        else:
            cluster.processes[LEADER].send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            cluster.processes[LEADER].send_signal(signal.SIGCONT)
        eventually("all members serve", cluster.serves)
        goes_on()
    values = history(cluster, count())
    counter.kill()
    back = [pair for pair in itertools.pairwise(values) if pair[1] < pair[0]]
    assert not back, f"the counter has gone back: {back}"
    assert set(values) == set(range(1, values[-1] + 1)), "an acknowledged value is missing"
