#!/usr/bin/env python3
"""Runs tests of sites, each in namespaces of its own: $1 is the directory of the reference's binaries, $2 the server, $WORK a
directory of the suite's own. What follows are modules or single tests: `loss`, `loss.killed`.
"""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "runner"))
from isolated import main

main(jobs=1 if any(selector.startswith("measure") for selector in sys.argv[3:]) else 3)
