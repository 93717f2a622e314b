#!/usr/bin/env python3
"""Runs tests in which members come and go: $1 is the directory of the reference's binaries, $2 the server, $WORK a directory of
the suite's own. What follows are modules or single tests, as `isolated.py` describes.
"""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "runner"))
from isolated import main

main(jobs=4)
