"""Clusters with a host for each member."""

from clusters import OURS, REFERENCE, Cluster, eventually, run
from hosts import IPV4, Host, with_port
from name_server import NameServer

IS_ETCD = OURS.samefile(REFERENCE / "etcd")
CTL = [str(REFERENCE / "etcdctl")] if IS_ETCD else [str(OURS), "ctl"]
# Generous: several tests share a machine that may be busy.
TIMEOUT = 60


def put(endpoint: str, *enter: str) -> None:
    """Writes with the client that belongs to the server."""
    assert run(*enter, *CTL, f"--endpoints={endpoint}", "--dial-timeout=20s", "--command-timeout=20s", "put", "a", "b") == "OK\n"


class Members(Cluster):
    """They listen on 0.0.0.0 and know each other as m0.`domain`, m1.`domain`, … The test reaches them by address."""

    def __init__(self, size: int = 2, families: tuple[str, ...] = (IPV4,), domain: str = "test", scheme: str = "http") -> None:
        super().__init__("member", size)
        self.scheme = scheme
        self.hosts = [Host(families) for _ in range(size)]
        self.names = [f"m{member}.{domain}" for member in range(size)]
        self.peers = [f"{scheme}://{name}:2380" for name in self.names]
        self.initial = ",".join(f"m{member}={url}" for member, url in enumerate(self.peers))
        self.locate()

    def locate(self) -> None:
        self.clients = [with_port(host.addresses[0], 2379) for host in self.hosts]

    def publish(self, server: NameServer, *first: str, suffix: str = "") -> None:
        """Gives each name the addresses `first`, then those of its host."""
        for name, host in zip(self.names, self.hosts):
            server.publish(name + suffix, *first, *host.addresses)

    def launch_all(self, *options: str) -> None:
        listen = ["--listen-client-urls=http://0.0.0.0:2379", f"--listen-peer-urls={self.scheme}://0.0.0.0:2380"]
        for member, host in enumerate(self.hosts):
            self.launch([*host.enter, OURS], *listen, *options, member=member)

    def wait(self) -> None:
        """Waits until all members serve linearizable reads."""
        eventually("the members serve", self.serves, TIMEOUT)

    def form(self, *options: str) -> None:
        self.launch_all(*options)
        self.wait()
