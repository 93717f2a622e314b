"""Wrong requests get the same answers at the peer ports of etcd and of Quorate. etcd acts on them: some make it stop for good."""

from clusters import eventually
from members import Mixed, exchange, varint

VALUES = {"etcd": ["etcd37", "etcd36", "etcd35"]}
SNAPSHOT, HEARTBEAT_RESPONSE = 7, 9
UNKNOWN = 0x77


def message(kind: int, sender: int, receiver: int) -> bytes:
    """A raft message of the first term, which is over. A snapshot has the index 1."""
    snapshot = b"\x4a\x08\x12\x06\x0a\x00\x10\x01\x18\x01" if kind == SNAPSHOT else b""
    return b"\x08" + varint(kind) + b"\x10" + varint(receiver) + b"\x18" + varint(sender) + b"\x20\x01" + snapshot


def framed(body: bytes) -> bytes:
    return len(body).to_bytes(8, "big") + body


def answers(program: str) -> dict[str, tuple[int, str]]:
    cluster = Mixed(program, spare=1)

    def add_learner() -> int:
        return int(cluster.attempt(0, "cluster/member/add", peerURLs=[cluster.peers[1]], isLearner=True).get("member", {}).get("ID", 0))

    removed = eventually("a learner is added", add_learner)
    header = cluster.call(0, "cluster/member/remove", ID=str(removed))["header"]
    # Within one second, etcd gives it the removed ID again.
    peer, own = eventually("a learner is added", add_learner, interval=0.5), int(header["member_id"])
    for _ in range(3):
        cluster.call(0, "kv/put", key="YQ==")
    cluster.call(0, "kv/compaction", revision=3)
    headers = {"X-Server-From": f"{peer:x}", "X-Server-Version": "3.5.0", "X-Min-Cluster-Version": "3.0.0",
               "X-Etcd-Cluster-ID": f"{int(header['cluster_id']):x}", "X-Raft-To": f"{own:x}"}
    found = {}

    def ask(request: str, case: str = "", body: bytes = b"", changed: dict[str, str] | None = None) -> None:
        path = request.format(own=own, peer=peer, removed=removed)
        found[f"{request} {case}"] = exchange(cluster.peers[0], path, body, headers | (changed or {}))

    stream = "GET /raft/stream/message/{peer:x}"
    for request in ["POST /raft", "POST /raft/snapshot", stream]:
        for name, value in [("X-Etcd-Cluster-ID", "1"), ("X-Server-Version", "2.3.8"), ("X-Min-Cluster-Version", "9.0.0")]:
            ask(request, f"with another {name}", changed={name: value})
    ask(stream, "for another member", changed={"X-Raft-To": "77"})
    for path in ["message/{removed:x}", "msgapp/{removed:x}", "message/77", "message/zz", "other/{peer:x}"]:
        ask(f"GET /raft/stream/{path}")
    ends = {"for another member": (peer, UNKNOWN), "for a removed member": (peer, removed), "of a removed member": (removed, own),
            "of a removed member for another": (removed, UNKNOWN), "between strangers": (UNKNOWN, UNKNOWN + 1)}
    for case, (sender, receiver) in ends.items():
        ask("POST /raft", case, message(HEARTBEAT_RESPONSE, sender, receiver))
        ask("POST /raft/snapshot", case, framed(message(SNAPSHOT, sender, receiver)))
    ask("POST /raft", "of a stranger", message(HEARTBEAT_RESPONSE, UNKNOWN, own))
    ask("POST /raft/snapshot", "of another type", framed(message(HEARTBEAT_RESPONSE, peer, own)))
    for request in ["POST /raft", "POST /leases", "POST /leases/internal", "GET /members/hashkv"]:
        ask(request, "malformed", b"\xff\xff")
    for path in ["raft", "raft/snapshot", "raft/stream/message/1", "leases", "leases/internal", "members", "members/hashkv",
                 "members/promote/1", "downgrade/enabled", "version", "other"]:
        ask(f"DELETE /{path}")
    ask("POST /leases", "unknown", b"\x08\x07")
    ask("POST /leases/internal", "unknown", b"\x0a\x02\x08\x07")
    ask("GET /members/hashkv", "compacted", b'{"revision":2}')
    ask("GET /members/hashkv", "future", b'{"revision":99}')
    ask("GET /members/hashkv", "of another cluster", b"{}", {"X-Etcd-Cluster-ID": "1"})
    for member in ["x", "7", "{own}", "{peer}", "{removed}"]:
        ask(f"POST /members/promote/{member}")
    cluster.call(0, "kv/put", key="YQ==")
    cluster.remove()
    return found


def test_refusals(etcd: str) -> None:
    theirs, ours = answers(etcd), answers("ours")
    for case in theirs:
        # The one intended difference: a member that really was removed is stopped at once.
        if "of a removed member" in case:
            assert theirs[case][0] == 500, case
            theirs[case] = (403, '{"message":"cannot process message from removed member"}')
    different = [f"{case}: etcd {theirs[case]}, ours {ours[case]}" for case in theirs if theirs[case] != ours[case]]
    assert not different, "\n".join(["", *different])
    print(len(theirs), "equal answers")
