"""Requests and settings that etcd takes although they are wrong."""

import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import OURS, Cluster, eventually
from members import Mixed, text, varint


def field(number: int, content: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(content)) + content


def test_mistyped_fields() -> None:
    """etcd logs and stores known fields with another wire type. Ours applies them, and starts on etcd's database."""
    cluster = Mixed("etcd37", "ours")
    cluster.lead(0)
    cluster.call(0, "auth/role/add", name="app")
    # Field 1 as a number of 4 and of 8 bytes, and as a group. No message has one of these.
    wrong = b"\x0d1234" + b"\x0912345678" + b"\x0b\x08\x01\x0c"
    key = field(1, b"key") + wrong
    ops = b"".join(field(2, field(kind, key) + wrong) for kind in (1, 2)) + field(3, field(3, key))
    for method, message in [
        ("KV/Put", key + b"\x10\x01" + field(3, b"lease")),
        ("KV/DeleteRange", key),
        ("KV/Txn", field(1, field(3, b"key") + wrong + b"\x80\x04\x01") + field(2, field(4, ops + wrong)) + wrong),
        ("KV/Compact", b"\x08\x02" + wrong),
        ("Lease/LeaseGrant", b"\x08\xff\x7f" + wrong),
        ("Maintenance/Alarm", wrong),
        ("Auth/UserAdd", field(1, b"ann") + field(3, b"\x08\x01" + wrong) + wrong),
        ("Auth/RoleGrantPermission", field(1, b"app") + field(2, field(2, b"key") + wrong)),
    ]:
        command = ["curl", "--silent", "--include", "--noproxy", "*", "--http2-prior-knowledge", "--header", "content-type: application/grpc",
                   "--data-binary", "@-", f"http://{cluster.clients[0]}/etcdserverpb.{method}"]
        response = subprocess.run(command, input=len(message).to_bytes(5, "big") + message, capture_output=True, check=False).stdout
        cluster.check_processes()
        assert b"grpc-status: 0" in response, (method, response)
    cluster.assert_equal()
    cluster.restart(0, "ours")
    cluster.assert_equal()


def test_keep_alive_at_a_lagging_follower() -> None:
    cluster = Mixed("ours", "ours", "ours")
    cluster.lead(0)
    cluster.enable_auth("app")
    assert not cluster.grant(0, "app", "WRITE", "allowed")
    token, lease = cluster.log_in("app"), cluster.call(0, "lease/grant", TTL=600)["ID"]
    for key, expected in [("allowed", "'TTL': '600'"), ("forbidden", "permission denied")]:
        cluster.processes[1].send_signal(signal.SIGSTOP)
        for _ in range(3):
            cluster.call(0, "kv/put", key=text("backlog"), value=text("v" * 1_000_000))
        cluster.call(0, "kv/put", key=text(key), lease=lease)
        with ThreadPoolExecutor() as pool:
            renewal = pool.submit(cluster.attempt, 1, "lease/keepalive", token, ID=lease)
            time.sleep(0.1)
            cluster.processes[1].send_signal(signal.SIGCONT)
            assert expected in str(renewal.result()), renewal.result()


def test_proclaim_without_a_campaign() -> None:
    cluster = Mixed("ours")
    leader = {"name": text("election"), "key": text("election/1")}
    assert cluster.attempt(0, "election/proclaim", leader=leader).get("message") == "election: not leader"
    assert "kvs" not in cluster.call(0, "kv/range", key=leader["key"])


def test_downgrade_cancel_without_a_quorum() -> None:
    cluster = Mixed("ours", "ours")
    eventually("nothing to cancel is a success", lambda: "header" in cluster.attempt(0, "maintenance/downgrade", action="CANCEL"))
    cluster.stop("kill", [1])
    assert "message" in cluster.attempt(0, "maintenance/downgrade", action="CANCEL")


def test_retention_without_effect() -> None:
    for mode, retention, warns in [("revision", "5m", True), ("periodic", "-1h", True), ("revision", "5", False), ("periodic", "5m", False)]:
        cluster = Cluster(mode + retention, 1)
        cluster.start([OURS], f"--auto-compaction-mode={mode}", f"--auto-compaction-retention={retention}", "--log-level=warn")
        cluster.stop()
        assert ("--auto-compaction-retention" in cluster.log(0).read_text()) == warns, (mode, retention)
