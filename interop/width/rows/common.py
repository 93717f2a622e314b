"""The small store, and the kinds of rows that several areas have."""

from collections.abc import Callable, Sequence

import api
import costs
import data
from catalog import Step
from clients import CallError, Watch
from data import VALUE, key
from programs import Word
from protobuf import Message
from results import Quantity
from servers import Side

WITH_MEMORY = Quantity.CPU, Quantity.MEMORY


def start_small(side: Side, *flags: Word) -> None:
    """Starts a member with 1,000 keys of 256 B."""
    side.start(*flags)
    data.fill(side.grpc, map(key, range(1000)), 256)


def get(number: int) -> bytes:
    return api.get(key(number))


def put(number: int) -> bytes:
    return api.put(key(number), VALUE)


def put_128(number: int) -> bytes:
    return api.txn([api.op_put(put(number * 128 + offset)) for offset in range(128)])


GET_128 = api.txn([api.op_get(get(number)) for number in range(128)])
LIST_1K = api.get(data.APP)
JSON_GET = data.json_body({"key": key(1)})


def grant(side: Side) -> int:
    return Message(side.grpc.call("Lease/LeaseGrant", api.grant())).integer(2)


def expect(what: str, actual: object, expected: object) -> None:
    """Fails a row whose work was not done, because that would look cheap."""
    if actual != expected:
        raise CallError(f"{what}: {actual} instead of {expected}")


def calls(count: int, method: str, request: bytes | Callable[[int], bytes] = b"", *, writes: bool = False) -> Step:
    """Unary calls. A function makes the request from the number of the call."""

    def measure(side: Side) -> None:
        requests = [request] * count if isinstance(request, bytes) else [request(number) for number in range(count)]
        costs.calls(side, method, requests, writes=writes)

    return measure


def http(count: int, method: str, path: str, body: bytes = b"", headers: str = "", *, writes: bool = False) -> Step:
    """HTTP requests on one connection."""

    def measure(side: Side) -> None:
        with side.http() as client:
            costs.repeat(side, count, lambda _: client.call(method, path, body, headers), writes=writes)

    return measure


def connect_and_http(count: int, method: str, path: str, body: bytes = b"") -> Step:
    """HTTP requests, each on a new connection."""

    def request(side: Side) -> None:
        with side.http() as client:
            client.call(method, path, body)

    return lambda side: costs.repeat(side, count, lambda _: request(side))


def connect_and_get(count: int) -> Step:
    """Gets, each on a new connection."""

    def request(side: Side, number: int) -> None:
        with side.connect() as client:
            client.call("KV/Range", get(number))

    return lambda side: costs.repeat(side, count, lambda number: request(side, number))


def catch_up(requests: Callable[[Side], Sequence[bytes]], events: int) -> Step:
    """Watchers on one stream start in the past, and get so many events in all."""

    def measure(side: Side) -> None:
        messages = requests(side)
        with costs.timed(side):
            client = Watch(side.address, messages)
            client.await_events(events)
        client.close()
        costs.settle(side)

    return measure


def ctl(*arguments: Word, count: int = 1, stdin: bytes = b"") -> Step:
    """The own cost of a command that etcdctl has too."""
    return lambda side: costs.tool(side, side.ctl(*arguments), count=count, stdin=stdin)
