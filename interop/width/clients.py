"""Clients for gRPC and HTTP/1.1. They have no threads and send nothing by themselves, so a server's work is that of the row."""

import collections
import enum
import socket
import ssl
import struct
from collections.abc import Iterable
from typing import NamedTuple, Self

from protobuf import Message, varint

TIMEOUT_SECONDS = 60


class CallError(Exception):
    """A server has refused a call, closed the connection, or given a wrong answer."""


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class Connection:
    def __init__(self, address: Address, tls: ssl.SSLContext | None = None) -> None:
        plain = socket.create_connection(address, TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = tls.wrap_socket(plain, server_hostname=address.host) if tls else plain
        self.input = self.socket.makefile("rb", 1 << 18)

    def read(self, size: int) -> bytes:
        data = self.input.read(size)
        if len(data) < size:
            raise CallError("the connection has ended")
        return data

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Frame(enum.IntEnum):
    DATA = 0
    HEADERS = 1
    RST_STREAM = 3
    SETTINGS = 4
    PING = 6
    WINDOW_UPDATE = 8


# RFC 9113
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEAD = struct.Struct(">IBI")
END_STREAM = ACK = 1
END_HEADERS = 4
SETTINGS_INITIAL_WINDOW_SIZE = 4
CANCEL = 8
DEFAULT_WINDOW = 65_535
FRAME_BYTES_MAX = 16_384
# RFC 7541
POST, SCHEME_HTTP, SCHEME_HTTPS = b"\x83", b"\x86", b"\x87"
FIRST_DYNAMIC_INDEX = 62
# Before each message of gRPC: whether it is compressed, and its length.
MESSAGE_HEAD = struct.Struct(">BI")


class Grpc(Connection):
    """One HTTP/2 connection. Output waits until the next read or `flush`.

    It decodes no headers: a call that ends without a message has failed. It evicts none either, which allows some 40 methods.
    """

    def __init__(self, address: Address, tls: ssl.SSLContext | None = None, token: bytes = b"") -> None:
        super().__init__(address, tls)
        self.token = token
        self._scheme = SCHEME_HTTPS if tls else SCHEME_HTTP
        self._output = [PREFACE]
        self._next_stream = 1
        self._header_table: list[tuple[bytes, bytes]] = []
        self._partial: dict[int, bytearray] = {}
        self._ready: collections.deque[tuple[int, bytes | None]] = collections.deque()
        self._last_trailers = b""
        self._unacknowledged = 0
        self._window = self._stream_window = DEFAULT_WINDOW
        self._sent: collections.Counter[int] = collections.Counter()
        self._write(Frame.SETTINGS, 0, 0, struct.pack(">HI", SETTINGS_INITIAL_WINDOW_SIZE, 2**31 - 1))
        self._write(Frame.WINDOW_UPDATE, 0, 0, (2**30).to_bytes(4))
        self.flush()

    def call(self, method: str, request: bytes = b"") -> bytes:
        return self.calls(method, [request])

    def calls(self, method: str, requests: Iterable[bytes], in_flight: int = 1) -> bytes:
        """Makes a unary call for each request, and returns the response that came last."""
        waiting: dict[int, bytes | None] = {}
        last = b""
        for request in requests:
            waiting[self.open(method, request, is_last=True)] = None
            if len(waiting) >= in_flight:
                last = self._finish_one(method, waiting)
        while waiting:
            last = self._finish_one(method, waiting)
        return last

    def open(self, method: str, request: bytes | None = None, *, is_last: bool = False) -> int:
        """Opens a stream to a method such as `KV/Range`, or to a whole path."""
        stream = self._next_stream
        self._next_stream += 2
        path = method if method.startswith("/") else f"/etcdserverpb.{method}"
        headers = {b":path": path.encode(), b":authority": b"localhost", b"content-type": b"application/grpc", b"te": b"trailers"}
        if self.token:
            headers[b"token"] = self.token
        self._write(Frame.HEADERS, END_HEADERS, stream, POST + self._scheme + b"".join(map(self._encode_header, headers.items())))
        self._partial[stream] = bytearray()
        if request is not None:
            self.send(stream, request, is_last=is_last)
        return stream

    def send(self, stream: int, request: bytes, *, is_last: bool = False) -> None:
        data, at = MESSAGE_HEAD.pack(0, len(request)) + request, 0
        while at < len(data):
            while (room := min(FRAME_BYTES_MAX, self._window, self._stream_window - self._sent[stream])) <= 0:
                self._read_frame()
            piece = data[at : at + room]
            at += len(piece)
            self._window -= len(piece)
            self._sent[stream] += len(piece)
            self._write(Frame.DATA, END_STREAM if is_last and at == len(data) else 0, stream, piece)

    def cancel(self, stream: int) -> None:
        self._write(Frame.RST_STREAM, 0, stream, CANCEL.to_bytes(4))
        self._partial.pop(stream, None)
        self._ready = collections.deque(item for item in self._ready if item[0] != stream)

    def receive(self) -> tuple[int, bytes | None]:
        """Returns a stream and its next message, or None at its end."""
        while not self._ready:
            self._read_frame()
        return self._ready.popleft()

    def message(self) -> bytes:
        """Returns the next message of a connection whose streams do not end."""
        _, message = self.receive()
        if message is None:
            raise CallError(f"a stream has ended with {self._last_trailers!r}")
        return message

    def flush(self) -> None:
        if self._output:
            self.socket.sendall(b"".join(self._output))
            self._output.clear()

    def _finish_one(self, method: str, waiting: dict[int, bytes | None]) -> bytes:
        while True:
            stream, message = self.receive()
            if message is not None:
                waiting[stream] = message
            elif (response := waiting.pop(stream)) is not None:
                return response
            else:
                raise CallError(f"{method} has ended with {self._last_trailers!r}")

    def _encode_header(self, header: tuple[bytes, bytes]) -> bytes:
        """Sends a header once and its index afterwards, as real clients do."""
        if header in self._header_table:
            return bytes([0x80 | FIRST_DYNAMIC_INDEX + self._header_table.index(header)])
        self._header_table.insert(0, header)
        literal = b"\x40"
        for text in header:
            literal += (bytes([len(text)]) if len(text) < 0x7F else b"\x7f" + varint(len(text) - 0x7F)) + text
        return literal

    def _write(self, kind: Frame, flags: int, stream: int, payload: bytes) -> None:
        self._output += FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream), payload

    def _read_frame(self) -> None:
        self.flush()
        length_and_kind, flags, stream = FRAME_HEAD.unpack(self.read(FRAME_HEAD.size))
        payload = self.read(length_and_kind >> 8)
        match length_and_kind & 0xFF:
            case Frame.DATA:
                self._take_data(stream, payload)
            case Frame.HEADERS if flags & END_STREAM:
                self._end_stream(stream, payload)
            case Frame.RST_STREAM:
                self._end_stream(stream, payload)
            case Frame.SETTINGS if not flags & ACK:
                settings = dict(struct.iter_unpack(">HI", payload))
                self._stream_window = settings.get(SETTINGS_INITIAL_WINDOW_SIZE, self._stream_window)
                self._write(Frame.SETTINGS, ACK, 0, b"")
            case Frame.PING if not flags & ACK:
                self._write(Frame.PING, ACK, 0, payload)
            case Frame.WINDOW_UPDATE if stream:
                self._sent[stream] -= int.from_bytes(payload)
            case Frame.WINDOW_UPDATE:
                self._window += int.from_bytes(payload)

    def _take_data(self, stream: int, payload: bytes) -> None:
        self._unacknowledged += len(payload)
        if self._unacknowledged > 2**28:
            self._write(Frame.WINDOW_UPDATE, 0, 0, self._unacknowledged.to_bytes(4))
            self._unacknowledged = 0
        if (buffer := self._partial.get(stream)) is None:
            return
        buffer += payload
        while len(buffer) >= MESSAGE_HEAD.size and len(buffer) >= (end := MESSAGE_HEAD.size + MESSAGE_HEAD.unpack_from(buffer)[1]):
            self._ready.append((stream, bytes(buffer[MESSAGE_HEAD.size : end])))
            del buffer[:end]

    def _end_stream(self, stream: int, trailers: bytes) -> None:
        if self._partial.pop(stream, None) is not None:
            self._last_trailers = trailers
            self._ready.append((stream, None))


