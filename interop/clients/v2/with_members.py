#!/usr/bin/env python3
"""Runs a client's tests where they expect etcd: on a machine of its own, with three members at localhost:4001 to 4003, and the first at
etcd:2379, too. $BIN and $SERVER are those of clusters.py, the arguments are the command; $WORK is a directory of the suite's own.
"""

import os
import subprocess
import sys

from clusters import OURS, WORK, Cluster, run

if os.getpid() != 1:
    # Namespaces for the network, processes and mounts: the ports are free, and nothing is left when this ends.
    os.execlp("unshare", "unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", sys.executable, *sys.argv)
run("ip", "link", "set", "lo", "up")
(WORK / "hosts").write_text("127.0.0.1 localhost etcd\n")
run("mount", "--bind", WORK / "hosts", "/etc/hosts")

# Some tests expect the name of etcd's first member, and members are listed in the order of their IDs.
cluster = Cluster("member", 3, {0: "m1", 1: "m2", 2: "default"})
cluster.clients = [f"localhost:{port}" for port in (4001, 4002, 4003)]
cluster.peers = [f"http://localhost:{port}" for port in (7001, 7002, 7003)]
cluster.initial = ",".join(f"{cluster.member_name(member)}={url}" for member, url in enumerate(cluster.peers))
for member in range(3):
    listen = ["--listen-client-urls=http://127.0.0.1:4001,http://127.0.0.1:2379"] if member == 0 else []
    # A member can be added at once, not only after five seconds.
    cluster.launch([OURS], "--enable-v2", "--strict-reconfig-check=false", *listen, member=member)
cluster.wait_for_http("/v2/keys/?quorum=true")
sys.exit(subprocess.call(sys.argv[1:], cwd=WORK))
