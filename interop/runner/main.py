"""Runs real clients, real programs and the real etcd against our binary.

Without options, runs the suites of [always] in interop/suites.toml. Prints one line per suite, and then
"N passed, N failed, N skipped". A suite whose prerequisite cannot be built has failed. With --all, --only or --within,
a skipped suite fails the command too. The log of each suite's last run is in interop/.cache/logs.
"""

import argparse
import collections
import math
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time

import processes
import turns
from processes import Failure
from table import Step, Table, load

INTEROP = pathlib.Path(__file__).resolve().parent.parent
CACHE = INTEROP / ".cache"
LOGS = CACHE / "logs"
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", INTEROP.parent / "target")).resolve()


class Skipped(Exception):
    """This machine or this user cannot run a suite."""


class Run:
    """The suites that have run so far, and their prerequisites."""

    def __init__(self, table: Table, server: pathlib.Path) -> None:
        self.table = table
        self.outcomes: dict[str, str] = {}
        self.prepared: dict[str, Failure | Skipped | None] = {}
        self.variables = {
            "SERVER": str(server),
            "CACHE": str(CACHE),
            "BIN": str(CACHE / "bin"),
            "CARGO_TARGET_DIR": str(TARGET),
            "XTASK": str(TARGET / "debug/xtask"),
            # Go compiles a package again for other settings, so all prerequisites have those of the reference.
            "CGO_ENABLED": "0",
            "GOFLAGS": f"{subprocess.getoutput('go env GOFLAGS 2>/dev/null')} -trimpath",
            "CHROMIUM": os.environ.get("CHROMIUM", "/usr/bin/chromium"),
        }

    def cost(self, suite: Step) -> float:
        """Returns the seconds that a suite is expected to take from now on."""
        return suite.seconds + sum(step.seconds for step in self.table.needed_by(suite) if step.name not in self.prepared)

    def suite(self, suite: Step) -> None:
        try:
            for prerequisite in self.table.needed_by(suite):
                self.prepare(prerequisite)
            started = time.monotonic()
            self.execute(suite)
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
                processes.shell(f"the prerequisite {step.name}", step.run, step.limit, self.variables, LOGS / f"{step.name}.build.log")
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
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work:
            variables = self.variables | {"WORK": work, "TMPDIR": work, "PYTHONPATH": str(INTEROP / "runner")}
            processes.shell("the suite", suite.run, suite.limit, variables, LOGS / f"{suite.name}.log", with_member)


def command_line() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("interop/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", nargs="?", type=pathlib.Path, default=TARGET / "quick/quorate", help="target/quick/quorate by default")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--all", action="store_true", help="run every suite")
    choice.add_argument("--only", metavar="NAME,...", help="run these suites; a name may contain *")
    choice.add_argument("--within", metavar="SECONDS", type=int, help="also run suites of [turns] until this time is used, and at least one")
    choice.add_argument("--list", action="store_true", help="print the suites and their usual times")
    cut_off = f"with --within: start no suite of [turns], not even the first, that would not end by then at {turns.SLOWEST_MACHINE} times its usual time"
    parser.add_argument("--cut-off", metavar="SECONDS", type=int, default=math.inf, help=cut_off)
    return parser


def main() -> int:
    started, parser = time.monotonic(), command_line()
    arguments = parser.parse_args()
    if arguments.cut_off != math.inf and arguments.within is None:
        parser.error("--cut-off needs --within")
    patterns = "*" if arguments.all else arguments.only
    try:
        table = load(INTEROP / "suites.toml")
        suites = table.always if patterns is None else table.select(patterns.split(","))
    except ValueError as error:
        parser.error(f"suites.toml: {error}")
    if arguments.list:
        for suite in table.suites:
            print(f"{suite.name:32}{'always' if suite in table.always else 'turns':8}{suite.seconds:5} s")
        return 0
    server = arguments.server.resolve()
    if not (server.is_file() and os.access(server, os.X_OK)):
        parser.error(f"no server binary at {server}; `cargo build --profile quick` builds one, and --only selects suites")

    # An exception, so that the processes of the current suite are stopped.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    os.chdir(INTEROP)
    LOGS.mkdir(parents=True, exist_ok=True)
    run = Run(table, server)
    commit = "" if arguments.within is None else subprocess.check_output(["git", "rev-parse", "HEAD"], text=True).strip()
    for suite in suites:
        run.suite(suite)
    if commit:
        end, cut_off = started + arguments.within, started + arguments.cut_off
        for suite in turns.take(table.turns, commit, run.cost, lambda: end - time.monotonic(), lambda: cut_off - time.monotonic()):
            run.suite(suite)
        print("left for other commits:", *(suite.name for suite in table.turns if suite.name not in run.outcomes))
    counts = collections.Counter(run.outcomes.values())
    print(f"{counts['passed']} passed, {counts['FAILED']} failed, {counts['skipped']} skipped")
    may_skip = patterns is None and arguments.within is None
    return int(counts["FAILED"] > 0 or (counts["skipped"] > 0 and not may_skip))


if __name__ == "__main__":
    sys.exit(main())
