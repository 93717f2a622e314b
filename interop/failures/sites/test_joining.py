"""A replica joins in awkward circumstances."""

from clusters import OURS, Cluster, eventually
from layouts import two_regions


def test_beside_a_lagging_replica():
    cluster = two_regions()
    cluster.ctl("member", "remove", f"{int(cluster.status(5)['header']['member_id']):x}", members=[0])
    cluster.stop("kill", [5])
    cluster.dirs[5].rename("removed")
    cluster.wait([3, 4])
    add = ["member", "add", "m5", "--learner", f"--peer-urls={cluster.peers[5]}"]
    cluster.links.cuts["asia"].set()
    eventually("the learner is added", lambda: cluster.succeeds(*add, members=[0]))
    cluster.resume([5])
    eventually("it starts", lambda: cluster.log(5).read_text().count("starting an etcd server") == 2)
    cluster.links.cuts["asia"].clear()
    cluster.wait([5])


def test_after_a_refusal_and_a_higher_limit():
    cluster = Cluster("limit", 2)
    both = cluster.initial
    cluster.initial = both.split(",")[0]
    cluster.start([OURS], "--max-learners=0", members=[0])
    add = ["member", "add", "m1", "--learner"]
    assert "too many learner" in cluster.refused(*add, "--peer-urls=unix://refused:1")
    cluster.stop()
    cluster.start([OURS], "--max-learners=2", members=[0])
    cluster.ctl(*add, f"--peer-urls={cluster.peers[1]}")
    cluster.initial = both
    cluster.start([OURS], "--max-learners=2", "--replica", "--initial-cluster-state=existing", members=[1])
    assert cluster.ctl("member", "list", members=[1]) == cluster.ctl("member", "list", members=[0])
    cluster.remove()
