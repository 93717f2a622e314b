"""Kubernetes' API server and controllers. There is no node, so pods stay pending."""

import concurrent.futures
import contextlib
import itertools
import json
import re
import shlex
import subprocess
import threading
import time
from urllib.parse import urljoin

from lab import OURS, PROGRAMS, eventually, http, in_lab, run

URL = "https://127.0.0.1:6443"
CORE = "/api/v1/namespaces/default"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
WIDGETS = "/apis/example.com/v1/namespaces/default/widgets"


def api(method, path, body=None):
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    status, text = http(urljoin(URL, path), method, body and json.dumps(body).encode(), {"Authorization": "Bearer admin", "Content-Type": kind})
    return status, json.loads(text) if text.startswith(b"{") else {}


def change(method, path, body=None):
    """Repeats a request that a lost member has interrupted; the first attempt may have taken effect."""
    done = {"POST": (201, 409), "PATCH": (200,), "DELETE": (200, 404)}[method]
    eventually(f"{method} {path}", lambda: api(method, path, body)[0] in done, 60)


def names(path):
    status, found = api("GET", path)
    return {item["metadata"]["name"] for item in found["items"]} if status == 200 else None


def wait_for_pods(count):
    eventually(f"there are {count} pods", lambda: (pods := names(f"{CORE}/pods")) is not None and len(pods) == count, 90)


def write_credentials(lab):
    run("openssl", "genrsa", "-out", lab.folder / "accounts.key", "2048")
    (lab.folder / "tokens").write_text('admin,admin,1,"system:masters"\n')
    (lab.folder / "admin.conf").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "own",
        "users": [{"name": "admin", "user": {"token": "admin"}}],
        "clusters": [{"name": "own", "cluster": {"server": URL, "insecure-skip-tls-verify": True}}],
        "contexts": [{"name": "own", "context": {"cluster": "own", "user": "admin"}}],
    }))


def launch_server(lab, name, release, endpoints, *flags):
    lab.start(name, PROGRAMS / f"kubernetes-server-{release}/bin/kube-apiserver", f"--etcd-servers={','.join(endpoints)}",
              "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--cert-dir=pki",
              "--token-auth-file=tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/16",
              "--service-account-issuer=https://localhost", "--service-account-key-file=accounts.key",
              "--service-account-signing-key-file=accounts.key", *flags)


def start(lab, release, endpoints, compaction_interval="15s", elects_leader=False):
    write_credentials(lab)
    launch_server(lab, "apiserver", release, endpoints, f"--etcd-compaction-interval={compaction_interval}")
    eventually("the API server is ready", lambda: api("GET", "/readyz")[0] == 200, 120)
    start_controllers(lab, release, elects_leader)


def start_controllers(lab, release, elects_leader=False):
    binaries = PROGRAMS / f"kubernetes-server-{release}/bin"
    lab.start("controllers", binaries / "kube-controller-manager", "--kubeconfig=admin.conf", "--secure-port=0", f"--leader-elect={elects_leader}",
              "--kube-api-qps=200", "--kube-api-burst=400", "--service-account-private-key-file=accounts.key", "--flex-volume-plugin-dir=plugins")
    eventually("the controllers run", lambda: api("GET", f"{CORE}/serviceaccounts/default")[0] == 200, 120)


@contextlib.contextmanager
def writing(core=CORE, may_fail=True):
    """Creates config maps meanwhile, and checks afterwards that all are there that were acknowledged."""
    stop = threading.Event()

    def write():
        acknowledged = set()
        for number in itertools.takewhile(lambda _: not stop.wait(0.05), itertools.count()):
            status, answer = api("POST", f"{core}/configmaps", {"metadata": {"name": f"written-{number}"}})
            assert status == 201 or may_fail, (status, answer)
            if status == 201:
                acknowledged.add(f"written-{number}")
        return acknowledged

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
    assert len(writer.result()) > 10 and writer.result() <= names(f"{core}/configmaps")
    # This list comes from the API server's cache, which its watch fills.
    eventually("the cache has all", lambda: writer.result() <= names(f"{core}/configmaps?resourceVersion=0"))


def define_widgets():
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    change("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                 "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
    })


