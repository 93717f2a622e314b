#!/usr/bin/env python3
"""The etcdctl of etcd 2.0: $BIN is a directory with etcd-2.0 and etcdctl-2.0, $SERVER our binary, $WORK a directory of its own. The same commands
go to both servers, and have to print the same, except for indexes and times. So do the commands of ours with ETCDCTL_API=2.
"""

import atexit
import os
import pathlib
import re
import signal
import subprocess

from clusters import OURS, REFERENCE, TIMEOUT, WORK, Cluster, eventually

THEIR_CTL, OWN_CTL = REFERENCE / "etcdctl-2.0", WORK / "etcdctl"
VARYING = {"ID": r"[0-9a-f]{13,16}", "ADDRESS": r"127\.0\.0\.1:[0-9]+", "TIME": r"[0-9]{4}-[0-9-]+T[0-9:.]+Z", "N": r"[0-9]+"}
COMMANDS = """\
set --help
exec-watch --help
member remove --help
rmdir --help
help set
set /a/b one
set /stdin
mk
watch
exec-watch /a
get /a/b
get /a
get /none
mk /a/b two
mk /a/c two
mkdir /d
mkdir /a/b
setdir /d/e
ls
ls --recursive -p /
ls --sort /a
update /a/b three
update /none x
update /d x
set /a/b four --swap-with-value wrong
set /a/b four --swap-with-value three
set /a x
set --ttl 100 /t x
set --ttl 100 /t -1
set /t x -ttl 100 --swap-with-index 1
updatedir --ttl 100 /d
-o extended get /a/b
-o json get /a/b
-o json ls /a
-o yaml get /a/b
--no-sync get /a/b
rm /a/b --with-value wrong
rm /a/b --with-index 1
rm /a/b
rm /a
rm --dir /d
rmdir /d/e
rm --recursive /a
rmdir /
watch --after-index 1 /t
member list
cluster-health
member list x
member add m
member add m http://localhost
member remove
member remove 1
""".splitlines()


def start(name: str, size: int, *server: str | pathlib.Path) -> Cluster:
    cluster = Cluster(name, size)
    for member in range(size):
        cluster.launch(server, member=member)
    cluster.wait_for_http("/v2/keys/?quorum=true")
    return cluster


def outcome(client: pathlib.Path, cluster: Cluster, line: str) -> str:
    """Returns the output and the exit code, without what differs from server to server: etcd lists nodes in any order."""
    command = ["timeout", "10", str(client), "-C", f"http://{cluster.clients[0]}", *line.split()]
    done = subprocess.run(command, input="from standard input\n", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    output = done.stdout
    for name, pattern in VARYING.items():
        output = re.sub(pattern, name, output)
    return "\n".join([*sorted(output.splitlines()), f"exit code {done.returncode}"])


def has_health(cluster: Cluster, healthy: int, unhealthy: int) -> bool:
    output = outcome(THEIR_CTL, cluster, "cluster-health")
    return (output.count("is healthy"), output.count("is unhealthy")) == (healthy + 1, unhealthy)


def watch(client: pathlib.Path, cluster: Cluster, output: pathlib.Path, *arguments: str) -> subprocess.Popen[bytes]:
    with output.open("wb") as file:
        process = subprocess.Popen([client, "-C", f"http://{cluster.clients[0]}", *arguments], stdout=file, stderr=file)
    atexit.register(process.kill)
    return process


theirs = start("theirs", 1, REFERENCE / "etcd-2.0")
ours, own = (start(name, 1, OURS, "--enable-v2") for name in ("ours", "own"))
OWN_CTL.symlink_to(OURS)
os.environ["ETCDCTL_API"] = "2"
for line in COMMANDS:
    expected = outcome(THEIR_CTL, theirs, line)
    for client, cluster in [(THEIR_CTL, ours), (OWN_CTL, own)]:
        found = outcome(client, cluster, line)
        assert found == expected, f"{client.name} {line}\n{expected}\n---\n{found}"

# In a cluster, all members are healthy except for one that is stopped.
three = start("three", 3, OURS, "--enable-v2")
eventually("three members are healthy", lambda: has_health(three, 3, 0))
three.stop("kill", [2])
eventually("two members are healthy", lambda: has_health(three, 2, 1))

# A watcher runs a command for each change.
for client in (THEIR_CTL, OWN_CTL):
    changes = WORK / f"changes-{client.name}"
    watch(client, ours, changes, "exec-watch", "--recursive", "/w", "--", "sh", "-c", 'echo "$ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"')
    eventually(f"{client.name} exec-watch", lambda changes=changes: outcome(THEIR_CTL, ours, "set /w/k v") and "set /w/k v" in changes.read_text().splitlines())

# One that goes on loses no change.
values, numbers = WORK / "values", [str(number) for number in range(1, 21)]
watcher = watch(OWN_CTL, own, values, "watch", "--forever", "/f")
eventually("the watch begins", lambda: outcome(OWN_CTL, own, "set /f first") and "first" in values.read_text())
for number in numbers:
    outcome(OWN_CTL, own, f"set /f {number}")
eventually("watch --forever prints every value", lambda: values.read_text().splitlines()[-20:] == numbers)
watcher.send_signal(signal.SIGINT)
assert watcher.wait(TIMEOUT) == 0, "an interrupted watch is no failure"
print(f"{len(COMMANDS)} commands print the same")
