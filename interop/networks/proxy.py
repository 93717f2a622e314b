"""Mock proxies for HTTP and SOCKS 5."""

import contextlib
import select
import socket
import socketserver
import urllib.parse

from hosts import BRIDGE, IPV4, serve

URL = f"http://{IPV4}{BRIDGE}:3128"
SOCKS_URL = f"socks5://user:p%40ss@{IPV4}{BRIDGE}:1080"


def start(addresses: dict[str, str]) -> list[str]:
    """Serves at both URLs, and reaches the hosts that `addresses` has by name. Returns the growing list of requested `host:port`."""
    requested = []

    class Forward(socketserver.StreamRequestHandler):
        # A buffer would keep what follows the head from `relay`.
        rbufsize = 0

        def handle(self) -> None:
            head = b"".join(iter(lambda: self.rfile.readline().removeprefix(b"\r\n"), b""))
            if not head:
                return
            method, target, _ = head.decode().split(" ", 2)
            url = urllib.parse.urlsplit(f"//{target}" if method == "CONNECT" else target)
            requested.append(url.netloc)
            with contextlib.suppress(OSError), socket.create_connection((addresses[url.hostname or ""], url.port or 80)) as server:
                if method == "CONNECT":
                    self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                else:
                    server.sendall(head + b"\r\n")
                relay(self.request, server)

    class Socks(socketserver.BaseRequestHandler):
        """RFC 1928 for host names, with the login of RFC 1929."""

        def read(self, count: int) -> bytes:
            return bytes(self.request.recv(count, socket.MSG_WAITALL))

        def field(self) -> bytes:
            return self.read(self.read(1)[0])

        def handle(self) -> None:
            assert self.read(1) == b"\5" and b"\2" in self.field(), "the client offers no login"
            self.request.sendall(b"\5\2")
            assert (self.read(1), self.field(), self.field()) == (b"\1", b"user", b"p@ss")
            self.request.sendall(b"\1\0")
            assert self.read(4) == b"\5\1\0\3", "the client does not connect to a name"
            host, port = self.field().decode(), int.from_bytes(self.read(2))
            requested.append(f"{host}:{port}")
            with contextlib.suppress(OSError), socket.create_connection((addresses[host], port)) as server:
                self.request.sendall(b"\5\0\0\1" + bytes(6))
                relay(self.request, server)

    serve(socketserver.ThreadingTCPServer, f"{IPV4}{BRIDGE}", 1080, Socks)
    serve(socketserver.ThreadingTCPServer, f"{IPV4}{BRIDGE}", 3128, Forward)
    return requested


def relay(client: socket.socket, server: socket.socket) -> None:
    while True:
        for source in select.select([client, server], [], [])[0]:
            if not (data := source.recv(65536)):
                return
            (server if source is client else client).sendall(data)
