"""A cluster that tenants share as Kamaji sets it up: mutual TLS, and a certificate user, a role and the prefix /NAME/ for each."""

import json
import pathlib
import subprocess
from typing import Any

from authority import issue
from clusters import OURS, WORK, Cluster, eventually


def files(user: str, *flags: str) -> list[str]:
    """Returns three flags with the user's authority, certificate and key."""
    return [f"--{flag}={WORK / user / file}" for flag, file in zip(flags, ["ca.crt", "tls.crt", "tls.key"], strict=True)]


class SharedCluster(Cluster):
    """Its clients are root, unless `user` names a tenant."""

    def __init__(self, name: str, tenants: list[str], *options: str) -> None:
        super().__init__(name, 3)
        issue("server", "authority", "IP:127.0.0.1")
        for user in ["root", *tenants]:
            issue(user, "authority", f"DNS:{user}", f"/CN={user}")
        self.tenants, self.options = tenants, options
        self.urls = [f"https://{client}" for client in self.clients]
        self.peers = [peer.replace("http:", "https:") for peer in self.peers]
        self.name_first(self.size)

    def launch(self, server: list[pathlib.Path], *options: str, member: int = 0) -> None:
        super().launch(server, f"--listen-client-urls={self.urls[member]}", f"--advertise-client-urls={self.urls[member]}",
                       "--client-cert-auth", *files("server", "trusted-ca-file", "cert-file", "key-file"),
                       "--peer-client-cert-auth", *files("server", "peer-trusted-ca-file", "peer-cert-file", "peer-key-file"),
                       *self.options, *options, member=member)

    def command(self, *arguments: object, members: list[int] | None = None, user: str = "root") -> list[str]:
        return list(super().command(*files(user, "cacert", "cert", "key"), *arguments, members=members))

    def set_up(self) -> None:
        self.start([OURS])
        for user in ["root", *self.tenants]:
            self.ctl("user", "add", user, "--no-password")
            self.ctl("role", "add", user)
            self.ctl("user", "grant-role", user, user)
        for tenant in self.tenants:
            self.ctl("role", "grant-permission", tenant, "readwrite", f"/{tenant}/", "--prefix")
        self.ctl("auth", "enable")

    def ours(self, *arguments: object, status: int = 0, members: list[int] | None = None, user: str = "root") -> str:
        """Runs `quorate ctl`, checks its exit status, and returns what it has printed on both streams."""
        command = [str(OURS), "ctl", *self.command(*arguments, members=members, user=user)[1:]]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == status, f"{command}: status {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def report(self, *arguments: object, members: list[int] | None = None) -> Any:
        return json.JSONDecoder().raw_decode(self.ours(*arguments, "-w", "json", members=members))[0]

    def usage(self) -> dict[str, Any]:
        """Returns the rows of `prefix list`, once the older records are counted."""
        listing = eventually("the usage is counted", lambda: not (found := self.report("prefix", "list"))["isCounting"] and found)
        return {row["name"]["text"]: row for row in listing["prefixes"]}

    def compact(self) -> None:
        self.ctl("compact", "--physical", max(status["header"]["revision"] for status in self.statuses()))
