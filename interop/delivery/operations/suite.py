#!/usr/bin/env python3
"""Runs the commands of the manual's blocks for `operations`: $BIN is the directory of the reference's
binaries, $SERVER our binary, $1 the name of the etcd to take over from, $WORK a directory of its own. $2 and $3 may give the
mode of --auto-repair, and whether clusters are formed `at-once` or `grown` from one member.

A block of commands has its name in the comment before it, and each has to be run: here in the life of one cluster, or in
`incidents.py` on a cluster of its own.
"""

import json
import re
import shutil
import signal
import sys
import time

import incidents
from machines import ALL, BLOCKS, MODE, REFERENCE, TRIED, WORK, Keys, Machine, everywhere, form


def try_replica(replica: Machine, keys: Keys) -> None:
    voter = keys.machines[0]
    members = voter.shell("quorate ctl member list")
    replica.configure()
    replica.add("try-replica")
    assert re.search(f"m{replica.number},.*true", voter.shell("quorate ctl member list"))
    assert "All 4 members have the same keys" in replica.run("compare")
    replica.shell("quorate ctl put trial value")
    assert "value" in voter.shell("quorate ctl get trial")
    assert "All 4 members have the same keys" in replica.run("compare")
    replica.run("remove")
    replica.lose()
    assert voter.shell("quorate ctl member list") == members
    keys.check()


def take_over(machines, spare):
    form(machines, "etcd")
    keys = Keys(machines)
    keys.check()
    try_replica(spare, keys)
    for machine in machines:
        machine.run("replace-program", "UNIT=etcd PROGRAM=/usr/bin/etcd")
        assert "format of quorate" in machine.shell("quorate utl check --data-dir /var/lib/etcd")
        keys.check()
    # The other blocks are for Quorate's service. `quorate-take-over` would need systemd.
    for machine in machines:
        machine.shell("""systemctl stop etcd; mv /var/lib/etcd/* /var/lib/quorate
            sed s/etcd/quorate/ /etc/default/etcd >/etc/default/quorate; systemctl start quorate""")
        keys.check()
    machines[0].run("backup")
    for machine in machines:
        machine.lose()
    restore(machines)
    keys.check()
    machines[2].shell('ln -sf "$REFERENCE/etcd" /usr/bin/etcd')
    machines[2].run("back")
    keys.check()
    downgrade(machines, keys)
    everywhere(machines, lambda machine: machine.shell("systemctl stop quorate; systemctl stop etcd"))
    # `interop/clients/v2/import_keys.py` tests what becomes of the data.
    machines[2].run("from-v2")
    machines[2].shell("ls /var/lib/quorate/member/snap/db")
    everywhere(machines, Machine.lose)


def wait_for_storage_version(machine, version):
    def lowered():
        members = json.loads(machine.shell("quorate ctl endpoint status --cluster -w json"))
        return all(member["Status"]["storageVersion"] == version for member in members)

    until = time.monotonic() + 30
    while not lowered():
        assert time.monotonic() < until, "the storage version is not lowered"
        time.sleep(0.2)


def downgrade(machines, keys):
    machines[0].run("downgrade")
    wait_for_storage_version(machines[0], "3.6.0")
    # `interop/reference/build-older` builds it.
    if (REFERENCE / "etcd-3.6").exists():
        for machine in machines[:2]:
            machine.shell('ln -sf "$REFERENCE/etcd-3.6" /usr/bin/etcd')
            machine.run("back")
            keys.check()
        machines[2].shell('ln -sf "$REFERENCE/etcd-3.6" /usr/bin/etcd; systemctl restart etcd')
        # etcd refuses until it has noticed the end of the first downgrade.
        machines[0].shell("until quorate ctl downgrade enable 3.5; do sleep 0.5; done")
        wait_for_storage_version(machines[0], "3.5.0")
        for machine in machines:
            machine.shell('ln -sf "$REFERENCE/etcd-3.5" /usr/bin/etcd; systemctl restart etcd')
            keys.check()


def restore(machines):
    for machine in machines[1:]:
        shutil.copy(machines[0].root / "home/backup.db", machine.root / "home")
    everywhere(machines, lambda machine: machine.shell("systemctl stop quorate"))
    everywhere(machines, lambda machine: machine.run("restore"))


def troubleshoot(machines, keys):
    first, second, third = machines
    for block, text in [("doctor", "3 of 3 voters are up"), ("du", "(all keys)"), ("top", "CLIENT"), ("history", "revision")]:
        assert text in first.run(block)
    assert "a process uses the directory" in first.run("check")
    for alarm, block in [("NOSPACE", "nospace"), ("CORRUPT", "disarm")]:
        request = json.dumps({"action": "ACTIVATE", "memberID": 1, "alarm": alarm})
        first.shell(f"curl -fsS http://10.0.0.1:2379/v3/maintenance/alarm -d '{request}'; ! quorate ctl put refused value")
        assert alarm in first.run("corrupt")
        first.run(block)
        keys.check()
    assert "compacted revision" in first.run("compact")
    first.shell("quorate ctl lease grant 3600; quorate ctl lease grant 3600; sleep 3")
    assert re.search("would revoke 2 leases.*revoked 2 leases", first.run("prune-leases", "IDLE=1s"), re.DOTALL)
    for machine in machines:
        machine.run("quota")
        status = json.loads(machine.shell("quorate ctl endpoint status -w json"))[0]["Status"]
        assert status["dbSizeQuota"] == 8 << 30, status
    second.run("full-disk")
    keys.check()

    second.lose()
    third.lose()
    assert first.run("peers").count("is missing") == 2
    first.shell("systemctl stop quorate")
    assert "would succeed" in first.run("check")
    first.shell("printf damage | dd of=$(ls /var/lib/quorate/member/wal/*.wal | tail -n 1) bs=1 seek=300 conv=notrunc")
    assert "is damaged at offset" in first.shell(f"! {BLOCKS['check']}")
    assert "Snapshot saved" in first.run("salvage")
    first.run("from-salvage")
    for machine in [second, third]:
        machine.join(through=first)
    keys.check()


