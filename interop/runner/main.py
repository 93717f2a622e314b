"""Runs real clients, real programs and the real etcd against our binary.

Without options, runs the suites of [always] in interop/suites.toml. Prints one line per suite, then the suites that it has
left out, and then "N passed, N failed, N skipped". A suite whose prerequisite cannot be built has failed. If an option selects
the suites, a skipped one fails the command too, unless --without accepts that.
The log of each suite's last run is in interop/.cache/logs.
"""

import argparse
import collections
import math
import os
import pathlib
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence

import checkout
import processes
from processes import Failure
from table import Step, Table, load

INTEROP = pathlib.Path(__file__).resolve().parent.parent
CACHE = INTEROP / ".cache"
LOGS = CACHE / "logs"
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", INTEROP.parent / "target")).resolve()


class Skipped(Exception):
    """This machine or this user cannot run a suite."""


class OutOfTime(Exception):
    """The time of --cut-off is over."""


class Run:
    """The suites that have run so far, and their prerequisites."""

    def __init__(self, table: Table, server: pathlib.Path, cut_off: float) -> None:
        self.table = table
        self.deadline = time.monotonic() + cut_off
        self.outcomes: dict[str, str] = {}
        self.prepared: dict[str, Failure | Skipped | None] = {}
        self.variables = {
            "SERVER": str(server),
            "CACHE": str(CACHE),
            "BIN": str(CACHE / "bin"),
            "CARGO_TARGET_DIR": str(TARGET),
            "LAB": str(TARGET / "debug/lab"),
            "LATEST": (INTEROP / "reference/latest-release").read_text().strip(),
            "SEED": os.environ.get("SEED") or str(checkout.seed()),
            # Go compiles a package again for other settings, so all prerequisites have those of the reference.
            "CGO_ENABLED": "0",
            "GOFLAGS": f"{subprocess.getoutput('go env GOFLAGS 2>/dev/null')} -trimpath",
            "CHROMIUM": os.environ.get("CHROMIUM", "/usr/bin/chromium"),
        }
        self.passes = checkout.Passes(CACHE / "passed", server, self.variables["SEED"])

    def shell(self, name: str, step: Step, variables: dict[str, str], log: pathlib.Path, wrapper: Sequence[str] = ()) -> None:
        left = self.deadline - time.monotonic()
        if left <= 0:
            raise OutOfTime
        try:
            processes.shell(name, step.run, math.ceil(min(step.limit, left)), self.variables | variables, log, wrapper)
        except Failure:
            if time.monotonic() >= self.deadline:
                raise OutOfTime from None
            raise

    def suite(self, suite: Step) -> None:
        self.passes.discard(suite.name)
        try:
            for prerequisite in self.table.needed_by(suite):
                self.prepare(prerequisite)
            started = time.monotonic()
            self.execute(suite)
            self.passes.add(suite.name)
            outcome, detail = "passed", f" ({time.monotonic() - started:.0f} s)"
        except Skipped as reason:
            outcome, detail = "skipped", f": {reason}"
        except (Failure, OSError) as reason:
            outcome, detail = "FAILED", f": {reason}"
        self.outcomes[suite.name] = outcome
        print(f"{outcome:8}{suite.name}{detail}", flush=True)

    def prepare(self, step: Step) -> None:
        """Runs a prerequisite once, and raises its error for each suite that needs it."""
        if step.name not in self.prepared:
            started = time.monotonic()
            try:
                self.shell(f"the prerequisite {step.name}", step, {}, LOGS / f"{step.name}.build.log")
            except Failure as failure:
                self.prepared[step.name] = Skipped(step.skip) if step.skip else failure
            else:
                self.prepared[step.name] = None
                if not step.skip:
                    print(f"built   {step.name} ({time.monotonic() - started:.0f} s)", flush=True)
        if error := self.prepared[step.name]:
            raise error

    def execute(self, suite: Step) -> None:
        server_log = LOGS / f"{suite.name}.server.log"
        with_member = [sys.executable, str(INTEROP / "runner/clusters.py"), str(server_log)]
        kept = LOGS / f"{suite.name}.failed"
        shutil.rmtree(kept, ignore_errors=True)
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work:
            variables = {"SIZE": suite.size, "WORK": work, "TMPDIR": work, "PYTHONPATH": str(INTEROP / "runner")}
            try:
                self.shell("the suite", suite, variables, LOGS / f"{suite.name}.log", with_member)
            except Failure:
                try:
                    keep_logs(work, kept)
                except OSError as error:
                    print(f"cannot keep the logs of {suite.name}: {error}", file=sys.stderr)
                raise


def keep_logs(work: str, kept: pathlib.Path) -> None:
    """Copies the logs and reports of a failed suite. Its data may take gigabytes."""
    for folder, _, names in os.walk(work):
        for name in names:
            source = pathlib.Path(folder, name)
            if source.suffix in (".log", ".md") and source.is_file():
                copy = kept / source.relative_to(work)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(source, copy)


