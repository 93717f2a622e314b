#!/usr/bin/env python3
"""Runs the test functions of a folder, each in its own process, with an empty environment and a time limit.

`test_killed` in test_loss.py is named `loss.killed`, and the selector `loss` runs the whole module. A function with parameters
runs for all combinations of their values in the module's `VALUES`, or for those that follow its name: `procedures.force.off`.
A module may also name functions in a dictionary `TESTS`. Any part of such a name selects it.

The folder's tests.toml has the options, and $JOBS overrides its `jobs`. `interop/runner/env` sets $BIN, $SERVER and $WORK.
"""

import argparse
import dataclasses
import functools
import importlib
import inspect
import itertools
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import hosts
from clusters import OURS, OURS_ONLY, REFERENCE, WORK, run

RUNNER = pathlib.Path(__file__).resolve()
# The namespace for process ids ends all processes of a test with it.
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
NETWORKS: dict[str, Callable[[], object]] = {"loopback": lambda: run("ip", "link", "set", "lo", "up"), "hosts": hosts.set_up}
STOP_SECONDS = 5


@dataclasses.dataclass(frozen=True)
class Options:
    """The keys of tests.toml, which interop/README.md explains."""

    jobs: int
    limit: int
    namespaces: str | None = None
    variables: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass(frozen=True)
class Test:
    name: str
    file: pathlib.Path
    options: Options
    call: Callable[[], None]
    is_ours_only: bool
    is_in_dictionary: bool = False

    def matches(self, selector: str) -> bool:
        if self.file.stem == f"test_{selector}":
            return True
        return selector in self.name if self.is_in_dictionary else f"{self.name}.".startswith(f"{selector}.")


def tests_in(file: pathlib.Path) -> Iterator[Test]:
    module, found = file.stem.removeprefix("test_"), vars(importlib.import_module(file.stem))
    settings = tomllib.loads(file.with_name("tests.toml").read_text())
    overrides = settings.pop("modules", {}).get(module, {})
    options = Options(**settings | overrides)
    for name, function in found.get("TESTS", {}).items():
        yield Test(name, file, options, function, function in OURS_ONLY, is_in_dictionary=True)
    for identifier, function in found.items():
        if identifier.startswith("test_"):
            for values in itertools.product(*(found["VALUES"][each] for each in inspect.signature(function).parameters)):
                name = ".".join([module, identifier.removeprefix("test_"), *values])
                yield Test(name, file, options, functools.partial(function, *values), function in OURS_ONLY)


def select(folder: pathlib.Path, selectors: list[str]) -> list[Test]:
    """Returns tests in the order of the selectors. With etcd as the server, those that it fails run only by their full name."""
    every = [test for file in sorted(folder.glob("test_*.py")) for test in tests_in(file)]
    selected = {} if selectors else {test.name: test for test in every}
    for selector in selectors:
        matching = {test.name: test for test in every if test.matches(selector)}
        if not matching:
            sys.exit(f"there is no test {selector} in {folder}")
        selected |= matching
    is_etcd = OURS.resolve() == (REFERENCE / "etcd").resolve()
    for name, test in list(selected.items()):
        if is_etcd and test.is_ours_only and name not in selectors:
            print(f"skipped {name}: etcd fails it")
            del selected[name]
    return list(selected.values())


def environment(options: Options, work: pathlib.Path) -> dict[str, str]:
    """Leaves out the caller's credentials, endpoints, proxies and settings."""
    return {
        "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin",
        "PYTHONPATH": str(RUNNER.parent),
        "BIN": str(REFERENCE),
        "SERVER": str(OURS),
        # Releases of etcd use Go's resolver, not the C library's.
        "GODEBUG": "netdns=go",
        **dict.fromkeys(["WORK", "HOME", "TMPDIR"], str(work)),
        **{name: os.environ[name] for name in options.variables if name in os.environ},
    }


def execute(test: Test, work: pathlib.Path) -> tuple[int, str]:
    """Returns the exit status and the output of a test's process."""
    # With --foreground, the test stays in the process group that interop/run stops.
    limit = ["timeout", "--foreground", "--verbose", f"--kill-after={STOP_SECONDS}", str(test.options.limit)]
    unshare = UNSHARE if test.options.namespaces else []
    child = [sys.executable, "-u", str(RUNNER), f"--child={test.file.name}", str(test.file.parent), test.name]
    # A process that outlives the test would keep a pipe open.
    with tempfile.TemporaryFile("a+", errors="replace") as output:
        status = subprocess.call([*limit, *unshare, *child], env=environment(test.options, work), cwd=work, stdout=output, stderr=output)
        output.seek(0)
        return status, output.read()


def passes(test: Test) -> bool:
    """Runs a test and prints its result. Only a failed test keeps its subdirectories."""
    work, started = WORK / test.name, time.monotonic()
    work.mkdir()
    status, output = execute(test, work)
    report = [f"{'FAILED' if status else 'passed'}  {test.name} ({time.monotonic() - started:.0f}s)", *output.splitlines()]
    for path in sorted(work.iterdir()):
        if status == 0 and path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        elif status != 0 and path.suffix == ".log" and path.is_file():
            report += [f"{path.name}: {line[:400]}" for line in path.read_text(errors="replace").splitlines()[-5:]]
    print("\n".join(report) + "\n", end="", flush=True)
    return status == 0


def run_all(tests: list[Test]) -> None:
    if any(test.options.namespaces for test in tests) and subprocess.call([*UNSHARE, "true"]) != 0:
        sys.exit("no test has run: this machine allows no namespaces")
    jobs = int(os.environ.get("JOBS", min(test.options.jobs for test in tests)))
    with ThreadPoolExecutor(jobs) as pool:
        failed = [test.name for test, passed in zip(tests, pool.map(passes, tests)) if not passed]
    print(f"{len(tests) - len(failed)} passed, {len(failed)} failed", *failed)
    sys.exit(bool(failed))


def run_child(file: pathlib.Path, name: str) -> None:
    (test,) = (test for test in tests_in(file) if test.name == name)
    if test.options.namespaces:
        NETWORKS[test.options.namespaces]()
    test.call()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("selectors", nargs="*", help="all tests by default")
    parser.add_argument("--list", action="store_true", help="print the names of the selected tests")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    arguments = parser.parse_intermixed_args()
    folder = arguments.folder.resolve()
    if not (folder / "tests.toml").is_file():
        parser.error(f"{folder} has no tests.toml")
    sys.path.insert(0, str(folder))
    if arguments.child:
        run_child(folder / arguments.child, *arguments.selectors)
    elif not (tests := select(folder, arguments.selectors)):
        sys.exit("no test is selected")
    elif arguments.list:
        print(*(test.name for test in tests), sep="\n")
    else:
        run_all(tests)


if __name__ == "__main__":
    main()
