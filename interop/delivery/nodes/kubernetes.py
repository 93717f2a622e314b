#!/usr/bin/env python3
"""Nodes with a kubelet, containerd and runc, which kubeadm makes a cluster.

As a program, it runs its arguments on a cluster of one node, with services and names, whose store is Quorate.
"""

import functools
import json
import os
import resource
import subprocess
import sys

import images
from clusters import run
from machines import HERE, PROGRAMS, Machine, step

PATH = f"{PROGRAMS}/conda/bin:{PROGRAMS}/runtime/usr/bin:{PROGRAMS}/runtime/usr/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
KUBECONFIG = "/etc/kubernetes/admin.conf"
API = "kubeadm.k8s.io/v1beta4"
TOKEN, CERTIFICATE_KEY = "abcdef.0123456789abcdef", "0" * 64
REGISTRATION = {"criSocket": "unix:///run/containerd/containerd.sock", "imagePullPolicy": "Never", "taints": []}
# The kubelet neither changes the machine nor reacts to its state.
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "cgroupDriver": "cgroupfs", "failSwapOn": False,
    "failCgroupV1": False, "oomScoreAdj": 0, "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    "makeIPTablesUtilChains": False, "localStorageCapacityIsolation": False, "clusterDNS": ["10.0.0.1"], "imageGCHighThresholdPercent": 100,
    "evictionHard": dict.fromkeys(["memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"], "0%"),
}
# No driver grows its volumes.
STORAGE_CLASS = {
    "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True,
    "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
}
COREFILE = f"""cluster.local in-addr.arpa {{
  kubernetes {{
    kubeconfig {KUBECONFIG}
    ttl 30
  }}
}}
. {{
  template ANY ANY {{
    rcode NXDOMAIN
  }}
}}
"""


@functools.cache
def version() -> str:
    """Not a constant, because the Debian suites import this module without installing kubeadm."""
    return str(run(PROGRAMS / "conda/bin/kubeadm", "version", "--output=short")).strip()


class Node(Machine):
    def __init__(self, number: int) -> None:
        super().__init__(number)
        # Every container gets the C library, for programs that are not static.
        container = json.loads(run(PROGRAMS / "runtime/usr/bin/ctr", "oci", "spec"))
        del container["process"]["rlimits"]
        for path in ["/lib/x86_64-linux-gnu", "/lib64"]:
            container["mounts"].append({"destination": path, "source": os.path.realpath(path), "type": "bind", "options": ["bind", "ro"]})
        (self.files / "container.json").write_text(json.dumps(container))
        environment = [f"PATH={PATH}", f"KUBECONFIG={KUBECONFIG}", "HOME=/var/home", "TMPDIR=/var/tmp"]
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child", "--mount-proc"]
        self.launch(environment, *unshare, HERE / "boot-node", number, self.files, PROGRAMS)
        self.wait_for("test -S /run/containerd/containerd.sock; ctr version")
        images.add_all(self, version())

    def kubeadm(self, command: str, *documents: object) -> None:
        (self.files / "kubeadm.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
        self.sh(f"kubeadm {command} --config {self.files}/kubeadm.yaml")
        step(f"{self.name}: kubeadm {command}")

    def init(self, store_tag: str) -> None:
        programs = {"extraVolumes": [{"name": "programs", "hostPath": f"{PROGRAMS}/conda/bin", "mountPath": "/kubernetes", "readOnly": True}]}
        own = {
            "apiVersion": API, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": self.address},
            "nodeRegistration": REGISTRATION, "bootstrapTokens": [{"token": TOKEN}], "certificateKey": CERTIFICATE_KEY,
            "skipPhases": ["preflight", "addon", "show-join-command"],
        }
        cluster = {
            "apiVersion": API, "kind": "ClusterConfiguration", "kubernetesVersion": version(), "imageRepository": images.REGISTRY,
            "encryptionAlgorithm": "ECDSA-P256", "controlPlaneEndpoint": f"{self.address}:6443", "etcd": {"local": {"imageTag": store_tag}},
            "apiServer": programs, "controllerManager": programs, "scheduler": programs,
        }
        self.kubeadm("init --upload-certs", own, cluster, KUBELET)

    def join(self, other: Node) -> None:
        discovery = {"bootstrapToken": {"token": TOKEN, "apiServerEndpoint": f"{other.address}:6443", "unsafeSkipCAVerification": True}}
        self.kubeadm("join", {
            "apiVersion": API, "kind": "JoinConfiguration", "nodeRegistration": REGISTRATION, "discovery": discovery, "skipPhases": ["preflight"],
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": self.address}, "certificateKey": CERTIFICATE_KEY},
        })

    def start_add_ons(self) -> None:
        """They are processes here, not pods."""
        (self.files / "Corefile").write_text(COREFILE)
        self.sh(f"""coredns -conf {self.files}/Corefile >/var/log/coredns.log 2>&1 &
            kube-proxy --kubeconfig {KUBECONFIG} --proxy-mode nftables --oom-score-adj 0 --conntrack-max-per-core 0 \\
              --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 >/var/log/kube-proxy.log 2>&1 &""")


def main() -> None:
    node = Node(1)
    images.tag(node, f"quorate:{images.VERSION}", "etcd:3.7.5-quorate")
    node.init("3.7.5-quorate")
    node.start_add_ons()
    node.sh(f"kubectl create -f - <<<'{json.dumps(STORAGE_CLASS)}'")
    passed = [f"{name}={os.environ[name]}" for name in ["BIN", "SERVER", "WORK", "PYTHONPATH", "PACKAGES", "JOBS", "LATEST"] if name in os.environ]
    sys.exit(subprocess.call([*node.enter, *passed, "env", f"--chdir={os.getcwd()}", sys.executable, *sys.argv[1:]]))


if __name__ == "__main__":
    main()
