#!/usr/bin/env python3
"""Fails if a program that compiles with the public crates of the commit $LATEST may not compile with today's, unless announced.toml has the break."""

import os
import pathlib
import re
import subprocess
import tomllib

HERE = pathlib.Path(__file__).absolute().parent
ROOT = HERE.parents[2]


def breaks(package: str) -> set[str]:
    """Returns the findings of cargo-semver-checks, without their places."""
    # `minor`, whatever the versions are: the tool would allow every break after a change of 0.x.
    options = [f"--package={package}", f"--baseline-rev={os.environ['LATEST']}", "--release-type=minor", "--all-features", "--color=never"]
    done = subprocess.run([f"{os.environ['BIN']}/cargo-semver-checks", "semver-checks", *options], cwd=ROOT, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr, flush=True)
    lists = re.findall(r"^--- failure .*?^Failed in:\n(.*?)(?:\n\n|\Z)", done.stdout, re.MULTILINE | re.DOTALL)
    found = {re.sub(r",? (previously )?(in file|in|at) \S+:\d+$", "", line.strip()) for lines in lists for line in lines.splitlines()}
    assert "Summary" in done.stderr and bool(found) == bool(done.returncode), f"the check of {package} has not finished"
    return found


announced = tomllib.loads((HERE / "announced.toml").read_text())
changelog = " ".join((ROOT / "CHANGELOG.md").read_text().split())
found = breaks("quorate-proto") | breaks("quorate-client")
assert found <= announced.keys(), f"undo these breaks, or add them to the changelog and to announced.toml: {found - announced.keys()}"
for finding, words in announced.items():
    assert finding in found, f"remove from announced.toml what is no break since the latest release: {finding}"
    assert words and words in changelog, f"the changelog does not say: {words}"
