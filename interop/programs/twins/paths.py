"""How a program reaches the members.

A balancer or proxy runs on its program's host. The routes that lead a direct client to the
affected member before an event thus lead the intermediary there too.
"""

import pathlib
import socket
import subprocess
from collections.abc import Sequence

from clusters import REFERENCE, WORK, eventually, run
from hosts import Host, configure
from members import AFFECTED, VOTERS, Members

CACHE = REFERENCE.parent
PROGRAMS = CACHE / "programs"
Command = Sequence[str | pathlib.Path]
# Makes the C library return all addresses that /etc/hosts has for a name.
ALL_ADDRESSES = "RESOLV_MULTI=on"
SHARED_NAME = "members.test"
LOCAL_ENDPOINT = "127.0.0.1:23790"


class Direct:
    """The program has the endpoints of all members."""

    def __init__(self, members: Members, host: Host, folder: pathlib.Path) -> None:
        self.members = members
        self.host = host
        self.folder = folder
        self.voters = [members.clients[member] for member in VOTERS]

    def endpoints(self) -> list[str]:
        return self.voters

    def start(self) -> None:
        pass

    def stop(self) -> None:
        pass

    def check(self) -> None:
        """Fails if an intermediary has exited."""

    def is_settled(self, client_balances: bool) -> bool:
        """Returns whether the path again uses all members that it would in a healthy cluster."""
        return not client_balances or self.is_balanced()

    def is_balanced(self) -> bool:
        connections = run(*self.host.enter, "ss", "-Htn", "state", "established")
        fewest, middle, most = sorted(connections.count(voter) for voter in self.voters)
        # After a GOAWAY, one member has up to twice as many: old connections keep their streams.
        return bool(fewest > 0.8 * middle and fewest > 0.4 * most)


class One(Direct):
    """The program has one endpoint: by default, the affected member."""

    def endpoints(self) -> list[str]:
        return [self.members.clients[AFFECTED]]

    def is_settled(self, client_balances: bool) -> bool:
        return True


class Name(One):
    """One name has the addresses of all members, with the affected member first."""

    def __init__(self, members: Members, host: Host, folder: pathlib.Path) -> None:
        super().__init__(members, host, folder)
        addresses = [members.addresses[member] for member in VOTERS]
        lines = [f"{address} {SHARED_NAME}\n" for address in addresses]
        configure("hosts", "".join(["127.0.0.1 localhost\n", *lines]))
        found = run(*host.enter, "env", ALL_ADDRESSES, "getent", "ahosts", SHARED_NAME)
        order = [line.split()[0] for line in found.splitlines() if "STREAM" in line]
        assert order == addresses, f"the resolver has changed the order: {order}"

    def endpoints(self) -> list[str]:
        return [f"{SHARED_NAME}:2379"]


class Intermediary(One):
    process: subprocess.Popen[bytes] | None = None

    def command(self) -> Command:
        raise NotImplementedError

    def endpoints(self) -> list[str]:
        return [LOCAL_ENDPOINT]

    def start(self) -> None:
        command = [*self.host.enter, *self.command()]
        with open(WORK / f"{self.folder.name}.path.log", "ab") as log:
            self.process = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def listens() -> bool:
            self.check()
            return LOCAL_ENDPOINT in run(*self.host.enter, "ss", "-Htln")
        eventually(f"the intermediary of {self.folder.name} listens", listens, 60, 0.25)

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def check(self) -> None:
        assert self.process and self.process.poll() is None, f"see {self.folder.name}.path.log"


class HaProxy(Intermediary):
    """Balances connections, and checks only that a member's port accepts them."""

    mode = "tcp"
    protocol = ""

    def command(self) -> Command:
        servers = "\n".join(f"server m{n} {voter} {self.protocol} check" for n, voter in enumerate(self.voters))
        (self.folder / "haproxy.cfg").write_text(f"""
            global
                maxconn 200
                nbthread 1
                stats socket {self.folder}/stats
            listen members
                bind {LOCAL_ENDPOINT} {self.protocol}
                mode {self.mode}
                balance roundrobin
                option redispatch
                timeout connect 5s
                timeout client 1h
                timeout server 1h
                {servers}\n""")
        return [PROGRAMS / "haproxy/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"]

    def is_settled(self, client_balances: bool) -> bool:
        with socket.socket(socket.AF_UNIX) as stats:
            stats.connect(str(self.folder / "stats"))
            # The 4 selects servers.
            stats.sendall(b"show stat -1 4 -1\n")
            return stats.makefile().read().count(",UP,") == len(VOTERS)


class HaProxyH2(HaProxy):
    """Balances gRPC calls. A call whose member closes the connection gets `REFUSED_STREAM`."""

    mode = "http"
    protocol = "proto h2"


class Nginx(Intermediary):
    """Balances HTTP/1 requests."""

    protocol = ""
    location = "proxy_pass http://members; proxy_http_version 1.1;"

    def command(self) -> Command:
        # By default, nginx would avoid the other two members for the first 10 s of an event,
        # because they were unreachable while the event was prepared.
        servers = " ".join(f"server {voter} max_fails=0;" for voter in self.voters)
        modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        folders = " ".join(f"{module}_temp_path {module};" for module in modules)
        (self.folder / "nginx.conf").write_text(f"""
            daemon off; master_process off; user root root; pid nginx.pid;
            events {{}}
            http {{
                access_log off; client_body_timeout 1h; {folders}
                upstream members {{ {servers} }}
                server {{
                    listen {LOCAL_ENDPOINT} {self.protocol};
                    location / {{ {self.location} }}
                }}
            }}""")
        nginx = PROGRAMS / "nginx/usr/sbin/nginx"
        return [nginx, "-p", self.folder, "-c", "nginx.conf", "-e", "stderr"]


class NginxGrpc(Nginx):
    """Balances gRPC calls."""

    protocol = "http2"
    location = "grpc_pass grpc://members; grpc_read_timeout 1h;"


class Proxy(Intermediary):
    """Each system's own gRPC proxy."""

    def command(self) -> Command:
        return [self.members.server, "grpc-proxy", "start", f"--listen-addr={LOCAL_ENDPOINT}",
                f"--endpoints={','.join(self.voters)}"]

    def is_settled(self, client_balances: bool) -> bool:
        # Quorate's proxy uses one member at a time.
        return self.members.is_ours or self.is_balanced()


PATHS: dict[str, type[Direct]] = {
    "one": One,
    "all": Direct,
    "discovery": Direct,
    "name": Name,
    "haproxy": HaProxy,
    "haproxy-h2": HaProxyH2,
    "nginx": Nginx,
    "nginx-grpc": NginxGrpc,
    "proxy": Proxy,
}
