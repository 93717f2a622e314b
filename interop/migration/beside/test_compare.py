"""`compare` finds each kind of difference, and none in a cluster that is only busy."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

from clusters import eventually
from members import Mixed, text, varint

LEASE = 0x7A7A7A7A7A7A7A7A


def damage(cluster: Mixed, *changes: tuple[bytes, bytes]) -> None:
    """Changes the database of etcd, the first member, in place. It has no checksums."""
    with open(cluster.dirs[0] / "member/snap/db", "r+b") as file:
        content = file.read()
        for old, new in changes:
            assert old in content, old
            place = 0
            while (place := content.find(old, place + 1)) > 0:
                file.seek(place)
                file.write(new)


def test_value_after_a_compaction() -> None:
    cluster = Mixed("etcd37", "ours")
    for value in ["first", "precious"]:
        revision = cluster.call(0, "kv/put", key=text("key"), value=text(value))["header"]["revision"]
    cluster.call(0, "kv/compaction", revision=revision, physical=True)
    cluster.assert_equal()
    damage(cluster, (b"precious", b"specious"))
    compared = cluster.ours("compare")
    assert compared.returncode == 1 and "data differs" in compared.stdout, compared.stdout


def test_records() -> None:
    cluster = Mixed("etcd37", "ours")
    cluster.call(0, "lease/grant", ID=str(LEASE), TTL=9000)
    cluster.call(0, "auth/user/add", name="ann", password="secret")
    for role in ["app", "granted"]:
        cluster.call(0, "auth/role/add", name=role)
    cluster.call(0, "auth/user/grant", user="ann", role="granted")
    assert not cluster.grant(0, "app", "READ", "precious")
    cluster.stop(members=[0])
    damage(cluster, (b"precious", b"specious"), (b"\x1a\x07granted", b"\x1a\x07planted"), (b"\x08" + varint(LEASE), b"\x08" + varint(LEASE + 1)))
    cluster.restart(0, "etcd37")
    compared = cluster.ours("compare", "-w", "json")
    report = json.loads(compared.stdout.splitlines()[0])
    assert compared.returncode == 1 and not report["equal"], compared.stdout
    found = [each.split(" differ in ")[1] for each in report["differences"]]
    assert found == [f"lease {LEASE:x}", f"lease {LEASE + 1:x}", 'role "app"', 'user "ann"'], found


def test_busy_with_a_learner() -> None:
    cluster = Mixed("etcd37", "ours", spare=1)
    cluster.add_learner(2)
    cluster.run_as(2, "ours", "--initial-cluster-state=existing")
    eventually("the learner has started", lambda: all("name" in it for it in cluster.call(0, "cluster/member/list")["members"]))
    cluster.wait_for_http("/version")
    done = threading.Event()

    def churn(member: int) -> None:
        while not done.is_set():
            lease = cluster.call(member, "lease/grant", TTL=60)["ID"]
            cluster.call(member, "kv/put", key=text(lease), lease=lease)
            cluster.call(member, "lease/revoke", ID=lease)

    with ThreadPoolExecutor() as pool:
        clients = pool.map(churn, [0, 1])
        try:
            for _ in range(3):
                assert "do not serve them: m2." in cluster.assert_equal()
        finally:
            done.set()
        list(clients)
