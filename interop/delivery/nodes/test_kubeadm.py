"""The commands of docs/guides/kubeadm.md on three control plane nodes."""

import contextlib
import json
import re
import ssl

import images
from kubernetes import Node
from machines import package, step
from manual import blocks
from writer import Writer, call

BLOCKS = blocks("kubeadm")
TAG = re.search(r"imageTag: (\S+)", BLOCKS["configuration"])[1]
ETCDCTL = "quorate ctl --cacert /etc/kubernetes/pki/etcd/ca.crt --cert /etc/kubernetes/pki/etcd/peer.crt --key /etc/kubernetes/pki/etcd/peer.key"
RUN = set()


def follow(node, name):
    RUN.add(name)
    node.sh(BLOCKS[name])
    step(f"{node.name}: {name}")


def configure(node, section):
    """Edits the cluster configuration."""
    RUN.add("configuration")
    found = json.loads(node.sh("kubectl -n kube-system get configmap kubeadm-config -o json"))
    found["data"]["ClusterConfiguration"] = re.sub(r"(?m)^etcd:\n( .*\n)+", section, found["data"]["ClusterConfiguration"])
    node.sh(f"kubectl replace -f - <<'END'\n{json.dumps(found)}\nEND")


def api_writer(nodes):
    """Uses the API servers in turn, as a load balancer would."""
    pki = nodes[0].files / "etc/upper/kubernetes/pki"
    tls = ssl.create_default_context(cafile=pki / "ca.crt")
    credentials = "kubectl config view --raw -o jsonpath={.users[0].user.client-%s-data} | base64 -d"
    (pki / "writer.pem").write_text(nodes[0].sh(credentials % "certificate") + nodes[0].sh(credentials % "key"))
    tls.load_cert_chain(pki / "writer.pem")
    urls = [f"https://{node.address}:6443/api/v1/namespaces/default/configmaps" for node in nodes]

    def read():
        lists = [{int(name) for each in call(url, tls=tls)["items"] if (name := each["metadata"]["name"]).isdigit()} for url in urls]
        return set.intersection(*lists)

    return Writer(lambda number: call(urls[number % len(urls)], {"metadata": {"name": str(number)}}, tls, timeout=2), read)


def settle(nodes, writer, tag):
    for node in nodes:
        own = f"kubectl --server https://{node.address}:6443 --request-timeout 10s"
        node.wait_for(f"{own} get --raw /readyz; {own} get configmaps >/dev/null")
        node.sh(f"grep 'image: .*:{tag}$' /etc/kubernetes/manifests/etcd.yaml")
        assert ("\nquorate_" in node.sh("curl -s 127.0.0.1:2381/metrics")) == ("quorate" in tag)
    writer.check()
    assert nodes[0].sh(f"{ETCDCTL} member list").count(", false\n") == 3
    nodes[0].sh(f"{ETCDCTL} compare")


def restart_all(nodes, emptied):
    """Kills all members, as a power cut does. The emptied node returns so early that its API server writes to an empty store."""
    for node in nodes:
        node.sh("pkill -STOP -x etcd; mv /etc/kubernetes/manifests/{etcd,kube-apiserver}.yaml /etc/kubernetes; pkill -KILL -x kube-apiserver")
    for node in nodes:
        node.wait_for("pkill -KILL -x etcd || true; sleep 3; ! pgrep -x etcd")
    start = "mv /etc/kubernetes/{etcd,kube-apiserver}.yaml /etc/kubernetes/manifests"
    emptied.sh(f"rm -rf /var/lib/etcd/*; {start}")
    emptied.wait_for(f"curl -fsk -m 5 https://{emptied.address}:6443/readyz")
    for node in nodes:
        if node is not emptied:
            node.sh(start)


@contextlib.contextmanager
def logs_kept(nodes):
    """Puts the logs of the members and the kubelets where the report of a failure finds them."""
    try:
        yield
    finally:
        for node in nodes:
            node.attempt(f"cp /var/log/kubelet.log {node.files}-kubelet.log; cat /var/log/pods/*etcd*/*/* >{node.files}-etcd.log")


def workload(node):
    pods = json.loads(node.sh("kubectl get pods -o json"))["items"]
    return [(pod["metadata"]["uid"], each["restartCount"], each["state"]["running"]) for pod in pods for each in pod["status"]["containerStatuses"]]


def test_from_etcd_and_back():
    nodes = [Node(number) for number in (1, 2, 3)]
    first, later = nodes[0], f"{TAG}.1"
    assert TAG.endswith(images.VERSION)
    for node in nodes:
        images.tag(node, "quorate:former", f"etcd:{TAG}")
        images.tag(node, f"quorate:{images.VERSION}", f"etcd:{later}")
        node.sh(f"tar -xf {package('quorate-*-amd64.tar.gz')} -C /usr/local/bin --strip-components=1")
    first.init(images.ETCD_TAG)
    for node in nodes[1:]:
        node.join(first)
    first.sh(f"""kubectl wait --for=condition=Ready nodes --all --timeout 5m
        kubectl create deployment workload --image {images.REGISTRY}/pause:1 --replicas 6
        kubectl rollout status deployment/workload""")
    before = workload(first)
    with logs_kept(nodes), api_writer(nodes) as writer:
        configure(first, BLOCKS["configuration"])
        for node in nodes:
            follow(node, "move")
        settle(nodes, writer, TAG)

        configure(first, BLOCKS["configuration"].replace(TAG, later))
        for node in nodes:
            follow(node, "upgrade")
        settle(nodes, writer, later)

        # Its --initial-cluster names only itself, so it must not found an empty cluster.
        first.sh("pkill -STOP -x etcd; rm -rf /var/lib/etcd/*; pkill -KILL -x etcd")
        first.wait_for("grep -r 'already been bootstrapped' /var/log/pods/*etcd*")
        follow(first, "lost-disk")
        settle(nodes, writer, later)

        # The upgrade has left the second node with such settings too, and they give another cluster ID.
        second = nodes[1]
        second.sh(f"grep -e '--initial-cluster={second.name}=[^,]*$' /etc/kubernetes/manifests/etcd.yaml")
        assert len(before) == 6 and workload(first) == before
        restart_all(nodes, emptied=second)
        second.wait_for("grep -r 'Perhaps it has acknowledged writes.*Nothing was deleted' /var/log/pods/*etcd*")
        assert second.attempt("curl -fs -m 5 127.0.0.1:2381/readyz").returncode
        follow(second, "stray-store")
        follow(second, "lost-disk")
        settle(nodes, writer, later)
        # The second kubelet may have stopped its pods, which the empty store did not list.
        first.wait_for("kubectl rollout status deployment/workload --timeout 10s")
        before = workload(first)

        for node in nodes:
            follow(node, "back")
        settle(nodes, writer, images.ETCD_TAG)
    assert len(before) == 6 and workload(first) == before
    assert RUN == set(BLOCKS)
