"""Commands that etcdctl has too, on the small store. The CPU time is theirs alone."""

import base64
import functools
import os
import time

import api
import costs
import data
from catalog import Fixture
from data import LAST_VALUE, VALUE, key
from rows.common import WITH_MEMORY, ctl, get, start_small
from servers import Side

commands = Fixture(start_small, "commands")
commands.add("ctl-get", ctl("get", key(1), count=8), quantities=WITH_MEMORY)
commands.add("ctl-put", ctl("put", key(1), VALUE, count=8))
commands.add("ctl-txn-128", ctl("txn", count=8, stdin=b"\n" + b"".join(b"put %s value\n" % key(n) for n in range(128)) + b"\n\n"))
commands.add("ctl-lock", ctl("lock", "name", "true", count=8))
commands.add("ctl-endpoint-health", ctl("endpoint", "health", count=8))
commands.add("ctl-endpoint-status", ctl("endpoint", "status", "-w", "table", count=8))
commands.add("ctl-member-list", ctl("member", "list", count=8))


def write_many(side: Side) -> None:
    """Writes 20,000 keys after the old revision, unless an earlier row has."""
    if not side.store.old_revision:
        side.store.old_revision = api.revision_of(side.grpc.call("KV/Range", get(0)))
        data.fill(side.grpc, (b"/many/%06d" % n for n in range(20_000)), 256)
        side.grpc.call("KV/Put", api.put(b"/many/last", LAST_VALUE))


def watch_20k(side: Side, output_format: str) -> None:
    def has_printed_all() -> bool:
        with process.output.open("rb") as output:
            output.seek(max(0, output.seek(0, os.SEEK_END) - 200))
            tail = output.read()
        return LAST_VALUE in tail or base64.b64encode(LAST_VALUE) in tail

    write_many(side)
    command = side.ctl("watch", "/many/", "--prefix", f"--rev={side.store.old_revision + 1}", "-w", output_format)
    process = side.spawn(*command, keeps_output=True)
    costs.running_tool(side, process, has_printed_all)


commands.add("ctl-watch-20k-simple", functools.partial(watch_20k, output_format="simple"))
commands.add("ctl-watch-20k-json", functools.partial(watch_20k, output_format="json"))


@commands.row(rounds=2)
def ctl_make_mirror_2k(side: Side) -> None:
    write_many(side)
    copy = b"/copy%d/" % side.round
    process = side.spawn(*side.ctl("make-mirror", "--prefix=/many/00", b"--dest-prefix=" + copy, str(side.address)))
    costs.running_tool(side, process, lambda: bool(api.keys_of(side.grpc.call("KV/Range", api.get(copy + b"1999")))))


@commands.row(rounds=1, is_limited=True)
def ctl_check_perf(side: Side) -> None:
    """Its first 8 s. It leaves its keys, and refuses to start beside them."""
    deadline = time.monotonic() + 8
    costs.running_tool(side, side.spawn(*side.ctl("check", "perf")), lambda: time.monotonic() > deadline)


FIXTURES = (commands,)
