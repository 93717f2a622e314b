"""A member, and the Go, Java and Python clients whose recipes wait for the test.

A client is a program that connects to $URL as the user `app`, with $PASSWORD or $CERTIFICATES.
It starts the recipe that each line of its input names, on the keys at
`/locks/LANGUAGE-RECIPE`, and prints `RECIPE done`, `RECIPE error TEXT` or `RECIPE panic TEXT`.
A session prints `session renewed` for each renewal.
"""

import os
import pathlib
import subprocess
import sys
import urllib.request
from collections.abc import Iterable

from authority import issue
from clusters import OURS, REFERENCE, WORK, Cluster, eventually, ports, run

JAVA = REFERENCE.parent / "java"
COMMANDS = {
    "go": [str(REFERENCE / "go-recipes")],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData",
             "-cp", f"{JAVA}/test-classes:{JAVA}/dependency/*", "quorate.Recipes"],
    "python": [sys.executable, str(pathlib.Path(__file__).with_name("recipes.py"))],
}
GO = {"go-mutex", "go-election", "go-observer", "go-barrier", "go-queue", "go-watch"}
JAVA_CALLS = {"java-mutex", "java-election", "java-observer"}
PYTHON = {"python-mutex", "python-watch"}
ALL = GO | JAVA_CALLS | {"java-watch"} | PYTHON
TIMEOUT = 90


class Trial:
    def __init__(self, has_tls: bool = False) -> None:
        self.cluster = Cluster("member", 1)
        self.url = f"{'https' if has_tls else 'http'}://{self.cluster.clients[0]}"
        self.metrics = f"http://127.0.0.1:{ports(1)[0]}"
        self.flags = ["--bcrypt-cost=4", f"--listen-metrics-urls={self.metrics}",
                      f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"]
        self.etcdctl = [str(REFERENCE / "etcdctl"), f"--endpoints={self.url}", "--user=root:pw",
                        "--dial-timeout=30s", "--command-timeout=30s"]
        if has_tls:
            own = issue("root", "authority", "IP:127.0.0.1", "/CN=root")
            self.flags += [f"--cert-file={own}/tls.crt", f"--key-file={own}/tls.key",
                           f"--trusted-ca-file={own}/ca.crt", "--client-cert-auth"]
            self.etcdctl += [f"--cert={own}/tls.crt", f"--key={own}/tls.key",
                             f"--cacert={own}/ca.crt"]
        self.clients: dict[str, subprocess.Popen[bytes]] = {}
        self.has_sessions = True
        self.started: set[str] = set()
        self.cluster.launch([OURS], *self.flags)
        self.txn(f"put {key} held" for name in ALL if (key := held_key(name)))

    def ctl(self, command: str) -> None:
        run(*self.etcdctl, *command.split())

    def txn(self, operations: Iterable[str]) -> None:
        run(*self.etcdctl, "txn", stdin="\n" + "\n".join(operations) + "\n\n\n")

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"{self.metrics}/metrics") as response:
            lines = response.read().decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def connect(self, languages: Iterable[str] = COMMANDS, **variables: str) -> None:
        """Starts clients, each with a session."""
        for language in languages:
            with open(WORK / f"{language}.log", "ab") as log:
                self.clients[language] = subprocess.Popen(
                    COMMANDS[language], env=os.environ | {"URL": self.url} | variables,
                    stdin=subprocess.PIPE, stdout=log, stderr=log, bufsize=0)
            if self.has_sessions:
                self.send(f"{language}-session")
        self.expect_renewals()

    def send(self, name: str) -> None:
        language, recipe = name.split("-")
        pipe = self.clients[language].stdin
        assert pipe
        pipe.write(f"{recipe}\n".encode())

    def start(self, names: set[str]) -> None:
        self.started |= names
        for name in names:
            self.send(name)

    def block(self, names: set[str]) -> None:
        """Starts recipes, and waits until each has its watcher at the member."""
        watchers = "etcd_debugging_mvcc_watcher_total"
        expected = self.metric(watchers) + len(names)
        self.start(names)
        eventually("the recipes wait", lambda: self.metric(watchers) >= expected, TIMEOUT, 0.3)

    def expect_renewals(self) -> None:
        sessions = [f"{language}-session" for language in self.clients if self.has_sessions]
        before = {name: reports(name).count("renewed") for name in sessions}

        def are_renewed() -> bool:
            return all(reports(name).count("renewed") > before[name] for name in sessions)
        eventually("all sessions are renewed", are_renewed, TIMEOUT, 0.2)

    def finish(self, failed: Iterable[str] = ()) -> None:
        """Releases the recipes. None may succeed before, and all but the failed ones after."""
        expect(failed, "error")
        self.expect_renewals()
        early = {name for name in self.started if {"done", "panic"} & set(reports(name))}
        assert not early, f"success or panic before the release: {sorted(early)}"
        self.txn(release(name) for name in ALL)
        expect(self.started - set(failed), "done")


def held_key(name: str) -> str | None:
    if name.endswith(("queue", "watch")):
        return None
    return f"/locks/{name}" if name in ("go-barrier", "python-mutex") else f"/locks/{name}/key"


def release(name: str) -> str:
    waits_for_put = name.endswith(("queue", "watch", "observer"))
    return f"put /locks/{name}/key next" if waits_for_put else f"del {held_key(name)}"


def reports(name: str) -> list[str]:
    language, recipe = name.split("-")
    lines = (WORK / f"{language}.log").read_text().splitlines()
    return [line.split(" ")[1] for line in lines if line.startswith(f"{recipe} ")]


def expect(names: Iterable[str], report: str) -> None:
    for name in sorted(names):
        eventually(f"{name} reports {report}", lambda name=name: report in reports(name), 45, 0.2)
