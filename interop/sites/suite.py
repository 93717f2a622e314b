#!/usr/bin/env python3
"""Runs tests of sites, each in namespaces of its own: $1 is the directory of the reference's binaries, $2 the server, $WORK a
directory of the suite's own. What follows are modules or single tests: `loss`, `loss.killed`.
"""

import importlib
import os
import pathlib
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))
from clusters import OURS, REFERENCE, WORK
from networks import hosts

# The namespace for process ids ends all processes of a test with it.
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
JOBS = 1 if any(selector.startswith("measure") for selector in sys.argv[3:]) else 3


def names(selector: str) -> list[str]:
    if "." in selector:
        return [selector]
    found = vars(importlib.import_module(f"test_{selector}"))
    return [f"{selector}.{name.removeprefix('test_')}" for name in found if name.startswith("test_")]


def passes(name: str) -> bool:
    work, started = WORK / name, time.monotonic()
    work.mkdir()
    environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "WORK": str(work), "TEST": name, "SCALE": os.environ.get("SCALE", "1")}
    done = subprocess.run([*UNSHARE, sys.executable, "-u", __file__, REFERENCE, OURS], env=environment, cwd=work, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    report = [f"{'FAILED' if done.returncode else 'passed'}  {name} ({time.monotonic() - started:.0f}s)", *done.stdout.splitlines()]
    for path in sorted(work.iterdir()):
        if path.is_dir():
            shutil.rmtree(path)
        elif done.returncode and path.suffix == ".log":
            report += [f"{path.name}: {line[:400]}" for line in path.read_text().splitlines()[-5:]]
    print("\n".join(report), flush=True)
    return done.returncode == 0


if test := os.environ.get("TEST"):
    hosts.set_up()
    module, _, function = test.partition(".")
    getattr(importlib.import_module(f"test_{module}"), f"test_{function}")()
else:
    with ThreadPoolExecutor(JOBS) as pool:
        results = list(pool.map(passes, [name for selector in sys.argv[3:] for name in names(selector)]))
    sys.exit(not results or not all(results))
