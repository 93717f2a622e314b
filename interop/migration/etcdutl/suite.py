#!/usr/bin/env python3
"""The same command lines to etcdutl and to ours: $BIN is the directory of the reference's binaries, $SERVER our binary, $ENDPOINT a server
of ours, $WORK a directory of its own.

Each tool works in its own copy of the same files. Standard output, exit code and the line that begins with "Error:" have to be the
same, and after commands that write, what `hashkv` and `snapshot status` find.
"""

import json
import os
import shutil
import subprocess
import sys

from clusters import ETCD, OURS, REFERENCE, WORK, Cluster, eventually

FORMATS = ["simple", "json", "fields", "table", "protobuf", "yaml", ""]
MEMBERS = "m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380"
# What a Go program ends with that panics.
CRASH = 2
SECOND = ["--name=m2", f"--initial-cluster={MEMBERS}", "--initial-advertise-peer-urls=http://10.0.0.2:2380"]


def ctl(endpoint, *arguments):
    subprocess.run([REFERENCE / "etcdctl", f"--endpoints={endpoint}", *map(str, arguments)], check=True, capture_output=True)


def fill(endpoint):
    for number in range(30):
        ctl(endpoint, "put", f"key{number % 11}", f"value {number}")
    ctl(endpoint, "del", "key3")
    ctl(endpoint, "compact", "12", "--physical")


def files(directory):
    """A snapshot, what can be wrong with one, and the data directory of a stopped etcd."""
    directory.mkdir()
    endpoint = os.environ["ENDPOINT"]
    fill(endpoint)
    whole = directory / "snapshot.db"
    ctl(endpoint, "snapshot", "save", whole)
    content = whole.read_bytes()
    (directory / "without-hash.db").write_bytes(content[:-32])
    (directory / "cut.db").write_bytes(content[:9000])
    (directory / "empty.db").write_bytes(b"")
    (directory / "text.db").write_bytes(b"this is no database\n" * 1000)
    (directory / "damaged.db").write_bytes(content[:9000] + bytes([content[9000] ^ 1]) + content[9001:])
    (directory / "full").mkdir()
    (directory / "full" / "precious").write_bytes(b"data")

    etcd = Cluster("served", 1)
    etcd.start(ETCD)
    # The storage version comes some seconds after the first answers.
    eventually("etcd has a storage version", lambda: "storageVersion" in etcd.ctl("endpoint", "status", "-w", "json"))
    fill(etcd.clients[0])
    etcd.stop()
    etcd.dirs[0].rename(directory / "served")


class Comparison:
    def __init__(self, start):
        self.count, self.differences = 0, []
        (WORK / "bin").mkdir()
        (WORK / "bin" / "etcdutl").symlink_to(OURS)
        self.tools = {"etcd": REFERENCE / "etcdutl", "ours": WORK / "bin" / "etcdutl"}
        for name in self.tools:
            shutil.copytree(start, WORK / name)

    def results(self, arguments):
        for name, tool in self.tools.items():
            done = subprocess.run([tool, *arguments], cwd=WORK / name, capture_output=True, text=True, timeout=30)
            error = next((line for line in done.stderr.splitlines() if line.startswith("Error:")), None)
            yield done.returncode, error, done.stdout

    def same(self, *arguments, text=True, out=lambda text: text):
        """`text`: whether the error's text is the same, too. `out`: what of the standard output is."""
        self.count += 1
        results = [(code, error if text else bool(error), out(stdout)) for code, error, stdout in self.results(arguments)]
        if results[0][0] == CRASH and results[1][0] == 1:
            return
        if results[0] != results[1]:
            self.differences.append(f"etcdutl {' '.join(arguments)}\n  etcd: {results[0]}\n  ours: {results[1]}")

    def same_content(self, path):
        """Layouts of the same content differ, and with them the sizes. `hashkv` of etcd comes last: it writes to the file."""
        self.same("snapshot", "status", path, "-w", "json", out=lambda text: {**json.loads(text), "totalSize": None})
        self.same("hashkv", path)


def reading(tool):
    for form in FORMATS:
        tool.same("snapshot", "status", "snapshot.db", "-w", form)
        tool.same("hashkv", "snapshot.db", f"--write-out={form}")
    for revision in ["1", "12", "13", "20", "32", "33", "99", "-1", "x"]:
        tool.same("hashkv", "snapshot.db", "--rev", revision)
    for command in [["snapshot", "status"], ["hashkv"]]:
        tool.same(*command)
        tool.same(*command, "snapshot.db", "without-hash.db")
        tool.same(*command, "missing.db")
        tool.same(*command, "without-hash.db")
        tool.same(*command, "served/member/snap/db")
    for damaged in ["empty.db", "cut.db", "text.db", "full"]:
        # Ours says what to do.
        tool.same("snapshot", "status", damaged, text=False)


