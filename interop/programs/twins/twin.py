"""One cluster with its programs, in namespaces of its own. The arguments are the system and the setup.

It prints a line when its programs work. Then it reads the name of an event, prepares the event, and
prints a line. After the next line it runs the event, and prints each client's harm as JSON.
"""

import dataclasses
import json
import os
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import hosts
from applications import Application, Etcd3gw, Etcdctl, Go, Http, Jetcd, Repeater, Rust
from clusters import OURS, REFERENCE
from events import KINDS, TIMED_FAULTS
from harm import HELD_UP, Harm, Times, measure
from members import AFFECTED, OTHERS, Members
from plan import SETUPS, family
from servers import ApiServer, Patroni, Vault

FAMILIES: dict[str, type[Application]] = {
    kind.__name__.lower(): kind
    for kind in (Patroni, ApiServer, Vault, Go, Repeater, Etcd3gw, Http, Jetcd, Rust, Etcdctl)
}
# Clients that spread their calls keep sending some to an isolated or stalled member, and luck
# decides which. One of them shows little.
CLIENTS_WITH_LUCK = 6
FAMILIES_WITH_LUCK = {"cut-link": ("go", "rust", "repeater"), "pause-25s": ("rust",)}


def run_event(
    kind: str, members: Members, applications: list[Application],
) -> dict[str, list[Harm]]:
    start, steps = time.monotonic(), KINDS[kind](members)
    next(steps)
    fault_end = time.monotonic()
    members.wait_until_whole()
    whole = time.monotonic() + HELD_UP
    stuck = applications
    while any(time.monotonic() < whole + each.recovery_max for each in stuck):
        time.sleep(0.25)
        stuck = [each for each in stuck if not each.shows(each.signs, whole)]
    end = time.monotonic()
    times = Times(start, fault_end if kind.startswith(TIMED_FAULTS) else end, end)
    members.check_processes()
    next(steps, None)
    harms: dict[str, list[Harm]] = {}
    for each in applications:
        each.path.check()
        each.is_stuck = each in stuck
        harm = measure(each.observations, times, "seen" in each.signs, each.is_stuck)
        harms.setdefault(each.name, []).append(harm)
    return harms


def main(system: str, setup_name: str) -> None:
    hosts.set_up()
    setup, is_ours = SETUPS[setup_name], system == "quorate"
    members = Members(OURS if is_ours else REFERENCE / setup.etcd, is_ours, setup)
    applications = [FAMILIES[family(name)](name, members) for name in setup.programs]
    copies: list[Application] = []
    for each in applications:
        if isinstance(each, Go | Rust) and each.mode in ("all", "discovery"):
            copies += [type(each)(each.name, members) for _ in range(CLIENTS_WITH_LUCK - 1)]
    # One at a time: together, they would starve each other into timeouts.
    for each in applications:
        if not each.starts_anew:
            each.start()
            each.expect(each.signs, 0)
    print("started", flush=True)
    pool = ThreadPoolExecutor(len(applications + copies))
    while event := sys.stdin.readline().strip():
        kind, role = event.split("@")
        leader = AFFECTED if role == "leader" else OTHERS[0]
        members.elect(leader)
        extra = [each for each in copies if family(each.name) in FAMILIES_WITH_LUCK.get(kind, ())]
        for each in extra:
            if not each.starts_anew:
                each.start()
        list(pool.map(lambda each: each.prepare(), applications + extra))
        # The load of many starting programs can cause an election.
        members.elect(leader)
        print("ready", flush=True)
        sys.stdin.readline()
        assert members.leads(AFFECTED) == (leader == AFFECTED), "the leader has changed before the event"
        print(time.strftime("%T"), event, file=sys.stderr, flush=True)
        harm = run_event(kind, members, applications + extra)
        for each in extra:
            each.stop()
        print(json.dumps(harm, default=dataclasses.asdict), flush=True)


def abort(error: BaseException | None) -> None:
    """A failed observer must not pass for a quiet program."""
    traceback.print_exception(error)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = lambda failure: abort(failure.exc_value)
    sys.excepthook = lambda _kind, error, _trace: abort(error)
    main(*sys.argv[1:])
