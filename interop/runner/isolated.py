"""Runs the tests of a suite side by side, each in namespaces of its own.

The arguments from $3 on are modules or single tests: `loss`, `loss.killed`. A test with parameters runs for all combinations of
their values in the module's `VALUES`, or for those that follow its name: `procedures.force.off.grown`.
"""

import importlib
import inspect
import itertools
import os
import pathlib
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import hosts
from clusters import OURS, REFERENCE, WORK

# The namespace for process ids ends all processes of a test with it.
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]


def names(selector: str) -> list[str]:
    module = selector.partition(".")[0]
    found, every = vars(importlib.import_module(f"test_{module}")), []
    for name in filter(lambda name: name.startswith("test_"), found):
        for values in itertools.product(*(found["VALUES"][each] for each in inspect.signature(found[name]).parameters)):
            every.append(".".join([module, name.removeprefix("test_"), *values]))
    selected = [name for name in every if f"{name}.".startswith(f"{selector}.")]
    assert selected, f"there is no test {selector}"
    return selected


def passes(name: str) -> bool:
    work, started = WORK / name, time.monotonic()
    work.mkdir()
    environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "WORK": str(work), "TEST": name, "SCALE": os.environ.get("SCALE", "1")}
    done = subprocess.run([*UNSHARE, sys.executable, "-u", pathlib.Path(sys.argv[0]).absolute(), REFERENCE, OURS], env=environment, cwd=work,
                          text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    report = [f"{'FAILED' if done.returncode else 'passed'}  {name} ({time.monotonic() - started:.0f}s)", *done.stdout.splitlines()]
    for path in sorted(work.iterdir()):
        if path.is_dir():
            shutil.rmtree(path)
        elif done.returncode and path.suffix == ".log":
            report += [f"{path.name}: {line[:400]}" for line in path.read_text().splitlines()[-5:]]
    print("\n".join(report), flush=True)
    return done.returncode == 0


def main(jobs: int) -> None:
    """Runs `jobs` tests at a time, or $JOBS."""
    if test := os.environ.get("TEST"):
        hosts.set_up()
        module, function, *values = test.split(".")
        getattr(importlib.import_module(f"test_{module}"), f"test_{function}")(*values)
        return
    with ThreadPoolExecutor(int(os.environ.get("JOBS", jobs))) as pool:
        results = list(pool.map(passes, [name for selector in sys.argv[3:] for name in names(selector)]))
    sys.exit(not results or not all(results))
