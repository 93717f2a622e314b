#!/usr/bin/env python3
"""Runs tests of the continuous backup: $1 is the directory of the reference's binaries, $2 the server, $WORK a directory of the
suite's own. What follows are modules or single tests: `stores`, `stores.minio`.

Each test has a process of its own with an empty environment, so that no credential, endpoint or proxy of the caller is used.
"""

import importlib
import os
import pathlib
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "runner"))
from clusters import OURS, REFERENCE, WORK

JOBS = 3


def names(selector: str) -> list[str]:
    if "." in selector:
        return [selector]
    found = vars(importlib.import_module(f"test_{selector}"))
    return [f"{selector}.{name.removeprefix('test_')}" for name in found if name.startswith("test_")]


def passes(name: str) -> bool:
    work, started = WORK / name, time.monotonic()
    work.mkdir()
    environment = {"PATH": os.environ["PATH"], "TEST": name, **dict.fromkeys(["WORK", "HOME", "TMPDIR"], str(work))}
    done = subprocess.run([sys.executable, __file__, REFERENCE, OURS], env=environment, cwd=work, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    print(f"{'FAILED' if done.returncode else 'passed'}  {name} ({time.monotonic() - started:.0f}s)\n{done.stdout}", end="", flush=True)
    return done.returncode == 0


if test := os.environ.get("TEST"):
    module, _, function = test.partition(".")
    getattr(importlib.import_module(f"test_{module}"), f"test_{function}")()
else:
    with ThreadPoolExecutor(JOBS) as pool:
        results = list(pool.map(passes, [name for selector in sys.argv[3:] for name in names(selector)]))
    sys.exit(not results or not all(results))
