"""A bucket of S3, GCS or Azure on loopback, with a rule of the test's choice."""

import dataclasses
import datetime
import email.message
import email.utils
import http.server
import pathlib
import ssl
import threading
import urllib.parse
from collections.abc import Callable


@dataclasses.dataclass
class Request:
    method: str
    path: str
    query: dict[str, str]
    headers: email.message.Message
    body: bytes


def serve(answer: Callable[[Request], tuple[int, bytes]], certificate: pathlib.Path | None = None) -> str:
    """Returns the URL of a server that sends the status and the body of `answer`. As a proxy, it answers by itself."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def handle_any(self) -> None:
            url, body = urllib.parse.urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
            request = Request(self.command, urllib.parse.unquote(url.path), dict(urllib.parse.parse_qsl(url.query)), self.headers, body)
            status, content = (200, b"") if self.command == "CONNECT" else answer(request)
            head = f"HTTP/1.1 {status} -\r\nETag: 1\r\nLast-Modified: {self.date_time_string()}\r\nContent-Length: {len(content)}\r\n\r\n"
            self.wfile.write(head.encode() + (b"" if self.command == "HEAD" else content))

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_CONNECT = handle_any

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate / "tls.crt", certificate / "tls.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"{'https' if certificate else 'http'}://127.0.0.1:{server.server_port}"


class Bucket:
    """`refusal` returns the status for a request that the bucket refuses."""

    def __init__(self, refusal: Callable[[Request], int | None]) -> None:
        self.refusal, self.refusals = refusal, 0
        self.files: dict[str, tuple[bytes, str]] = {}
        self.endpoint = serve(self.answer)

    def answer(self, request: Request) -> tuple[int, bytes]:
        name = request.path.removeprefix("/bucket").lstrip("/")
        if status := self.refusal(request):
            self.refusals += 1
            return status, b"<Error><Code>Refused</Code></Error>"
        if request.method == "PUT":
            self.files[name] = request.body, datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
            return 200, b""
        if request.method == "DELETE":
            self.files.pop(name, None)
            return 204, b""
        if name:
            return (200, self.files[name][0]) if name in self.files else (404, b"")
        is_azure, rows = "restype" in request.query, ""
        for key, (body, time) in sorted(self.files.items()):
            if not key.startswith(request.query["prefix"]):
                continue
            if is_azure:
                date = email.utils.format_datetime(datetime.datetime.fromisoformat(time), usegmt=True)
                properties = f"<Content-Length>{len(body)}</Content-Length><Content-Type/><Last-Modified>{date}</Last-Modified>"
                rows += f"<Blob><Name>{key}</Name><Properties>{properties}</Properties></Blob>"
            else:
                rows += f"<Contents><Key>{key}</Key><Size>{len(body)}</Size><LastModified>{time}</LastModified></Contents>"
        if is_azure:
            return 200, f"<EnumerationResults><Blobs>{rows}</Blobs></EnumerationResults>".encode()
        return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode()
