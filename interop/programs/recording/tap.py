"""A gRPC relay that keeps each request on its way to a member."""

import concurrent.futures
import dataclasses
import time
from collections.abc import Iterator
from typing import Any

import grpc  # type: ignore[import-untyped, import-not-found, unused-ignore]

# Each open watch takes a thread.
THREADS_MAX = 400


@dataclasses.dataclass
class Call:
    time: float
    connection: str
    method: str
    request: bytes
    # Only of a transaction.
    response: bytes = b""


class Tap:
    """Serves on `port` until `server` is stopped."""

    def __init__(self, member: str) -> None:
        self.calls: list[Call] = []
        self.channel = grpc.insecure_channel(member, [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)])
        self.server = grpc.server(concurrent.futures.ThreadPoolExecutor(THREADS_MAX), [self], options=[("grpc.http2.max_ping_strikes", 0)])
        self.port = self.server.add_insecure_port("127.0.0.1:0")
        self.server.start()

    def service(self, details: Any) -> Any:
        method = details.method.rpartition("/")[2]

        def keep(request: bytes, context: Any) -> Call:
            self.calls.append(call := Call(time.time(), context.peer(), method, request))
            return call

        def unary(request: bytes, context: Any) -> bytes:
            call = keep(request, context)
            try:
                response: bytes = self.channel.unary_unary(details.method)(request)
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())
            if method == "Txn":
                call.response = response
            return response

        def stream(requests: Iterator[bytes], context: Any) -> Any:
            responses = self.channel.stream_stream(details.method)(keep(request, context).request for request in requests)
            context.add_callback(responses.cancel)
            return responses

        return grpc.stream_stream_rpc_method_handler(stream) if method == "Watch" else grpc.unary_unary_rpc_method_handler(unary)
