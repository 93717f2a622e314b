#!/usr/bin/env python3
"""Runs the storage tests of Kubernetes' API server, the Go module k8s.io/apiserver, against any binary with etcd's flags.

    storage.py build                      compiles the tests, with testserver/ in the place of their embedded etcd
    storage.py run SERVER [PACKAGE...]    PACKAGE: etcd3, cacher, registry or factory; all by default
    storage.py run --through MODE ...     with SERVER's gRPC proxy before each server; MODE of its watches: relayed or shared
    storage.py run --voters BINARY ...    each server is a replica beside one voter of BINARY, which is Quorate or etcd

The test binaries and their complete output are in interop/.cache/kubernetes. To repeat one test (THROUGH=MODE adds the proxy,
and VOTERS=BINARY the voter):

    SERVER=$PWD/target/quick/quorate interop/.cache/kubernetes/etcd3.test -test.v -test.run '^TestList$'
"""

import argparse
import collections
import dataclasses
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import time

HERE = pathlib.Path(__file__).absolute().parent
CACHE = HERE.parents[1] / ".cache" / "kubernetes"
MODULE = "k8s.io/apiserver"
SOURCE = CACHE / "apiserver"
SERVER_STARTED = "started the server under test"
PROXY_STARTED = "started the proxy under test"
VOTER_STARTED = "started the voter under test"
MODES = ("relayed", "shared")


@dataclasses.dataclass(frozen=True)
class Package:
    """A package of the module, and a little less than a complete run has of passed tests (with subtests) and of servers.

    `watched_min` is far less than the servers that have watches: the samples of a proxy's metrics miss short ones.
    """

    path: str
    passed_min: int
    servers_min: int
    watched_min: int


PACKAGES = {
    "etcd3": Package("pkg/storage/etcd3", 500, 95, 10),
    "cacher": Package("pkg/storage/cacher", 630, 60, 30),
    "registry": Package("pkg/registry/generic/registry", 95, 60, 0),
    "factory": Package("pkg/storage/storagebackend/factory", 15, 5, 0),
}

# We leave out no test, and a skipped one is a failure, except for these. Kubernetes skips them in the package cacher with any
# server (`ignoreForWatchCache`), as its cache ignores the limit of a list at version 0. They run in the package etcd3.
SKIPPED_BY_KUBERNETES = re.compile(
    r"TestLists/ListFromCacheSnapshot=(true|false)/List/test_List_with_limit_at_resource_version_0(_match=NotOlderThan)?"
)


def go(*arguments: str) -> str:
    return subprocess.run(["go", *arguments], cwd=HERE, check=True, stdout=subprocess.PIPE, text=True).stdout


def build() -> None:
    # Go applies no overlay to its module cache, so the tests are built from a copy of the module.
    original = json.loads(go("mod", "download", "-json", MODULE))["Dir"]
    if CACHE.exists():
        shutil.rmtree(CACHE)
    CACHE.mkdir(parents=True)
    subprocess.run(["cp", "--recursive", "--no-preserve=mode", original, SOURCE], check=True)
    for name in ("go.mod", "go.sum"):
        shutil.copy(HERE / name, CACHE)
    modfile = f"-modfile={CACHE / 'go.mod'}"
    go("mod", "edit", modfile, f"-replace={MODULE}={SOURCE}")

    overlay = CACHE / "overlay.json"
    replaced = SOURCE / "pkg/storage/etcd3/testserver/test_server.go"
    added = SOURCE / "pkg/storage/etcd3/mixed_sizes_test.go"
    files = {replaced: HERE / "testserver/process.go", added: HERE / "testdata" / added.name}
    overlay.write_text(json.dumps({"Replace": {str(theirs): str(ours) for theirs, ours in files.items()}}))
    go("vet", modfile, "./...")
    for name, package in PACKAGES.items():
        go("test", "-c", "-vet=off", modfile, f"-overlay={overlay}", "-o", f"{CACHE / name}.test", f"{MODULE}/{package.path}")


def run(name: str, server: str, through: str, voters: str) -> bool:
    """Runs the tests of one package, prints their counts and problems, and returns whether there was no problem."""
    package, started = PACKAGES[name], time.monotonic()
    tests = subprocess.run(
        ["go", "tool", "test2json", f"{CACHE / name}.test", "-test.v=test2json", "-test.timeout=10m"],
        cwd=SOURCE / package.path, env={**os.environ, "SERVER": server, "THROUGH": through, "VOTERS": voters},
        stdout=subprocess.PIPE, check=False,
    )
    events = [json.loads(line) for line in tests.stdout.splitlines()]
    output = "".join(event.get("Output", "") for event in events)
    log = CACHE / f"{name}.log"
    log.write_text(output)
    tests_by_action = collections.defaultdict(list)
    for event in events:
        if "Test" in event:
            tests_by_action[event["Action"]].append(event["Test"])
    passed, failed, skipped = (tests_by_action[action] for action in ("pass", "fail", "skip"))
    servers = output.count(SERVER_STARTED)

    problems = [f"failed: {test}" for test in failed]
    problems += [f"skipped without a reason: {test}" for test in skipped if not SKIPPED_BY_KUBERNETES.fullmatch(test)]
    if tests.returncode != 0:
        problems.append(f"the tests ended with status {tests.returncode}; their output is in {log}")
    if len(passed) < package.passed_min or servers < package.servers_min:
        problems.append(f"expected at least {package.passed_min} passed tests and {package.servers_min} servers")
    if voters and output.count(VOTER_STARTED) != servers:
        problems.append("not every server was a replica")
    counts = f"{len(passed)} passed, {len(failed)} failed, {len(skipped)} skipped"
    if through:
        watched = {mode: output.count(f"the proxy had {mode} watch streams") for mode in MODES}
        counts += "".join(f", {count} proxies seen with {mode} watches" for mode, count in watched.items())
        if output.count(PROXY_STARTED) != servers:
            problems.append("not every server had a proxy")
        if watched.pop(through) < package.watched_min or any(watched.values()):
            problems.append(f"expected only {through} watches, at {package.watched_min} proxies or more")
    print(f"{package.path}: {counts} ({servers} servers, {time.monotonic() - started:.0f}s)", *problems, sep="\n  ", flush=True)
    return not problems


def binary(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise argparse.ArgumentTypeError(f"no binary at {name}")
    return os.path.abspath(path)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("build")
    runner = commands.add_parser("run")
    runner.add_argument("--through", choices=MODES, default="")
    runner.add_argument("--voters", type=binary)
    runner.add_argument("server", type=binary)
    runner.add_argument("packages", nargs="*")
    arguments = parser.parse_args()
    if arguments.command == "build":
        build()
        return 0

    names = arguments.packages or list(PACKAGES)
    for name in names:
        if name not in PACKAGES:
            parser.error(f"no package {name}: choose from {', '.join(PACKAGES)}")
        if not (CACHE / f"{name}.test").exists():
            parser.error(f"the tests of {name} are missing: run `storage.py build` first")
    results = [run(name, arguments.server, arguments.through, arguments.voters or "") for name in names]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
