#!/usr/bin/env python3
"""Unmodified programs do their main job while the leader is killed. `install` installs them.

    unshare --map-root-user --net suite.py REFERENCE SERVER [NAME...]

REFERENCE is the directory of the reference's binaries, and $WORK one of the suite's own. NAME is a part of a test's name.
"""

import subprocess
import sys
import time
import traceback
from typing import Any

import test_kubernetes
import test_promotion
import test_services
import test_upgrade
from lab import Lab


def main() -> int:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    tests: dict[str, Any] = {**test_services.TESTS, **test_kubernetes.TESTS, **test_promotion.TESTS, **test_upgrade.TESTS}
    chosen = [name for name in tests if any(part in name for part in sys.argv[3:] or [""])]
    failed = 0
    for name in chosen:
        lab, started = Lab(name), time.monotonic()
        try:
            tests[name](lab)
            print(f"ok {name} ({time.monotonic() - started:.0f} s)", flush=True)
        except Exception:
            failed += 1
            logs = [f"--- {program}\n{lab.log(program)[-1500:]}" for program in lab.programs]
            print(*logs, traceback.format_exc(), f"FAILED {name}", sep="\n", flush=True)
        finally:
            lab.close()
    return int(failed > 0 or not chosen)


if __name__ == "__main__":
    sys.exit(main())
