"""This build finishes what the former release has begun and the reverse, and repairs work between the two."""

import json
import os
from typing import Any

from clusters import OURS, eventually
from operated import STANDBY, TIMEOUT, Operated

FORMER, FULL = os.environ.get("FORMER"), "--auto-repair=full"
PROGRAMS = {"former": FORMER, "ours": OURS}
VALUES = {
    "helpers": list(PROGRAMS),
    "direction": ["upgrade", "rollback"],
    "formation": ["at-once", "grown"],
    "loss": ["disk", "log"],
    "moment": ["approved", "learner"],
    "stages": ["detached-following", "detached-detached", "ordered-detached", "promoted-ordered"],
}


def pending(cluster: Operated, member: int) -> Any:
    journal = cluster.dirs[member] / "repair"
    return journal.exists() and json.loads(journal.read_text().splitlines()[1])["pending"] or {}


def damage(cluster: Operated, member: int, loss: str) -> None:
    cluster.stop(members=[member])
    if loss == "disk":
        cluster.lose(member)
    elif loss == "database":
        os.truncate(cluster.dirs[member] / "member/snap/db", 4096)
    else:
        with open(max(cluster.dirs[member].glob("member/wal/*.wal")), "r+b") as log:
            log.seek(300)
            log.write(b"damage")


def before_switch(helpers: str, direction: str = "upgrade") -> Operated:
    cluster = Operated(FULL, program=PROGRAMS[helpers])
    cluster.programs[2] = [FORMER if direction == "upgrade" else OURS, FULL]
    return cluster.form()


def switch(cluster: Operated, member: int, *flags: str, direction: str = "upgrade") -> None:
    cluster.stop("kill", [member])
    cluster.programs[member] = [OURS if direction == "upgrade" else FORMER, FULL, *flags]
    cluster.resume(member)


def test_mixed_repairs(helpers: str, formation: str) -> None:
    cluster = Operated(FULL, program=PROGRAMS[helpers])
    cluster.programs[2] = [OURS if helpers == "former" else FORMER, FULL]
    cluster.form(formation)
    for loss in ("database", "log", "disk"):
        old = cluster.id(2)
        damage(cluster, 2, loss)
        cluster.resume(2)
        cluster.check()
        assert (cluster.id(2) == old) == (loss == "database")
    old = cluster.id(2)
    replaced = cluster.ours("member", "replace", "m2", members=[0])
    assert not replaced.returncode, replaced.stderr
    eventually("the successor votes", lambda: not cluster.listed()[2].get("isLearner"), TIMEOUT, 1)
    cluster.check()
    assert cluster.id(2) != old and "split" not in cluster.findings()


def test_promotion(stages: str) -> None:
    cluster = Operated(FULL, *STANDBY, program=FORMER).form(voters=1)
    for member in (1, 2):
        cluster.delay_renames(member)
        cluster.add(member, "replica")
    cluster.lose_region(0)
    cluster.promote_until(FORMER, *stages.split("-"))
    for member in (1, 2):
        switch(cluster, member, *STANDBY)
    cluster.promote()
    cluster.restart_all()


def test_mixed_promotion(helpers: str) -> None:
    cluster = Operated(FULL, *STANDBY, program=PROGRAMS[helpers]).form(voters=1)
    cluster.programs[2][0] = OURS if helpers == "former" else FORMER
    for member in (1, 2):
        cluster.add(member, "replica")
    cluster.stop(members=[2])
    cluster.ask("put", "founder", "m1", member=1)
    cluster.lose_region(0)
    cluster.resume(2)
    assert "the data of m1" in cluster.promote()


def test_refill(direction: str, helpers: str) -> None:
    cluster = before_switch(helpers, direction)
    old = cluster.id(2)
    damage(cluster, 2, "database")
    cluster.delay_renames(2)
    cluster.resume(2)
    eventually("the old database is set aside", (cluster.dirs[2] / "member.damaged/snap/db").exists, TIMEOUT)
    assert pending(cluster, 2)
    switch(cluster, 2, direction=direction)
    cluster.check()
    assert cluster.id(2) == old
    cluster.restart_all()


def test_rejoin(direction: str, moment: str, loss: str, helpers: str) -> None:
    cluster = before_switch(helpers, direction)
    damage(cluster, 2, loss)
    cluster.delay_renames(2)
    cluster.resume(2)
    approved = eventually("the rejoin is approved", lambda: pending(cluster, 2).get("approved"), TIMEOUT)
    if moment == "learner":
        eventually("the learner has started", lambda: {"isLearner", "name"} <= cluster.listed().get(2, {}).keys(), TIMEOUT, 1)
    cluster.stop("kill", [2])
    assert cluster.listed()[2].get("isLearner", False) == (moment == "learner")
    switch(cluster, 2, direction=direction)
    cluster.check()
    assert cluster.listed()[2]["ID"] == approved["new"]
    cluster.restart_all()
