"""The runbooks that need a cluster of their own. They mostly wait, so they run at the same time."""

import re
import shutil

from machines import BLOCKS, Keys, Machine, everywhere
from manual import blocks


def split_brain(subnet: int) -> None:
    machines = first, second, third = [Machine(number, subnet) for number in (1, 2, 3)]
    everywhere(machines, Machine.form)
    first.shell("for key in log-level workers owner old; do quorate ctl put /app/$key before; done")
    # The read waits until this member has the writes.
    third.shell("quorate ctl get /app/old")
    everywhere(machines, lambda machine: machine.shell("systemctl stop quorate"))
    # If the others reached the forced member, it would tell them that they were removed.
    third.shell("""sed -i /LISTEN_PEER/s/:2380/:12390/ /etc/default/quorate
                   echo ETCD_FORCE_NEW_CLUSTER=true >>/etc/default/quorate; systemctl start quorate""")
    everywhere([first, second], lambda machine: machine.shell("systemctl start quorate"))
    first.shell("quorate ctl put /app/log-level kept; quorate ctl put /app/workers kept")
    third.shell("for key in new owner workers; do quorate ctl put /app/$key other; done; quorate ctl del /app/old")

    assert first.run("sides").count("started, m1") == 2
    third.run("stop-side")
    third.shell("! grep FORCE /etc/default/quorate && sed -i s/:12390/:2380/ /etc/default/quorate")
    try:
        assert "missing   nothing" in third.run("open-copy")
        # The forced side has compacted the common revisions, and its log names the last one.
        histories = third.run("both-histories")
        assert histories.count("revision 5  created /app/old") == 1 and "created /app/new" in histories, histories
        third.run("save-writes")
    finally:
        third.shell("kill $(cat other-side.pid) || true")
    assert re.search(r"revision \d{10,}  deleted /app/old", third.shell("cat deletions.txt"))
    try:
        third.run("merge-writes")
    except AssertionError as error:
        assert '"/app/workers" has changed since revision 5' in str(error), error
    else:
        raise AssertionError("the import has overwritten a write of the kept side")
    third.run("skip-key")
    assert "Wrote 2 changes" in third.run("merge-writes")
    assert "has intact data" in third.join(through=first, block="join-replace")
    third.shell("ls /var/lib/quorate/before-join/member/snap/db")
    report = first.run("one-cluster")
    assert "3 of 3 voters are up" in report and "All 3 members have the same keys" in report, report
    found = third.shell("quorate ctl get /app/ --prefix").replace("/app/", "").split()
    expected = {"log-level": "kept", "workers": "kept", "new": "other", "owner": "other", "old": "before"}
    assert dict(zip(found[::2], found[1::2], strict=True)) == expected, found

    first.run("backup")
    first.shell("quorate ctl del /app/new")
    assert "would create 1 key" in first.run("from-snapshot")


def expired_certificates(subnet: int) -> None:
    machines = [Machine(number, subnet) for number in (1, 2, 3)]
    issuer = Machine(4, subnet)
    folder = issuer.root / "home/certs"
    issuer.shell("quorate certs m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client root")
    (folder / "root.env").write_text(issuer.here((folder / "root.env").read_text().replace(str(folder), "certs")))
    for machine in machines:
        shutil.copytree(folder, machine.root / "etc/quorate")
        machine.configure()
        settings = (folder / f"m{machine.number}.env").read_text().replace(str(folder), "/etc/quorate")
        machine.shell(f"echo '{settings}' >>/etc/default/quorate")
    everywhere(machines, lambda machine: machine.shell("systemctl start quorate"))

    def install() -> None:
        for machine in machines:
            for file in folder.glob("*.pem"):
                shutil.copy(file, machine.root / "home")
            machine.run("install-certificates")

    def wait_for(command: str, text: str) -> None:
        issuer.shell(f". certs/root.env; until (quorate ctl {command} 2>&1 || true) | grep '{text}'; do sleep 0.5; done")

    for block, first_line in [("sign-again", "NAME=m1 CA=client-ca"), ("sign-again", "NAME=m2-peer CA=peer-ca"), ("extend-ca", "CA=peer-ca")]:
        expire = re.sub(r"-days \d+", "-days 0", BLOCKS[block].partition("\n")[2])
        issuer.shell(f"cd certs; {first_line}\n{expire}")
    install()
    wait_for("doctor", "pem has expired")
    assert machines[0].run("certificate-dates").count("notAfter=") == 4

    issuer.run("extend-ca", "cd certs; CA=peer-ca")
    assert "Renewed m2." in issuer.shell(blocks("certificates")["tls-renew"])
    # A renewal keeps the lifetime, which was cut above.
    issuer.shell("quorate certs --renew m2 --days 365")
    issuer.run("sign-again", "cd certs; NAME=m1 CA=client-ca")
    install()
    # Only new connections show that the members accept each other's new files.
    machines[1].shell("systemctl restart quorate")
    wait_for("endpoint health", "10.0.0.1:2379 is healthy")
    issuer.shell(". certs/root.env; quorate ctl put key value; until quorate ctl doctor; do sleep 0.5; done")


def lost_region(subnet: int) -> None:
    voter, *replicas = [Machine(number, subnet) for number in (1, 2, 3)]
    for machine in [voter, *replicas]:
        machine.configure()
        # A promotion waits for 30 election timeouts.
        machine.shell("printf 'ETCD_%s\\n' MAX_LEARNERS=3 HEARTBEAT_INTERVAL=30 ELECTION_TIMEOUT=300 >>/etc/default/quorate")
    voter.shell("sed -i s/,m2=.*// /etc/default/quorate; systemctl start quorate")
    for replica in replicas:
        add = f"quorate ctl member add m{replica.number} --learner --peer-urls http://10.0.0.{replica.number}:2380"
        settings = voter.shell(f"{add} | grep ^ETCD_")
        replica.shell(f"echo '{settings}ETCD_REPLICA=true' >>/etc/default/quorate; systemctl start quorate")
    keys = Keys(replicas)
    keys.check()
    endpoints = "export ETCDCTL_ENDPOINTS=10.0.0.2:2379,10.0.0.3:2379"
    # A replica confirms once a second that it has caught up, and only such a replica is promoted.
    replicas[0].shell(f"{endpoints}; until [ $(quorate ctl standby status | grep -c '^m.*Z ') = 2 ]; do sleep 0.2; done")
    voter.lose()
    replicas[0].shell(f"{endpoints}; until quorate ctl standby promote; do sleep 1; done")
    assert "Nothing was changed" in replicas[0].run("standby", endpoints)
    assert "are now the voters" in replicas[0].run("promote", endpoints)
    keys.check()


def run_all() -> None:
    incidents = [split_brain, expired_certificates, lost_region]
    everywhere(range(len(incidents)), lambda index: incidents[index](subnet=index + 1))
