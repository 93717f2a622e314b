"""Permissions and keys stay equal beside etcd and beside release 0.9.0, or the difference is reported."""

import collections
import os
import random
import time

from clusters import UTL, eventually, metric, run
from members import Mixed, text

VALUES = {"other": ["etcd37", "etcd36", "etcd35", "former"], "writer": ["former", "ours"]}
REVOKE_FIRST, UPGRADE_FIRST = "revoke that permission first", "finish the upgrade"
# Each role's number of different keys, and the length at which it begins again. etcd's order is unstable from 13 to 49.
ROLES = {"ann": (3, 52), "ben": (12, 52), "cid": (60, 200)}
APPS = ["/web", "/db", "/queue", "/cache", "/mail", "/search", "/billing"]


def prefix_end(key: str) -> str:
    return key[:-1] + chr(ord(key[-1]) + 1)


class Changes:
    """Random requests to a cluster whose member 0 is the other program, and whose member 1 is ours."""

    def __init__(self, other: str) -> None:
        seed = os.environ.get("SEED", "0")
        print("seed", seed)
        self.other, self.random = other, random.Random(seed)
        self.cluster = Mixed(other, "ours", other)
        self.cluster.enable_auth(*ROLES)
        self.settle()
        self.tokens = {user: self.cluster.log_in(user) for user in ROLES}
        self.counts: collections.Counter[str] = collections.Counter()

    def settle(self) -> None:
        # After a change of a user, etcd 3.5 may use the old record for about 200 ms.
        time.sleep(1 if self.other == "etcd35" else 0)

    def key(self, role: str) -> str:
        return f"/{self.random.randrange(ROLES[role][0]):02}"

    def grant(self, role: str) -> None:
        cluster, key = self.cluster, self.key(role)
        access = self.random.choice(["READ", "READ", "WRITE", "READWRITE"])
        end = self.random.choice(["", prefix_end(key), prefix_end(prefix_end(key)), f"{key}/{self.random.randrange(9)}"])
        # Release 0.9.0 refuses nothing: `test_alarm` has the grants that are sent to it.
        member = 1 if self.other == "former" else self.random.randrange(3)
        refusal = cluster.grant(member, role, access, key, end)
        self.counts["refused grants" if refusal else "grants"] += 1
        if refusal and self.other == "former":
            assert REVOKE_FIRST in refusal or UPGRADE_FIRST in refusal, refusal
            # A key that sorts last moves no other, so the role still grows.
            assert not cluster.grant(1, role, access, f"/z{self.counts.total():05}")
            return
        if refusal:
            assert member == 1 and REVOKE_FIRST in refusal, refusal
            assert not cluster.grant(0, role, access, key, end)
        if member == 1:
            left = {it[0] for it in cluster.permissions(0, role) if it[1:] == (key, end)}
            assert bool(refusal) == (access != "READWRITE" and left != {access}), f"{access} left {left}; refusal: {refusal}"

    def change_role(self, role: str) -> None:
        cluster, member = self.cluster, self.random.randrange(3)
        self.grant(role)
        theirs, ours = cluster.permissions(0, role), cluster.permissions(1, role)
        assert theirs == ours, f"{self.other} has {theirs}, and ours {ours}"
        if len(ours) == ROLES[role][1]:
            self.counts[f"roles of {len(ours)}"] += 1
            cluster.call(member, "auth/role/delete", role=role)
            self.settle()
            cluster.call(member, "auth/role/add", name=role)
            cluster.call(member, "auth/user/grant", user=role, role=role)
            self.settle()
        elif self.random.random() < 0.05:
            _, key, end = self.random.choice(ours)
            cluster.call(member, "auth/role/revoke", role=role, key=text(key), range_end=text(end))

    def change_user(self, user: str) -> None:
        cluster, member, role = self.cluster, self.random.randrange(3), self.random.choice(list(ROLES))
        if role == user:
            cluster.call(member, "auth/user/changepw", name=user, password="secret")
        elif role in cluster.call(member, "auth/user/get", name=user)["roles"]:
            cluster.call(member, "auth/user/revoke", name=user, role=role)
        else:
            cluster.call(member, "auth/user/grant", user=user, role=role)
        self.settle()
        self.tokens[user] = cluster.log_in(user)
        self.counts["changes of users"] += 1

    def write(self, user: str) -> None:
        key = self.key(user) + self.random.choice(["", "/0", "/5", "/x"])
        path, request = self.random.choice([("kv/put", {}), ("kv/put", {"prev_kv": True}), ("kv/deleterange", {"range_end": text(key + "~")})])
        response = self.cluster.attempt(self.random.randrange(3), path, self.tokens[user], key=text(key), **request)
        self.counts[response.get("message", "writes")] += 1


