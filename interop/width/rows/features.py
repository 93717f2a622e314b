"""Quorate's own features. etcd runs without them, or gets the nearest commands of etcdctl. The CPU time of a command includes the server's."""

import functools
import itertools
import time

import api
import costs
import data
from catalog import Fixture, Step
from costs import Command
from data import VALUE, pod
from programs import Word
from protobuf import Message, encode
from rows.common import WITH_MEMORY, calls, expect, get, grant, http, put, put_128, start_small
from rows.security import enable_auth, start_with_mutual_tls
from servers import Side


def command(side: Side, *arguments: Word, stdin: bytes = b"") -> Command:
    return Command(side.ctl("--command-timeout=60s", *arguments), stdin)


def beside(ours: str, *theirs: str, count: int = 1) -> Step:
    """Compares one command of `quorate ctl` with the sum of some commands of etcdctl. Files are relative to the side's folder."""

    def measure(side: Side) -> None:
        commands = [command(side, *line.split()) for line in ([ours] if side.is_quorate else theirs)]
        costs.tools(side, commands * count, count, with_server=True)

    return measure


def dump(prefix: str) -> str:
    return f"get {prefix} --prefix -w json"


# Backups and audit logs


def backup_flags(side: Side) -> list[str]:
    (side.folder / "backup").mkdir()
    return [f"--backup-url=file://{side.folder}/backup", "--backup-interval=1s"] if side.is_quorate else []


def audit_flags(side: Side) -> list[str]:
    return [f"--audit-log={side.folder}/audit", "--audit-read-prefixes=*"] if side.is_quorate else []


backup = Fixture(lambda side: start_small(side, *backup_flags(side)), "backup")
audit = Fixture(lambda side: start_small(side, *audit_flags(side)), "audit")
for fixture in backup, audit:
    fixture.add(f"{fixture.name}-get", calls(1000, "KV/Range", get))
    fixture.add(f"{fixture.name}-put", calls(400, "KV/Put", put, writes=True))
    fixture.add(f"{fixture.name}-txn-128-puts", calls(60, "KV/Txn", put_128, writes=True))


# Exports, imports and inspection


@Fixture
def tools(side: Side) -> None:
    """50,000 documents of 1 KB, with a backup and two exports."""
    side.start(*backup_flags(side))
    side.store.newest_revision = data.fill(side.grpc, map(pod, data.shuffled(50_000)), 1024)
    if side.is_quorate:
        for file in "export.json", "export.yaml":
            side.run(*side.ctl("export", "/registry/", file))


DUMP = dump("/registry/")
tools.add("export-json", beside("export /registry/ export.json --overwrite", DUMP), quantities=WITH_MEMORY, rounds=2)
tools.add("export-yaml", beside("export /registry/ export.yaml --overwrite", DUMP), rounds=2)
tools.add("diff-json", beside("diff /registry/ export.json", DUMP), rounds=2)
tools.add("diff-yaml", beside("diff /registry/ export.yaml", DUMP), rounds=2)
tools.add("du", beside("du", DUMP), rounds=2)


@tools.row(rounds=2)
def history_one_key(side: Side) -> None:
    """etcdctl watches from the first revision, and ends at the first event."""
    watch = Command(side.ctl("watch", "--rev=1", pod(7), "--", "sh", "-c", "kill $PPID"), statuses=(0, 143))
    costs.tools(side, [command(side, "history", pod(7)) if side.is_quorate else watch], with_server=True)


@tools.row(rounds=2)
def revert_dry_run(side: Side) -> None:
    """etcdctl has to read both revisions, so its one dump is half an operation."""
    line = f"revert /registry/ --prefix --to-revision {side.store.newest_revision}" if side.is_quorate else DUMP
    costs.tools(side, [command(side, *line.split())], 1 if side.is_quorate else 0.5, with_server=True)


