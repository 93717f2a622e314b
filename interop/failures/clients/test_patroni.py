"""Patroni with PostgreSQL at a follower whose disk hangs. While nothing changes, it only renews its lease, and reads from a watch."""

import contextlib
import json
import pathlib
import subprocess
import time
import urllib.request

from clusters import OURS, OURS_ONLY, REFERENCE, WORK, Cluster, eventually, run
from hosts import BRIDGE, IPV4, Host

TTL = 30


def start_members():
    cluster = Cluster("member", 3)
    cluster.clients = [client.replace("127.0.0.1", f"{IPV4}{BRIDGE}") for client in cluster.clients]
    # The member's exit would send Patroni away, too.
    is_etcd = OURS.resolve() == (REFERENCE / "etcd").resolve()
    cluster.start([OURS], *([] if is_etcd else ["--disk-stall-exit=10m"]))
    return cluster


class Patroni:
    def __init__(self, name, endpoints):
        self.host, folder = Host(), pathlib.Path("/run", name)
        self.address = self.host.addresses[0]
        self.log = WORK / f"{name}.log"
        user = {"username": "postgres", "password": "secret"}
        folder.mkdir()
        (folder / "config.json").write_text(json.dumps({
            "scope": "database",
            "name": name,
            "etcd3": {"hosts": endpoints, "use_proxies": len(endpoints) == 1},
            "restapi": dict.fromkeys(["listen", "connect_address"], f"{self.address}:8000"),
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": TTL, "retry_timeout": 10, "loop_wait": 2}, "initdb": ["no-sync"]},
            "postgresql": {
                **dict.fromkeys(["listen", "connect_address"], f"{self.address}:5432"),
                "bin_dir": str(max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"))),
                "data_dir": str(folder / "data"),
                "pgpass": str(folder / "pgpass"),
                "pg_hba": ["host all all all trust", "host replication all all trust"],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "8MB", "dynamic_shared_memory_type": "mmap"},
                "authentication": {"superuser": user, "replication": user},
            },
        }))
        # PostgreSQL refuses to run as root.
        unshare = ["unshare", "--map-user=postgres", "--map-group=postgres", "--ipc", "--pid", "--kill-child", "--mount-proc"]
        command = [*self.host.enter, *unshare, REFERENCE.parent / "programs/patroni-newest/bin/patroni", "config.json"]
        self.process = subprocess.Popen(command, cwd=folder, stdout=self.log.open("w"), stderr=subprocess.STDOUT)

    def has_role(self, role):
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{self.address}:8000/{role}", timeout=3):
            return True
        return False


@contextlib.contextmanager
def stalled_follower(cluster, member):
    other = (member + 1) % 3
    status = json.loads(cluster.ctl("endpoint", "status", "-w", "json", members=[other]))
    cluster.ctl("move-leader", f"{status[0]['Status']['header']['member_id']:x}")
    command = ["strace", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=200s"]
    with subprocess.Popen([*command, "-p", str(cluster.processes[member].pid)], stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline(), "strace cannot attach"
            cluster.ctl("put", "other", "value", members=[other])
            yield
        finally:
            tracer.kill()


def test_a_standby_replaces_a_dead_primary():
    cluster = start_members()
    primary = Patroni("primary", cluster.clients)
    eventually("the primary", lambda: primary.has_role("primary"), 60, 0.5)
    standby = Patroni("standby", cluster.clients)
    eventually("the standby", lambda: standby.has_role("replica"), 60, 0.5)
    primary.process.kill()
    died = time.monotonic()
    # The standby writes its member key a last time when its replication ends.
    time.sleep(6)
    connections = run(*standby.host.enter, "ss", "-Htn", "state", "established")
    member = max(range(3), key=lambda member: connections.count(cluster.clients[member]))
    with stalled_follower(cluster, member):
        eventually("the standby takes over", lambda: standby.has_role("primary"), TTL + 15, 0.5)
    print(f"the standby has taken over after {time.monotonic() - died:.0f} s")


def test_a_primary_with_one_endpoint_outlasts_a_stall():
    cluster = start_members()
    primary = Patroni("primary", cluster.clients[:1])
    eventually("the primary", lambda: primary.has_role("primary"), 60, 0.5)
    time.sleep(6)
    with stalled_follower(cluster, 0):
        time.sleep(25)
    time.sleep(5)
    assert primary.has_role("primary") and "Demoting self" not in primary.log.read_text()


OURS_ONLY.append(test_a_standby_replaces_a_dead_primary)
