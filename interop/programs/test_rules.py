"""A cluster with limits and a suspended user goes back to etcd, or to the release at $FORMER, and returns."""

import os
import pathlib

from clusters import UTL
from lab import ETCD, OURS, eventually, in_lab, run
from tenants import SharedCluster

MEMBERS = range(3)
LIMIT = ["prefix", "limit", "/*/", "--keys=10", "--bytes=1MiB"]


def put(cluster: SharedCluster, tenant: str, numbers: range) -> None:
    for number in numbers:
        cluster.ours("put", f"/{tenant}/{number}", "x" * 100 * number, user=tenant)


def check_usage(cluster: SharedCluster, keys: dict[str, int]) -> None:
    """Compares `prefix list`, and the counters of each member, with what `du` measures."""
    cluster.hashes()
    assert {prefix: row["keys"] for prefix, row in cluster.usage().items() if row["keys"]} == keys

    def agrees(prefix: str, listed: dict[str, int], member: int) -> bool:
        du = cluster.report("du", prefix, members=[member])
        measured = du["total"]["keys"], du["total"]["liveBytes"] + du["total"]["oldBytes"]
        return {(row["keys"], row["bytes"]) for row in [listed, *du["limited"]]} == {measured}

    # A member may still be counting, or compacting.
    eventually("the usage equals `du`", lambda: all(agrees(*row, member) for row in cluster.usage().items() for member in MEMBERS))


def check_enforced(cluster: SharedCluster, member: int) -> None:
    assert "limit of 10 keys" in cluster.ours("put", "/full/new", "", user="full", members=[member], status=1)
    assert "suspended" in cluster.ours("get", "/suspended/0", user="suspended", members=[member], status=1)
    cluster.ours("put", "/busy/0", "changed", user="busy", members=[member])


def check_named(cluster: SharedCluster, members: range) -> None:
    """`prefix limit` and `doctor` name exactly the members that enforce nothing."""
    for command in [LIMIT, ["doctor"]]:
        printed = " ".join(cluster.ours(*command).split())
        expected = {cluster.member_name(member) for member in members}
        named = printed.partition("do not hold for clients of ")[2].partition(":")[0]
        assert set(named.replace(",", "").split()) == expected, printed


def there_and_back(lab, old: pathlib.Path, compacts: bool) -> None:
    cluster = lab.cluster = SharedCluster("member", ["full", "busy", "gone", "new", "suspended"])
    cluster.set_up()
    cluster.ours(*LIMIT)
    for tenant, count in {"full": 10, "busy": 6, "gone": 3, "suspended": 2}.items():
        put(cluster, tenant, range(count))
    cluster.ours("user", "suspend", "suspended")
    rules = cluster.report("prefix", "list")["rules"]
    check_usage(cluster, {"/full/": 10, "/busy/": 6, "/gone/": 3, "/suspended/": 2})

    for member in MEMBERS:
        check_named(cluster, MEMBERS[:member])
        check_enforced(cluster, member)
        cluster.stop(members=[member])
        run(*UTL, "convert", f"--data-dir={cluster.dirs[member]}", "--to=etcd")
        cluster.start([old], members=[member])

    # Nothing is enforced now.
    put(cluster, "full", range(8, 12))
    put(cluster, "suspended", range(3))
    put(cluster, "new", range(4))
    cluster.ctl("del", "/busy/3", "/busy/5", user="busy")
    cluster.ctl("del", "/gone/", "--prefix", user="gone")
    if compacts:
        cluster.compact()
    put(cluster, "busy", range(2))

    for member in MEMBERS:
        cluster.stop(members=[member])
        cluster.start([OURS], members=[member])
        check_enforced(cluster, member)
        assert cluster.report("prefix", "list")["rules"] == rules
        check_named(cluster, MEMBERS[member + 1:])
    keys = {"/full/": 12, "/busy/": 4, "/new/": 4, "/suspended/": 3}
    check_usage(cluster, keys)
    cluster.compact()
    check_usage(cluster, keys)
    cluster.ours("user", "resume", "suspended")
    put(cluster, "suspended", range(1))


OLD = {"etcd": ETCD[0]} | ({"former": pathlib.Path(os.environ["FORMER"])} if "FORMER" in os.environ else {})
TESTS = {
    f"rules-{name}-{'compacted' if compacts else 'whole'}": in_lab(there_and_back, old=old, compacts=compacts)
    for name, old in OLD.items()
    for compacts in [False, True]
}
