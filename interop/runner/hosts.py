"""The network of one test: hosts on a bridge, with no route to anything else. The test itself runs on the bridge."""

import itertools
import os
import pathlib
import socket
import socketserver
import threading

from clusters import WORK, run

IPV4, IPV6 = "192.0.2.", "2001:db8::"
BOTH = (IPV4, IPV6)
# The last parts of addresses on the bridge.
BRIDGE, NAME_SERVER, OTHER_NAME_SERVER, SILENT = 1, 53, 54, 2
# Some resolvers prefer the address with the longest common prefix. The first two hosts get 127 and 129, which have none.
numbers = itertools.count(126)


def set_up() -> None:
    """Prepares new namespaces for network and mounts."""
    assert os.getpid() == 1, "only functions.py may call this: it covers files of the system"
    # This also hides the sockets of the machine's caches of names.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for name, text in [("hosts", "127.0.0.1 localhost\n"), ("nsswitch.conf", "hosts: files dns\n"), ("resolv.conf", "")]:
        target = pathlib.Path("/etc", name).resolve()
        if target.is_relative_to("/run"):
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch()
        configure(name, text)
        run("mount", "--bind", WORK / name, target)
    configure("resolv.conf", f"nameserver {IPV4}{NAME_SERVER}\n")
    run("ip", "link", "set", "lo", "up")
    # Without an address of its own, a bridge changes it when hosts come and go.
    run("ip", "link", "add", "name", "lan", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    for family in BOTH:
        for number in (BRIDGE, NAME_SERVER, OTHER_NAME_SERVER):
            add_address([], f"{family}{number}")
        silence([], f"{family}{SILENT}")


def configure(name: str, text: str) -> None:
    """Sets what all hosts read in /etc/`name`."""
    (WORK / name).write_text(text)


def add_address(enter: list[str], address: str) -> None:
    run(*enter, "ip", "address", "add", "dev", "lan", *([f"{address}/64", "nodad"] if ":" in address else [f"{address}/24"]))


def silence(enter: list[str], address: str) -> None:
    """Packets to it vanish without an error, as behind a firewall."""
    run(*enter, "ip", "neighbor", "replace", address, "lladdr", "02:00:00:00:00:02", "dev", "lan")


def with_port(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def serve(kind: type[socketserver.TCPServer], address: str, port: int, handler: type[socketserver.BaseRequestHandler]) -> None:
    """Serves on the bridge until the test ends."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    options = {"address_family": family, "daemon_threads": True, "request_queue_size": 128}
    server = type("Server", (kind,), options)((address, port), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()


class Host:
    """A network namespace with one address of each of `families`. Commands that begin with `enter` run in it."""

    def __init__(self, families: tuple[str, ...] = (IPV4,)) -> None:
        self.families = families
        self.link = f"host{next(numbers)}"
        namespace = pathlib.Path("/run", self.link)
        namespace.touch()
        run("unshare", f"--net={namespace}", "true")
        self.enter = ["nsenter", f"--net={namespace}"]
        run("ip", "link", "add", self.link, "master", "lan", "type", "veth", "peer", "name", "lan", "netns", namespace)
        for link in ("lo", "lan"):
            run(*self.enter, "ip", "link", "set", link, "up")
        self.set_link("up")
        self.renumber()

    def renumber(self) -> None:
        """Replaces its addresses by new ones."""
        number = next(numbers)
        self.addresses = [f"{family}{number}" for family in self.families]
        run(*self.enter, "ip", "address", "flush", "dev", "lan", "scope", "global")
        for family, address in zip(self.families, self.addresses):
            add_address(self.enter, address)
            silence(self.enter, f"{family}{SILENT}")

    def set_link(self, state: str) -> None:
        run("ip", "link", "set", self.link, state)

    def sysctl(self, name: str, value: int) -> None:
        run(*self.enter, "sh", "-c", f"echo {value} >/proc/sys/{name.replace('.', '/')}")

    def connections(self, port: int) -> list[str]:
        """Returns the connections that it has accepted from other hosts on `port`, with their timers."""
        return str(run(*self.enter, "ss", "-Htno", "state", "established", f"sport = :{port} and not dst 127.0.0.1")).splitlines()
