"""The release kv in a namespace of its own, on the node of kubernetes.py."""

import base64
import json
import os
import shutil
from typing import Any, Self

from clusters import WORK, encoded, eventually
from images import REGISTRY, VERSION
from machines import TIMEOUT, Shell, package, step
from manual import blocks
from writer import FAILURES, Writer, call

BLOCKS = blocks("chart")
UPGRADE = "helm upgrade kv packaging/chart/quorate --reuse-values"
VOLUMES = 12
# The scheduler would place only five pods on two CPUs.
LOWER_REQUESTS = "sed -i 's/cpu: 250m/cpu: 50m/; s/memory: 512Mi/memory: 64Mi/'"


class Release(Shell):
    def __init__(self) -> None:
        self.namespace = f"test-{os.getpid()}"
        # What the manual says to change in every block, such as the flags of etcdctl.
        self.adaptations: list[tuple[str, str]] = []
        super().__init__("env", f"KUBECONFIG={shutil.copy(os.environ['KUBECONFIG'], WORK)}")
        self.sh(f"""kubectl create namespace {self.namespace}; kubectl config set-context --current --namespace {self.namespace}
            mkdir -p packaging/chart; tar -xf {package('quorate-chart-*.tgz')} -C packaging/chart
            {LOWER_REQUESTS} packaging/chart/quorate/values.yaml
            echo 'image: {{repository: {REGISTRY}/quorate}}' >kv.yaml""")
        (WORK / "volumes.json").write_text("\n".join(json.dumps(local_volume(f"{self.namespace}-{each}")) for each in range(VOLUMES)))
        self.sh("kubectl create --validate=false -f volumes.json")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if failure:
            print(self.attempt("kubectl get pods,pvc; kubectl logs -l app.kubernetes.io/instance=kv --prefix --tail 3; pgrep -a kubectl").stdout)
        self.sh(f"kubectl delete namespace {self.namespace} --wait=false")

    def text(self, name: str, *replacements: tuple[str, str]) -> str:
        """Returns a block of the manual with its placeholders filled in."""
        text = BLOCKS[name]
        for old, new in [("NAMESPACE", self.namespace), ("NEW_TAG", VERSION), ("OLD_TAG", "former"), *replacements]:
            text = text.replace(old, new)
        return self.adapted(text)

    def adapted(self, text: str) -> str:
        for old, new in self.adaptations:
            text = text.replace(old, new)
        return text

    def follow(self, name: str, *replacements: tuple[str, str]) -> None:
        self.sh(self.text(name, *replacements))
        step(name)

    def ctl(self, arguments: str, pod: str = "kv-0") -> str:
        command = f"kubectl exec {pod} -- etcdctl --dial-timeout=30s --command-timeout=30s"
        return self.sh(self.adapted(f"{command} {arguments}"))

    def wait(self, *pods: str) -> None:
        self.wait_for(f"kubectl wait --for=condition=Ready --timeout=30s pod {' '.join(pods)}")

    def lose(self, *pods: str) -> None:
        """Deletes pods and their volumes. kubectl's own wait can mistake a successor of the same name for the deleted object."""
        objects = " ".join(f"pvc/data-{pod} pod/{pod}" for pod in pods)
        ids = f"kubectl get {objects} -o 'jsonpath={{.items[*].metadata.uid}}'"
        before = set(self.sh(ids).split())
        self.sh(f"kubectl delete {objects} --wait=false")
        eventually("new pods and claims", lambda: len(set(self.attempt(ids).stdout.split()) - before) == len(before), TIMEOUT, 1)

    def move_to_dead_node(self, *pods: str) -> str:
        """Stops pods, and binds their successors to a node without a kubelet. Returns its name."""
        node = f"dead-{self.namespace}"
        objects = [{"apiVersion": "v1", "kind": "Node", "metadata": {"name": node}}]
        for name in pods:
            pod = json.loads(self.sh(f"kubectl get pod {name} -o json"))
            pod["metadata"] = {"name": name, "labels": pod["metadata"]["labels"]}
            pod["spec"]["nodeName"] = node
            objects.append(pod)
        (WORK / "dead.json").write_text("\n".join(map(json.dumps, objects)))
        self.sh(f"""kubectl delete statefulset kv --cascade=orphan
            kubectl delete pod {' '.join(pods)}
            kubectl create --validate=false -f dead.json
            {UPGRADE}""")
        self.wait_for("kubectl wait statefulset/kv --for=jsonpath={.status.replicas}=3")
        return node

    def wait_until_gone(self, *pods: str) -> None:
        self.wait_for(f"kubectl wait --for=delete pod {' '.join(pods)}")

    def processes(self) -> set[str]:
        """Returns the containers of the voters; a restart changes them."""
        return set(self.sh("kubectl get pod -l app.kubernetes.io/name=quorate -o jsonpath={..containerStatuses[0].containerID}").split())

    def voters(self) -> dict[str, int]:
        return {each["name"]: each["ID"] for each in json.loads(self.ctl("member list -w json"))["members"] if not each.get("isLearner")}

    def url(self, service: str, method: str) -> str:
        return f"http://{service}.{self.namespace}.svc.cluster.local:2379/v3/kv/{method}"

    def numbers(self, service: str = "kv") -> set[int]:
        """Returns what the writer has written. A service may still lead to a pod that has stopped."""
        def read() -> Any:
            try:
                return call(self.url(service, "range"), {"key": encoded(b"0"), "range_end": encoded(b":")}, timeout=5)
            except FAILURES:
                return None

        return {int(base64.b64decode(each["key"])) for each in eventually(f"{service} answers", read, TIMEOUT, 1).get("kvs", [])}

    def writer(self) -> Writer:
        return Writer(lambda number: call(self.url("kv", "put"), {"key": encoded(b"%d" % number)}, timeout=2), self.numbers)


def local_volume(name: str) -> dict[str, Any]:
    path = f"/var/volumes/{name}"
    os.makedirs(path)
    anywhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}
    spec = {"capacity": {"storage": "16Gi"}, "local": {"path": path}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "nodeAffinity": {"required": anywhere}}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