def maintain(machines, keys):
    for machine in machines:
        machine.run("retention")
        assert '"auto-compaction-retention":"1h0m0s"' in (machine.root / "run/quorate.log").read_text()
    assert machines[0].run("defrag").count("Finished defragmenting") == 3
    keys.check()


def repair(machines, keys):
    first, second, third = machines
    if MODE == "full":
        for machine in [first, second]:
            machine.lose()
            machine.shell("systemctl start quorate")
            keys.check()
    else:
        second.lose()
        second.join(through=first)
        # Without `full`, the operator has to empty the member that is replaced.
        third.lose()
    old = first.shell("quorate ctl member list | grep m3")[:16]
    first.add("replace")
    if MODE != "full":
        third.shell("echo ETCD_INITIAL_CLUSTER_STATE=existing >>/etc/default/quorate; systemctl start quorate")
    first.shell("until quorate ctl member list | grep 'm3.*false'; do sleep 0.2; done")
    assert old not in first.shell("quorate ctl member list")
    keys.check()


def serve_v2(machines):
    for machine in machines:
        assert machine.run("v2").count('"value":"hello"') >= 2


def back_up_continuously(machines, keys):
    first = machines[0]
    (WORK / "backup").mkdir()
    for machine in machines:
        machine.shell("echo ETCD_BACKUP_INTERVAL=200ms >>/etc/default/quorate")
        machine.run("continuous")
    first.shell("until quorate utl backup list /mnt/backup | grep latest; do sleep 0.1; done; sleep 1")
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    first.shell("quorate ctl put /app/a value; quorate ctl del /app/ --prefix")
    # Without its time: each member has its own, and the log takes it from the first chain that has the revision by then.
    accident = first.shell(f"until {BLOCKS['log'].strip()} 2>&1 | grep -o 'revision [0-9]*  deleted 1 key.*'; do sleep 0.1; done")
    assert accident in first.run("log")
    assert "deleted /app/a" in first.run("deletions")
    revision = int(accident.split()[1])
    first.shell(f"quorate ctl compact {revision}; rm backup.db")
    assert re.search("would create 1 key.*created 1 key", first.run("revert", f"REVISION={revision - 1}"), re.DOTALL)
    assert f"wrote revision {revision - 2} " in first.run("point-in-time", f"TIME={moment}")
    first.shell("rm backup.db")
    assert "wrote revision" in first.run("latest")
    assert "No file has expired" in first.run("prune")
    # The block has to work on a new machine, and on one that still has its data.
    everywhere(machines, lambda machine: machine.shell("systemctl stop quorate; rm -rf /var/lib/quorate.old-*"))
    machines[2].lose()
    point = re.search("latest: (.*)", first.run("verify"))[1]
    # Some machines still name only the members of their first day.
    initial = re.search("ETCD_INITIAL_CLUSTER=.*", BLOCKS["cluster"])[0]
    everywhere(machines, lambda machine: machine.shell(f"echo {initial} >>/etc/default/quorate"))
    everywhere(machines, lambda machine: machine.run("restore-at-start", f"POINT={point} TOKEN=again"))
    assert "value" in first.shell("quorate ctl get /app/a")
    first.shell("ls /var/lib/quorate.old-*/member/snap/db; grep 'restored the member from the backup' $MACHINE/run/quorate.log")
    keys.check()


def operate(machines):
    first, second, third = machines
    form(machines, "quorate")
    keys = Keys(machines)
    keys.check()
    assert first.run("status").count("is healthy") == 3
    assert "etcd_server_has_leader 1" in first.run("monitoring")
    for machine in machines:
        assert machine.run("upgrade").count("is healthy") == 3
        assert not (machine.root / "usr/bin/quorate").is_symlink()
        keys.check()
    first.run("rollback")
    keys.check()
    maintain(machines, keys)
    repair(machines, keys)

    third.lose()
    assert "Remove the old member" in third.join(through=first)
    keys.check()

    first.run("backup")
    saved = list(keys.written)
    keys.check()

    second.lose()
    third.lose()
    assert "m2" not in first.run("alone")
    for machine in [second, third]:
        machine.join(through=first)
    keys.check()

    restore(machines)
    keys.written = saved
    keys.check()
    revision = json.loads(first.shell("quorate ctl get key000 -w json"))["header"]["revision"]
    assert revision > 1_000_000_000, f"clients have seen later revisions than {revision}"
    troubleshoot(machines, keys)
    serve_v2(machines)
    back_up_continuously(machines, keys)


# The members have sessions of their own, so only the `finally` below stops them.
signal.signal(signal.SIGTERM, lambda *_: sys.exit("out of time"))
MACHINES = [Machine(number) for number in (1, 2, 3)]
SPARE = Machine(4)
try:
    take_over(MACHINES, SPARE)
    operate(MACHINES)
    everywhere(MACHINES, Machine.lose)
    incidents.run_all()
finally:
    everywhere(ALL, lambda machine: machine.shell("systemctl stop quorate; systemctl stop etcd"))
assert TRIED == set(BLOCKS), f"never tested: {set(BLOCKS) - TRIED}"
print(f"all {len(TRIED)} blocks of commands do what the pages say")