def test_random(other: str) -> None:
    changes, step = Changes(other), 0
    cluster, counts = changes.cluster, changes.counts
    while not counts["roles of 200"]:
        name = changes.random.choice([*ROLES, "cid"])
        if step % 150 == 0:
            print("step", step, dict(counts), flush=True)
            cluster.lead(step // 150 % 2)
        if step % 80 == 40:
            changes.change_user(name)
        changes.change_role(name)
        changes.write(name)
        step += 1
    print(dict(counts))
    assert counts["writes"] > 20 and counts["etcdserver: permission denied"] > 20
    cluster.assert_equal()
    assert "alarms" not in cluster.call(1, "maintenance/alarm")


def provision(cluster: Mixed) -> None:
    """Gives a role 14 permissions through member 0, which the two releases order differently."""
    cluster.enable_auth("app")
    for app in APPS:
        assert not cluster.grant(0, "app", "READWRITE", app, prefix_end(app))
        assert not cluster.grant(0, "app", "READ", app)


def suspects(cluster: Mixed) -> float:
    return metric(cluster, "quorate_members_with_other_roles", 1)


def test_alarm(writer: str) -> None:
    """Grants that release 0.9.0 has proposed let only `writer` apply a put."""
    cluster = Mixed("former", "ours")
    cluster.enable_auth("app")
    # That release can narrow only the range that was granted first.
    for app in APPS:
        ranges = [("READWRITE", app, prefix_end(app)), ("READ", app)]
        for permission in ranges if writer == "ours" else reversed(ranges):
            assert not cluster.grant(0, "app", *permission)
    for app in APPS:
        assert not cluster.grant(0, "app", "READ", app, prefix_end(app))
    former, ours = ({key for access, key, _ in cluster.permissions(member, "app") if access != "READ"} for member in (0, 1))
    disputed = former - ours if writer == "former" else ours - former
    cluster.attempt(0, "kv/put", cluster.log_in("app"), key=text(min(disputed)))
    eventually("there is an alarm", lambda: cluster.call(0, "maintenance/alarm").get("alarms") == [{"alarm": "CORRUPT"}], 120, 0.5)


def test_old_log() -> None:
    """After an upgrade, a member replays what release 0.9.0 has applied. The cluster reports that, serves, and can be mended."""
    cluster = Mixed("former", spare=1)
    provision(cluster)
    stored = cluster.permissions(0, "app")
    cluster.restart(0, "ours")
    assert cluster.permissions(0, "app") == stored
    cluster.call(0, "cluster/member/add", peerURLs=[cluster.peers[1]])
    cluster.name_first(2)
    cluster.run_as(1, "ours", "--initial-cluster-state=existing")
    cluster.wait_for_http("/health")
    cluster.root = cluster.log_in("root")
    eventually("the difference is found", lambda: suspects(cluster) == 1, interval=0.5)
    for app in APPS:
        assert REVOKE_FIRST in cluster.grant(0, "app", "READ", app, prefix_end(app))
        cluster.call(0, "kv/put", key=text(app))
    assert "may have other permissions" in cluster.ours("doctor").stdout
    compared = cluster.ours("compare")
    assert compared.returncode == 1 and 'differ in role "app"' in compared.stdout, compared.stdout
    cluster.call(0, "auth/role/delete", role="app")
    cluster.call(0, "auth/role/add", name="app")
    for permission in stored:
        assert not cluster.grant(0, "app", *permission)
    eventually("the difference is gone", lambda: suspects(cluster) == 0, interval=0.5)
    cluster.assert_equal()
    assert "alarms" not in cluster.call(0, "maintenance/alarm")


def test_rollback() -> None:
    """A member goes back to release 0.9.0 with a role in etcd's order."""
    cluster = Mixed("ours", "ours")
    provision(cluster)
    stored = cluster.permissions(0, "app")
    cluster.stop(members=[0])
    run(*UTL, "convert", "--data-dir", cluster.dirs[0], "--to", "etcd")
    cluster.restart(0, "former")
    assert cluster.permissions(0, "app") == stored
    eventually("the release is noticed", lambda: suspects(cluster) == 1, interval=0.5)
    refused = [UPGRADE_FIRST in cluster.grant(1, "app", *permission) for permission in stored]
    assert any(refused)
    # Like etcd, a member refuses a write that it receives before it has applied the last grant. This read waits for the grant.
    assert cluster.permissions(0, "app") == cluster.permissions(1, "app")
    cluster.call(0, "kv/put", key=text("key"))
    cluster.assert_equal()
    assert "alarms" not in cluster.call(0, "maintenance/alarm")
