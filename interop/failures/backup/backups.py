"""What the tests of the backup share."""

import atexit
import json
import os
import subprocess
import time
from collections.abc import Iterable
from typing import Any

from clusters import ETCD, OURS, REFERENCE, UTL, WORK, Cluster, encoded, eventually, metric, page, run

FAST = "--backup-interval=200ms"


def directory() -> str:
    (WORK / "store").mkdir()
    return f"file://{WORK}/store"


def age(minutes: int = 5) -> None:
    """Makes the files of `directory` older, so that a restore need not wait to see whether their writer has stopped."""
    for path in (WORK / "store").rglob("*"):
        written = path.stat().st_mtime - 60 * minutes
        os.utime(path, (written, written))


def key_file() -> str:
    (WORK / "keys").write_text(run("openssl", "rand", "-base64", "32"))
    return f"--backup-key-file={WORK}/keys"


def backed_up(url: str, *options: str, size: int = 1) -> Cluster:
    cluster = Cluster("source", size)
    cluster.start([OURS], f"--backup-url={url}", FAST, *options)
    settle(cluster)
    return cluster


def settle(cluster: Cluster, member: int = 0, timeout: int = 60) -> None:
    """Waits until the backup of `member` has all writes so far."""
    now = time.time()
    # An entry that changes nothing: an idle member confirms only once a minute.
    page(cluster, "/v3/kv/deleterange", json.dumps({"key": encoded(b"absent")}))
    eventually("the backup is current", lambda: metric(cluster, "quorate_backup_confirmed_timestamp_seconds", member) >= now, timeout)


def put_all(cluster: Cluster, keys: Iterable[str], value_bytes: int = 20, per_request: int = 100) -> None:
    puts = [{"request_put": {"key": encoded(key.encode()), "value": encoded(os.urandom(value_bytes))}} for key in keys]
    for start in range(0, len(puts), per_request):
        page(cluster, "/v3/kv/txn", json.dumps({"success": puts[start:start + per_request]}))


def load(cluster: Cluster, rate: int, seconds: int, *options: str) -> subprocess.Popen[str]:
    command = [str(OURS), "bench", "put", f"--endpoints={','.join(cluster.clients)}", f"--rate={rate}", f"--duration={seconds}s"]
    process = subprocess.Popen([*command, "--keep", "-w", "json", *options], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    atexit.register(process.kill)
    return process


def backup(*arguments: str) -> Any:
    return json.loads(run(*UTL, "backup", *arguments, "-w", "json"))


def refused(*arguments: str) -> str:
    done = subprocess.run([OURS, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode in (1, 128), f"{arguments}: status {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def content(cluster: Cluster, **members: list[int]) -> dict[str, Any]:
    """The revision, all keys of v3, leases, users and roles."""
    keys = json.loads(cluster.ctl("get", "\x01", "--from-key", "-w", "json", "--command-timeout=30s", **members))
    lists = {kind: sorted(cluster.ctl(kind, "list", **members).splitlines()) for kind in ["lease", "user", "role"]}
    return {"revision": keys["header"]["revision"], "kvs": keys.get("kvs", []), **lists}


def in_etcd(url: str, *options: str) -> Cluster:
    """A real etcd on what the real etcdutl has made of a restore."""
    cluster = Cluster(f"restored-{time.monotonic_ns()}", 1)
    restored = backup("restore", url, "--output=restored.db", *options)
    status = json.loads(run(REFERENCE / "etcdutl", "snapshot", "status", "restored.db", "-w", "json"))
    assert status["revision"] == restored["revision"], (status, restored)
    cluster.restore([REFERENCE / "etcdutl"], "restored.db", [])
    os.remove("restored.db")
    cluster.start(ETCD, "--heartbeat-interval=20", "--election-timeout=200")
    return cluster
