"""A load of puts and linearizable reads, and the check of its history. Keys and values stay in base64."""

import contextlib
import dataclasses
import http.client
import itertools
import math
import random
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from clusters import encoded, eventually
from layouts import ALL_KEYS, TIMEOUT, Sites

# The key and the value that each revision has written.
Log = dict[int, tuple[str, str]]


@dataclasses.dataclass
class Operation:
    """A put without an answer has revision 0 and never ends. Each put has a value of its own."""

    is_read: bool
    key: str
    value: str | None
    start: float
    end: float = math.inf
    revision: int = 0
    member: int = 0


def attempt(cluster: Sites, member: int, is_read: bool, key: str, timeout: float) -> Operation:
    # The wall clock, because a promotion prints its time.
    operation = Operation(is_read, encoded(key.encode()), encoded(uuid.uuid4().bytes), time.time(), member=member)
    with contextlib.suppress(OSError, http.client.HTTPException):
        if is_read:
            answer = cluster.call(member, "kv/range", timeout, key=operation.key)
            operation.value = answer.get("kvs", [{}])[0].get("value")
        else:
            answer = cluster.call(member, "kv/put", timeout, key=operation.key, value=operation.value)
        operation.end, operation.revision = time.time(), int(answer["header"]["revision"])
    return operation


@contextlib.contextmanager
def load(cluster: Sites, members: list[int], keys: int) -> Iterator[list[Operation]]:
    """Runs two writers and a reader for each member. Yields the history, which is complete after the block."""
    history: list[Operation] = []
    stop = threading.Event()

    def client(member: int, is_read: bool, timeout: float) -> None:
        while not stop.wait(random.uniform(0, 0.1)):
            history.append(attempt(cluster, member, is_read, f"key{random.randrange(keys)}", timeout))

    with ThreadPoolExecutor(3 * len(members)) as pool:
        # The writer with the short timeout shows when writes resume.
        clients = [pool.submit(client, member, *kind) for member in members for kind in [(False, 0.5), (False, 10), (True, 10)]]
        try:
            yield history
        finally:
            stop.set()
    for each in clients:
        each.result()


def acknowledged(history: list[Operation]) -> list[Operation]:
    return [each for each in history if each.revision and not each.is_read]


def wait_for_progress(history: list[Operation], members: list[int]) -> float:
    """Waits until each member has served new reads and puts. Returns the seconds until the first of those puts had its answer."""
    since = time.time()

    def served(member: int, is_read: bool) -> list[float]:
        return [each.end for each in history if each.start > since and each.revision and (each.member, each.is_read) == (member, is_read)]

    eventually(f"members {members} serve", lambda: all(len(served(*kind)) >= 20 for kind in itertools.product(members, (False, True))), TIMEOUT, 0.5)
    return min(min(served(member, False)) for member in members) - since


def read_log(cluster: Sites, member: int) -> Log:
    last = int(cluster.call(member, "kv/range", TIMEOUT, **ALL_KEYS, count_only=True)["header"]["revision"])
    events = itertools.islice(cluster.watch(member, **ALL_KEYS, start_revision=2), last - 1)
    return {int(event["mod_revision"]): (event["key"], event["value"]) for event in events}


def check(history: list[Operation], log: Log) -> None:
    """Asserts that the order of revisions is a linearization: it explains every answer, and agrees with real time."""
    for put in acknowledged(history):
        assert log.get(put.revision) == (put.key, put.value), f"lost write: {put}"
    puts = {(each.key, each.value): each for each in history if not each.is_read}
    order = [each for each in history if each.is_read and each.revision]
    for revision, pair in log.items():
        assert pair in puts, f"invented or repeated write: {pair} at {revision}"
        order.append(dataclasses.replace(puts.pop(pair), revision=revision))
    state: dict[str, str | None] = {}
    latest_start = -math.inf
    for each in sorted(order, key=lambda each: (each.revision, each.is_read, each.start)):
        assert latest_start <= each.end, f"stale revision: an operation that began at {latest_start} is ordered before {each}"
        latest_start = max(latest_start, each.start)
        if each.is_read:
            assert each.value == state.get(each.key), f"wrong value: {each}"
        else:
            state[each.key] = each.value
