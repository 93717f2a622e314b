#!/usr/bin/env python3
"""Installs the last commit with the README's `cargo install` command, from a git URL and outside the checkout, and serves a put."""

import os
import pathlib
import re
import subprocess

from clusters import WORK, Cluster, run

ROOT = pathlib.Path(__file__).absolute().parents[3]

(line,) = re.findall(r"^\w+=\w+ cargo install .*? quorate", (ROOT / "README.md").read_text(), re.MULTILINE)
command = ["env", *(ROOT.as_uri() if word == "URL" else word for word in line.split())]
# Only the toolchain is that of the checkout, since the machine's default may be older.
toolchain = re.findall(r'channel = "(.*)"', (ROOT / "rust-toolchain.toml").read_text())[0]
variables = {name: value for name, value in os.environ.items() if not name.startswith(("CARGO_PROFILE", "CARGO_TARGET"))}
subprocess.run(command, cwd=WORK, env={**variables, "RUSTUP_TOOLCHAIN": toolchain, "CARGO_INSTALL_ROOT": str(WORK)}, check=True)

installed = WORK / "bin/quorate"
cluster = Cluster("installed", 1)
cluster.start([installed])
assert run(installed, "ctl", f"--endpoints={cluster.clients[0]}", "put", "greeting", "hello") == "OK\n"
assert cluster.ctl("get", "greeting") == "greeting\nhello\n"
cluster.remove()
