"""Three members on hosts of their own, and a spare host for a replica. Events affect member 0."""

import json
import pathlib
import subprocess
import urllib.request
from typing import Any

from clusters import WORK, Cluster, eventually, run
from hosts import Host
from plan import Setup

AFFECTED, OTHERS, VOTERS, REPLICA = 0, (1, 2), (0, 1, 2), 3
# Names that are also passwords. Only the second has a hash of the default cost: all programs logging in would saturate a CPU.
LOGIN, COSTLY_LOGIN = "app", "operator"


class Members(Cluster):
    def __init__(self, server: pathlib.Path, is_ours: bool, setup: Setup) -> None:
        super().__init__("member", 4)
        self.server, self.is_ours = server, is_ours
        # The C library sorts a name's addresses by their common prefix with the client's address.
        # The first host would always come last, so it is the replica's.
        spare = Host()
        self.hosts = [*(Host() for _ in VOTERS), spare]
        self.addresses = [host.addresses[0] for host in self.hosts]
        self.clients = [f"{address}:2379" for address in self.addresses]
        self.peers = [f"{'https' if setup.has_users else 'http'}://{address}:2380" for address in self.addresses]
        # In memory, so that a disk pauses only when an event says so.
        self.dirs = [pathlib.Path(f"/run/member-{member}") for member in range(self.size)]
        self.name_first(len(VOTERS))
        self.flags = [*setup.flags, *(["--auto-repair=full"] if is_ours else []), *(self.peer_tls() if setup.has_users else [])]
        self.login = ""
        for member in VOTERS:
            self.boot(member, *([] if member == AFFECTED else ["--bcrypt-cost=4"]))
        self.wait_until_whole()
        if setup.has_users:
            self.administer("user", "add", f"{COSTLY_LOGIN}:{COSTLY_LOGIN}", member=AFFECTED)
            for command in ["user add root:root", "user grant-role root root", f"user add {LOGIN}:{LOGIN}", "role add all",
                            "role grant-permission all --prefix readwrite /", f"user grant-role {LOGIN} all",
                            f"user grant-role {COSTLY_LOGIN} all", "auth enable"]:
                self.administer(*command.split())
            self.login = LOGIN

    def peer_tls(self) -> list[str]:
        """With users, a repair needs certificates at the peer port."""
        names = ",".join(f"IP:{address}" for address in self.addresses)
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run(*request, "-subj", "/CN=ca", "-keyout", "/run/ca.key", "-out", "/run/ca.crt")
        run(*request, "-subj", "/CN=peer", "-keyout", "/run/peer.key", "-out", "/run/peer.crt", "-CA", "/run/ca.crt", "-CAkey", "/run/ca.key",
            "-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE")
        return ["--peer-client-cert-auth", "--peer-trusted-ca-file=/run/ca.crt", "--peer-cert-file=/run/peer.crt", "--peer-key-file=/run/peer.key"]

    def log(self, member: int) -> pathlib.Path:
        return WORK / f"member-{member}.log"

    def boot(self, member: int, *flags: str) -> None:
        self.launch([*self.hosts[member].enter, self.server], *self.flags, *flags, member=member)

    def restart(self, member: int, *flags: str) -> None:
        self.stop(members=[member])
        self.boot(member, *flags)
        eventually(f"member {member} is back", lambda: self.is_healthy(member), 60, 0.2)

    def administer(self, *arguments: str, member: int = OTHERS[0]) -> Any:
        """Runs a command of the system's own tool, and repeats it while the cluster finds its members too new."""
        tool, *rest = self.command(*arguments, "-w", "json", "--dial-timeout=20s", "--command-timeout=20s", members=[member])
        command = [*([str(self.server), "ctl"] if self.is_ours else [tool]), *rest, *(["--user=root:root"] if self.login else [])]

        def attempt() -> list[str]:
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            assert done.returncode == 0 or "unhealthy cluster" in done.stderr, f"{arguments}: {done.stderr}"
            return [] if done.returncode else [done.stdout]
        (output,) = eventually(f"{arguments} is accepted", attempt, interval=0.25)
        return json.loads(output) if output.startswith("{") else None

    def read(self, member: int, path: str) -> str:
        self.check_processes()
        try:
            with urllib.request.urlopen(f"http://{self.clients[member]}{path}", timeout=3) as response:
                return str(response.read(), "utf-8")
        except OSError:
            return ""

    def is_healthy(self, member: int) -> bool:
        return '"true"' in self.read(member, "/health")

    def leads(self, member: int) -> bool:
        return "\netcd_server_is_leader 1" in self.read(member, "/metrics")

    def id_of(self, member: int) -> str:
        (found,) = (each for each in self.administer("member", "list")["members"] if self.peers[member] in each["peerURLs"])
        return f"{found['ID']:x}"

    def wait_until_whole(self) -> None:
        def is_whole() -> bool:
            return all(map(self.is_healthy, VOTERS)) and "\netcd_server_is_learner 0" in self.read(AFFECTED, "/metrics")
        eventually("three healthy members vote", is_whole, 90, 0.5)

    def elect(self, member: int) -> None:
        (leader,) = eventually("a member leads", lambda: list(filter(self.leads, VOTERS))[:1], interval=0.5)
        if leader != member:
            self.administer("move-leader", self.id_of(member), member=leader)
            eventually(f"member {member} leads", lambda: self.leads(member), interval=0.5)