class Watch(Grpc):
    """A connection with one watch stream."""

    def __init__(self, address: Address, requests: Iterable[bytes] = (), token: bytes = b"") -> None:
        super().__init__(address, token=token)
        self._stream = self.open("Watch/Watch")
        for request in requests:
            self.request(request)

    def request(self, request: bytes) -> None:
        self.send(self._stream, request)

    def ask(self, request: bytes) -> bytes:
        self.request(request)
        return self.message()

    def skip(self, responses: int) -> None:
        for _ in range(responses):
            self.message()

    def await_events(self, count: int) -> None:
        while count > 0:
            count -= len(Message(self.message()).repeated(11))


class Http(Connection):
    """One HTTP/1.1 connection. `headers` are whole lines."""

    def call(self, method: str, path: str, body: bytes = b"", headers: str = "") -> bytes:
        self.send(method, path, body, headers)
        return self.response()

    def send(self, method: str, path: str, body: bytes = b"", headers: str = "") -> None:
        self.socket.sendall(f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body)

    def response(self) -> bytes:
        length = self.head().get(b"content-length")
        return self.read(int(length)) if length else b"".join(iter(self.chunk, b""))

    def head(self) -> dict[bytes, bytes]:
        """Reads the status, which must be a success, and returns the headers."""
        status = self.input.readline()
        if not status or int(status.split()[1]) >= 300:
            raise CallError(status.decode().strip() or "the connection has ended")
        headers = {}
        while line := self.input.readline().strip():
            name, _, value = line.partition(b":")
            headers[name.lower()] = value.strip()
        return headers

    def chunk(self) -> bytes:
        return self.read(int(self.input.readline(), 16) + 2)[:-2]


class WebSocket(Http):
    """A WebSocket that sends messages below 126 bytes, and receives messages below 64 KiB."""

    def __init__(self, address: Address, path: str) -> None:
        super().__init__(address)
        upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
        self.send("GET", path, headers=upgrade)
        self.head()

    def send_text(self, text: bytes) -> None:
        final_text_frame, is_masked, mask = 0x81, 0x80, bytes(4)
        self.socket.sendall(bytes([final_text_frame, is_masked | len(text)]) + mask + text)

    def message(self) -> bytes:
        size = self.read(2)[1]
        return self.read(size if size < 126 else int.from_bytes(self.read(2)))
