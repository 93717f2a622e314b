"""A gRPC relay that answers with a status of the test's choice instead of the member."""

import collections
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc  # type: ignore[import-untyped]


class Relay:
    def __init__(self, member: str) -> None:
        self.channel = grpc.insecure_channel(member)
        # The code and the text for each method that is refused.
        self.refusals: dict[str, tuple[str, str]] = {}
        self.refused: collections.Counter[str] = collections.Counter()
        self.calls: list[Any] = []
        self.server = grpc.server(ThreadPoolExecutor(100), handlers=[self])
        self.url = f"http://127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def close(self) -> None:
        """Ends the open calls, whose threads would keep the process from exiting."""
        self.server.stop(0)
        self.channel.close()

    def refuse(self, methods: list[str], code: str, text: str) -> None:
        """Refuses new calls of these methods, and ends the open ones."""
        self.refusals = dict.fromkeys(methods, (code, text))
        for method, call in self.calls:
            if method in methods:
                call.cancel()

    def service(self, details: Any) -> Any:
        method = details.method.rpartition("/")[2]

        def forward(requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
            if not (refusal := self.refusals.get(method)):
                call = self.channel.stream_stream(details.method)(requests)
                context.add_callback(call.cancel)
                self.calls.append((method, call))
                try:
                    yield from call
                    return
                except grpc.RpcError:
                    refusal = self.refusals.get(method, (call.code().name, call.details()))
            self.refused[method] += 1
            context.abort(grpc.StatusCode[refusal[0]], refusal[1])

        return grpc.stream_stream_rpc_method_handler(forward)
