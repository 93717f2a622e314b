#!/usr/bin/env python3
"""Records what a Kubernetes control plane asks of its store. `quorate bench kubernetes` is derived from the output.

    unshare --map-root-user --net interop/runner/env interop/programs/record.py

It needs the package grpcio, and the programs that `install` installs. The calls stay in $WORK, and a second run there only prints them again.

The API server, the controller manager and the scheduler are real. The kubelets are simulated, and the applications are invented.
The constants below decide the share of heartbeats. The calls for each replaced pod are Kubernetes' own.
"""

import logging
import pickle
import random
import subprocess
import threading
import time

import test_kubernetes
from lab import OURS, PROGRAMS, WORK, Cluster, Lab, eventually
from recording import applications, kubelets, report
from recording.tap import Call, Tap

RELEASE = "1.34.3"
NODES = 100
NAMESPACES = 12
DEPLOYMENTS = 80
ROLLOUT_INTERVAL_SECONDS = 3
RECORDING_SECONDS = 120


def deploy(client: kubelets.Client, rng: random.Random) -> list[str]:
    """Returns the paths of the deployments, once they are available."""
    namespaces, paths = [applications.words(rng) for _ in range(NAMESPACES)], []
    for namespace in namespaces:
        client.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    for _ in range(DEPLOYMENTS):
        namespace, deployment = rng.choice(namespaces), applications.deployment(rng)
        deployments = f"/apis/apps/v1/namespaces/{namespace}/deployments"
        client.call("POST", deployments, deployment)
        client.call("POST", f"/api/v1/namespaces/{namespace}/services", applications.service(deployment))
        paths.append(f"{deployments}/{deployment['metadata']['name']}")
        time.sleep(0.25)

    def are_available() -> bool:
        return all(each["status"].get("availableReplicas") == each["spec"]["replicas"] for each in client.call("GET", "/apis/apps/v1/deployments")["items"])
    eventually("the deployments are available", are_available, 120, 3)
    return paths


def record(lab: Lab, tap: Tap) -> tuple[list[Call], float]:
    """Returns all calls, and the time when the setup was complete."""
    test_kubernetes.start(lab, RELEASE, [f"http://127.0.0.1:{tap.port}"], compaction_interval="5m", elects_leader=True)
    lab.start("scheduler", PROGRAMS / f"kubernetes-server-{RELEASE}/bin/kube-scheduler", "--kubeconfig=admin.conf", "--secure-port=0")
    failures: list[threading.ExceptHookArgs] = []
    threading.excepthook = failures.append
    for number in range(NODES):
        kubelets.spawn(kubelets.run_node, number)
    kubelets.spawn(kubelets.run_pods)
    time.sleep(kubelets.LEASE_SECONDS)
    client, rng = kubelets.Client("helm"), random.Random(0)
    try:
        paths = deploy(client, rng)
        began = time.time()
        for path in rng.sample(paths, RECORDING_SECONDS // ROLLOUT_INTERVAL_SECONDS):
            name = path.rpartition("/")[2]
            client.call("PATCH", path, {"spec": {"template": {"spec": {"containers": [{"name": name, "image": applications.image(rng, name)}]}}}})
            time.sleep(ROLLOUT_INTERVAL_SECONDS)
    finally:
        assert not failures, f"a kubelet has failed: {failures[0].exc_value!r}"
    return list(tap.calls), began


def main() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # It logs each canceled watch as an error.
    logging.getLogger("grpc").setLevel(logging.CRITICAL)
    saved = WORK / "calls.pickle"
    if not saved.exists():
        lab = Lab("recording")
        lab.cluster = Cluster("recording/member", 1)
        lab.cluster.start([OURS])
        tap = Tap(lab.cluster.clients[0])
        try:
            saved.write_bytes(pickle.dumps(record(lab, tap)))
        finally:
            lab.close()
            tap.server.stop(0)
    report.show(*pickle.loads(saved.read_bytes()))


if __name__ == "__main__":
    main()
