"""Watchers that are current, on the small store, and watchers that resume, on stores with long histories."""

import contextlib
import functools
import random
from collections.abc import Callable

import api
import costs
import data
from catalog import Fixture
from clients import Watch, WebSocket
from data import APP, LAST_VALUE, VALUE, key
from protobuf import Message
from rows.common import calls, catch_up, put
from rows.keys import small
from servers import Side

JSON_WATCH = data.json_body({"create_request": {"key": key(1)}})


def fan_out(side: Side, read_from_all: Callable[[], object]) -> None:
    """Measures each event of 60 puts that 50 connections watch."""
    read_from_all()
    with costs.timed(side, 50 * 60):
        for _ in range(60):
            side.grpc.call("KV/Put", put(1))
            read_from_all()


@small.row()
def json_watch(side: Side) -> None:
    def read_from_all() -> None:
        for client in clients:
            while not client.chunk().endswith(b"\n"):
                pass

    with contextlib.ExitStack() as connections:
        clients = [connections.enter_context(side.http()) for _ in range(50)]
        for client in clients:
            client.send("POST", "/v3/watch", JSON_WATCH)
            client.head()
        fan_out(side, read_from_all)


@small.row()
def websocket_watch(side: Side) -> None:
    with contextlib.ExitStack() as connections:
        clients = [connections.enter_context(WebSocket(side.address, "/v3/watch")) for _ in range(50)]
        for client in clients:
            client.send_text(JSON_WATCH)
        fan_out(side, lambda: [client.message() for client in clients])


@small.row()
def watch_create_cancel(side: Side) -> None:
    def create_and_cancel(number: int) -> None:
        created = Message(client.ask(api.watch(key(number))))
        client.ask(api.cancel_watch(created.integer(2)))

    with Watch(side.address) as client:
        costs.repeat(side, 500, create_and_cancel)


@small.row()
def watch_new_stream(side: Side) -> None:
    def open_and_cancel(number: int) -> None:
        stream = client.open("Watch/Watch", api.watch(key(number)))
        client.message()
        client.cancel(stream)

    with side.connect() as client:
        costs.repeat(side, 500, open_and_cancel)


def progress(side: Side, watchers: int) -> None:
    with Watch(side.address, [api.watch(key(n)) for n in range(watchers)]) as client:
        client.skip(watchers)
        costs.repeat(side, 500, lambda _: client.ask(api.WATCH_PROGRESS))


small.add("watch-progress-1", functools.partial(progress, watchers=1))
small.add("watch-progress-1000", functools.partial(progress, watchers=1000))


def watched_puts(side: Side, request: bytes, responses: int, request_of_put: Callable[[int], bytes] = put) -> None:
    """Measures each put, with 100 watchers that get so many responses in all."""
    with Watch(side.address, [request] * 100, side.grpc.token) as client:
        client.skip(100)
        with costs.timed(side, 100):
            for number in range(100):
                side.grpc.call("KV/Put", request_of_put(number))
                client.skip(responses)


small.add("watch-filtered", lambda side: watched_puts(side, api.watch(APP, no_put=True), 0))
small.add("watch-prev-kv", lambda side: watched_puts(side, api.watch(APP, prev_kv=True), 100))


@small.row()
def watch_10k_prefixes(side: Side) -> None:
    """Each put, which concerns one of the watchers."""
    with Watch(side.address, [api.watch(api.prefix(b"/service/%d/" % n)) for n in range(10_000)]) as client:
        client.skip(10_000)
        with costs.timed(side, 200):
            for number in range(200):
                side.grpc.call("KV/Put", api.put(b"/service/%d/a" % (number * 50)))
                client.message()
    costs.settle(side)


@small.row()
def watch_fragments(side: Side) -> None:
    """20 watchers get the deletion of 4 MB with prev_kv."""
    keys = api.prefix(b"/fragment/")
    data.fill(side.grpc, (b"/fragment/%d" % n for n in range(200)), 20_000)
    with Watch(side.address, [api.watch(keys, prev_kv=True, fragment=True)] * 20) as client:
        client.skip(20)
        side.await_commit()
        costs.settle(side)
        with costs.timed(side):
            side.grpc.call("KV/DeleteRange", api.delete(keys))
            client.await_events(20 * 200)


