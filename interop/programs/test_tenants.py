"""Three API servers share a cluster. The first, which also has controllers, fills its prefix and is restored while it runs."""

import base64
import datetime
import itertools
import os
import time

from lab import eventually, in_lab
from tenants import SharedCluster, files
from test_kubernetes import CORE, DEPLOYMENTS, api, change, launch_server, names, start_controllers, write_credentials, writing

RELEASE = "1.34.3"
PORTS = {"a": 6443, "b": 6444, "c": 6445}
URLS = {tenant: f"https://127.0.0.1:{port}" for tenant, port in PORTS.items()}
SHOP, MAPS = "/api/v1/namespaces/shop", f"{CORE}/configmaps"
LISTS = [f"/api/v1/{kind}" for kind in ["namespaces", "configmaps", "pods", "services", "serviceaccounts"]]
LISTS += ["/apis/apps/v1/deployments"]
ADDRESSES = "/apis/networking.k8s.io/v1/ipaddresses"


def start(lab) -> None:
    write_credentials(lab)
    for tenant, port in PORTS.items():
        # With this reconciler, an API server keeps a key with a lease. It refuses a loopback address, and never connects to this one.
        launch_server(lab, tenant, RELEASE, lab.cluster.urls, f"--etcd-prefix=/{tenant}", "--etcd-compaction-interval=0",
                      *files(tenant, "etcd-cafile", "etcd-certfile", "etcd-keyfile"), f"--secure-port={port}", f"--cert-dir=pki-{tenant}",
                      "--endpoint-reconciler-type=lease", "--advertise-address=192.0.2.1")
    eventually("the API servers are ready", lambda: all(api("GET", f"{url}/readyz")[0] == 200 for url in URLS.values()), 240, interval=0.5)
    start_controllers(lab, RELEASE)


def objects(query: str = "") -> dict[str, object]:
    """Returns the first tenant's objects, without what a restore or a controller changes."""
    items = [item for path in LISTS for item in api("GET", path + query)[1]["items"]]
    return {item["metadata"]["uid"]: (item["metadata"]["name"], item.get("spec"), item.get("data")) for item in items}


def open_shop() -> None:
    change("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "none"}]}}
    spec = {"replicas": 10, "selector": {"matchLabels": labels}, "template": template}
    change("POST", DEPLOYMENTS.replace("default", "shop"), {"metadata": {"name": "web"}, "spec": spec})
    change("POST", f"{SHOP}/services", {"metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 80}]}})
    change("POST", f"{SHOP}/configmaps", {"metadata": {"name": "held", "finalizers": ["example.com/hold"]}})
    change("POST", MAPS, {"metadata": {"name": "settings"}, "data": {"colour": "green"}})
    eventually("the shop is open", lambda: len(names(f"{SHOP}/pods")) == 10 and "kube-root-ca.crt" in names(f"{SHOP}/configmaps"), 90)


def close_shop() -> None:
    change("PATCH", f"{MAPS}/settings", {"data": {"colour": "red"}})
    change("DELETE", SHOP)
    change("PATCH", f"{SHOP}/configmaps/held", {"metadata": {"finalizers": None}})
    eventually("the namespace is gone", lambda: api("GET", SHOP)[0] == 404, 90)


def fill(cluster: SharedCluster) -> None:
    for number in itertools.count():
        data = {"noise": base64.b64encode(os.urandom(75_000)).decode()}
        status, answer = api("POST", MAPS, {"metadata": {"name": f"flood-{number}"}, "data": data})
        if status != 201:
            break
        assert number < 100, "the limit does not hold"
    print(f"  after {number} config maps: {status} {answer['message']}")
    assert 'prefix "/a/"' in answer["message"] and "limit" in answer["message"]
    assert cluster.usage()["/a/"]["state"] == "no new keys" and api("GET", "/readyz")[0] == 200


def restore(cluster: SharedCluster, revert: list[str], expected: dict[str, object]) -> None:
    began = time.monotonic()
    assert "equal at revision" in cluster.ours(*revert)
    print(f"  the restore took {time.monotonic() - began:.1f} s")
    # This list has to be current, so the first answer counts.
    assert objects() == expected
    eventually("the cache equals the store", lambda: objects("?resourceVersion=0") == expected)
    addresses = {service["spec"]["clusterIP"] for service in api("GET", "/api/v1/services")[1]["items"]}
    eventually("the API server has allocated the services' addresses", lambda: set(names(ADDRESSES)) == addresses)


def share(lab) -> None:
    (lab.folder / "backup").mkdir()
    backup = f"--backup-url={lab.folder}/backup"
    cluster = lab.cluster = SharedCluster("member", list(PORTS), backup, "--backup-interval=500ms")
    cluster.set_up()
    cluster.ours("prefix", "limit", "/*/", "--bytes=8MiB", "--keys=50000")
    start(lab)
    with writing(URLS["b"] + CORE, may_fail=False), writing(URLS["c"] + CORE, may_fail=False):
        open_shop()
        # Members note the revision once a second.
        time.sleep(3)
        before, moment = objects(), datetime.datetime.now(datetime.UTC).strftime("%FT%TZ")
        revert = ["revert", "/a/", "--prefix", "--exact", f"--to-time={moment}", "--apply", "--controllers-stopped"]
        a_minute_later = time.monotonic() + 60
        time.sleep(2)
        fill(cluster)
        close_shop()
        lab.programs.pop("controllers").kill()
        # The API server deletes an IPAddress that lacks its service only if it is a minute old.
        time.sleep(max(0, a_minute_later - time.monotonic()))

        # The history still counts, so the deleted keys need a higher limit.
        assert "raise the limit" in cluster.ours(*revert, status=1)
        cluster.ours("prefix", "limit", "/a/", "--bytes=16MiB")
        restore(cluster, revert, before)

        start_controllers(lab, RELEASE)
        # Once the garbage collector has deleted an orphan, it has seen all objects.
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "none", "uid": "none"}
        change("POST", MAPS, {"metadata": {"name": "orphan", "ownerReferences": [owner]}})
        eventually("the garbage collector runs", lambda: "orphan" not in names(MAPS), 120)
        assert objects() == before

        change("POST", MAPS, {"metadata": {"name": "newer"}})
        close_shop()
        lab.programs.pop("controllers").kill()
        cluster.compact()
        eventually("the compaction frees the prefix", lambda: cluster.usage()["/a/"]["bytes"] < 4 << 20)
        cluster.ours("prefix", "remove", "/a/")
        assert "--backup-url" in cluster.ours(*revert, status=1)
        restore(cluster, [*revert, backup], before)

    print(cluster.ours("prefix", "list"), end="")
    assert [prefix for prefix, row in cluster.usage().items() if row["refusals"]] == ["/a/"] and not cluster.ctl("alarm", "list")
    assert all(api("GET", f"{url}/readyz")[0] == 200 for url in URLS.values())


TESTS = {"tenants": in_lab(share)}
