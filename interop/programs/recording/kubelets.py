"""Simulated kubelets: they make the API calls of real ones for healthy pods, and run nothing.

They share one watch of pods, and watch nothing else. The API server serves those watches from its cache, so the store sees no difference.
"""

import datetime
import hashlib
import http.client
import itertools
import json
import random
import ssl
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any

from .applications import Object, image, words

LEASE_SECONDS = 10
# An unchanged status is reported every five minutes.
LEASES_PER_STATUS = 30
TLS = ssl._create_unverified_context()


class Client:
    """A connection to the API server. `agent` becomes the manager in `managedFields`."""

    def __init__(self, agent: str = "kubelet") -> None:
        self.connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=TLS)
        self.agent = agent

    def send(self, method: str, path: str, body: Object | None = None) -> http.client.HTTPResponse:
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer admin", "Content-Type": kind, "User-Agent": self.agent}
        self.connection.request(method, path, json.dumps(body).encode() if body else None, headers)
        response = self.connection.getresponse()
        assert response.status < 300, f"{method} {path}: {response.read()!r}"
        return response

    def call(self, method: str, path: str, body: Object | None = None) -> Any:
        return json.load(self.send(method, path, body))


def spawn(task: Callable[..., None], *arguments: Any) -> None:
    threading.Thread(target=task, args=arguments, daemon=True).start()


def now(fraction: str = "") -> str:
    return datetime.datetime.now(datetime.UTC).strftime(f"%Y-%m-%dT%H:%M:%S{fraction}Z")


def digest(tagged: str) -> str:
    return f"{tagged.partition(':')[0]}@sha256:{hashlib.sha256(tagged.encode()).hexdigest()}"


def node(rng: random.Random, address: str) -> Object:
    name = f"ip-{address.replace('.', '-')}.compute.internal"
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64", "topology.kubernetes.io/zone": f"west-1{rng.choice('abc')}"}
    capacity = {"cpu": "16", "memory": f"{rng.randrange(64_000_000, 65_000_000)}Ki", "pods": "110", "ephemeral-storage": "104845292Ki"}
    reasons = {"MemoryPressure": "has sufficient memory", "DiskPressure": "has no disk pressure", "PIDPressure": "has sufficient PID", "Ready": "ready"}
    images = [image(rng, words(rng)) for _ in range(rng.randrange(10, 50))]
    return {"metadata": {"name": name, "labels": labels}, "status": {
        "capacity": capacity, "allocatable": capacity, "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
        "conditions": [{"type": kind, "status": str(kind == "Ready"), "reason": f"Kubelet{text.title().replace(' ', '')}", "message": f"kubelet {text}",
                        "lastHeartbeatTime": now(), "lastTransitionTime": now()} for kind, text in reasons.items()],
        "nodeInfo": {"machineID": uuid.uuid4().hex, "systemUUID": str(uuid.uuid4()), "bootID": str(uuid.uuid4()), "kubeletVersion": "v1.34.3"},
        "images": [{"names": [digest(each), each], "sizeBytes": rng.randrange(1 << 29)} for each in images],
    }}