def restoring(tool):
    def restore(*arguments, **options):
        tool.same("snapshot", "restore", *arguments, **options)

    # Without this flag, ours raises the revision.
    exact = "--bump-revision=0"
    restore("snapshot.db", exact)
    tool.same_content("default.etcd/member/snap/db")
    restore("snapshot.db")
    restore("snapshot.db", "--data-dir=second", "--initial-cluster-token=other", "--initial-memory-map-size=1000000", exact, *SECOND)
    tool.same_content("second/member/snap/db")
    restore("snapshot.db", "--data-dir=apart", "--wal-dir=apart-wal")
    restore("snapshot.db", "--data-dir=apart2", "--wal-dir=apart-wal")
    restore("snapshot.db", "--data-dir=bumped", "--bump-revision=1000", "--mark-compacted")
    tool.same_content("bumped/member/snap/db")
    restore("snapshot.db", "--data-dir=new", "--bump-revision=1000")
    restore("snapshot.db", "--data-dir=new", "--mark-compacted")
    restore("snapshot.db", "--data-dir=new", "--bump-revision=-1", "--mark-compacted")
    restore("without-hash.db", "--data-dir=new")
    shutil.rmtree(WORK / "etcd" / "new")  # etcdutl leaves a part of it.
    restore("without-hash.db", "--data-dir=unchecked", "--skip-hash-check", exact)
    tool.same_content("unchecked/member/snap/db")
    restore("damaged.db", "--data-dir=damaged", text=False)  # Ours says what to do.
    restore("missing.db", "--data-dir=missing")
    restore("snapshot.db", "--data-dir=full")
    restore()
    restore("snapshot.db", "without-hash.db")
    restore("snapshot.db", "--data-dir=new", "--name=stranger")
    restore("snapshot.db", "--data-dir=new", "--name=m1", f"--initial-cluster={MEMBERS}")
    restore("snapshot.db", "--data-dir=new", "--initial-cluster=default")
    restore("snapshot.db", "--data-dir=new", "--initial-cluster=default=localhost:2380")
    restore("snapshot.db", "--data-dir=new", "--initial-advertise-peer-urls=localhost")
    restore("snapshot.db", "--data-dir=new", "--initial-advertise-peer-urls=http://localhost:2380/path")
    restore("snapshot.db", "--data-dir=new", "--initial-cluster=")
    restore("snapshot.db", "--data-dir=new", "--force")
    if (WORK / "ours" / "new").exists():
        tool.differences.append("a restore that ours refused has left something behind")


def maintaining(tool):
    database = "served/member/snap/db"
    tool.same("defrag")
    tool.same("defrag", "--data-dir")
    tool.same("defrag", "--data-dir=missing2")
    tool.same("defrag", "--data-dir=served")
    tool.same_content(database)
    for version in ["3.7", "3.8", "3.9", "4.0", "2.3", "3.4", "3", "3.6.1", "3.x", "", "3.6", "3.7", "3.6", "3.5"]:
        tool.same("migrate", "--data-dir=served", f"--target-version={version}")
        tool.same_content(database)
    tool.same("migrate", "--data-dir=served", "--target-version=3.5", "--force")
    tool.same_content(database)
    tool.same("migrate", "--data-dir=missing2", "--target-version=3.6")
    tool.same("migrate", "--data-dir=served")
    tool.same("migrate", "--target-version=3.6")


def general(tool):
    # Ours has five commands more.
    def without_ours(text):
        ours = (["audit"], ["backup"], ["check"], ["convert"], ["salvage"])
        return [line for line in text.splitlines() if line.split()[:1] not in ours]

    for arguments in [[], ["--help"], ["help"], ["-h"]]:
        tool.same(*arguments, out=without_ours)
    for command in ["completion", "defrag", "hashkv", "migrate", "snapshot", "snapshot restore", "snapshot status", "version"]:
        tool.same(*command.split(), "--help")
        tool.same("help", *command.split())
    for line in ["version", "vers", "version more", "version -w json", "--timeout 1s version", "--timeout soon version", "bogus",
                 "snapshto", "--bogus", "snapshot", "completion", "completion tcsh"]:
        tool.same(*line.split())
    for shell in ["bash", "zsh", "fish", "powershell"]:
        # The scripts are of different makers.
        tool.same("completion", shell, out=bool)


def main():
    files(WORK / "files")
    tool = Comparison(WORK / "files")
    # Etcd's `hashkv` writes to the snapshot, which has another digest then.
    for part in [restoring, reading, maintaining, general]:
        part(tool)
    print(*tool.differences, sep="\n")
    print(f"{tool.count} command lines, {len(tool.differences)} differ")
    sys.exit(bool(tool.differences))


main()
