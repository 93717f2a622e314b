#!/usr/bin/env python3
"""Patroni keeps two PostgreSQL servers available, with its `etcd:` client, which speaks v2: $BIN is the directory of the reference's
binaries, $SERVER our binary, $WORK a directory of the suite's own.

The machine of the primary fails, and the leader of our three members at the same moment. No row may be lost.
"""

import atexit
import json
import pathlib
import subprocess
import sys
import urllib.error
import urllib.request

import psycopg

from clusters import OURS, WORK, Cluster, eventually, ports

BINARIES = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name))
USER = {"username": "postgres", "password": "secret"}


class Node:
    """A machine with Patroni and PostgreSQL: a process namespace, so that all of it can fail at once."""

    def __init__(self, name, members):
        self.name = name
        self.api, self.sql = (f"127.0.0.1:{port}" for port in ports(2))
        local = {"host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"}
        self.config = {
            "scope": "interop",
            "name": name,
            "etcd": {"hosts": members},
            "restapi": {"listen": self.api, "connect_address": self.api},
            # The shortest times that Patroni accepts.
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 5}, "initdb": ["data-checksums"]},
            "postgresql": {
                "listen": self.sql,
                "connect_address": self.sql,
                "bin_dir": str(BINARIES),
                "data_dir": str(WORK / name),
                "pgpass": str(WORK / f"{name}.pgpass"),
                "pg_hba": sorted(local),
                "parameters": {"unix_socket_directories": ""},
                "authentication": {"superuser": USER, "replication": USER},
            },
        }

    def start(self):
        path = WORK / f"{self.name}.json"
        path.write_text(json.dumps(self.config))
        # PostgreSQL refuses to run as root.
        command = ["unshare", "--map-user=postgres", "--map-group=postgres", "--pid", "--fork", "--kill-child", "--mount-proc"]
        with open(WORK / f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen([*command, pathlib.Path(sys.executable).with_name("patroni"), path], stdout=log, stderr=log)
        atexit.register(self.process.kill)

    def fail(self):
        self.process.kill()
        self.process.wait()

    def answers(self, path):
        """Whether Patroni says so."""
        assert self.process.poll() is None, f"{self.name} has ended"
        try:
            return urllib.request.urlopen(f"http://{self.api}/{path}", timeout=5).status == 200
        except (urllib.error.URLError, TimeoutError, ConnectionError):
            return False

    def query(self, statement):
        host, port = self.sql.split(":")
        with psycopg.connect(host=host, port=port, user="postgres", dbname="postgres", autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def is_primary(self):
        """Whether it has the lock, and its promotion is done."""
        return self.answers("primary") and not self.query("SELECT pg_is_in_recovery()")[0][0]

    def rows(self):
        return self.query("SELECT count(*) FROM number")[0][0]


def main():
    members = Cluster("member", 3)
    members.start([OURS], "--enable-v2")
    first, second = nodes = [Node(name, members.clients) for name in ("first", "second")]
    first.start()
    eventually("the first is primary", first.is_primary)
    first.query("CREATE TABLE number (value int)")
    second.start()
    eventually("the second follows", lambda: second.answers("replica"))
    first.query("INSERT INTO number SELECT generate_series(1, 1000)")
    eventually("the second has all rows", lambda: second.rows() == 1000)

    with urllib.request.urlopen(f"http://{members.clients[0]}/v2/members/leader") as answer:
        leader = json.load(answer)["name"]
    first.fail()
    members.stop("kill", [int(leader.removeprefix("m"))])
    eventually("the second is primary", second.is_primary, timeout=60)
    second.query("INSERT INTO number SELECT generate_series(1001, 2000)")

    first.start()
    eventually("the first follows", lambda: first.answers("replica"))
    eventually("the first has all rows", lambda: first.rows() == 2000)
    print("failed over, without a lost row")


main()