@tools.row(quantities=WITH_MEMORY, rounds=1)
def backup_restore(side: Side) -> None:
    """Up to a snapshot file. etcd only has to save one."""
    words = side.utl("backup", "restore", f"file://{side.folder}/backup", "--output") if side.is_quorate else side.ctl("snapshot", "save")
    costs.tool(side, [*words, f"restored{side.round}"], with_server=True)


@tools.row(quantities=WITH_MEMORY, rounds=1)
def import_50k(side: Side) -> None:
    """etcd gets the keys by `etcdctl txn`, 128 at a time. A tenth of its transactions is measured."""
    if side.is_quorate:
        costs.tool(side, side.ctl("import", f"/new{side.round}/", "export.json", "--apply"), with_server=True)
    else:
        script = data.txn_script((b"/new/%d" % n, data.document(n, 1024)) for n in range(128))
        costs.tools(side, [Command(side.ctl("txn"), script)] * 39, 0.1, with_server=True)


# Recovery of keys

SIZES = {"100": 100, "50k": 50_000}


def setting(size: str, number: int) -> bytes:
    return b"/%s/%06d" % (size.encode(), number)


@Fixture
def recovery(side: Side) -> None:
    """100 documents of 1 KB below /100/, and 50,000 below /50k/. The snapshot `100.db` has the first prefix, and `50k.db` has both."""
    side.start()
    for size, count in SIZES.items():
        side.store.old_revision = data.fill(side.grpc, (setting(size, n) for n in data.shuffled(count)), 1024)
        side.run(*side.ctl("snapshot", "save", f"{size}.db"))


