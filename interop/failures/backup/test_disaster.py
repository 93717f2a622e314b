"""Three members write to MinIO while they are killed and the store is down. Then all of them are lost."""

import json
import random
import time

from backups import backup, content, in_etcd, key_file, load, put_all, settle
from clusters import OURS, Cluster, page
from servers import Minio

NODES = "/v2/keys/?recursive=true&sorted=true&quorum=true"


def sample(cluster, number):
    """Changes leases, users and nodes, and returns the state at some revision of the load that follows."""
    for _ in range(2):
        lease = cluster.ctl("lease", "grant", "90000").split()[1]
        cluster.ctl("put", f"leased/{lease}", "value", f"--lease={lease}")
    cluster.ctl("lease", "revoke", random.choice(cluster.ctl("lease", "list").splitlines()[1:]))
    cluster.ctl("user", "add", f"user{number}", "--no-password")
    if number % 3 == 2:
        cluster.ctl("user", "delete", f"user{number - 1}")
    page(cluster, f"/v2/keys/dir{number % 3}/node{number % 7}", f"value={number}", "PUT")
    state = content(cluster), page(cluster, NODES)
    # Later changes of leases and users must not count for that revision, and the cluster must not have it any more.
    put_all(cluster, ["sampled"])
    cluster.ctl("compact", state[0]["revision"] + 1)
    return state


def disaster(seconds, rate, kills, samples, interval):
    store, key, cluster = Minio(), key_file(), Cluster("source", 3)
    options = [f"--backup-url={store.url}", key, "--enable-v2", f"--backup-interval={interval}s", f"--backup-snapshot-interval={seconds // 5}s"]
    cluster.start([OURS], *options)
    for member in range(3):
        settle(cluster, member)
    states = []

    def kill():
        member = random.randrange(3)
        cluster.stop("kill", members=[member])
        cluster.start([OURS], *options, members=[member])

    def take_sample():
        states.append(sample(cluster, len(states)))

    events = [((number + 0.5) / kills, kill) for number in range(kills)] + [(0.41, store.stop), (0.51, store.start)]
    events += [((number + random.random()) / samples, take_sample) for number in range(samples)]
    writer, started = load(cluster, rate, 2 * seconds + 100), time.monotonic()
    for moment, event in sorted(events, key=lambda event: event[0]):
        time.sleep(max(0, started + moment * seconds - time.monotonic()))
        event()
    settle(cluster)
    end = max(time.monotonic(), started + seconds) + (1.5 + random.random()) * interval + 2
    while (killed := time.monotonic()) < end:
        revision = json.loads(cluster.ctl("put", "clock", killed, "-w", "json"))["header"]["revision"]
        time.sleep(0.1)
    assert writer.poll() is None, "the load has ended early"
    cluster.remove()
    writer.kill()

    latest = in_etcd(store.url, key)
    lost = killed - float(latest.ctl("get", "clock", "--print-value-only"))
    latest.remove()
    assert lost <= 15
    for state, nodes in states:
        restored = in_etcd(store.url, key, f"--to-revision={state['revision']}")
        assert content(restored) == state, state["revision"]
        restored.stop()
        restored.start([OURS], "--enable-v2")
        assert page(restored, NODES) == nodes
        restored.remove()
    chains = backup("verify", store.url, key)["chains"]
    print(f"  {revision} writes in {killed - started:.0f} s, {len(chains)} chains, {len(states)} exact revisions, {lost:.1f} s lost, "
          f"{sum(chain['snapshotsCompared'] for chain in chains)} snapshots compared")


def test_ten_minutes():
    disaster(seconds=600, rate=5000, kills=10, samples=20, interval=10)
