"""A large store: reads, watchers that catch up, commands, maintenance and deletions."""

import functools
import pathlib
import random
import shutil

import api
import costs
import data
from api import Order, Span, Target
from catalog import Fixture
from data import PODS, pod, teams
from rows.common import WITH_MEMORY, calls, catch_up, ctl, http
from servers import Side

COUNT = 200_000


@Fixture
def large(side: Side) -> None:
    """200,000 documents of 1 KB, written in random order. A tenth of them is written again after the old revision."""
    side.start()
    order = data.shuffled(COUNT)
    side.store.old_revision = data.fill(side.grpc, map(pod, order), 1024)
    side.store.newest_revision = data.fill(side.grpc, map(pod, order[::10]), 1024)


def pages(side: Side, starts: range, limit: int, revision: int) -> None:
    costs.calls(side, "KV/Range", [api.get(Span(pod(start), PODS.end), limit=limit, revision=revision) for start in starts])


def every_tenth_page(side: Side, revision: int) -> None:
    """Each round reads other pages of 500. etcd takes 14 s for all 400."""
    pages(side, range(side.round * 500, COUNT, 5000), 500, revision)


large.add("count-200k", calls(20, "KV/Range", api.get(PODS, count_only=True)))
large.add("count-200k-old", lambda side: costs.calls(side, "KV/Range", [api.get(PODS, revision=side.store.old_revision, count_only=True)] * 20))
large.add("keys-only-200k", calls(2, "KV/Range", api.get(PODS, keys_only=True)))
large.add("list-200k", calls(1, "KV/Range", api.get(PODS)))
large.add("list-2k-of-200k", calls(50, "KV/Range", lambda n: api.get(teams(f"{n:03}"))))
large.add("list-20k-of-200k", calls(5, "KV/Range", lambda n: api.get(teams(f"{n:02}"))))
large.add("list-20k-again", calls(5, "KV/Range", api.get(teams("00"))))
large.add("list-40k-again", calls(3, "KV/Range", api.get(Span(pod(0), pod(40_000)))))
large.add("pages-500", lambda side: every_tenth_page(side, side.store.newest_revision), rounds=2)
large.add("pages-500-old", lambda side: every_tenth_page(side, side.store.old_revision), rounds=2)
large.add("pages-10000", lambda side: pages(side, range(0, COUNT, 10_000), 10_000, side.store.newest_revision))
large.add("sort-200k-newest-10", calls(2, "KV/Range", api.get(PODS, limit=10, order=Order.DESCEND, by=Target.MOD)))
large.add("sort-20k-by-value", calls(2, "KV/Range", api.get(teams("00"), limit=10, order=Order.ASCEND, by=Target.VALUE)))
large.add("last-key-of-200k", calls(2, "KV/Range", api.get(PODS, limit=1, order=Order.DESCEND)))
large.add("filter-200k", lambda side: costs.calls(side, "KV/Range", [api.get(PODS, min_mod_revision=side.store.newest_revision)] * 2))


@large.row()
def get_old_revision(side: Side) -> None:
    costs.calls(side, "KV/Range", [api.get(pod(n * 199 + side.round), revision=side.store.old_revision) for n in range(1000)])


@large.row()
def txn_128_gets_uncached(side: Side) -> None:
    starts = range(side.round * 128, COUNT, 2000)
    costs.calls(side, "KV/Txn", [api.txn([api.op_get(api.get(pod(start + n))) for n in range(128)]) for start in starts])


large.add("hashkv-200k", calls(1, "Maintenance/HashKV"))
large.add("hash-200k", calls(1, "Maintenance/Hash"))
large.add("status-200k", calls(500, "Maintenance/Status"))
large.add("metrics-200k", http(30, "GET", "/metrics"))
large.add("json-list-20k", http(1, "POST", "/v3/kv/range", data.json_body({"key": teams("00").start, "range_end": teams("00").end})))


def after_old(side: Side, keys: api.Keys, *, prev_kv: bool = False) -> bytes:
    return api.watch(keys, start=side.store.old_revision + 1, prev_kv=prev_kv)


