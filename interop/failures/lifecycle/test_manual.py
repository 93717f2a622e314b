"""The commands of the manual, in each mode of --auto-repair and for each way to form a cluster."""

import os
import pathlib

VALUES = {"mode": ["off", "data", "full"], "formation": ["at-once", "grown"]}


def test_blocks(mode: str, formation: str) -> None:
    suite = pathlib.Path(__file__).parents[2] / "delivery/operations/suite.py"
    # The members become children of the first process. Unlike Python, Bash collects them when they end.
    os.execvp("bash", ["bash", "-c", '"$@" >/dev/null; exit', "-", str(suite), "etcd", mode, formation])