@Fixture
def history(side: Side) -> None:
    """30,000 single writes of 1 KB to 100 prefixes."""
    side.start()
    values, dice = data.documents(1024), random.Random(1)
    keys = (b"/registry/%02d/%d" % (dice.randrange(100), dice.randrange(50)) for _ in range(30_000))
    side.grpc.calls("KV/Put", (api.put(key, next(values)) for key in keys), in_flight=256)
    side.grpc.call("KV/Txn", api.txn([api.op_put(api.put(b"/registry/%02d/last" % n, LAST_VALUE)) for n in range(100)]))


def resume(side: Side, count: int) -> None:
    """Clients with a connection and a prefix each resume at once, as after the restart of a member."""
    with contextlib.ExitStack() as connections:
        clients = [connections.enter_context(side.connect()) for _ in range(count)]
        with costs.timed(side):
            for number, client in enumerate(clients):
                client.open("Watch/Watch", api.watch(api.prefix(b"/registry/%02d/" % number), start=2))
                client.flush()
            for client in clients:
                while LAST_VALUE not in client.message():
                    pass
    costs.settle(side)


history.add("resume-one", functools.partial(resume, count=1))
history.add("resume-100-same-revision", functools.partial(resume, count=100))


@Fixture
def long_history(side: Side) -> None:
    """100,000 single writes of 100 B to 50 busy keys, and then one to each of 1,000 quiet keys."""
    side.start()
    side.grpc.calls("KV/Put", (api.put(b"/busy/%d" % (n % 50), VALUE[:100]) for n in range(100_000)), in_flight=512)
    data.fill(side.grpc, map(key, range(1000)), 100)


long_history.add("resume-1-quiet-key", catch_up(lambda _: [api.watch(key(0), start=2)], 1))


@long_history.row(rounds=2)
def resume_1000_quiet_keys(side: Side) -> None:
    """1,000 watchers on 50 connections resume, each from its own revision."""
    dice = random.Random(side.round)
    with contextlib.ExitStack() as connections:
        clients = [connections.enter_context(Watch(side.address)) for _ in range(50)]
        with costs.timed(side):
            for number in range(1000):
                client = clients[number % 50]
                client.request(api.watch(key(number), start=dice.randrange(2, 100_000)))
                client.flush()
            for client in clients:
                client.await_events(20)
    costs.settle(side)


HOT_PUT = api.put(b"/hot", VALUE[:100])


@Fixture
def hot_key(side: Side) -> None:
    """One key with 50,000 revisions, and a queue of which 100,000 items are deleted but not compacted."""
    side.start()
    side.grpc.calls("KV/Put", [HOT_PUT] * 50_000, in_flight=512)
    data.fill(side.grpc, (b"/queue/%06d" % n for n in range(100_010)), 32)
    side.grpc.call("KV/DeleteRange", api.delete(api.Span(b"/queue/", b"/queue/100000")))


hot_key.add("hot-key-get", calls(700, "KV/Range", api.get(b"/hot")))
hot_key.add("hot-key-get-old", calls(500, "KV/Range", lambda n: api.get(b"/hot", revision=2 + n * 97)))
hot_key.add("hot-key-put", calls(300, "KV/Put", HOT_PUT, writes=True))
hot_key.add("first-after-100k-deleted", calls(10, "KV/Range", api.get(api.prefix(b"/queue/"), limit=1)))
hot_key.add("hot-key-watch-old", catch_up(lambda _: [api.watch(b"/hot", start=45_002)], 5000))
hot_key.add("hot-key-watch-old-prev-kv", catch_up(lambda _: [api.watch(b"/hot", start=45_002, prev_kv=True)], 5000))

FIXTURES = history, long_history, hot_key
