"""A defect of release 0.9.0 that this build has to cope with."""

from operated import STANDBY, Operated
from test_former import FORMER, switch


def test_skipped_learner() -> None:
    """A replica of the former release leaves out the learners beyond its own limit."""
    cluster = Operated(*STANDBY).form(voters=1)
    cluster.programs[1] = [FORMER, *STANDBY, "--max-learners=1"]
    for member in (1, 2):
        cluster.add(member, "replica")
    assert "member lists" in cluster.findings(1)["split"]["text"]
    for done in (cluster.ours("compare", members=[1]), cluster.ours("standby", "status", members=[1, 2])):
        assert done.returncode == 1 and "different member lists" in done.stderr, done
    cluster.stop(members=[2])
    cluster.ask("put", "founder", "m1", member=1)
    cluster.lose_region(0)
    for member in (1, 2):
        switch(cluster, member, *STANDBY)
    assert "the data of m1" in cluster.promote()
