"""The messages of etcd's API that several rows use. The field numbers are those of crates/proto/definitions/rpc.proto."""

import enum
from collections.abc import Sequence
from typing import NamedTuple

from protobuf import Message, encode


class Span(NamedTuple):
    """The keys from `start` up to, but without, `end`."""

    start: bytes
    end: bytes


type Keys = bytes | Span


def prefix(start: bytes) -> Span:
    return Span(start, start[:-1] + bytes([start[-1] + 1]))


def _request(keys: Keys, options: dict[int, int]) -> bytes:
    """Encodes a request whose first two fields are a key and a range end. Like real clients, it sends no defaults."""
    start, end = (keys, None) if isinstance(keys, bytes) else keys
    return encode({1: start, 2: end} | {number: value for number, value in options.items() if value})


class Order(enum.IntEnum):
    NONE, ASCEND, DESCEND = range(3)


class Target(enum.IntEnum):
    KEY, VERSION, CREATE, MOD, VALUE = range(5)


def get(
    keys: Keys,
    *,
    limit: int = 0,
    revision: int = 0,
    order: Order = Order.NONE,
    by: Target = Target.KEY,
    serializable: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
    min_mod_revision: int = 0,
    max_create_revision: int = 0,
) -> bytes:
    options = {3: limit, 4: revision, 5: order, 6: by, 7: serializable, 8: keys_only, 9: count_only}
    return _request(keys, options | {10: min_mod_revision, 13: max_create_revision})


def put(key: bytes, value: bytes = b"", *, lease: int = 0, prev_kv: bool = False) -> bytes:
    return encode({1: key, 2: value or None, 3: lease or None, 4: prev_kv or None})


def delete(keys: Keys, *, prev_kv: bool = False) -> bytes:
    return _request(keys, {3: prev_kv})


def compact_physically(revision: int) -> bytes:
    return encode({1: revision, 2: True})


def txn(success: Sequence[bytes], *, when: Sequence[bytes] = (), failure: Sequence[bytes] = ()) -> bytes:
    return encode({1: when, 2: success, 3: failure})


def exists(key: bytes) -> bytes:
    """The comparison `mod_revision > 0`."""
    return encode({1: 1, 2: 2, 3: key, 6: 0})


def is_missing(key: bytes) -> bytes:
    """The comparison `create_revision = 0`."""
    return encode({2: 1, 3: key, 5: 0})


def op_get(request: bytes) -> bytes:
    return encode({1: request})


def op_put(request: bytes) -> bytes:
    return encode({2: request})


def op_txn(request: bytes) -> bytes:
    return encode({4: request})


def watch(keys: Keys, *, start: int = 0, no_put: bool = False, prev_kv: bool = False, watch_id: int = 0, fragment: bool = False) -> bytes:
    filters = encode({5: 0}) if no_put else b""
    return encode({1: _request(keys, {3: start, 6: prev_kv, 7: watch_id, 8: fragment}) + filters})


def cancel_watch(watch_id: int) -> bytes:
    return encode({2: encode({1: watch_id})})


WATCH_PROGRESS = encode({3: b""})


def grant(ttl: int = 600, lease: int = 0) -> bytes:
    return encode({1: ttl, 2: lease or None})


def lease(lease: int, *, keys: bool = False) -> bytes:
    """A request to renew or revoke a lease, or for its time to live."""
    return encode({1: lease, 2: keys or None})


def revision_of(response: bytes) -> int:
    return Message(response).message(1).integer(3)


def keys_of(range_response: bytes) -> list[bytes]:
    return [Message(record).data(1) for record in Message(range_response).repeated(2)]
