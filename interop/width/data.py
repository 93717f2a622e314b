"""The keys and values of the rows. They are the same on both sides and in each run."""

import base64
import functools
import itertools
import json
import random
from collections.abc import Iterable, Iterator

import api
from clients import Grpc

WORDS = (
    "name", "namespace", "uid", "labels", "annotations", "image", "port", "protocol",
    "status", "reason", "ready", "owner", "kind", "version", "limits", "memory",
)  # fmt: skip


def document(seed: int, size: int) -> bytes:
    """Returns JSON that compresses about as well as the objects of Kubernetes: shared field names, and some random values."""
    dice = random.Random(seed)
    fields = []
    for number in range(size // 24 + 1):
        name = WORDS[number % 16] + WORDS[number // 16 % 16].title()
        value = dice.randbytes(8).hex() if number % 3 == 0 else f"{WORDS[number * 7 % 16]}-default"
        fields.append(f'"{name}":"{value}"')
    return ("{" + ",".join(fields))[: size - 1].encode() + b"}"


@functools.cache
def _templates(size: int) -> list[bytes]:
    return [document(seed, size) for seed in range(4096 if size <= 4096 else 16)]


def documents(size: int) -> Iterator[bytes]:
    """Yields different documents without end. Composing each would take too long, so they are templates with a random tail."""
    templates, dice = _templates(size), random.Random(size)
    while True:
        yield dice.choice(templates)[:-17] + dice.randbytes(8).hex().encode() + b"}"


def ciphertexts(size: int) -> Iterator[bytes]:
    """Yields values that do not compress, like those of an API server that encrypts."""
    dice = random.Random(size)
    while True:
        yield dice.randbytes(size)


def manifests() -> Iterator[bytes]:
    """Yields text like YAML. Its sizes are spread evenly on a logarithmic scale, from 100 B to 20 KB."""
    dice = random.Random(0)
    lines = []
    for _ in range(200_000):
        value = dice.choice(["", "true", dice.choice(WORDS), str(dice.randrange(65_536)), f"registry.example/{dice.randbytes(6).hex()}"])
        lines.append(f"{'  ' * dice.randrange(5)}{dice.choice(WORDS)}: {value}\n")
    text = "".join(lines).encode()
    while True:
        start = dice.randrange(len(text) - 20_000)
        yield text[start : start + round(100 * 200 ** dice.random())]


VALUE = document(1, 256)
LAST_VALUE = b"the-end!!"
APP = api.prefix(b"/app/")
PODS = api.prefix(b"/registry/pods/")


def key(number: int) -> bytes:
    """Returns one of the 1,000 keys of APP."""
    return b"/app/%06d" % (number % 1000)


def pod(number: int) -> bytes:
    """Returns a key of PODS. Each team has 2,000."""
    return b"/registry/pods/team-%03d/web-%06d" % (number // 2000, number)


def teams(digits: str) -> api.Span:
    """Returns the pods of the teams whose numbers begin with these digits: 2,000 for three digits, and 20,000 for two."""
    return api.prefix(f"/registry/pods/team-{digits}{'/' if len(digits) == 3 else ''}".encode())


def shuffled(count: int) -> list[int]:
    return random.Random(1).sample(range(count), count)


def write(client: Grpc, keys: Iterable[bytes], values: Iterator[bytes], per_txn: int = 128, lease: int = 0) -> int:
    """Writes the keys in transactions, and returns the last revision."""
    puts = (api.op_put(api.put(key, next(values), lease=lease)) for key in keys)
    return api.revision_of(client.calls("KV/Txn", map(api.txn, itertools.batched(puts, per_txn)), in_flight=4))


def fill(client: Grpc, keys: Iterable[bytes], size: int, lease: int = 0) -> int:
    """Writes documents of this size, and returns the last revision."""
    return write(client, keys, documents(size), min(128, 1_000_000 // size), lease)


def json_body(request: object) -> bytes:
    """Encodes a request to the JSON gateway, which takes bytes in base64."""
    return json.dumps(request, default=lambda data: base64.b64encode(data).decode()).encode()


def txn_script(puts: Iterable[tuple[bytes, bytes]] = (), deletions: Iterable[bytes] = ()) -> bytes:
    """Returns the standard input for an `etcdctl txn` without comparisons."""
    lines = [b"put %s %s\n" % (key, json.dumps(value.decode()).encode()) for key, value in puts]
    lines += [b"del %s\n" % key for key in deletions]
    return b"\n" + b"".join(lines) + b"\n\n"
