"""Runs tests of this directory, each in namespaces of its own: $1 is the directory of the reference's binaries, $2 the server, $WORK
a directory of the suite's own. What follows are modules or single tests: `lookups`, `lookups.slow_name_server`.

With the reference's etcd as the server, the tests themselves are checked.
"""

import importlib
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "runner"))
import hosts
from clusters import OURS, REFERENCE, WORK
from members import IS_ETCD, OURS_ONLY

# The namespace for process ids ends all processes of a test with it.
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
# Tests wait most of the time.
JOBS = 4
TIMEOUT = 180


def tests(selector: str) -> dict[str, Callable[[], None]]:
    module, _, wanted = selector.partition(".")
    everything = vars(importlib.import_module(f"test_{module}"))
    found = {name.removeprefix("test_"): test for name, test in everything.items() if name.startswith("test_")}
    return {f"{module}.{name}": found[name] for name in ([wanted] if wanted else found)}


def passes(name: str) -> bool:
    work = WORK / name
    work.mkdir()
    # Settings and proxies of the caller would change the results. Releases of etcd use Go's resolver, not the C library's.
    environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "WORK": str(work), "TEST": name, "GODEBUG": "netdns=go"}
    command = ["timeout", "--signal=KILL", str(TIMEOUT), *UNSHARE, sys.executable, __file__, str(REFERENCE), str(OURS)]
    started = time.monotonic()
    done = subprocess.run(command, env=environment, cwd=work, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    report = [f"{'FAILED' if done.returncode else 'passed'}  {name} ({time.monotonic() - started:.0f}s)"]
    if done.returncode:
        report.append(done.stdout)
        for log in sorted(work.glob("*.log")):
            report += [f"{log.name}: {line[:400]}" for line in log.read_text().splitlines()[-5:]]
    print("\n".join(report), flush=True)
    return done.returncode == 0


def main() -> None:
    if name := os.environ.get("TEST"):
        hosts.set_up()
        return tests(name)[name]()
    probe = subprocess.run([*UNSHARE, "true"], capture_output=True, text=True)
    if probe.returncode:
        sys.exit(f"no test has run: this machine allows no namespaces: {probe.stderr}")
    names = []
    for selector in sys.argv[3:]:
        for name, test in tests(selector).items():
            if IS_ETCD and test in OURS_ONLY and name != selector:
                print(f"skipped {name}: etcd fails it")
            else:
                names.append(name)
    with ThreadPoolExecutor(JOBS) as pool:
        failed = [name for name, passed in zip(names, pool.map(passes, names)) if not passed]
    print(f"{len(names) - len(failed)} passed, {len(failed)} failed", *failed)
    sys.exit(bool(failed) or not names)


main()
