#!/usr/bin/env python3
"""make-mirror beside etcdctl's: $BIN is a directory with a real etcdctl, $SERVER our binary, $ENDPOINT the source. Both copy the same source
into a server each; then both destinations have the same keys with the same values, revisions and versions.
"""

import atexit
import functools
import itertools
import json
import os
import re
import subprocess

from clusters import OURS, REFERENCE, Cluster, eventually, run

SOURCE = f"--endpoints={os.environ['ENDPOINT']}"
TOOLS = {"theirs": [f"{REFERENCE}/etcdctl", SOURCE], "ours": [str(OURS), "ctl", SOURCE]}
source = functools.partial(run, *TOOLS["theirs"])
rounds = itertools.count()


def txn(*operations: str) -> None:
    source("txn", stdin="\n" + "\n".join(operations) + "\n\n\n")


def compare(*flags: str) -> None:
    """Both mirror with these flags."""
    marker = str(next(rounds))
    destinations, mirrors = {}, {}
    for name, tool in TOOLS.items():
        destination = destinations[name] = Cluster(f"{name}-{marker}", 1)
        destination.start([OURS], "--unsafe-no-fsync")
        command = [*tool, "make-mirror", *flags, destination.clients[0]]
        mirrors[name] = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        atexit.register(mirrors[name].kill)

    def wait_for(value: str) -> None:
        for name, each in destinations.items():
            eventually(f"{name} has {value}", lambda each=each: value in each.ctl("get", "", "--prefix", "--print-value-only").splitlines())

    # What is there is copied as of when they begin: both have to have begun before it changes.
    if not any(flag.startswith("--rev") for flag in flags):
        wait_for("v2100")
    source("put", "a/begin", marker)
    wait_for(marker)
    value = f"round {marker}"
    txn(f"put a/1 txn{marker}", f"put a/2 txn{marker}", "del a/3")
    source("del", "a/2")
    source("put", "b/1", value)
    source("put", "a/end", value)
    wait_for(value)
    theirs, ours = (json.loads(each.ctl("get", "", "--prefix", "-w", "json"))["kvs"] for each in destinations.values())
    for expected, found in itertools.zip_longest(theirs, ours):
        assert found == expected, f"with {flags}: {found}, not {expected}"
    for name, mirror in mirrors.items():
        assert mirror.poll() is None, f"{name} has ended: {mirror.communicate()[0]}"
        mirror.kill()
        destinations[name].remove()
    # Every 30 seconds a number, and nothing else.
    said = mirrors["ours"].communicate()[0]
    assert re.fullmatch(r"[0-9\n]*", said), said
    print(f"make-mirror {' '.join(flags)}: {len(ours)} keys, the same")


for first in range(1, 2101, 100):
    txn(*(f"put a/k{key:04} v{key:04}" for key in range(first, first + 100)))
source("put", "a/3", "x")
source("put", "c/1", "x")
compare()
compare("--prefix=a/")
compare("--prefix=a/", "--dest-prefix=copy/of/")
compare("--prefix=a/", "--no-dest-prefix", "--max-txn-ops=2")
revision = json.loads(source("get", "a", "-w", "json"))["header"]["revision"]
# With --rev, only etcdctl drops the prefix by default.
compare("--prefix=a/", f"--rev={revision - 3}", "--dest-prefix=a/")
compare("--prefix=a/", f"--rev={revision - 3}", "--no-dest-prefix")
compare(f"--rev={revision - 20}", "--dest-prefix=x", "--max-txn-ops=1")

# What both refuse in the same words.
source("compact", revision)
last = Cluster("compacted", 1)
last.start([OURS])
for tool in TOOLS.values():
    done = subprocess.run([*tool, "make-mirror", "--rev=5", last.clients[0]], capture_output=True, text=True, check=False)
    assert done.returncode != 0, done
    assert done.stdout + done.stderr == "Error: etcdserver: mvcc: required revision has been compacted\n", done
print("compacted: the same")