def control_plane(lab, release, has_proxy):
    start(lab, release, lab.start_cluster(has_proxy=has_proxy))
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    with writing():
        change("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": {"replicas": 10, "selector": {"matchLabels": labels}, "template": template}})
        define_widgets()
        wait_for_pods(10)
        with lab.without_leader():
            change("PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": 30}})
            change("POST", WIDGETS, {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"}})
            wait_for_pods(30)
        time.sleep(2)
        with lab.without_leader():
            # The garbage collector removes the replica set, and then its pods.
            change("DELETE", f"{DEPLOYMENTS}/web")
            wait_for_pods(0)
    assert names(WIDGETS) == {"first"}


def undo(lab, release="1.34.3"):
    """Follows the printed commands from the deletion of a namespace on."""
    (lab.folder / "backup").mkdir()
    url, shop = f"--backup-url={lab.folder}/backup", "/api/v1/namespaces/shop"
    start(lab, release, lab.start_cluster(url, "--backup-interval=500ms"))
    define_widgets()
    change("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
    deployments, widgets, labels = DEPLOYMENTS.replace("default", "shop"), WIDGETS.replace("default", "shop"), {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    change("POST", deployments, {"metadata": {"name": "web"}, "spec": {"replicas": 100, "selector": {"matchLabels": labels}, "template": template}})
    change("POST", widgets, {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"}})
    owner = {"apiVersion": "example.com/v1", "kind": "Widget", "name": "first", "uid": api("GET", f"{widgets}/first")[1]["metadata"]["uid"]}
    change("POST", f"{shop}/configmaps", {"metadata": {"name": "owned", "ownerReferences": [owner]}})
    change("POST", f"{shop}/services", {"metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 80}]}})
    change("POST", f"{CORE}/configmaps", {"metadata": {"name": "deleted-on-purpose"}})
    eventually("the pods exist", lambda: len(names(f"{shop}/pods")) == 100, 90)

    def objects():
        paths = [deployments, widgets, *(f"{shop}/{kind}" for kind in ["pods", "configmaps", "services", "serviceaccounts"])]
        return {item["metadata"]["uid"] for path in paths for item in api("GET", path)[1]["items"]}

    before = objects()
    change("DELETE", shop)
    change("DELETE", f"{CORE}/configmaps/deleted-on-purpose")
    eventually("the namespace is gone", lambda: api("GET", shop)[0] == 404, 90)
    log = [OURS, "utl", "backup", "log", lab.folder / "backup", "/registry/namespaces/shop", "--min-deleted=1", "-w", "json"]
    revision = json.loads(eventually("the backup has it", lambda: run(*log)))["revision"]
    command = [OURS, "ctl", f"--endpoints={lab.cluster.clients[0]}", "revert", "/registry/", "--prefix", "--kubernetes-namespace=shop", url, f"--to-revision={revision - 1}"]
    while "--apply" not in command:
        assert subprocess.run([*command, "--apply"], capture_output=True, check=False).returncode == 1 and api("GET", shop)[0] == 404
        dry_run = run(*command)
        command = [OURS, *shlex.split(re.search("quorate (ctl .*)", dry_run)[1])]
    assert "Stop kube-controller-manager" in dry_run
    lab.programs["controllers"].kill()
    lab.programs["controllers"].wait()
    assert "Start kube-controller-manager" in run(*command)
    start_controllers(lab, release)
    # Once the garbage collector has deleted an orphan, it has seen all objects.
    change("POST", f"{shop}/configmaps", {"metadata": {"name": "orphan", "ownerReferences": [{**owner, "uid": "none"}]}})
    eventually("the garbage collector runs", lambda: "orphan" not in names(f"{shop}/configmaps"), 120)
    time.sleep(10)
    assert objects() == before and api("GET", shop)[1]["status"]["phase"] == "Active"
    assert "deleted-on-purpose" not in names(f"{CORE}/configmaps")
    print(f"  {len(before)} objects have come back and stayed")


def restore(lab, release="1.34.3"):
    """The API server keeps running, and has cached what the snapshot lacks."""
    maps, cluster, snapshot = f"{CORE}/configmaps", lab.cluster, lab.folder / "snapshot.db"
    start(lab, release, lab.start_cluster(), compaction_interval="5m")
    change("POST", maps, {"metadata": {"name": "saved"}})
    eventually("the controllers have published their map", lambda: "kube-root-ca.crt" in names(maps), 60)
    saved = names(maps)
    cluster.ctl("snapshot", "save", snapshot, members=[0])
    change("DELETE", f"{maps}/saved")
    lost = {f"lost-{number}" for number in range(100)}
    for name in lost:
        change("POST", maps, {"metadata": {"name": name}})
    eventually("the cache has all", lambda: lost <= names(f"{maps}?resourceVersion=0"))

    cluster.remove()
    cluster.restore([OURS, "utl"], snapshot, [])
    cluster.start([OURS])
    change("POST", maps, {"metadata": {"name": "new"}})
    # This list has to be current, so the first answer counts.
    listed = eventually("the API server lists", lambda: names(maps), 120)
    assert listed == saved | {"new"}, listed
    eventually("the cache equals the store", lambda: names(f"{maps}?resourceVersion=0") == listed, 120)
    # The controllers learn of this through their watches.
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    change("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": {"replicas": 3, "selector": {"matchLabels": labels}, "template": template}})
    wait_for_pods(3)
    assert all(process.poll() is None for process in lab.programs.values())


TESTS = {"kubernetes-undo": in_lab(undo), "kubernetes-restore": in_lab(restore)} | {
    f"kubernetes-{release}{'-proxy' if has_proxy else ''}": in_lab(control_plane, release=release, has_proxy=has_proxy)
    for release in ["1.22.4", "1.34.3"]
    for has_proxy in [False, True]
}
