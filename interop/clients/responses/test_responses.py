"""What real clients do with the responses of docs/internals/responses.md."""

import pathlib
import subprocess
from contextlib import closing

from authority import issue
from clusters import ETCD, OURS, WORK, eventually, ours_only, ports, run
from relay import Relay
from trial import ALL, GO, JAVA_CALLS, PYTHON, Trial, expect, reports

# One status for each code. Clients compare the text only with those of etcd and of gRPC.
STATUSES = {
    "exhausted": ("RESOURCE_EXHAUSTED", "too many incomplete messages"),
    "aborted": ("ABORTED", "the rest of the request did not arrive in time (64 KiB in 10 s)"),
    "range": ("OUT_OF_RANGE", "the request was applied, but a compaction has removed the revision"),
    "denied": ("PERMISSION_DENIED", "the lease belongs to the v2 API (--enable-v2)"),
    "internal": ("INTERNAL", "a stored record is damaged"),
    "unknown": ("UNKNOWN", "etcdserver: too many requests"),
    "unavailable": ("UNAVAILABLE", "the disk of this member is stalled; use another member"),
}
VALUES = {"status": list(STATUSES), "path": ["direct", "etcd_proxy"], "stream": ["new", "open"]}
GRANT = "role grant-permission app readwrite /locks/ --prefix"
REVOKE = "role revoke-permission app /locks/ --prefix"
GROUP = pathlib.Path("/sys/fs/cgroup")


def with_users(has_tls: bool = False) -> Trial:
    trial = Trial(has_tls)
    for name in ("root", "app"):
        trial.ctl(f"user add {name}:pw")
        trial.ctl(f"role add {name}")
        trial.ctl(f"user grant-role {name} {name}")
    trial.ctl(GRANT)
    return trial


def certificates(name: str) -> str:
    return str(issue(name, "authority", f"DNS:{name}", f"/CN={name}"))


def etcd_proxy(trial: Trial, port: int) -> subprocess.Popen[bytes]:
    # With authentication, this proxy renews no lease, also in front of etcd.
    trial.has_sessions = False
    flags = [f"--endpoints={trial.url}", f"--listen-addr=127.0.0.1:{port}"]
    with open(WORK / "proxy.log", "ab") as log:
        proxy = subprocess.Popen([*ETCD, "grpc-proxy", "start", *flags], stderr=log)
    eventually("the proxy listens", lambda: run("ss", "-Hlt", f"sport = {port}"))
    return proxy


def test_enable_with_certificates() -> None:
    trial = with_users(has_tls=True)
    trial.connect(CERTIFICATES=certificates("app"))
    trial.block(ALL)
    trial.ctl("auth enable")
    trial.finish()


def test_enable_with_passwords() -> None:
    """Only Go's client takes a password while authentication is disabled."""
    trial = with_users()
    trial.connect(["go"], PASSWORD="pw")
    trial.block(GO)
    trial.ctl("auth enable")
    trial.finish()


def test_enable_behind_etcd_proxy() -> None:
    """The proxy watches without a token, and tells its clients of no error. A restart helps."""
    trial = with_users()
    (port,) = ports(1)
    proxy = etcd_proxy(trial, port)
    eventually("the proxy's own watcher", lambda: trial.metric("etcd_debugging_mvcc_watcher_total"))
    trial.connect(["go"], PASSWORD="pw", URL=f"http://127.0.0.1:{port}")
    trial.block(GO)
    trial.ctl("auth enable")
    trial.ctl("put other value")
    proxy.kill()
    proxy.wait()
    etcd_proxy(trial, port)
    trial.finish()


def test_revoke_then_grant(path: str) -> None:
    # Python sends a token only over TLS.
    trial = with_users(has_tls=path == "direct")
    trial.ctl("auth enable")
    if path == "etcd_proxy":
        (port,) = ports(1)
        etcd_proxy(trial, port)
        trial.connect(["go"], PASSWORD="pw", URL=f"http://127.0.0.1:{port}")
        trial.block(GO)
    else:
        trial.connect(PASSWORD="pw", CERTIFICATES=certificates("nobody"))
        trial.block(ALL)
    trial.ctl(REVOKE)
    # The member checks its watchers before it delivers an event.
    trial.ctl("put other value")
    trial.expect_renewals()
    trial.ctl(GRANT)
    trial.finish()


