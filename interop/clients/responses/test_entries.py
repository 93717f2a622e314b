"""An etcd member applies the log entries that only Quorate proposes."""

import contextlib
import http.client
import json

from clusters import ETCD, OURS, Cluster, encoded, eventually, ours_only, page, run


@ours_only
def test_at_etcd() -> None:
    cluster = Cluster("member", 3)
    cluster.name_first(2)
    cluster.launch([OURS], "--enable-v2")
    cluster.start(ETCD, members=[1])
    cluster.add_learner(2)

    own = f"{cluster.statuses([0])[0]['header']['member_id']:x}"
    cluster.ctl("move-leader", own)
    cluster.ctl("put", "lock/holder", "")
    index = cluster.statuses([0])[0]["raftIndex"]
    page(cluster, "/v2/stats/leader")
    eventually("the empty Txn", lambda: cluster.statuses([1])[0]["raftAppliedIndex"] > index)

    page(cluster, "/v2/keys/folder/kept", "value=1&ttl=9000", "PUT")
    page(cluster, "/v2/keys/folder/expired", "value=1&ttl=1", "PUT")
    eventually("the node expires", lambda: "expired" not in page(cluster, "/v2/keys/folder"))

    page(cluster, "/v3/lease/grant", '{"ID": 7, "TTL": 9000}')
    lock = json.dumps({"name": encoded(b"lock"), "lease": 7})
    with contextlib.closing(http.client.HTTPConnection(cluster.clients[0])) as waiter:
        waiter.request("POST", "/v3/lock/lock", lock)
        eventually("the waiter's key", lambda: cluster.ctl("get", "lock/7", members=[0]))
    eventually("its removal", lambda: not cluster.ctl("get", "lock/7", members=[1]))
    cluster.ctl("del", "lock/holder")
    for _ in range(2):
        page(cluster, "/v3/lock/lock", lock)
    assert '"version":2' in cluster.ctl("get", "lock/7", "-w", "json", members=[1])

    members = json.loads(cluster.ctl("member", "list", "-w", "json", members=[1]))["members"]
    (learner,) = (f"{member['ID']:x}" for member in members if member.get("isLearner"))
    cluster.ctl("member", "remove", learner)
    cluster.stop("kill", members=[1])
    cluster.start(ETCD, members=[1])
    run(OURS, "ctl", f"--endpoints={cluster.clients[0]}", "compare")
