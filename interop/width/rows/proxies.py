"""The gRPC proxy and the TCP gateway, each in front of a member of its own kind. The CPU time is theirs alone."""

import contextlib
import time

import api
import costs
import data
from catalog import Fixture
from clients import Address, Grpc, Watch
from data import key
from rows.common import LIST_1K, calls, connect_and_get, get, put, put_128, start_small
from rows.watches import watch_create_cancel, watch_new_stream
from servers import Side


def start_in_front(side: Side, address: Address, *command: str) -> None:
    start_small(side)
    side.observed = [side.spawn(side.programs.server, *command, f"--endpoints={side.address}", f"--listen-addr={address}")]
    side.use(address)


@Fixture
def proxy(side: Side) -> None:
    address = side.free_address()
    start_in_front(side, address, "grpc-proxy", "start", f"--advertise-client-url={address}")


@Fixture
def gateway(side: Side) -> None:
    start_in_front(side, side.free_address(), "gateway", "start")


for fixture in proxy, gateway:
    fixture.add(f"{fixture.name}-get", calls(700, "KV/Range", get))
    fixture.add(f"{fixture.name}-put", calls(300, "KV/Put", put))
    fixture.add(f"{fixture.name}-list-1k", calls(100, "KV/Range", LIST_1K))
    fixture.add(f"{fixture.name}-connect-and-get", connect_and_get(300))
proxy.add("proxy-get-serializable", calls(1000, "KV/Range", api.get(key(1), serializable=True)))
proxy.add("proxy-txn-128-puts", calls(60, "KV/Txn", put_128(0)))
proxy.add("proxy-watch-create-cancel", watch_create_cancel)
proxy.add("proxy-watch-new-stream", watch_new_stream)


@proxy.row()
def proxy_watch_100_clients(side: Side) -> None:
    """Each event. Every client has its own connection, and all watch one key. The writer bypasses the proxy."""
    with contextlib.ExitStack() as connections:
        writer = connections.enter_context(Grpc(side.members[0].client))
        clients = [connections.enter_context(Watch(side.address, [api.watch(key(1))])) for _ in range(100)]
        for client in clients:
            client.message()
        # The proxies join the watchers in the background.
        time.sleep(0.5)
        with costs.timed(side, 100 * 40):
            for _ in range(40):
                writer.call("KV/Put", put(1))
                for client in clients:
                    client.await_events(1)


@gateway.row()
def gateway_list_20k(side: Side) -> None:
    """A response of 22 MB."""
    if side.round == 0:
        data.fill(side.grpc, map(data.pod, range(20_000)), 1024)
        side.await_commit()
    costs.calls(side, "KV/Range", [api.get(data.PODS)] * 10)


FIXTURES = proxy, gateway