def revert_exactly(side: Side, size: str) -> None:
    """A tenth of the keys has changed, and a hundredth is new. etcdctl reads both revisions, and writes the difference."""
    count, revision = SIZES[size], side.store.old_revision
    changed = [setting(size, n) for n in range(0, count, 10)]
    added = [setting(size, count + n) for n in range(count // 100)]
    data.write(side.grpc, changed + added, itertools.repeat(VALUE))
    side.await_commit()
    costs.settle(side)
    if side.is_quorate:
        commands = [command(side, "revert", f"/{size}/", "--prefix", f"--to-revision={revision}", "--exact", "--apply")]
    else:
        commands = [command(side, *dump(f"/{size}/").split(), f"--rev={at}") for at in (revision, 0)]
        scripts = [data.txn_script(puts) for puts in itertools.batched(zip(changed, data.documents(1024)), 128)]
        scripts += [data.txn_script(deletions=keys) for keys in itertools.batched(added, 128)]
        commands += [command(side, "txn", stdin=script) for script in scripts]
    costs.tools(side, commands, with_server=True)
    left = side.grpc.call("KV/Range", api.get(api.prefix(f"/{size}/".encode()), count_only=True))
    expect("keys", Message(left).integer(4), count)


# etcd's tools read no keys from a snapshot. Its side reads those of the running member, and is spared the restore.
for size in SIZES:
    keys = f"/{size}/"
    recovery.add(f"export-snapshot-{size}", beside(f"export {keys} out.json --snapshot {size}.db --overwrite", dump(keys)), rounds=2)
    recovery.add(f"revert-snapshot-{size}", beside(f"revert {keys} --prefix --snapshot {size}.db", dump(keys), dump(keys)), rounds=2)
    recovery.add(f"revert-exact-{size}", functools.partial(revert_exactly, size=size), rounds=2)


# Limits of prefixes


def tenant_key(tree: bytes, number: int) -> bytes:
    return b"/%s/%04d/%02d" % (tree, number % 1000, number // 1000 % 20)


@Fixture
def limits(side: Side) -> None:
    """/tenants/ and /teams/ have 1,000 prefixes each, with 20 keys of 256 B. In Quorate, those of /tenants/ have limits."""
    side.start()
    if side.is_quorate:
        side.run(*side.ctl("prefix", "limit", "/tenants/*/", "--bytes=400MiB", "--keys=50000"))
    for tree in b"tenants", b"teams":
        data.fill(side.grpc, (tenant_key(tree, n) for n in range(20_000)), 256)


def tenant_put(number: int) -> bytes:
    return api.put(tenant_key(b"tenants", number * 7), VALUE)


def limit_and_remove(side: Side, pattern: str, count_keys: str) -> None:
    """A new rule makes the member count the keys that exist. etcdctl counts them too, and puts and deletes one key."""
    ours, theirs = [f"prefix limit {pattern} --keys=1000", f"prefix remove {pattern}"], [count_keys, "put /rule 1000", "del /rule"]
    first, *others = (command(side, *line.split()) for line in (ours if side.is_quorate else theirs))
    # The member counts in the background, and the removal would cut that short.
    costs.tools(side, [first._replace(settles=True), *others], with_server=True)


limits.add("limits-put", calls(400, "KV/Put", tenant_put, writes=True))
limits.add("limits-txn-128-puts", calls(60, "KV/Txn", lambda n: api.txn([api.op_put(tenant_put(n * 128 + m)) for m in range(128)]), writes=True))
limits.add("limits-metrics", http(40, "GET", "/metrics"))
limits.add("prefix-list-1", beside("prefix list /tenants/0007/", "get /tenants/0007/ --prefix --keys-only", count=8))
limits.add("prefix-list-1000", beside("prefix list", "get /tenants/ --prefix --keys-only", count=4))
limits.add("prefix-limit-1", lambda side: limit_and_remove(side, "/teams/0007/", "get /teams/0007/ --prefix --keys-only"))
limits.add("prefix-limit-1000", lambda side: limit_and_remove(side, "/teams/*/", "get /teams/ --prefix --keys-only"))
limits.add("du-one-prefix", beside("du /tenants/0007/", dump("/tenants/0007/"), count=8))


# Leases, users and checks

upkeep = Fixture(start_small, "upkeep")


def prune(side: Side, count: int) -> None:
    """etcdctl inspects and revokes each lease by itself. Ten leases are measured, and it is spared their list."""
    leases = [grant(side) for _ in range(count if side.is_quorate else 10)]
    with side.waiting():
        # Times to live are whole seconds.
        time.sleep(3)
    if side.is_quorate:
        costs.tools(side, [command(side, "lease", "prune", "--idle=1s", "--apply")], with_server=True)
    else:
        lines = [line for lease in leases for line in (f"lease timetolive --keys {lease:x}", f"lease revoke {lease:x}")]
        costs.tools(side, [command(side, *line.split()) for line in lines], len(leases) / count, with_server=True)
    expect("leases", len(Message(side.grpc.call("Lease/LeaseLeases")).repeated(2)), 0)


upkeep.add("lease-prune-10", functools.partial(prune, count=10), rounds=2)
upkeep.add("lease-prune-2k", functools.partial(prune, count=2000), rounds=2)
upkeep.add("doctor", beside("doctor", "member list", "endpoint status", "endpoint health", "alarm list"))


@Fixture
def administered(side: Side) -> None:
    """Authentication is enabled. Commands have root's role by a certificate, because a password would cost etcd a hash for each."""
    start_with_mutual_tls(side, "ecdsa")
    enable_auth(side, app_is_root=True)


@administered.row()
def user_suspend(side: Side) -> None:
    """etcdctl revokes the user's only role."""
    role, no_password = b"role%d" % side.round, encode({1: True})
    users = [b"user%d-%d" % (side.round, n) for n in range(8)]
    side.grpc.call("Auth/RoleAdd", encode({1: role}))
    side.grpc.calls("Auth/UserAdd", [encode({1: user, 3: no_password}) for user in users])
    side.grpc.calls("Auth/UserGrantRole", [encode({1: user, 2: role}) for user in users])
    side.await_commit()
    commands = [command(side, "user", "suspend", user) if side.is_quorate else command(side, "user", "revoke-role", user, role) for user in users]
    costs.tools(side, commands, len(users), with_server=True)


FIXTURES = backup, audit, tools, recovery, limits, upkeep, administered
