"""A mock HTTP proxy."""

import contextlib
import select
import socket
import socketserver
import urllib.parse

from hosts import BRIDGE, IPV4, serve

URL = f"http://{IPV4}{BRIDGE}:3128"


def start(addresses: dict[str, str]) -> list[str]:
    """Serves at `URL`, and reaches the hosts that `addresses` has by name. Returns the growing list of requested `host:port`."""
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

    serve(socketserver.ThreadingTCPServer, f"{IPV4}{BRIDGE}", 3128, Forward)
    return requested


def relay(client: socket.socket, server: socket.socket) -> None:
    while True:
        for source in select.select([client, server], [], [])[0]:
            if not (data := source.recv(65536)):
                return
            (server if source is client else client).sendall(data)