@ours_only
def test_revoke_for_good() -> None:
    """Go's barrier and queue are left out: they ignore every error of a watch, also of etcd.

    One watcher on Go's stream keeps its permission, and has to continue. Without that watcher,
    Go's client can deadlock when the last two watchers of the stream are refused, also by etcd.
    """
    trial = with_users(has_tls=True)
    trial.ctl("role grant-permission app read /locks/go-permitted/key")
    trial.ctl("auth enable")
    trial.connect(PASSWORD="pw", CERTIFICATES=certificates("nobody"))
    revoked = ALL - {"go-barrier", "go-queue"}
    trial.block(revoked | {"go-permitted"})
    trial.ctl(REVOKE)
    trial.txn(f"put /locks/{name}/key next" for name in revoked)
    expect(revoked, "error")
    assert not reports("go-permitted")
    trial.ctl("put /locks/go-permitted/key next")
    expect({"go-permitted"}, "done")
    assert not [name for name in revoked if "done" in reports(name)]


def set_memory(trial: Trial, percent_used: int, level: int) -> None:
    """Changes the limit in the imitated files of the member's control group."""
    def is_reached() -> bool:
        status = pathlib.Path(f"/proc/{trial.cluster.processes[0].pid}/status").read_text()
        used = int(status.split("RssAnon:")[1].split()[0]) << 10
        for name in ("memory.max", "memory/memory.limit_in_bytes"):
            (GROUP / "new").write_text(f"{used * 100 // percent_used}\n")
            (GROUP / "new").rename(GROUP / name)
        return trial.metric("quorate_memory_pressure") == level
    eventually(f"the memory pressure is {level}", is_reached, interval=0.3)


@ours_only
def test_short_of_memory(stream: str) -> None:
    run("mount", "-t", "tmpfs", "tmpfs", GROUP)
    (GROUP / "memory").mkdir()
    trial = Trial()
    # Long keys stay in memory. Beside them, the recipes do not change the level.
    for batch in range(50):
        trial.txn(f"put {batch}/{number}/{'k' * 8000} v" for number in range(100))
    trial.connect()
    failed = {"go-mutex", "go-election", "java-observer"} | PYTHON
    if stream == "open":
        trial.block({"go-mutex", "python-mutex"})
        failed = {"go-election", "java-observer"}
    set_memory(trial, percent_used=74, level=1)
    trial.start(ALL - trial.started)
    expect(failed | {"java-watch"}, "error")
    trial.expect_renewals()
    set_memory(trial, percent_used=5, level=0)
    trial.finish(failed)


def test_refused_calls(status: str) -> None:
    """Each recipe reports the refusal of its first call, and the sessions outlast theirs."""
    trial = Trial()
    with closing(Relay(trial.cluster.clients[0])) as relay:
        trial.connect(URL=relay.url)
        calls = ["Range", "Txn", "Lock", "Campaign", "Observe"]
        relay.refuse([*calls, "LeaseKeepAlive"], *STATUSES[status])
        trial.start(ALL)
        expect(["java-session", "python-session"], "error")
        relay.refuse(calls, *STATUSES[status])
        trial.finish(failed={name for name in ALL if not name.endswith("watch")})


def test_unavailable_streams() -> None:
    trial = Trial()
    with closing(Relay(trial.cluster.clients[0])) as relay:
        trial.connect(URL=relay.url)
        trial.block(ALL - PYTHON | {"python-watch"})
        relay.refuse(["Watch", "Observe", "LeaseKeepAlive"], *STATUSES["unavailable"])
        expect(["java-watch", "java-observer", "python-watch", "python-session"], "error")
        relay.refusals = {}
        trial.finish(failed={"java-observer", "python-watch"})


def test_no_connection() -> None:
    """Go's client repeats even writes after these words."""
    trial = Trial()
    with closing(Relay(trial.cluster.clients[0])) as relay:
        trial.connect(["go"], URL=relay.url)
        relay.refuse(["Txn"], "UNAVAILABLE", "there is no connection available")
        trial.start(GO)
        eventually("writes are repeated", lambda: relay.refused["Txn"] > 4)
        relay.refusals = {}
        trial.finish()


def test_closed_connections() -> None:
    """Clients cannot tell why a connection is closed, so a crash stands for all causes."""
    trial = Trial()
    trial.connect()
    trial.block(ALL)
    trial.cluster.stop("kill")
    expect(PYTHON, "error")
    trial.cluster.launch([OURS], *trial.flags)
    trial.finish(failed=PYTHON | JAVA_CALLS - {"java-mutex"})
