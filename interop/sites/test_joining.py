"""A replica joins beside another one that has not heard of it yet."""

from clusters import eventually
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
