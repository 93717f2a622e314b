#!/usr/bin/env python3
"""Members that find each other through keys of another cluster: $BIN is a directory with a real etcd and etcdctl, $SERVER our binary,
$WORK a directory of its own. Ours through a real etcd, ours and a real one through a real one, and both through ours.
"""

import pathlib

from clusters import ETCD, OURS, Cluster, eventually


def discover(token: str, service_binary: list[pathlib.Path], *binaries: list[pathlib.Path]) -> None:
    service = Cluster(f"{token}-service", 1)
    service.start(service_binary)
    service.ctl("put", f"/_etcd/registry/{token}/_config/size", 3)
    flags = [f"--discovery-token={token}", f"--discovery-endpoints=http://{service.clients[0]}"]
    cluster = Cluster(token, 3)
    cluster.initial = ""
    for member, binary in enumerate(binaries):
        cluster.launch(binary, *flags, member=member)
    eventually(f"{token} serves", cluster.serves)
    cluster.ctl("put", f"key of {token}", "value")
    for member in range(3):
        assert cluster.ctl("get", f"key of {token}", "--print-value-only", members=[member]) == "value\n"
        assert len(cluster.ctl("member", "list", members=[member]).splitlines()) == 3
    cluster.hashes()
    # One more is one too many, for both with the same words.
    for name, binary in [("etcd", ETCD), ("ours", [OURS])]:
        late = Cluster(f"{token}-late-{name}", 1, {0: "late"})
        late.initial = ""
        late.launch(binary, *flags)
        status, log = late.processes[0].wait(20), late.log(0).read_text()
        assert status == 1, f"{name} ended with {status}: {log}"
        assert "failed to join discovery cluster (discovery: cluster is full)" in log, log
        assert "do not reuse discovery token; generate a new one" in log, log
    cluster.remove()
    service.remove()
    print(f"{token}: fine")


discover("ours-through-etcd", ETCD, [OURS], [OURS], [OURS])
discover("mixed-through-etcd", ETCD, [OURS], ETCD, [OURS])
discover("mixed-through-ours", [OURS], ETCD, [OURS], [OURS])
discover("etcd-through-ours", [OURS], ETCD, ETCD, ETCD)
