"""What release 0.9.0 has left behind, and this build has to cope with."""

import os

from operated import STANDBY, Operated
from test_former import FORMER, FULL, before_switch, damage, switch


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


def test_files_move_into_member() -> None:
    """The former release leaves its journal and the damaged files beside `member`."""
    cluster = before_switch("former")
    for _ in range(2):
        damage(cluster, 2, "database")
        cluster.programs[2] = [FORMER, FULL]
        cluster.resume(2)
        cluster.check()
        assert sorted(os.listdir(cluster.dirs[2])) == ["member", "member.damaged", "repair"]
        switch(cluster, 2)
        cluster.check()
        assert os.listdir(cluster.dirs[2]) == ["member"]
        assert (cluster.dirs[2] / "member/member.damaged/snap/db").exists()