large.add("watch-old-one-key", catch_up(lambda _: [api.watch(pod(data.shuffled(COUNT)[-1]), start=1)], 1))
large.add("watch-old-prefix-2k", catch_up(lambda _: [api.watch(teams("007"), start=1)], 2000))
large.add("watch-old-20k-events", catch_up(lambda side: [after_old(side, PODS)], 20_000))
large.add("watch-old-20k-prev-kv", catch_up(lambda side: [after_old(side, PODS, prev_kv=True)], 20_000))
large.add("watch-old-100-prefixes", catch_up(lambda side: [after_old(side, teams(f"{n:03}")) for n in range(100)], 20_000))
large.add("watch-old-1000-keys", catch_up(lambda side: [after_old(side, pod(n)) for n in data.shuffled(COUNT)[::200]], 1000))

GET_HALF = "--command-timeout=60s", "get", "/registry/pods/team-000", "/registry/pods/team-050"
large.add("ctl-get-100k-simple", ctl(*GET_HALF, "-w", "simple"), quantities=WITH_MEMORY, rounds=1)
large.add("ctl-get-100k-json", ctl(*GET_HALF, "-w", "json"), quantities=WITH_MEMORY, rounds=1)
large.add("ctl-get-100k-fields", ctl(*GET_HALF, "-w", "fields"), rounds=1)
large.add("ctl-get-100k-protobuf", ctl(*GET_HALF, "-w", "protobuf"), rounds=1)
large.add("ctl-get-100k-keys", ctl(*GET_HALF, "--keys-only"))
large.add("ctl-snapshot-save", ctl("snapshot", "save", "snapshot"), rounds=2)


def snapshot(side: Side) -> pathlib.Path:
    """Returns the file of the row above, or saves it."""
    path = side.folder / "snapshot"
    if not path.exists():
        side.run(*side.ctl("snapshot", "save", path))
    return path


@large.row(rounds=2)
def utl_snapshot_status(side: Side) -> None:
    costs.tool(side, side.utl("snapshot", "status", snapshot(side)))


@large.row(rounds=2)
def utl_hashkv(side: Side) -> None:
    # etcdutl writes to the file.
    copy = snapshot(side).copy(side.folder / "copy")
    costs.tool(side, side.utl("hashkv", copy))
    copy.unlink()


@large.row(quantities=WITH_MEMORY, rounds=2)
def utl_restore(side: Side) -> None:
    restored = side.folder / "restored"
    costs.tool(side, side.utl("snapshot", "restore", snapshot(side), "--data-dir", restored))
    shutil.rmtree(restored)


large.add("defragment-200k", calls(1, "Maintenance/Defragment", writes=True), rounds=2)


@large.row(quantities=WITH_MEMORY, rounds=2)
def utl_defrag(side: Side) -> None:
    (server,) = side.observed
    server.terminate()
    server.wait(60)
    costs.tool(side, side.utl("defrag", "--data-dir", side.members[0].directory))
    side.start()
    costs.settle(side)


def delete_20k(side: Side, first: int, prev_kv: bool) -> None:
    costs.calls(side, "KV/DeleteRange", [api.delete(teams(f"{first + side.round:02}"), prev_kv=prev_kv)], writes=True)


large.add("delete-20k", functools.partial(delete_20k, first=0, prev_kv=False), is_limited=True)
large.add("delete-20k-prev-kv", functools.partial(delete_20k, first=3, prev_kv=True), is_limited=True)


@Fixture
def compacted(side: Side) -> None:
    """The large store without its history."""
    large.set_up(side)
    side.grpc.call("KV/Compact", api.compact_physically(side.store.newest_revision))


def compact(side: Side, changes: int) -> None:
    revision = data.fill(side.grpc, map(pod, random.Random(side.round).sample(range(COUNT), changes)), 1024)
    side.await_commit()
    costs.settle(side)
    costs.calls(side, "KV/Compact", [api.compact_physically(revision)], writes=True)


compacted.add("compact-100-of-200k", functools.partial(compact, changes=100), rounds=2)
compacted.add("compact-20000-of-200k", functools.partial(compact, changes=20_000), rounds=2)

FIXTURES = large, compacted
