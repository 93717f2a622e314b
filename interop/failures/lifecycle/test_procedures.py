"""etcd's procedures, with its own tools, and the steps of docs/guides/sites.md. A cluster is `grown` as kubeadm does it."""

from clusters import REFERENCE, UTL, WORK, eventually, run
from operated import STANDBY, TIMEOUT, Operated

VALUES = {"mode": ["off", "data", "full"], "formation": ["at-once", "grown"], "tool": ["etcdutl", "utl"]}


def test_standby_and_way_back(mode: str, formation: str) -> None:
    cluster = Operated(f"--auto-repair={mode}", *STANDBY).form(formation)
    for member in (3, 4, 5):
        cluster.add(member, "replica")
    cluster.lose_region(0, 1, 2, 5)
    assert "m5 was left out" in cluster.promote("--without=m5")
    cluster.add(5, "learner")
    for member in (0, 1, 2):
        cluster.add(member, "replica")
    for member in (0, 1, 2):
        cluster.stop(members=[member])
        cluster.settings[member].remove("--replica")
        cluster.resume(member)
        # The others refuse until it has reported its new role.
        eventually("it is promoted", lambda member=member: cluster.succeeds("member", "promote", cluster.id(member), members=[3]), TIMEOUT, 1)
        cluster.check()
    cluster.ctl("move-leader", cluster.id(0), "--command-timeout=30s")
    for member in (3, 4, 5):
        cluster.retire(member)
    cluster.add(3, "replica")
    cluster.restart_all()


def test_add_and_remove(mode: str, formation: str) -> None:
    cluster = Operated(f"--auto-repair={mode}").form(formation)
    cluster.restart_all()
    cluster.add(3, "voter")
    cluster.retire(0)
    cluster.add(0, "learner")
    cluster.retire(3)
    cluster.check()
    cluster.lose(1)
    cluster.retire(1)
    cluster.add(1, "voter")
    cluster.restart_all()


def test_fourth_empty_disk_needs_an_operator() -> None:
    cluster = Operated("--auto-repair=full").form()

    def rejoin() -> None:
        cluster.resume(2)
        eventually("it votes", lambda: cluster.is_ready() and not cluster.listed()[2].get("isLearner"), TIMEOUT, 0.5)
        cluster.check()

    for _ in range(3):
        cluster.lose(2)
        rejoin()
    before = cluster.listed()
    cluster.lose(2)
    cluster.resume(2)
    assert cluster.processes.pop(2).wait(TIMEOUT) == 1
    assert cluster.listed() == before
    assert f"quorate ctl member replace {cluster.id(2)}" in cluster.log(2).read_text().splitlines()[-1]
    replaced = cluster.ours("member", "replace", cluster.id(2), "--command-timeout=30s")
    assert replaced.returncode == 0, replaced.stderr
    rejoin()


def test_replace_a_member_that_is_down(mode: str) -> None:
    cluster = Operated(f"--auto-repair={mode}").form()
    old = cluster.id(2)
    cluster.stop(members=[2])
    eventually("it is replaced", lambda: not cluster.ours("member", "replace", old, "--command-timeout=30s").returncode, TIMEOUT, 1)
    cluster.resume(2)
    if mode != "full":
        assert cluster.processes.pop(2).wait(TIMEOUT) == 0
        assert "permanently removed" in cluster.log(2).read_text()
        cluster.lose(2)
        cluster.settings[2].append("--initial-cluster-state=existing")
        cluster.resume(2)
    eventually("it votes", lambda: not cluster.listed()[2].get("isLearner"), TIMEOUT, 0.5)
    cluster.check()


def test_added_voter_restores_the_quorum(mode: str, formation: str) -> None:
    cluster = Operated(f"--auto-repair={mode}").form(formation)
    cluster.register(3, "voter")
    assert 3 in cluster.listed(1) and 3 in cluster.listed(2)
    cluster.lose(0)
    cluster.resume(3)
    eventually("three of four voters serve", cluster.is_ready, TIMEOUT, 0.5)
    cluster.retire(0)
    cluster.check()


def test_grow_by_voters_and_shrink(mode: str) -> None:
    cluster = Operated(f"--auto-repair={mode}").form(voters=1)
    # The quorum needs the second member before that has started.
    for member in (1, 2):
        cluster.add(member, "voter")
    for member in (0, 1):
        cluster.retire(member)
        cluster.restart_all()


def test_restore(tool: str, mode: str, formation: str) -> None:
    cluster = Operated(f"--auto-repair={mode}").form(formation)
    cluster.ask("snapshot", "save", f"{WORK}/saved.db")
    saved = list(cluster.keys)
    # Without a token, etcdutl gives members their old ids.
    for options in ([], ["--initial-cluster-token=restored", "--bump-revision=1000", "--mark-compacted"]):
        cluster.ask("put", "key-later", "value")
        cluster.lose(0, 1, 2)
        for member in (0, 1, 2):
            run(*(UTL if tool == "utl" else [REFERENCE / tool]), "snapshot", "restore", WORK / "saved.db", *cluster.formed(member),
                cluster.initial_cluster(0, 1, 2), *options)
        cluster.keys = list(saved)
        cluster.resume(0, 1, 2)
        cluster.check()
    cluster.restart_all()


def test_force(mode: str, formation: str) -> None:
    cluster = Operated(f"--auto-repair={mode}").form(formation)
    for survivor, second, third in [(0, 1, 2), (2, 0, 1)]:
        cluster.stop("kill")
        cluster.launch(cluster.programs[survivor], *cluster.settings[survivor], "--force-new-cluster", member=survivor)
        cluster.check()
        cluster.add(second, "voter")
        cluster.add(third, "learner")
    cluster.restart_all()
