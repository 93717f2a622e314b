#!/usr/bin/env python3
"""Puts the same programs through the same events on etcd and on Quorate, and fails if one fares worse with Quorate.

docs/internals/twin-runs.md has the method. `interop/runner/env` sets $BIN, $SERVER and $WORK.
"""

import argparse
import contextlib
import itertools
import pathlib
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import report
from clusters import OURS, WORK
from events import EVENTS
from evidence import RUNS_MAX
from functions import UNSHARE, Options, environment
from plan import SETUPS, WHOLE_TABLE
from results import HERE, SYSTEMS, Results, undocumented

# A setup is given up after this many errors of the harness, because each can take minutes.
FAILURES_MAX = 4


class Run(NamedTuple):
    event: str
    number: int
    systems: list[str]


class Twin:
    """A process of twin.py. All its members and programs end with it."""

    def __init__(self, system: str, setup: str) -> None:
        work = WORK / f"{system}-{setup}"
        work.mkdir(exist_ok=True)
        self.log = work / "twin.log"
        with self.log.open("a") as log:
            # Linux shares CPU time by session, so one twin's load does not starve another.
            self.process = subprocess.Popen([*UNSHARE, sys.executable, HERE / "twin.py", system, setup], env=environment(Options(1, 0), work),
                                            bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, start_new_session=True)

    def send(self, line: str) -> None:
        assert self.process.stdin
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(f"{line}\n".encode())

    def receive(self) -> bytes:
        """Returns nothing if it has failed."""
        assert self.process.stdout
        return self.process.stdout.readline()

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


class Twins:
    """The clusters of one setup. They run each event at once, and so share the machine's load."""

    def __init__(self, setup: str, results: Results, arguments: argparse.Namespace) -> None:
        self.setup = setup
        self.results = results
        self.systems: Sequence[str] = arguments.system or SYSTEMS
        self.runs_max: int = arguments.runs
        self.undecided = ["open", "not worse"] if arguments.confirm else ["open"]
        self.running: dict[str, Twin] = {}
        self.failures = 0
        self.is_closed = False

    def missing(self, events: list[str]) -> Iterator[Run]:
        """Yields the runs that the verdicts need, given the results that are saved by then."""
        for number, event in itertools.product(range(self.runs_max), events):
            systems = [system for system in self.systems
                       if not self.results.path(system, self.setup, event, number).exists()]
            cells = self.results.cells(self.setup, event)
            if systems and any(cell.verdict.word in self.undecided for cell in cells):
                yield Run(event, number, systems)

    def start(self, systems: list[str]) -> None:
        new = {system: Twin(system, self.setup) for system in systems if system not in self.running}
        self.running |= new
        for twin in new.values():
            twin.receive()

    def stop(self) -> None:
        """Ends the clusters. Unlike after `close`, the next run starts new ones."""
        while self.running:
            self.running.popitem()[1].close()

    def complete(self, events: list[str]) -> None:
        for run in self.missing(events):
            if self.is_closed or self.failures >= FAILURES_MAX:
                break
            started = time.monotonic()
            if run.number and run.event.startswith("empty-disk"):
                # A cluster replaces an emptied member only three times a day.
                self.stop()
            self.start(run.systems)
            for system in run.systems:
                self.running[system].send(run.event)
            for system in run.systems:
                self.running[system].receive()
            prepared = time.monotonic()
            if is_busy(run.event):
                # The busy loops of several twins would add up.
                for system in run.systems:
                    self.measure(run._replace(systems=[system]))
            else:
                self.measure(run)
            print(f"{self.setup}, {run.event}, run {run.number + 1}: {prepared - started:.0f} s to "
                  f"prepare, {time.monotonic() - prepared:.0f} s to run", flush=True)
        # Programs keep sending requests between events, and would starve the other setups.
        self.stop()

    def measure(self, run: Run) -> None:
        for system in run.systems:
            self.running[system].send("go")
        for system in run.systems:
            if harm := self.running[system].receive():
                self.results.path(system, self.setup, run.event, run.number).write_bytes(harm)
                continue
            twin = self.running.pop(system)
            twin.close()
            self.failures += 1
            print(f"FAILED: {twin.log}\n{twin.log.read_text()[-1500:]}")

    def close(self) -> None:
        self.is_closed = True
        for twin in list(self.running.values()):
            twin.close()


def is_busy(event: str) -> bool:
    return event.startswith("busy-cpu")


def run_all(setups: list[Twins], events: list[str]) -> None:
    """Starts the setups one by one, and then lets each go at its own pace. The events with a busy CPU follow, one at a time."""
    together = [event for event in events if not is_busy(event)]
    with ThreadPoolExecutor(len(setups)) as pool, contextlib.ExitStack() as stack:
        for twins in setups:
            stack.callback(twins.close)
            if first := next(twins.missing(together), None):
                twins.start(first.systems)
        for task in [pool.submit(twins.complete, together) for twins in setups]:
            task.result()
        for twins in setups:
            twins.complete([event for event in events if is_busy(event)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("events", nargs="*", help=f"all by default; either half of a name selects it: {' '.join(EVENTS)}")
    parser.add_argument("--setup", action="append", choices=SETUPS, help=f"by default {', '.join(WHOLE_TABLE)}")
    parser.add_argument("--results", type=pathlib.Path, default=WORK / "results", help="runs that are saved here are not repeated")
    parser.add_argument("--system", action="append", choices=SYSTEMS, help="run only this one")
    parser.add_argument("--runs", type=int, choices=range(RUNS_MAX + 1), default=RUNS_MAX, help="the most runs of an event; 0 only reports")
    parser.add_argument("--confirm", action="store_true", help="also repeat what may be `better`")
    arguments = parser.parse_intermixed_args()
    events: list[str] = []
    for selector in arguments.events or EVENTS:
        if not (matching := [event for event in EVENTS if selector in (event, *event.split("@"))]):
            parser.error(f"there is no event {selector}")
        events += [event for event in matching if event not in events]
    if missing := undocumented():
        sys.exit(f"docs/reference/compatibility.md does not list these accepted cells: {missing}")

    setups, results = arguments.setup or WHOLE_TABLE, Results(arguments.results, OURS)
    twins = [Twins(setup, results, arguments) for setup in setups]
    run_all(twins, events)
    failures = sum(each.failures for each in twins)

    cells = [cell for event in events for setup in setups for cell in results.cells(setup, event)]
    failed = [cell for cell in cells if cell.verdict.word in ("worse", "open")]
    tables = report.tables(cells)
    folder = results.folders["quorate"]
    (folder / "table.md").write_text(tables)
    (folder / "details.md").write_text(report.details(cells))
    print(report.details([cell for cell in failed if cell.ours]), tables, sep="\n")
    print(f"{len(failed)} of {len(cells)} cells are worse or open, and {failures} runs have failed; see {folder}/details.md")
    sys.exit(bool(failed or failures))


if __name__ == "__main__":
    main()
