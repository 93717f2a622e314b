"""Links between sites. Not every kernel has netem, so a process delays the IP packets between tunnel devices.

Only peers use these links. Clients use the bridge of `hosts`, so they also reach a site that is cut off.
"""

import fcntl
import heapq
import multiprocessing
import os
import select
import signal
import socket
import struct
import time

from clusters import run
from hosts import Host

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
# Large packets save the relay's CPU time.
PACKET_BYTES_MAX = 16_000
IPV4_DESTINATION = slice(16, 20)


class Links:
    """A network namespace for each site, with a round trip in seconds for each pair of sites."""

    def __init__(self, round_trips: dict[tuple[str, str], float]) -> None:
        self.delays = {frozenset(pair): seconds / 2 for pair, seconds in round_trips.items()}
        self.hosts = {site: Host() for site in sorted({site for pair in round_trips for site in pair})}
        self.addresses = {site: f"198.51.100.{number}" for number, site in enumerate(self.hosts, 1)}
        self.tunnels = {site: self.open_tunnel(site) for site in self.hosts}
        processes = multiprocessing.get_context("fork")
        # While one is set, the packets from and to that site vanish.
        self.cuts = {site: processes.Event() for site in self.hosts}
        processes.Process(target=self.relay, daemon=True).start()

    def open_tunnel(self, site: str) -> int:
        host, tunnel = self.hosts[site], os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
        run("ip", "link", "set", "dev", "wan", "netns", f"/run/{host.link}")
        run(*host.enter, "ip", "address", "add", f"{self.addresses[site]}/24", "dev", "wan")
        run(*host.enter, "ip", "link", "set", "dev", "wan", "mtu", PACKET_BYTES_MAX, "up")
        return tunnel

    def relay(self) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        sources = {tunnel: site for site, tunnel in self.tunnels.items()}
        targets = {socket.inet_aton(address): site for site, address in self.addresses.items()}
        queue: list[tuple[float, str, str, bytes]] = []
        while True:
            timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
            for tunnel in select.select(list(sources), [], [], timeout)[0]:
                source, packet = sources[tunnel], os.read(tunnel, PACKET_BYTES_MAX)
                if target := targets.get(packet[IPV4_DESTINATION]):
                    heapq.heappush(queue, (time.monotonic() + self.delays[frozenset((source, target))], source, target, packet))
            while queue and queue[0][0] <= time.monotonic():
                _, source, target, packet = heapq.heappop(queue)
                if not (self.cuts[source].is_set() or self.cuts[target].is_set()):
                    os.write(self.tunnels[target], packet)
