#!/usr/bin/env python3
"""Every metric that an alert or the dashboard names is one that a member shows, or that etcd's recording has for members with
peers. $BIN is the directory of the reference's binaries, $SERVER the server, $WORK a directory of the suite's own.
"""

import pathlib
import re
import subprocess
import urllib.request

from authority import issue
from clusters import OURS, WORK, Cluster, eventually, page

ROOT = pathlib.Path(__file__).resolve().parents[3]
# The metrics that the alerts of etcd's mixin need.
MIXIN = {
    "etcd_disk_backend_commit_duration_seconds", "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_peer_round_trip_time_seconds", "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader", "etcd_server_leader_changes_seen_total", "etcd_server_proposals_failed_total", "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total", "grpc_server_handling_seconds",
}

# Some metrics exist only with a backup, with an audit log, with a certificate, with a limit, or after a repair.
(WORK / "store").mkdir()
cluster, options = Cluster("monitored", 3), [f"--backup-url={WORK}/store", "--audit-log=stdout"]
certificate = issue("peer", "ca", "IP:127.0.0.1")
options += [f"--peer-cert-file={certificate}/tls.crt", f"--peer-key-file={certificate}/tls.key"]
cluster.start([OURS], *options)
cluster.stop(members=[0])
with open(cluster.dirs[0] / "member/snap/db", "r+b") as database:
    database.truncate(4096)
cluster.start([OURS], *options, members=[0])
eventually("the member is repaired", lambda: "replaced the database" in cluster.log(0).read_text())
subprocess.run([OURS, "ctl", f"--endpoints={cluster.clients[0]}", "prefix", "limit", "/a/", "--bytes=1MiB", "--keys=9"], check=True)
cluster.ctl("put", "/a/key", "value")
url = f"http://{cluster.clients[0]}/metrics"
eventually("the prefix has metrics", lambda: b"quorate_prefix_bytes" in urllib.request.urlopen(url, timeout=5).read())

files = [ROOT / "packaging/monitoring" / name for name in ["alerts.yaml", "dashboard.json"]]
text = urllib.request.urlopen(url, timeout=5).read().decode()
shown = set(re.findall(r"^# TYPE (\S+)", text, re.MULTILINE)) | {"up"}
recorded = ROOT / "crates/server/testdata/metrics/recorded"
rows = [line.split("\t") for line in recorded.read_text().splitlines()]
shown |= {row[0] for row in rows if row[3:4] in (["peers"], ["use"])}
named = {
    re.sub("_(bucket|sum|count)$", "", name)
    for file in files
    for name in re.findall(r"\b(?:etcd|grpc|process|quorate|os)_[a-z0-9_]+|\bup\b", file.read_text())
} - {"grpc_method", "grpc_code", "grpc_service"}
missing = named - shown
assert len(named) > 20 and not missing, f"{len(named)} named, not there: {sorted(missing)}"

# Only a member with a lost peer counts failed messages.
cluster.stop("kill")
cluster.start([OURS], "--metrics=extensive", members=[0, 1])
for name in MIXIN:
    eventually(f"a member has {name}", lambda name=name: any(f"\n{name}" in page(cluster, "/metrics", member=member) for member in (0, 1)))
