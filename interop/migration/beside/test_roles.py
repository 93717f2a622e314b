"""Permissions and keys stay equal beside etcd."""

import collections
import os
import random
import time

from members import Mixed, text

VALUES = {"other": ["etcd37", "etcd36", "etcd35"]}
REVOKE_FIRST = "revoke that permission first"
# Each role's number of different keys, and the length at which it begins again. etcd's order is unstable from 13 to 49.
ROLES = {"ann": (3, 52), "ben": (12, 52), "cid": (60, 200)}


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
        member = self.random.randrange(3)
        refusal = cluster.grant(member, role, access, key, end)
        self.counts["refused grants" if refusal else "grants"] += 1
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
