#!/usr/bin/env python3
"""Starts ours with every flag and feature gate in the `--help` of etcd's releases, which the arguments name.

Each starts and serves a put, unless docs/reference/compatibility.md lists it as refused. That each flag then has an effect or gets a
warning is tested with the table of flags, in `crates/server/src/config`."""

import pathlib
import re
import subprocess
import sys

from clusters import OURS, REFERENCE, WORK, Cluster, eventually, ports, run

CERT, KEY = WORK / "cert.pem", WORK / "key.pem"
HTTPS = "--listen-metrics-urls=https://127.0.0.1:0"
PAIR = [f"--cert-file={CERT}", f"--key-file={KEY}", f"--trusted-ca-file={CERT}", HTTPS]
PEER_PAIR = [f"--peer-cert-file={CERT}", f"--peer-key-file={KEY}", f"--peer-trusted-ca-file={CERT}"]

# A value for flags whose `--help` shows none that can be used, or which do nothing with their default.
VALUES = {
    "advertise-client-urls": "http://a.test:1", "auth-token-ttl": "5", "auto-compaction-retention": "1", "bcrypt-cost": "5",
    "backend-batch-interval": "1s", "backend-batch-limit": "5", "backend-bbolt-freelist-type": "array",
    "bootstrap-defrag-threshold-megabytes": "1", "cipher-suites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "client-crl-file": WORK / "crl.pem", "peer-crl-file": WORK / "crl.pem", "compaction-batch-limit": "10",
    "compaction-sleep-interval": "1ms", "cors": "http://a.test:1", "discovery": "http://127.0.0.1:1/token",
    "downgrade-check-time": "1s", "enable-v2v3": "/v2", "feature-gates": "AllAlpha=true", "host-whitelist": "a.test",
    "listen-client-http-urls": "http://127.0.0.1:0", "listen-metrics-urls": "http://127.0.0.1:0", "logger": "capnslog",
    "log-outputs": f"file://{WORK}/out.log", "log-package-levels": "etcdmain=CRITICAL", "proxy": "on",
    "quota-backend-bytes": "9000000", "snapshot-catchup-entries": "7", "tls-max-version": "TLS1.3", "wal-dir": WORK / "wal",
    "max-concurrent-streams": "100", "distributed-tracing-address": f"127.0.0.1:{ports(1)[0]}",
}
SWITCHES = re.compile(r"enable-(?!v2v3)|-enabled$|mlock|stop-grpc|socket-reuse|cert-auth|auto-tls|skip-|no-fsync|^debug$|force-new")
# Every start here has these; the suites of discovery and of settings in files have the others.
ELSEWHERE = re.compile(r"(name|data-dir|initial-(cluster|advertise-peer-urls)|listen-(peer|client)-urls|version|config-file)$"
                       r"|discovery-(srv|srv-name|token|endpoints)$")


def companions(name: str, peer: str) -> list[str]:
    """Returns the flags without which `name` would be refused by etcd, or would do nothing."""
    if "auto-tls" in name or "skip-client-san" in name:
        return []
    if re.search("client-(cert|key)-file$", name):
        prefix = name.split("client-")[0]
        return [f"--{prefix}client-cert-file={CERT}", f"--{prefix}client-key-file={KEY}", *companions(f"{prefix}cert-file", peer)]
    if name.startswith("peer-"):
        return [*PEER_PAIR, f"--listen-peer-urls={peer},https://127.0.0.1:0"]
    if re.search("-file$|client-cert", name):
        return PAIR
    return {
        "enable-lease-checkpoint-persist": ["--feature-gates=LeaseCheckpoint=true"],
        "enable-v2v3": ["--enable-v2"],
        "enable-log-rotation": [f"--log-outputs={WORK}/rotated.log"],
        "enable-distributed-tracing": [f"--distributed-tracing-address={VALUES['distributed-tracing-address']}"],
    }.get(name, [])


def settings(release: str) -> dict[str, str]:
    """Returns a value for each flag and gate of a release."""
    shown = subprocess.run([REFERENCE / release, "--help"], capture_output=True, text=True, check=False)
    text, found = shown.stdout + shown.stderr, {}
    for flag, default in re.findall(r"^  --([a-z0-9-]+) *'?([^'\n]*)", text, re.MULTILINE):
        name = flag.removeprefix("experimental-")
        if name.endswith("-file") and name not in VALUES:
            default = str(KEY if "key" in name else CERT)
        elif SWITCHES.search(name) or default in ("true", "false"):
            default = "true" if default != "true" else "false"
        if not ELSEWHERE.match(name):
            found[flag] = str(VALUES.get(name, default.split(" (")[0]))
    gates = re.findall(r"^ +(\w+)=true\|false", text, re.MULTILINE)
    for gate in gates:
        for value in ("true", "false"):
            found[f"feature-gates=LeaseCheckpoint=true,{gate}={value}"] = ""
    assert len(found) > 60, f"{release} --help has only {list(found)}"
    return found


def outcome(flag: str, value: str) -> str:
    cluster = Cluster("flag", 1)
    cluster.log(0).unlink(missing_ok=True)
    argument = f"--{flag}" if "=" in flag else f"--{flag}={value}"
    cluster.launch([OURS], *companions(flag.removeprefix("experimental-"), cluster.peers[0]), argument)
    process = cluster.processes[0]
    eventually(argument, lambda: process.poll() is not None or cluster.succeeds("--command-timeout=300ms", "put", "a", "b"))
    is_refused, log = process.poll() is not None, cluster.log(0).read_text()
    cluster.remove()
    if is_refused:
        assert f"| `--{flag}" in REFUSED, f"{argument} is refused, and not listed as such: {log[-600:]}"
        return "refused"
    return "warns" if "has no effect" in log else "works"


REFUSED = (pathlib.Path(__file__).parents[3] / "docs/reference/compatibility.md").read_text().split("## Settings that are refused")[1].split("\n## ")[0]
run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=a", "-keyout", KEY, "-out", CERT)
(WORK / "index").touch()
(WORK / "ca.cnf").write_text(f"[ca]\ndefault_ca=c\n[c]\ndatabase={WORK}/index\ndefault_md=sha256\ndefault_crl_days=1\n")
run("openssl", "ca", "-gencrl", "-config", WORK / "ca.cnf", "-keyfile", KEY, "-cert", CERT, "-out", WORK / "crl.pem")

outcomes: dict[str, list[str]] = {"works": [], "warns": [], "refused": []}
for setting in sorted({setting for release in sys.argv[1:] for setting in settings(release).items()}):
    outcomes[outcome(*setting)].append("=".join(filter(None, setting)))
for kind, flags in outcomes.items():
    print(f"{kind}: {len(flags)}", *([] if kind == "works" else flags))
