"""A standby is promoted under a running control plane of Kubernetes."""

import concurrent.futures
import datetime
import json
import subprocess
import threading
import time
import urllib.request

from lab import OPENER, OURS, Cluster, eventually, in_lab, run
from test_kubernetes import CORE, DEPLOYMENTS, URL, api, change, names, start, wait_for_pods

VOTERS, REPLICAS = [0, 1, 2], [3, 4, 5]
FLAGS = ["--max-learners=4", "--election-timeout=500", "--heartbeat-interval=50"]
REPLICA_FLAGS = [*FLAGS, "--replica", "--initial-cluster-state=existing"]
MAPS = f"{CORE}/configmaps"


def write(stop, acknowledged):
    while not stop.wait(0.05):
        name = f"written-{time.monotonic_ns()}"
        if api("POST", MAPS, {"metadata": {"name": name}})[0] == 201:
            acknowledged[name] = time.time()


def watch(version):
    url = f"{URL}{MAPS}?watch=true&resourceVersion={version}"
    return map(json.loads, OPENER.open(urllib.request.Request(url, headers={"Authorization": "Bearer admin"}), timeout=120))


def promotion(lab, loses_writes):
    """With `loses_writes`, the API server also uses the voters, and caches an object that the replicas never get."""
    cluster = lab.cluster = Cluster(lab.folder / "member", 6)
    cluster.name_first(len(VOTERS))
    cluster.start([OURS], *FLAGS, members=VOTERS)
    for member in REPLICAS:
        cluster.add_learner(member)
        cluster.start([OURS], *REPLICA_FLAGS, members=[member])
    start(lab, "1.34.3", [f"http://{cluster.clients[member]}" for member in (VOTERS + REPLICAS if loses_writes else REPLICAS)])
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    change("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": {"replicas": 5, "selector": {"matchLabels": labels}, "template": template}})
    wait_for_pods(5)
    old_version = api("GET", MAPS)[1]["metadata"]["resourceVersion"]

    stop, acknowledged = threading.Event(), {}
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write, stop, acknowledged)
        try:
            # A replica stores its confirmation every ten seconds.
            time.sleep(15)
            if loses_writes:
                cluster.stop("kill", REPLICAS)
                change("POST", MAPS, {"metadata": {"name": "lost"}})
                eventually("the cache has it", lambda: "lost" in (names(f"{MAPS}?resourceVersion=0") or ()), 120)
            cluster.stop("kill", VOTERS)
            for member in REPLICAS if loses_writes else []:
                cluster.launch([OURS], *REPLICA_FLAGS, member=member)
            promote = [OURS, "ctl", *cluster.command("standby", "promote", "-w", "json")[1:]]
            eventually("the dry run passes", lambda: subprocess.run(promote, capture_output=True, check=False).returncode == 0, 120, 1)
            started = time.time()
            complete = datetime.datetime.fromisoformat(json.loads(run(*promote, "--apply"))["completeUpTo"]).timestamp()
            eventually("the API server writes", lambda: max(acknowledged.values()) > started, 120)
        finally:
            stop.set()
    writer.result()

    before = {name for name, at in acknowledged.items() if at <= complete}
    after = {name for name, at in acknowledged.items() if at > started}
    stored = {key.rpartition("/")[2] for key in cluster.ctl("get", "/registry/configmaps/default/", "--prefix", "--keys-only").split()}
    assert before and before | after <= stored and "lost" not in stored
    eventually("the cache equals the store", lambda: names(f"{MAPS}?resourceVersion=0") == names(MAPS) == stored, 180)
    cached = time.time()
    assert next(watch(old_version))["object"]["code"] == 410
    events = watch(api("GET", MAPS)[1]["metadata"]["resourceVersion"])
    change("POST", MAPS, {"metadata": {"name": "watched"}})
    assert next(events)["object"]["metadata"]["name"] == "watched"
    # The controllers learn of this through their watches.
    change("PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": 10}})
    wait_for_pods(10)
    eventually("the API server is ready", lambda: api("GET", "/readyz")[0] == 200, 120)
    assert all(process.poll() is None for process in lab.programs.values())
    print(f"  all {len(before)} writes before the printed time are there, {len(acknowledged.keys() - stored)} later ones are lost")
    print(f"  after --apply: a write at {min(map(acknowledged.get, after)) - started:.1f} s, "
          f"a current cache by {cached - started:.0f} s, new pods by {time.time() - started:.0f} s")


TESTS = {
    "kubernetes-promotion-current": in_lab(promotion, loses_writes=False),
    "kubernetes-promotion-lagging": in_lab(promotion, loses_writes=True),
}