def command_line() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("interop/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", nargs="?", type=pathlib.Path, default=TARGET / "quick/quorate", help="target/quick/quorate by default")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--all", action="store_true", help="run every suite")
    choice.add_argument("--only", metavar="NAME,...", help="run these suites; a name may contain *")
    choice.add_argument("--group", metavar="NAME", help="run the suites of one group, or those of `always` or `release`")
    choice.add_argument("--ci", action="store_true", help="run [always] and the group whose turn it is")
    choice.add_argument("--list", action="store_true", help="print the groups, their suites and their usual times")
    parser.add_argument("--turn", metavar="N", type=int, help="with --ci: the number of this run; by default, the number of commits")
    parser.add_argument(
        "--without", metavar="CHECK", action="append", default=[], help="do not fail for suites that this check of the machine skips"
    )
    parser.add_argument("--resume", action="store_true", help="leave out what has passed with the same sources and the same server")
    parser.add_argument("--cut-off", metavar="SECONDS", type=int, default=math.inf, help="stop after this time, and fail as incomplete")
    return parser


def selected(table: Table, arguments: argparse.Namespace) -> list[Step] | None:
    """Returns the suites that an option selects, if there is one."""
    if arguments.all:
        return table.suites
    if arguments.only is not None:
        return table.select(arguments.only.split(","))
    if arguments.group is not None:
        if arguments.group not in table.tiers:
            raise ValueError(f"no group is named {arguments.group}; there are {', '.join(table.tiers)}")
        return table.tiers[arguments.group]
    if arguments.ci:
        if not table.groups:
            raise ValueError("--ci needs a group")
        turn = checkout.turn() if arguments.turn is None else arguments.turn
        name = list(table.groups)[turn % len(table.groups)]
        print(f"turn {turn}: the group {name}", flush=True)
        return table.always + table.groups[name]
    return None


def print_list(table: Table) -> None:
    for name, suites in table.tiers.items():
        seconds = table.seconds(suites) if name == "always" else table.seconds_after_always(suites)
        print(f"{name}: {seconds / 60:.0f} minutes with prerequisites")
        for suite in suites:
            print(f"  {suite.name:32}{suite.seconds:5} s")


def run_all(run: Run, suites: list[Step], resume: bool) -> None:
    for suite in suites:
        if resume and suite.name in run.passes:
            run.outcomes[suite.name] = "passed"
            print(f"passed  {suite.name} (in an earlier run)", flush=True)
    try:
        for suite in suites:
            if suite.name not in run.outcomes:
                run.suite(suite)
    except (OutOfTime, KeyboardInterrupt):
        pass


def report_skipped(run: Run, suites: list[Step], waived: list[str] | None) -> bool:
    """Names what the machine could not run, and returns whether that fails the run. Without `waived`, nothing does."""
    fails = False
    for check, reason in run.prepared.items():
        if not isinstance(reason, Skipped) or waived is None:
            continue
        names = [suite.name for suite in suites if run.table.prerequisites[check] in run.table.needed_by(suite)]
        print(f"NOT RUN: {' '.join(names)}: {reason}")
        if check not in waived:
            print(f"This fails the run. Use another machine, or accept the gap with --without={check}")
            fails = True
    return fails


def report(run: Run, suites: list[Step], waived: list[str] | None) -> int:
    """Prints the end of a run, and returns its exit status."""
    for name, tier in run.table.tiers.items():
        if left_out := [suite.name for suite in tier if suite not in suites]:
            print(f"left out of {name}:", *left_out)
    unfinished = [suite.name for suite in suites if suite.name not in run.outcomes]
    if unfinished:
        print("INCOMPLETE; --resume continues with:", *unfinished)
    failed = [name for name, outcome in run.outcomes.items() if outcome == "FAILED"]
    if failed:
        command = shlex.join(["interop/run", run.variables["SERVER"], "--only", ",".join(failed)])
        print(f"to repeat the failures: SEED={run.variables['SEED']} {command}")
    has_gap = report_skipped(run, suites, waived)
    counts = collections.Counter(run.outcomes.values())
    print(f"{counts['passed']} passed, {len(failed)} failed, {counts['skipped']} skipped")
    return int(bool(failed or unfinished) or has_gap)


def main() -> int:
    parser = command_line()
    arguments = parser.parse_args()
    if arguments.turn is not None and not arguments.ci:
        parser.error("--turn needs --ci")
    server = arguments.server.resolve()
    os.chdir(INTEROP)
    if not checkout.exists() and (arguments.resume or (arguments.ci and arguments.turn is None)):
        parser.error("--resume, and --ci without --turn, need a git checkout")
    try:
        table = load(INTEROP / "suites.toml")
        selection = selected(table, arguments)
    except ValueError as error:
        parser.error(f"suites.toml: {error}")
    checks = [step.name for step in table.prerequisites.values() if step.skip]
    if not set(arguments.without) <= set(checks):
        parser.error(f"--without takes one of: {', '.join(checks)}")
    if arguments.list:
        print_list(table)
        return 0
    if not (server.is_file() and os.access(server, os.X_OK)):
        parser.error(f"no server binary at {server}; `cargo build --profile quick` builds one, and --only selects suites")

    # An exception, so that the processes of the current suite are stopped.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    LOGS.mkdir(parents=True, exist_ok=True)
    run = Run(table, server, arguments.cut_off)
    suites = table.always if selection is None else selection
    run_all(run, suites, arguments.resume)
    return report(run, suites, None if selection is None else arguments.without)


if __name__ == "__main__":
    sys.exit(main())
