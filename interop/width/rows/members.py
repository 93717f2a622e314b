"""Starts on an empty directory, and clusters of three members, whose CPU time is that of all."""

import functools
import json
import time

import api
import certificates
import costs
import data
from catalog import Fixture
from programs import Word
from protobuf import Message, encode
from results import Quantity
from rows.common import calls, connect_and_http, grant, put
from rows.leases import lease_keep_alive
from servers import Side

nothing = Fixture(lambda _: None, "nothing")


def start_until_first_put(side: Side, *flags: Word, size: int = 1, pause: float) -> None:
    """The server also pays for the attempts, which are `pause` seconds apart."""
    began = time.monotonic()
    side.launch(*flags, size=size)
    side.await_answer("KV/Put", put(0), pause)
    side.note(Quantity.WALL, time.monotonic() - began)
    side.note(Quantity.CPU, costs.cpu(*side.observed))


@nothing.row(quantities=[Quantity.CPU, Quantity.WALL, Quantity.MEMORY, Quantity.DISK], rounds=7)
def start(side: Side) -> None:
    start_until_first_put(side, pause=0.003)
    side.note(Quantity.MEMORY, costs.peak_memory(side.observed[0]))
    # Files are also reserved in the background.
    time.sleep(0.3)
    side.note(Quantity.DISK, costs.disk_space(side.members[0].directory))
    side.remove_members()


@nothing.row(rounds=7)
def start_no_fsync(side: Side) -> None:
    start_until_first_put(side, "--unsafe-no-fsync", pause=0.003)
    side.remove_members()


@nothing.row(rounds=5)
def start_tls(side: Side) -> None:
    files = certificates.issue(side.folder, "ecdsa", side.host)
    side.tls = files.context(is_http2=True)
    start_until_first_put(side, "--cert-file", files.certificate, "--key-file", files.key, pause=0.02)
    side.remove_members()
    side.tls = None


@nothing.row(quantities=[Quantity.CPU, Quantity.WALL])
def start_three(side: Side) -> None:
    start_until_first_put(side, size=3, pause=0.005)
    side.remove_members()


@Fixture
def follower(side: Side) -> None:
    """Three members. The rows' client uses a follower."""
    side.start(size=3)
    side.grpc.call("KV/Put", put(0))
    status = Message(side.grpc.call("Maintenance/Status"))
    leader, member = status.integer(4), status.message(1).integer(2)
    if member == leader:
        side.use(side.members[1].client)


follower.add("follower-keep-alive", lease_keep_alive)
follower.add("follower-lease-ttl", lambda side: costs.calls(side, "Lease/LeaseTimeToLive", [api.lease(grant(side))] * 500))
follower.add("follower-lease-grant", calls(300, "Lease/LeaseGrant", api.grant()))
follower.add("follower-member-list", calls(500, "Cluster/MemberList", encode({1: True})))
follower.add("follower-health", connect_and_http(300, "GET", "/health"))


@follower.row()
def compare_three(side: Side) -> None:
    """20,000 documents of 1 KB, beside `etcdctl endpoint hashkv --cluster`."""
    if side.round == 0:
        data.fill(side.grpc, map(data.pod, range(20_000)), 1024)
        side.await_commit()
        costs.settle(side)
    costs.tool(side, side.ctl("compare") if side.is_quorate else side.ctl("endpoint", "hashkv", "--cluster"), with_server=True)


three = Fixture(lambda side: side.start(size=3), "three")


def bench(side: Side, load: str, total: int) -> None:
    """256 calls in flight, to all members. `quorate bench` measures, because only it knows when its own preparation ends."""
    endpoints = ",".join(str(member.client) for member in side.members)
    pids = ",".join(str(process.pid) for process in side.observed)
    options = f"--endpoints={endpoints}", f"--server-pids={pids}", "--clients=256", "--connections=33", f"--total={total}"
    outcome = json.loads(side.run(side.bench, "bench", load, *options, "--write-out=json"))
    side.note(Quantity.CPU, outcome["server_cpu_us"] / 1e6)
    costs.settle(side)


three.add("three-put-256-in-flight", functools.partial(bench, load="put", total=20_000))
three.add("three-get-256-in-flight", functools.partial(bench, load="get", total=50_000))

FIXTURES = nothing, follower, three
