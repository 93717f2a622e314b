"""What happens to a cluster.

Each event is a generator that yields when its fault has ended. What follows tidies up, and is not
measured.
"""

import functools
import os
import pathlib
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator

from clusters import eventually, run
from hosts import silence
from members import AFFECTED, OTHERS, REPLICA, VOTERS, Members

# Seconds. The first two outlast the programs' leases clearly, so that luck decides neither.
ABSENCE, CUT, BUSY = 20, 20, 7


def absence(members: Members) -> Iterator[None]:
    members.stop("kill", [AFFECTED])
    time.sleep(ABSENCE)
    members.boot(AFFECTED)
    yield


def rolling_restart(members: Members, *flags: str) -> Iterator[None]:
    members.restart(AFFECTED, *flags)
    for member in OTHERS:
        time.sleep(2)
        members.restart(member)
    yield


def disk_pause(members: Members, seconds: float) -> Iterator[None]:
    command = ["strace", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=200s"]
    with subprocess.Popen([*command, "-p", str(members.processes[AFFECTED].pid)], stderr=subprocess.PIPE, text=True) as tracer:
        assert tracer.stderr and "attached" in tracer.stderr.readline(), "strace cannot attach"
        time.sleep(seconds)
        assert tracer.poll() is None, "strace has exited"
        tracer.kill()
    yield


def cut_link(members: Members, seconds: float = CUT) -> Iterator[None]:
    """Clients still reach the member, but its peers do not."""
    directions = [pair for other in OTHERS for pair in [(AFFECTED, other), (other, AFFECTED)]]
    for source, target in directions:
        silence(members.hosts[source].enter, members.addresses[target])
    time.sleep(seconds)
    for source, target in directions:
        run(*members.hosts[source].enter, "ip", "neighbor", "delete", members.addresses[target], "dev", "lan")
    yield


def remove_and_add(members: Members) -> None:
    """etcd's fastest replacement: no step waits, and the new member votes at once."""
    members.administer("member", "remove", members.id_of(AFFECTED))
    members.stop("kill", [AFFECTED])
    shutil.rmtree(members.dirs[AFFECTED])
    name = members.member_name(AFFECTED)
    members.administer("member", "add", name, f"--peer-urls={members.peers[AFFECTED]}")
    members.boot(AFFECTED, "--initial-cluster-state=existing")


def empty_disk(members: Members) -> Iterator[None]:
    members.stop("kill", [AFFECTED])
    if members.is_ours:
        shutil.rmtree(members.dirs[AFFECTED])
        members.boot(AFFECTED)
    else:
        # A request that is forwarded to the dead leader would wait for its timeout.
        eventually("another member leads", lambda: any(map(members.leads, OTHERS)), interval=0.1)
        remove_and_add(members)
    yield


def member_replace(members: Members) -> Iterator[None]:
    former = members.id_of(AFFECTED)
    if members.is_ours:
        members.administer("member", "replace", members.member_name(AFFECTED))
    else:
        members.elect(OTHERS[0])
        remove_and_add(members)
    members.wait_until_whole()
    assert members.id_of(AFFECTED) != former, "the member was not replaced"
    yield


def busy_cpu(members: Members) -> Iterator[None]:
    """Confines the member to one CPU, which it shares with four busy loops."""
    def confine(cpus: set[int]) -> None:
        for thread in pathlib.Path(f"/proc/{members.processes[AFFECTED].pid}/task").iterdir():
            try:
                os.sched_setaffinity(int(thread.name), cpus)
            except ProcessLookupError:
                continue
    cpu = min(os.sched_getaffinity(0))
    confine({cpu})
    command = ["timeout", str(BUSY), "taskset", "-c", str(cpu), "sh", "-c", "while :; do :; done"]
    for loop in [subprocess.Popen(command) for _ in range(4)]:
        assert loop.wait() == 124, "a busy loop has ended early"
    confine(os.sched_getaffinity(0))
    yield


def arbiter(members: Members) -> Iterator[None]:
    """The restarts of the other two drive the programs to the arbiter."""
    yield from rolling_restart(members, *(["--arbiter"] if members.is_ours else []))
    if members.is_ours:
        members.restart(AFFECTED)


def replica(members: Members) -> Iterator[None]:
    """The restart makes the programs look for another member while the list has a replica."""
    if members.is_ours:
        members.administer("member", "add", members.member_name(REPLICA), "--learner", f"--peer-urls={members.peers[REPLICA]}")
        members.name_first(REPLICA + 1)
        members.boot(REPLICA, "--replica", "--initial-cluster-state=existing")
        members.name_first(len(VOTERS))
        eventually("the replica serves", lambda: members.is_healthy(REPLICA), interval=0.2)
    time.sleep(3)
    members.restart(AFFECTED)
    yield
    if members.is_ours:
        members.stop("kill", [REPLICA])
        members.administer("member", "remove", members.id_of(REPLICA))
        shutil.rmtree(members.dirs[REPLICA])


KINDS: dict[str, Callable[[Members], Iterator[None]]] = {
    "kill": absence,
    "rolling-restart": rolling_restart,
    **{f"pause-{seconds}s": functools.partial(disk_pause, seconds=seconds) for seconds in (0.5, 3, 25)},
    "cut-link": cut_link,
    # The members elect a leader, and TCP then delivers what it has held.
    "cut-link-2.5s": functools.partial(cut_link, seconds=2.5),
    "empty-disk": empty_disk,
    "member-replace": member_replace,
    "busy-cpu": busy_cpu,
    "arbiter": arbiter,
    "replica": replica,
}
# These last equally long on both systems, so their recovery is compared. After a restart or a
# replacement, the system that finishes sooner would seem to recover later from an equal pause.
TIMED_FAULTS = ("kill", "pause-", "cut-link", "busy-cpu")
EVENTS = [f"{kind}@{role}" for kind in KINDS for role in ("follower", "leader")]
