#!/usr/bin/env python3
"""Puts the same programs through the same events on etcd and on Quorate, and fails if one fares worse with Quorate.

docs/reference/twin-runs.md has the method. `interop/runner/env` sets $BIN, $SERVER and $WORK.
"""

import argparse
import contextlib
import pathlib
import subprocess
import sys
import time

import report
from clusters import OURS, WORK
from events import EVENTS
from functions import UNSHARE, Options, environment
from plan import SETUPS, WHOLE_TABLE
from results import HERE, RUNS_MAX, SYSTEMS, Results, undocumented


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
    """Runs events on all clusters at once, so that they share the machine's other load. Programs keep running between events."""

    def __init__(self, results: Results) -> None:
        self.results = results
        self.running: dict[tuple[str, str], Twin] = {}
        self.failures = 0

    def run(self, event: str, run: int, keys: list[tuple[str, str]]) -> None:
        started = time.monotonic()
        for key in keys:
            if key not in self.running:
                self.running[key] = Twin(*key)
            self.running[key].send(event)
        for key in keys:
            self.running[key].receive()
        prepared = time.monotonic()
        # The busy loops of several twins would add up.
        for batch in [[key] for key in keys] if event.startswith("busy-cpu") else [keys]:
            self.measure(event, run, batch)
        print(f"{event}, run {run + 1}: {prepared - started:.0f} s to prepare, {time.monotonic() - prepared:.0f} s to run", flush=True)

    def measure(self, event: str, run: int, keys: list[tuple[str, str]]) -> None:
        for key in keys:
            self.running[key].send("go")
        for key in keys:
            if harm := self.running[key].receive():
                self.results.path(*key, event, run).write_bytes(harm)
                continue
            twin = self.running.pop(key)
            twin.close()
            self.failures += 1
            print(f"FAILED: {twin.log}\n{twin.log.read_text()[-1500:]}")

    def close(self) -> None:
        for twin in self.running.values():
            twin.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("events", nargs="*", help=f"all by default; either half of a name selects it: {' '.join(EVENTS)}")
    parser.add_argument("--setup", action="append", choices=SETUPS, help=f"by default {', '.join(WHOLE_TABLE)}")
    parser.add_argument("--results", type=pathlib.Path, default=WORK / "results", help="runs that are saved here are not repeated")
    parser.add_argument("--system", action="append", choices=SYSTEMS, help="run only this one")
    parser.add_argument("--runs", type=int, choices=range(RUNS_MAX + 1), default=RUNS_MAX, help="the most runs of an event; 0 only reports")
    arguments = parser.parse_intermixed_args()
    events: list[str] = []
    for selector in arguments.events or EVENTS:
        if not (matching := [event for event in EVENTS if selector in (event, *event.split("@"))]):
            parser.error(f"there is no event {selector}")
        events += [event for event in matching if event not in events]
    if missing := undocumented():
        sys.exit(f"docs/compatibility.md does not list these accepted cells: {missing}")

    setups, results = arguments.setup or WHOLE_TABLE, Results(arguments.results, OURS)
    with contextlib.closing(Twins(results)) as twins:
        for run in range(arguments.runs):
            for event in events:
                suspect = [setup for setup in setups if any(cell.verdict() == "open" for cell in results.cells(setup, event))]
                keys = [(system, setup) for setup in suspect for system in arguments.system or SYSTEMS]
                if keys := [key for key in keys if not results.path(*key, event, run).exists()]:
                    twins.run(event, run, keys)

    cells = [cell for event in events for setup in setups for cell in results.cells(setup, event)]
    failed = [cell for cell in cells if cell.verdict() in ("worse", "open")]
    tables, folder = f"{report.table(cells)}\n{report.targets(cells)}", results.folders["quorate"]
    (folder / "table.md").write_text(tables)
    (folder / "details.md").write_text(report.details(cells))
    print(report.details([cell for cell in failed if cell.runs]), tables, sep="\n")
    print(f"{len(failed)} of {len(cells)} cells are worse or open, and {twins.failures} runs have failed; see {folder}/details.md")
    sys.exit(bool(failed or twins.failures))


if __name__ == "__main__":
    main()
