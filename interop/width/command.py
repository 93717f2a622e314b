"""Measures what many operations cost with Quorate and with etcd, and prints the worst ratios first.

A ROW is a name, a pattern with wildcards, or @FIXTURE. Without one, all rows run. The exit status is 1 if a row has failed or has not
run, or if --write is refused. The servers keep their data in $TMPDIR, by default /var/tmp, which must be on a disk.
"""

import argparse
import contextlib
import os
import pathlib
import platform
import re
import shutil
import signal
import sys
import time

import catalog
import costs
import report
from measure import Run, Stopped
from programs import ETCD, INTEROP, Programs
from results import Quantity, Results
from rows import ROWS

PAGE = INTEROP.parent / "docs/reference/performance.md"
REASONS = INTEROP / "width/reasons.toml"


def command_line() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("interop/width/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", metavar="QUORATE", nargs="?", type=pathlib.Path, help="the binary to measure")
    parser.add_argument("rows", metavar="ROW", nargs="*", help="the rows to measure")
    parser.add_argument("--list", action="store_true", help="print the fixtures and their rows")
    parser.add_argument("--rounds", metavar="N", type=int, help="the rounds of each row; most have 3")
    parser.add_argument("--reference", metavar="BINARY", type=pathlib.Path, default=ETCD, help="another etcd, or another build of Quorate")
    parser.add_argument("--write", action="store_true", help="after all rows beside etcd, update docs/reference/performance.md")
    file = parser.add_mutually_exclusive_group()
    file.add_argument("--save", metavar="FILE", type=pathlib.Path, help="where the results go; by default, a new file in interop/.cache/width")
    file.add_argument("--resume", metavar="FILE", type=pathlib.Path, help="measure the rows of these results that have failed or have not run")
    file.add_argument("--report", metavar="FILE", type=pathlib.Path, help="measure nothing, and report these results")
    return parser


def print_list() -> None:
    fixture = None
    for row in ROWS:
        if row.fixture is not fixture:
            fixture = row.fixture
            print(f"@{fixture.name}")
        print(f"  {row.name:32}{'' if list(row.quantities) == [Quantity.CPU] else ', '.join(row.quantities)}".rstrip())
    print(f"{len(ROWS)} rows, {sum(len(row.quantities) for row in ROWS)} figures")


def machine() -> str:
    model = re.search(r"^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = platform.release().partition("-")[0]
    return f"{os.process_cpu_count()} CPUs ({model[1] if model else platform.machine()}) and {memory:.0f} GiB, Linux {kernel}"


def prepare(arguments: argparse.Namespace) -> Run:
    """Checks all that can be checked before measuring. Raises ValueError or OSError."""
    if not arguments.quorate:
        raise ValueError("name Quorate's binary, as in target/release/quorate")
    if arguments.rounds is not None and arguments.rounds < 1:
        raise ValueError("--rounds must be at least 1")
    if arguments.reference == ETCD and not ETCD.exists():
        raise ValueError(f"{ETCD} is missing; interop/reference/build builds it")
    if not (costs.GNU_TIME.exists() and shutil.which("openssl")):
        raise ValueError(f"the rows need openssl, and GNU time as {costs.GNU_TIME}")
    subject, reference = Programs.of(arguments.quorate), Programs.of(arguments.reference)
    if not subject.is_quorate:
        raise ValueError(f"{arguments.quorate} is not Quorate")

    names = [row.name for row in catalog.select(ROWS, arguments.rows)]
    results = Results(machine(), subject.version, reference.version, [subject.sha256, reference.sha256], arguments.rounds, names)
    if arguments.resume:
        results = resumed(arguments, results)
    if any(row.startswith("v2-") for row in results.unfinished) and not reference.v2_server.exists():
        raise ValueError(f"the rows of the v2 API need {reference.v2_server}; interop/reference/build-older builds it")
    if arguments.write:
        if reference.is_quorate or len(results.rows) < len(ROWS):
            raise ValueError("--write needs a run of all rows beside etcd")
        report.load_reasons(REASONS)
        report.replace_section(PAGE.read_text(), "")
    path = arguments.resume or arguments.save or INTEROP / time.strftime(".cache/width/%Y%m%d-%H%M%S.json")
    path.parent.mkdir(parents=True, exist_ok=True)
    return Run(subject, reference, pathlib.Path(os.environ.get("TMPDIR", "/var/tmp")).resolve(strict=True), results, path)


def resumed(arguments: argparse.Namespace, new: Results) -> Results:
    if arguments.rows or arguments.rounds:
        raise ValueError("--resume takes the rows and the rounds from its file")
    results = Results.load(arguments.resume)
    if (results.binaries, results.machine) != (new.binaries, new.machine):
        raise ValueError(f"{arguments.resume} was measured with other binaries, or on another machine")
    results.failed.clear()
    return results


def measure(run: Run) -> None:
    # Settings of the caller's shell would change the programs, or send their calls elsewhere.
    for name in list(os.environ):
        if name.startswith(("ETCD_", "ETCDCTL_")) or name.lower().endswith("_proxy"):
            del os.environ[name]
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, run.stop)
    print(f"{run.subject.version} beside {run.reference.version}. The results go to {run.path}.", flush=True)
    unfinished = set(run.results.unfinished)
    with contextlib.suppress(Stopped):
        run.measure([row for row in ROWS if row.name in unfinished])
    print()


def write_page(results: Results) -> None:
    text = report.section(results, [row.name for row in ROWS], report.load_reasons(REASONS))
    PAGE.write_text(report.replace_section(PAGE.read_text(), text))
    print(f"Updated {PAGE}.")


def main() -> int:
    parser = command_line()
    arguments = parser.parse_intermixed_args()
    if arguments.list:
        print_list()
        return 0
    if arguments.report and (arguments.quorate or arguments.rounds or arguments.reference != ETCD):
        parser.error("--report measures nothing, so it takes no binaries, rows or rounds")
    try:
        run = None if arguments.report else prepare(arguments)
        results, path = (run.results, run.path) if run else (Results.load(arguments.report), arguments.report)
    except (ValueError, OSError) as error:
        parser.error(str(error))
    if run:
        measure(run)
    print(report.summary(results), flush=True)
    is_complete = not results.failed and not results.unfinished
    if not is_complete:
        print(f"`--resume {path}` measures the missing rows.")
    if arguments.write:
        try:
            write_page(results)
        except (ValueError, OSError) as error:
            print(f"Not written: {error}\n`--report {path} --write` tries again without measuring.", file=sys.stderr)
            return 1
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
