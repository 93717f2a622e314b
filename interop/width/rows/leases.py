"""Locks, elections and leases."""

import collections
import functools
import time

import api
import costs
import data
from api import Order, Target
from catalog import Fixture
from clients import Watch
from protobuf import Message, encode
from rows.common import calls, grant
from servers import COMMIT_SECONDS, Side

empty = Fixture(Side.start, "empty")


def hand_overs(side: Side, service: str, acquire: str, release: str, waiters: int) -> None:
    """Measures each hand-over. The former holder queues again. With many waiters, etcd 3.7.5 sometimes stops answering."""
    name = f"/{acquire}-{waiters}-{side.round}".encode()
    leases: dict[int, int] = {}

    def queue(lease: int) -> None:
        leases[client.open(f"{service}/{acquire}", encode({1: name, 2: lease}), is_last=True)] = lease
        client.flush()

    def hand_over(_: int) -> None:
        response = None
        while response is None:
            stream, response = client.receive()
        side.grpc.call(f"{service}/{release}", encode({1: Message(response).data(2)}))
        queue(leases.pop(stream))

    with side.connect() as client:
        for _ in range(waiters):
            queue(grant(side))
        side.await_commit()
        costs.settle(side)
        costs.repeat(side, 100, hand_over, writes=True)
    costs.settle(side)


lock = functools.partial(hand_overs, service="/v3lockpb.Lock", acquire="Lock", release="Unlock")
election = functools.partial(hand_overs, service="/v3electionpb.Election", acquire="Campaign", release="Resign")
empty.add("lock-2-waiters", functools.partial(lock, waiters=2))
empty.add("lock-30-waiters", functools.partial(lock, waiters=30))
empty.add("election-2-waiters", functools.partial(election, waiters=2))
empty.add("election-30-waiters", functools.partial(election, waiters=30))


def mutex(side: Side, waiters: int) -> None:
    """Measures each hand-over, with the calls of Go's concurrency.Mutex."""
    keys = api.prefix(b"/mutex-%d-%d/" % (waiters, side.round))
    # Each waiter's key, and its revision, which is also the ID of its watcher.
    queue: collections.deque[tuple[bytes, int]] = collections.deque()

    def find_predecessor(revision: int) -> None:
        side.grpc.call("KV/Range", api.get(keys, limit=1, order=Order.DESCEND, by=Target.CREATE, max_create_revision=revision - 1))

    def join(number: int) -> None:
        own, holder = keys.start + b"%d" % number, api.get(keys, limit=1, order=Order.ASCEND, by=Target.CREATE)
        revision = api.revision_of(side.grpc.call("KV/Txn", api.txn([api.op_put(api.put(own)), api.op_get(holder)], when=[api.is_missing(own)])))
        find_predecessor(revision)
        if queue:
            watcher.ask(api.watch(queue[-1][0], watch_id=revision))
        queue.append((own, revision))

    def hand_over(number: int) -> None:
        side.grpc.call("KV/DeleteRange", api.delete(queue.popleft()[0]))
        watcher.message()
        own, revision = queue[0]
        watcher.ask(api.cancel_watch(revision))
        find_predecessor(revision)
        side.grpc.call("KV/Range", api.get(own))
        join(waiters + number)

    with Watch(side.address) as watcher:
        for number in range(waiters):
            join(number)
        side.await_commit()
        costs.repeat(side, 100, hand_over, writes=True)


empty.add("mutex-2-waiters", functools.partial(mutex, waiters=2))
empty.add("mutex-500-waiters", functools.partial(mutex, waiters=500))
empty.add("lease-grant", calls(400, "Lease/LeaseGrant", api.grant(), writes=True))


@empty.row()
def lease_revoke(side: Side) -> None:
    leases = [grant(side) for _ in range(300)]
    side.grpc.calls("KV/Put", (api.put(b"/%d" % lease, lease=lease) for lease in leases), in_flight=64)
    side.await_commit()
    costs.calls(side, "Lease/LeaseRevoke", [api.lease(lease) for lease in leases], writes=True)


@empty.row()
def lease_keep_alive(side: Side) -> None:
    request = api.lease(grant(side))
    with side.connect() as client:
        stream = client.open("Lease/LeaseKeepAlive")
        with costs.timed(side, 1500):
            for _ in range(1500):
                client.send(stream, request)
                client.message()


@empty.row()
def lease_ttl(side: Side) -> None:
    costs.calls(side, "Lease/LeaseTimeToLive", [api.lease(grant(side))] * 1000)


@empty.row()
def lease_ttl_10k_keys(side: Side) -> None:
    lease = grant(side)
    data.fill(side.grpc, (b"/leased/%d/%d" % (side.round, n) for n in range(10_000)), 32, lease)
    side.await_commit()
    costs.calls(side, "Lease/LeaseTimeToLive", [api.lease(lease, keys=True)] * 40)


@empty.row(rounds=2)
def lease_expiry_3k(side: Side) -> None:
    """Each lease, with one key."""
    leases = range(10_000 * side.round + 1, 10_000 * side.round + 3001)
    side.grpc.calls("Lease/LeaseGrant", (api.grant(6, lease) for lease in leases), in_flight=256)
    side.grpc.calls("KV/Put", (api.put(b"/expiring/%d" % lease, lease=lease) for lease in leases), in_flight=256)
    with Watch(side.address, [api.watch(api.prefix(b"/expiring/"))]) as client:
        client.message()
        # This side keeps its turn, because the leases would expire during that of the other.
        time.sleep(COMMIT_SECONDS)
        with costs.timed(side, 3000, writes=True):
            client.await_events(3000)


@empty.row()
def lease_list_20k(side: Side) -> None:
    if side.round == 0:
        side.grpc.calls("Lease/LeaseGrant", [api.grant()] * 20_000, in_flight=256)
        side.await_commit()
    costs.calls(side, "Lease/LeaseLeases", [b""] * 20)


@empty.row()
def idle_second(side: Side) -> None:
    """A member that has the leases of the rows above, and no calls."""
    with side.waiting(), costs.timed(side, 2):
        time.sleep(2)


FIXTURES = (empty,)