def run_node(number: int) -> None:
    rng, client = random.Random(f"node {number}"), Client()
    time.sleep(rng.uniform(0, LEASE_SECONDS))
    created = client.call("POST", "/api/v1/nodes", node(rng, f"10.{rng.randrange(1, 4)}.{rng.randrange(256)}.{number}"))
    name, leases = created["metadata"]["name"], "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": created["metadata"]["uid"]}
    spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now(".%f")}
    lease = client.call("POST", leases, {"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec})
    for turn in itertools.count(number):
        time.sleep(LEASE_SECONDS)
        lease["spec"]["renewTime"] = now(".%f")
        lease = client.call("PUT", f"{leases}/{name}", lease)
        if turn % LEASES_PER_STATUS == 0:
            conditions = [{"type": each["type"], "lastHeartbeatTime": now()} for each in created["status"]["conditions"]]
            client.call("PATCH", f"/api/v1/nodes/{name}/status", {"status": {"conditions": conditions}})


class Pod:
    """A pod from its binding to its final deletion."""

    def __init__(self, pod: Object) -> None:
        self.client, self.spec, self.deleted = Client(), pod["spec"], threading.Event()
        self.reference = {"apiVersion": "v1", "kind": "Pod", **{key: pod["metadata"][key] for key in ["namespace", "name", "uid", "resourceVersion"]}}
        self.namespace = f"/api/v1/namespaces/{self.reference['namespace']}"
        self.path = f"{self.namespace}/pods/{self.reference['name']}"

    def run(self) -> None:
        host, address = self.spec["nodeName"][3:].partition(".")[0].replace("-", "."), f"10.244.{random.randrange(256)}.{random.randrange(1, 255)}"
        self.report("Pending", {"waiting": {"reason": "ContainerCreating"}}, hostIP=host, hostIPs=[{"ip": host}], startTime=now())
        bound = {key: self.reference[key] for key in ["apiVersion", "kind", "name", "uid"]}
        self.client.call("POST", f"{self.namespace}/serviceaccounts/default/token", {"spec": {"expirationSeconds": 3607, "boundObjectRef": bound}})
        self.record_events("Pulling", 'Pulling image "{image}"')
        time.sleep(took := random.uniform(0.5, 2))
        self.record_events("Pulled", f'Successfully pulled image "{{image}}" in {took:.3f}s ({took:.3f}s including waiting). Image size: {random.randrange(1 << 29)} bytes.')
        self.record_events("Created", "Created container: {name}")
        self.record_events("Started", "Started container {name}")
        started = {"startedAt": now()}
        has_probe = any("readinessProbe" in container for container in self.spec["containers"])
        for is_ready in [False, True] if has_probe else [True]:
            time.sleep(1)
            self.report("Running", {"running": started}, is_ready, podIP=address, podIPs=[{"ip": address}])
        self.client.connection.close()
        self.deleted.wait()
        self.record_events("Killing", "Stopping container {name}")
        time.sleep(1)
        self.report("Succeeded", {"terminated": {"exitCode": 0, "reason": "Completed", "finishedAt": now(), **started}})
        self.client.call("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.reference["uid"]}})
        self.client.connection.close()

    def report(self, phase: str, state: Object, is_ready: bool = False, **further: Any) -> None:
        holds = {"PodReadyToStartContainers": phase == "Running", "Initialized": True, "Ready": is_ready, "ContainersReady": is_ready}
        conditions = [{"type": kind, "status": str(status), "lastTransitionTime": now(), "observedGeneration": 1} for kind, status in holds.items()]
        statuses = []
        for container in self.spec["containers"]:
            mounts = [{"name": mount["name"], "mountPath": mount["mountPath"]} for mount in container["volumeMounts"]]
            status = {"name": container["name"], "image": container["image"], "state": state, "ready": is_ready, "started": phase == "Running", "volumeMounts": mounts}
            if phase != "Pending":
                identifier = hashlib.sha256(f"{self.reference['uid']}{container['name']}".encode()).hexdigest()
                status |= {"containerID": f"containerd://{identifier}", "imageID": digest(container["image"]),
                           "resources": container["resources"], "allocatedResources": container["resources"]["requests"]}
            statuses.append(status)
        self.client.call("GET", self.path)
        self.client.call("PATCH", f"{self.path}/status", {"status": {"phase": phase, "conditions": conditions, "containerStatuses": statuses, **further}})

    def record_events(self, reason: str, message: str) -> None:
        for container in self.spec["containers"]:
            self.client.call("POST", f"{self.namespace}/events", {
                "metadata": {"name": f"{self.reference['name']}.{time.time_ns():x}"}, "reason": reason, "message": message.format(**container),
                "involvedObject": {**self.reference, "fieldPath": f"spec.containers{{{container['name']}}}"}, "type": "Normal", "count": 1,
                "source": {"component": "kubelet", "host": self.spec["nodeName"]}, "firstTimestamp": now(), "lastTimestamp": now(),
                "reportingComponent": "kubelet", "reportingInstance": self.spec["nodeName"],
            })


def run_pods() -> None:
    pods: dict[str, Pod] = {}
    for line in Client().send("GET", "/api/v1/pods?watch=true&resourceVersion=0&fieldSelector=spec.nodeName!%3D"):
        pod = json.loads(line)["object"]
        uid = pod["metadata"]["uid"]
        if uid not in pods:
            pods[uid] = Pod(pod)
            spawn(pods[uid].run)
        if "deletionTimestamp" in pod["metadata"]:
            pods[uid].deleted.set()
    raise AssertionError("the watch of pods has ended")
