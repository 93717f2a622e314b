#!/usr/bin/env python3
"""Runs the samples with TLS and a user against Quorate and etcd: the client crate's `secure`, and examples/gateway.

The argument is the directory of the crate's built examples.
"""

import os
import pathlib
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from clusters import ETCD, OURS, WORK, Cluster, eventually, run

SECURE = pathlib.Path(sys.argv[1]) / "secure"
GATEWAY = pathlib.Path(__file__).absolute().parents[3] / "examples/gateway/main.py"
CERTS = WORK / "certs"


def attempt(*command: object, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(list(map(str, command)), env=os.environ | variables, capture_output=True, text=True, timeout=60, check=False)


def refused(error: str, *command: object, **variables: str) -> None:
    done = attempt(*command, **variables)
    assert done.returncode == 1 and error in done.stderr and "Traceback" not in done.stderr, done


def start(name: str, server: list[pathlib.Path], needs_certificate: bool) -> Cluster:
    """Starts a member with the user `app`, and points the variables of `ctl` to both."""
    cluster = Cluster(name, 1)
    url = f"https://{cluster.clients[0]}"
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--cert-file={CERTS}/m0.pem", f"--key-file={CERTS}/m0.key"]
    for variable in [variable for variable in os.environ if variable.startswith("ETCDCTL_")]:
        del os.environ[variable]
    os.environ.update(ETCDCTL_ENDPOINTS=url, ETCDCTL_CACERT=f"{CERTS}/client-ca.pem")
    if needs_certificate:
        flags += ["--client-cert-auth", f"--trusted-ca-file={CERTS}/client-ca.pem"]
        os.environ.update(ETCDCTL_CERT=f"{CERTS}/other.pem", ETCDCTL_KEY=f"{CERTS}/other.key")
    cluster.launch(server, "--bcrypt-cost=4", *flags)
    eventually(f"{name} serves", lambda: attempt(OURS, "ctl", "endpoint", "health").returncode == 0)
    for line in ["user add root:secret", "user grant-role root root", "user add app:secret", "role add app",
                 "role grant-permission app --prefix readwrite /app/", "user grant-role app app", "auth enable"]:
        run(OURS, "ctl", *line.split())
    os.environ.update(ETCDCTL_USER="app", ETCDCTL_PASSWORD="secret")
    return cluster


def check_rust() -> None:
    assert run(SECURE, "/app/greeting", "hello") == "/app/greeting is hello at revision 2\n"
    refused("no role of this user may write /other", SECURE, "/other", "1")
    refused("authentication failed", SECURE, "/app/a", "1", ETCDCTL_PASSWORD="wrong")
    refused("certificate", SECURE, "/app/a", "1", ETCDCTL_CACERT=f"{CERTS}/peer-ca.pem")
    refused("https://", SECURE, "/app/a", "1", ETCDCTL_ENDPOINTS=os.environ["ETCDCTL_ENDPOINTS"].replace("https", "http"))


def check_python() -> None:
    with ThreadPoolExecutor(4) as pool:
        printed = sorted(pool.map(lambda _: run(GATEWAY, "/app/count"), range(4)))
    assert printed == [f"/app/count is {count}\n" for count in (1, 2, 3, 4)], printed
    refused("permission denied", GATEWAY, "/other")
    refused("authentication failed", GATEWAY, "/app/count", ETCDCTL_PASSWORD="wrong")
    refused("CERTIFICATE_VERIFY_FAILED", GATEWAY, "/app/count", ETCDCTL_CACERT=f"{CERTS}/peer-ca.pem")
    refused("https://", GATEWAY, "/app/count", ETCDCTL_ENDPOINTS=os.environ["ETCDCTL_ENDPOINTS"].replace("https", "http"))

    sample = runpy.run_path(str(GATEWAY))
    gateway = sample["connect"]()
    # Setting a password invalidates the user's tokens.
    run("env", "ETCDCTL_USER=root", OURS, "ctl", "user", "passwd", "app", "--interactive=false", stdin="secret\n")
    assert sample["increment"](gateway, "/app/count") == 5


run(OURS, "certs", f"--dir={CERTS}", "m0", "--client=other")
# etcd's gateway refuses a client certificate that has a common name.
for name, server, needs_certificate in [("quorate", [OURS], False), ("mutual", [OURS], True), ("etcd", ETCD, False)]:
    member = start(name, server, needs_certificate)
    check_rust()
    check_python()
    member.remove()
