"""Whole lists of stores that exceed the value cache, as an API server of Kubernetes reads them."""

import functools

import api
import costs
import data
from catalog import Fixture
from data import pod
from protobuf import Message
from rows.common import calls, expect
from servers import Side

REGISTRY = api.prefix(b"/registry/")


def read_keys(side: Side) -> None:
    side.store.keys = api.keys_of(side.grpc.call("KV/Range", api.get(REGISTRY, keys_only=True)))


def all_pages(side: Side, limit: int) -> None:
    """kubectl asks for pages of 500, and the API server fills its cache with pages of 10,000."""
    with costs.timed(side):
        last = side.grpc.calls("KV/Range", (api.get(api.Span(start, REGISTRY.end), limit=limit) for start in side.store.keys[::limit]))
    expect("the last key", api.keys_of(last)[-1], side.store.keys[-1])


def range_stream(side: Side) -> None:
    with side.connect() as client, costs.timed(side):
        client.open("KV/RangeStream", api.get(REGISTRY), is_last=True)
        responses = list(iter(lambda: client.receive()[1], None))
    expect("keys", sum(len(Message(response).message(1).repeated(2)) for response in responses), len(side.store.keys))


@Fixture
def objects(side: Side) -> None:
    """20,000 of the Kubernetes objects of `quorate bench`, of 4.5 KB, with 40,000 writes."""
    side.start()
    size = "--keys=20000", "--total=40000", "--value-bytes=4500"
    side.run(side.bench, "bench", "put", f"--endpoints={side.address}", "--objects", "--keep", "--prefix=/registry/", *size)
    read_keys(side)


objects.add("objects-pages-500", functools.partial(all_pages, limit=500))
objects.add("objects-pages-10000", functools.partial(all_pages, limit=10_000))
objects.add("objects-hashkv", calls(2, "Maintenance/HashKV"))
objects.add("objects-range-stream", range_stream)


@Fixture
def encrypted(side: Side) -> None:
    """20,000 random values of 4.5 KB, written in random order."""
    side.start()
    data.write(side.grpc, map(pod, data.shuffled(20_000)), data.ciphertexts(4500))
    read_keys(side)


encrypted.add("encrypted-pages-500", functools.partial(all_pages, limit=500))
encrypted.add("encrypted-pages-10000", functools.partial(all_pages, limit=10_000))
encrypted.add("encrypted-range-stream", range_stream)


@Fixture
def manifests(side: Side) -> None:
    """60,000 texts like YAML, of 100 B to 20 KB, written in random order. A third of them is written again."""
    side.start()
    order = data.shuffled(60_000)
    data.write(side.grpc, map(pod, order + order[::3]), data.manifests(), per_txn=64)
    read_keys(side)


manifests.add("manifests-pages-10000", functools.partial(all_pages, limit=10_000))

FIXTURES = objects, encrypted, manifests
