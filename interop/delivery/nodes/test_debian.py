"""The Debian package on three machines, from the take-over of Debian's etcd to an upgrade."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

from authority import issue
from debian import INSTALL, UNITS, Debian
from machines import step
from manual import blocks

QUOTA = 8 << 30
# DAEMON_ARGS has no quotes, which systemd allows and a shell does not.
SETTINGS = f"""ETCD_LISTEN_CLIENT_URLS=http://ADDRESS:2379,http://127.0.0.1:2379
ETCD_ADVERTISE_CLIENT_URLS=http://ADDRESS:2379
ETCD_LISTEN_PEER_URLS=https://ADDRESS:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://ADDRESS:2380
ETCD_INITIAL_CLUSTER=node1=https://10.0.0.1:2380,node2=https://10.0.0.2:2380,node3=https://10.0.0.3:2380
ETCD_PEER_CERT_FILE="/etc/etcd/tls.crt"
ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/ca.crt
DAEMON_ARGS=--quota-backend-bytes={QUOTA} --peer-key-file /etc/etcd/tls.key --peer-client-cert-auth
"""
DROP_IN = "[Service]\nNice=3\nEnvironment=ETCD_SNAPSHOT_COUNT=5000 \\\n  ETCD_MAX_TXN_OPS=1\n"


def with_etcd(number, more_settings="", newline="\n"):
    machine = Debian(number)
    machine.write("/etc/default/etcd", (SETTINGS + more_settings).replace("ADDRESS", machine.address).replace("\n", newline))
    machine.write(f"{UNITS}/etcd.service.d/local.conf", DROP_IN)
    shutil.copytree(issue(f"tls{number}", "peers", f"IP:{machine.address}"), machine.path("/etc/etcd"))
    machine.boot()
    machine.sh("mkdir /home/etcd; chown -R etcd: /etc/etcd /home/etcd; chmod -R go= /etc/etcd /home/etcd; systemctl --no-block restart etcd")
    return machine


def status(machine):
    machine.wait_for("systemctl is-active etcd; etcdctl get key | grep value")
    return json.loads(machine.sh("etcdctl endpoint status -w json"))[0]["Status"]


def member_id(machine):
    return status(machine)["header"]["member_id"]


def test_a_cluster_of_debians_etcd():
    plain = with_etcd(1)
    from_windows = with_etcd(2, newline="\r\n")
    elsewhere = with_etcd(3, "ETCD_DATA_DIR='/home/etcd/my data'\nETCD_WAL_DIR=/home/etcd/log\n")
    machines = [plain, from_windows, elsewhere]
    plain.wait_for("etcdctl put key value")
    ids = list(map(member_id, machines))

    step("an installation beside etcd")
    for machine in machines:
        process = machine.show("etcd", "MainPID")
        assert "run quorate-take-over" in machine.sh(INSTALL)
        assert "can take over" in machine.sh("quorate-take-over --check")
        assert machine.show("etcd", "MainPID") == process and machine.program() == "/usr/bin/etcd"

    step("a take-over, one machine at a time")
    with ThreadPoolExecutor() as pool:
        first = pool.submit(plain.sh, "quorate-take-over")
        plain.wait_for("journalctl --unit=etcd | grep 'cannot run beside Quorate'")
        elsewhere.wait_for("etcdctl put during value")
        assert not first.done(), "it has no majority"
        from_windows.sh("quorate-take-over")
        assert first.result().endswith("This member runs Quorate.\n")
    names = " ".join(elsewhere.sh("quorate-take-over").split())
    assert "service etcd.service settings /etc/default/etcd data /home/etcd/my data" in names
    for machine in machines:
        assert status(machine)["dbSizeQuota"] == QUOTA and machine.program() == "/usr/bin/quorate"
        machine.sh("etcdctl get during | grep value")
        machine.refuses(r"printf '\nput a b\nput c d\n\n\n' | etcdctl txn", "too many operations")
        assert machine.sh("cut -d ' ' -f 19 /proc/$(pidof etcd)/stat") == "3\n"
        assert machine.sh("stat --format=%U /proc/$(pidof etcd)") == "etcd\n"
        assert machine.sh("stat --format=%a:%U /etc/default/etcd") == "600:root\n"

    step("a reboot")
    from_windows.reboot()
    assert list(map(member_id, machines)) == ids and from_windows.program() == "/usr/bin/quorate"

    step("a repair")
    plain.sh("systemctl stop etcd; rm -r /var/lib/etcd/default/*; systemctl start etcd")
    assert member_id(plain) != ids[0] and not status(plain).get("isLearner")

    step("an upgrade")
    for machine in machines:
        machine.upgrade()
        assert status(machine)["dbSizeQuota"] == QUOTA and machine.program() == "/usr/bin/quorate"
        assert machine.sh(f"cat /proc/{machine.show('etcd', 'MainPID')}/comm") == "etcd\n"
    plain.sh("etcdctl compare")

    step("the audit log")
    file = "/var/log/quorate/audit.log"
    plain.sh(blocks("service")["audit-directory"])
    for output, reader in [(file, f"cat {file}"), ("systemd/journal", "journalctl --output=cat _TRANSPORT=journal")]:
        plain.sh(f"echo ETCD_AUDIT_LOG={output} >>/etc/default/etcd; systemctl restart etcd; etcdctl put audited value")
        plain.wait_for(f"{reader} | grep 'Put.*audited'")
