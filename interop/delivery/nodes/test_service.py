"""The Debian package on single machines: setups of etcd, restrictions of the unit, installers."""

import shutil

from clusters import REFERENCE, run
from debian import UNITS, Debian
from machines import ROOT, package
from manual import blocks

RELEASE_0_10 = "8a28f963"
CHECK = "/root/unpacked/usr/sbin/quorate-take-over --check"
INSTALL = "apt-get install --yes /quorate.deb"
SERVES = "etcdctl get key | grep value"
STAYS_DOWN = "systemctl show --value --property=ActiveState quorate | grep -Ex 'inactive|failed'"
PURGED = "purging etcd-server deletes"
DROP_IN = f"{UNITS}/etcd.service.d/override.conf"
OWN_DROP_IN = f"{UNITS}/quorate.service.d/override.conf"
VENDOR_UNIT = "/usr/lib/systemd/system/etcd.service"
AUTO_TLS = """ETCD_NAME=one
ETCD_PEER_AUTO_TLS=true
ETCD_LISTEN_PEER_URLS=https://127.0.0.1:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:2380
ETCD_INITIAL_CLUSTER=one=https://127.0.0.1:2380
"""
HARDENED = """[Service]
IPAddressDeny=192.0.2.1
RuntimeDirectory=etcd
ExecStartPost=/bin/sh -c 'echo started >>/root/starts'
SystemCallFilter=@system-service
SystemCallFilter=~@privileged @resources @aio @keyring @memlock @setuid @timer
"""
OWN_UNIT = """[Service]
Type=notify
User=etcd
WorkingDirectory=/var/lib/etcd
ExecStart=/usr/bin/etcd --config-file /etc/etcd/etcd.conf
"""


def with_etcd(number, settings="", drop_in=""):
    machine = Debian(number)
    machine.write("/etc/default/etcd", settings)
    machine.write(DROP_IN, drop_in)
    machine.boot()
    machine.sh("systemctl start etcd; etcdctl put key value")
    machine.sh("dpkg -x /quorate.deb /root/unpacked")
    return machine


def without_etcd(number):
    machine = Debian(number)
    machine.boot()
    machine.sh("systemctl start etcd; dpkg --purge etcd-server etcd-client; ! getent passwd etcd")
    return machine


def nice_values(machine):
    threads = "/proc/$(systemctl show --property=MainPID --value quorate)/task/*/stat"
    return set(machine.sh(f"sed 's/.*) //' {threads} | cut -d ' ' -f 17").split())


def check_drop_in_stays(machine):
    applies = "systemctl show --property=IPAddressDeny quorate | grep 192.0.2.1"
    machine.sh(f"systemctl disable --now quorate; systemctl start quorate; {applies}")
    machine.sh(f"systemctl enable quorate; systemctl is-active etcd; {applies}; {SERVES}")
    machine.write("/editor", """#!/bin/sh\nsed -i '3a [Service]\\nLimitCORE=7' "$1"\n""")
    machine.sh(f"""chmod +x /editor; SYSTEMD_EDITOR=/editor script -qec 'systemctl edit quorate'
        systemctl show --property=LimitCORE quorate | grep -x LimitCORE=7; {applies}""")


def test_a_hardened_etcd_with_a_disk():
    machine = with_etcd(11, AUTO_TLS, HARDENED)
    machine.sh("""systemctl stop etcd; mv /var/lib/etcd /disk; mkdir /var/lib/etcd /data
        mv /disk/default/member/wal /home; ln -s /home/wal /disk/default/member
        mount --bind /disk /var/lib/etcd; systemctl start etcd""")
    machine.refuses(CHECK, "a disk of its own")
    machine.sh("mount --bind /disk /data; echo ETCD_DATA_DIR=/data/default >>/etc/default/etcd")
    machine.refuses(CHECK, PURGED)
    machine.sh("systemctl restart etcd; umount /var/lib/etcd")
    machine.write("/etc/fstab", "/disk /var/lib/etcd none bind,noauto\n")
    machine.refuses(CHECK, "may mount the data again")
    machine.write("/etc/fstab", "")
    machine.sh("mount --bind /home/wal /var/lib/etcd")
    machine.refuses(CHECK, PURGED)
    machine.sh("""umount /var/lib/etcd; install -d -o etcd /etc/logs /srv/logs
        ln -s /srv/logs /var/lib/etcd/hop; ln -s ../var/lib/etcd/hop /srv/link""")
    for path, line, reason in [
        ("/etc/default/etcd", "ETCD_LOG_OUTPUTS=/srv/link/log", PURGED),
        ("/etc/default/etcd", "ETCD_LOG_OUTPUTS=/srv/log", "ermission denied"),
        ("/etc/default/etcd", "ETCD_LOG_OUTPUTS=/etc/logs/log", "ead-only file system"),
        (DROP_IN, "InaccessiblePaths=/data/default/fixtures", "ermission denied"),
        (DROP_IN, "ExecStartPre=/bin/ls /var/lib/etcd", "do not fit"),
    ]:
        with machine.added(path, line):
            machine.refuses(CHECK, reason)
    machine.write(OWN_DROP_IN, "[Service]\n")
    machine.refuses(CHECK, "would hide")
    machine.path(OWN_DROP_IN).unlink()
    machine.sh(f"rm /root/starts; {CHECK}; test ! -e /root/starts; test -d /run/etcd; {SERVES}")

    machine.sh(f"{INSTALL}; quorate-take-over; {SERVES}")
    assert machine.sh("cat /root/starts") == "started\n"
    machine.sh("etcdctl defrag; etcdctl snapshot save /root/snapshot")
    assert len(nice_values(machine)) == 1, "the filter forbids setpriority"
    machine.sh("systemctl stop quorate; dpkg --purge etcd-server; ! getent passwd etcd")
    check_drop_in_stays(machine)


def test_keys_of_v2():
    machine = with_etcd(12, "ETCD_ENABLE_V2=true\n")
    machine.sh(f"{CHECK}; ETCDCTL_API=2 etcdctl set old value")
    machine.refuses(CHECK, "v2 API")


def test_back_to_etcd_and_a_second_take_over():
    machine = with_etcd(16, AUTO_TLS)
    shutil.copy(REFERENCE / "etcd", machine.path("/opt/etcd"))
    machine.sh("sed s,/usr/bin/etcd,/opt/etcd, /lib/systemd/system/etcd.service >/etcd.service")
    machine.sh("cp /var/lib/etcd/default/fixtures/peer/cert.pem /")
    for install in ["rm /lib/systemd/system/etcd.service; cp /etcd.service /lib/systemd/system", f"cp /etcd.service {UNITS}"]:
        machine.sh(f"{INSTALL}; systemctl stop etcd || true")
        if machine.path(VENDOR_UNIT).exists():
            machine.refuses("quorate-take-over", "replaces Debian's unit")
            machine.path(VENDOR_UNIT).unlink()
        machine.sh(f"""quorate-take-over; {SERVES}
            cmp /cert.pem /var/lib/quorate/fixtures/peer/cert.pem
            {install}; grep /usr/bin/quorate /lib/systemd/system/quorate.service""")
        machine.sh(blocks("operations")["back"])
        machine.sh(f"{SERVES}; ! systemctl is-active quorate")
    machine.sh("dpkg --purge quorate; systemctl restart etcd; ! grep quorate /etc/{passwd,group}")
    machine.sh(f"test -f {DROP_IN}; test ! -L {OWN_DROP_IN}")


def test_an_edited_unit_of_debian():
    machine = with_etcd(21)
    machine.sh(f"""systemctl stop etcd; cp -a /var/lib/etcd/default /srv/restored
        sed -i 's,DATA_DIR=.*,DATA_DIR=/srv/restored,; s/^ExecStart=.*/& --max-txn-ops=7/' {VENDOR_UNIT}
        systemctl daemon-reload; systemctl start etcd; etcdctl put key restored""")
    machine.refuses(CHECK, "was edited")
    machine.sh(INSTALL)
    machine.refuses("quorate-take-over", "the flags '--max-txn-ops=7' ETCD_DATA_DIR=/srv/restored,")
    machine.write("/etc/default/etcd", "ETCD_DATA_DIR=/srv/restored\nDAEMON_ARGS=--max-txn-ops=7\n")
    machine.sh("quorate-take-over; etcdctl get key | grep restored")


def test_debians_member_beside_another_unit():
    machine = with_etcd(27)
    other = f"{UNITS}/other.service"
    for line in [
        "ExecStart=/opt/etcd --name real",
        "ExecStart=/bin/sh -c 'GOMAXPROCS=2 /usr/local/bin/etcd'",
        "ExecStart=/usr/bin/docker run image \\\n  /usr/local/bin/etcd",
        "ExecStart=/opt/start\n[Unit]\nConflicts=etcd2.service etcd.service",
    ]:
        machine.write(other, f"[Service]\n{line}\n")
        machine.refuses(CHECK, "may be a leftover")
    machine.sh(INSTALL)
    machine.refuses("quorate-take-over", "may be a leftover")
    machine.write(other, """[Service]\nType=oneshot\nExecStart=/usr/bin/etcdctl snapshot save /b
        ExecStart=/bin/tar -cf /c /var/lib/etcd\nExecStart=/usr/bin/etcd grpc-proxy start\n""")
    machine.sh(f"quorate-take-over; {SERVES}")


def test_the_last_run_of_etcd_3_7():
    settings = """ETCD_INITIAL_CLUSTER_TOKEN='a "b"  c'\nDAEMON_ARGS="--max-txn-ops  '7'"\n"""
    for number, edit in [(22, ""), (23, "Environment=ETCD_MAX_LEARNERS=2")]:
        machine = Debian(number)
        shutil.copy(REFERENCE / "etcd", machine.path("/usr/bin/etcd"))
        machine.write("/etc/default/etcd", settings)
        machine.write(VENDOR_UNIT, f"{machine.path(VENDOR_UNIT).read_text()}[Service]\n{edit}\n")
        machine.boot()
        machine.sh(f"systemctl start etcd; etcdctl put key value; {INSTALL}")
        if edit:
            machine.refuses("quorate-take-over", "ran with ETCD_MAX_LEARNERS=2,")
        else:
            machine.sh(f"quorate-take-over; {SERVES}")


def add_unit(machine, name, dependency):
    other = dependency.partition("=")[2]
    machine.write(f"{UNITS}/{name}.service", f"""[Unit]\n{dependency}\nAfter={other}
        [Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n""")
    machine.sh(f"systemctl daemon-reload; systemctl start {name}")


def test_a_take_over_starts_the_units_that_have_stopped_with_etcd():
    machine = with_etcd(24)
    add_unit(machine, "patroni", "Requires=etcd.service")
    add_unit(machine, "pooler", "BindsTo=patroni.service")
    add_unit(machine, "paused", "Requires=etcd.service")
    add_unit(machine, "other", "Wants=etcd.service")
    machine.sh("systemctl stop paused")
    assert machine.sh(f"{CHECK} 2>&1").splitlines()[0].startswith("warning: patroni.service")
    machine.sh(f"{INSTALL}; systemctl stop other; quorate-take-over")
    machine.wait_for("systemctl is-active pooler")
    states = machine.sh("systemctl is-active patroni paused other").split()
    assert states == ["active", "inactive", "inactive"]


def test_another_unit_keeps_its_settings_and_procedures():
    machine = without_etcd(25)
    shutil.copy(REFERENCE / "etcd", machine.path("/opt/etcd"))
    shutil.copy(package("etcd-v*-linux-amd64.tar.gz"), machine.path("/etcd.tar.gz"))
    machine.write("/etc/etcd.yml", "data-dir: /srv/etcd\nwal-dir: /srv/etcd/wal\n")
    machine.write(f"{UNITS}/etcd3.service", """[Install]\nWantedBy=multi-user.target
        [Service]\nType=notify\nUser=nobody\nExecStart=/opt/etcd --config-file /etc/etcd.yml\n""")
    machine.sh("""install --directory --mode=0700 --owner=nobody /srv/etcd
        tar -xf /etcd.tar.gz --strip-components=1 --directory=/usr/bin
        cd /usr/bin; install etcd quorate""")
    add_unit(machine, "patroni", "Requires=etcd3.service")
    machine.sh("systemctl enable etcd3 patroni; etcdctl put key value")
    commands = blocks("operations")["replace-program"].partition("\n")[2]
    replace = f"cd /usr/bin; UNIT=etcd3 PROGRAM=/opt/etcd\n{commands}"
    directories = "--data-dir /srv/etcd --wal-dir /srv/etcd/wal"
    runs = f"systemctl is-active patroni; {SERVES}"
    for _ in range(2):
        machine.sh(replace)
        machine.wait_for(runs)
    assert "format of quorate; in use" in machine.sh("quorate utl check --data-dir /srv/etcd")

    machine.sh(f"""etcdctl snapshot save /snapshot; etcdctl put key wrong; systemctl stop etcd3
        rm -r /srv/etcd; etcdutl snapshot restore /snapshot {directories}; chown -R nobody /srv/etcd""")
    machine.reboot()
    machine.wait_for(runs)
    machine.sh(f"""systemctl stop etcd3; quorate utl convert {directories} --to etcd
        install /opt/etcd.before /opt/etcd; systemctl start etcd3; {SERVES}""")
    assert "format of etcd; in use" in machine.sh("quorate utl check --data-dir /srv/etcd")


def test_a_unit_that_a_playbook_writes_after_a_take_over():
    machine = with_etcd(26)
    # As root, etcd can write to any directory.
    machine.write("/etcd.service", """[Install]\nWantedBy=multi-user.target
        [Service]\nType=notify\nExecStart=/opt/etcd --data-dir /srv/etcd\n""")
    machine.sh(f"cp /usr/bin/etcd /opt/etcd; {INSTALL}; quorate-take-over; systemctl stop etcd")
    start = "systemctl daemon-reload; systemctl enable etcd; systemctl restart etcd"
    machine.refuses(f"cp /etcd.service {UNITS}; {start}", "etcd.service")
    machine.wait_for("journalctl --unit=etcd | grep 'quorate.service has replaced it'")
    machine.reboot()
    machine.wait_for(f"{SERVES}; systemctl is-failed etcd")
    machine.sh(f"""systemctl disable --now etcd quorate; rm {UNITS}/etcd.service
        systemctl enable --now quorate; systemctl restart etcd; {SERVES}""")

    machine.refuses(f"cat /etcd.service >{VENDOR_UNIT}; {start}", "quorate.service")
    machine.wait_for("journalctl --unit=quorate | grep 'was overwritten'")
    machine.sh("dpkg --install /quorate.deb; systemctl restart etcd; test ! -e /srv/etcd")
    machine.sh(f"{SERVES}; dpkg --remove quorate; test ! -e {VENDOR_UNIT}.d")


def offer_etcd_server(machine):
    """Gives apt a repository with a newer etcd-server, which has no files."""
    control = "Package: etcd-server\nVersion: 99\nArchitecture: all\nMaintainer: -\nDescription: -\n"
    machine.write("/offer/DEBIAN/control", control)
    machine.sh("""mkdir /repository; cd /repository; dpkg-deb --build /offer offer.deb
        { cat /offer/DEBIAN/control; echo Filename: ./offer.deb; stat --format='Size: %s' offer.deb
          echo "SHA256: $(sha256sum <offer.deb | cut -c -64)"; } >Packages
        rm -f /etc/apt/sources.list.d/*
        echo 'deb [trusted=yes] file:/repository ./' >/etc/apt/sources.list; apt-get update""")


def test_etcds_playbooks_after_a_take_over():
    machine = with_etcd(17, drop_in="[Service]\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=100000000\n")
    machine.sh("cp /usr/bin/etcd /opt/etcd")
    offer_etcd_server(machine)
    machine.sh(f"{INSTALL}; quorate-take-over; apt-get install --yes etcd-server etcd-client; {SERVES}")
    former = "/var/lib/etcd/default"

    machine.sh("systemctl stop etcd")
    machine.refuses(f"timeout 20 runuser --user etcd -- /opt/etcd --data-dir {former}", "ermission denied")
    machine.sh("echo ETCD_MAX_TXN_OPS=1 >>/etc/default/etcd; systemctl start etcd")
    machine.wait_for("journalctl --unit=quorate | grep '/etc/default/etcd has changed'")

    machine.sh(f"""etcdctl snapshot save /snapshot; etcdctl put key wrong; systemctl stop etcd
        rm -r {former}; etcdutl snapshot restore /snapshot --data-dir {former}; chown -R etcd: {former}""")
    machine.refuses("systemctl start etcd", "journalctl -xeu quorate.service")
    refusal = f"journalctl --unit=quorate | grep '{former} has a member'"
    machine.wait_for(f"{refusal}; {STAYS_DOWN}")
    remedy = machine.sh(refusal).partition("run: ")[2]
    machine.sh(f"{remedy}{SERVES}")

    machine.sh(f"sed -i s/=100/=200/ {DROP_IN}; systemctl daemon-reload; systemctl restart etcd")
    assert '"dbSizeQuota":200000000' in machine.sh("etcdctl endpoint status -w json")
    machine.sh("etcdutl snapshot restore /snapshot --data-dir /srv/restored")
    for file, line in [(DROP_IN, "Environment=ETCD_DATA_DIR=/srv/restored"), ("/etc/default/etcd", "DAEMON_ARGS='--data-dir /srv/restored'")]:
        with machine.added(file, line):
            machine.refuses("systemctl daemon-reload; systemctl restart etcd", "quorate.service")
        machine.wait_for(f"journalctl --unit=quorate | grep 'remove that directory from {file}'; {STAYS_DOWN}")
    machine.sh(f"systemctl start etcd; {SERVES}; systemctl enable etcd; systemctl disable --now etcd")
    assert machine.attempt("systemctl is-active quorate").stdout == "inactive\n"
    machine.sh("systemctl enable --now etcd")
    machine.reboot()
    machine.wait_for(SERVES)

    machine.sh(f"apt-get remove --yes quorate; {INSTALL}; apt-get install --yes etcd-server; systemctl start etcd; {SERVES}")
    machine.sh("apt-get remove --yes quorate; apt-get install --yes etcd-server")
    assert machine.sh("dpkg-query --show etcd-server").split() == ["etcd-server", "99"]


def test_a_take_over_that_fails_to_move_the_data_starts_no_empty_member():
    machine = with_etcd(19)
    machine.write("/failing/mv", """#!/bin/sh\ncase "$2" in */member) exit 1; esac; exec /bin/mv "$@"\n""")
    machine.sh(f"chmod +x /failing/mv; {INSTALL}")
    assert machine.attempt("PATH=/failing:$PATH quorate-take-over").returncode == 1
    machine.refuses("systemctl daemon-reload; systemctl start etcd", "etcd.service")
    machine.sh(f"quorate-take-over; {SERVES}")


def test_an_upgrade_and_apt_leave_a_fresh_member_running():
    machine = without_etcd(18)
    machine.write(OWN_DROP_IN, "[Service]\nUser=etcd\n")
    machine.sh(f"{INSTALL}; chown etcd: /var/lib/quorate; systemctl start quorate; etcdctl put key value")
    mode = "stat --format=%a /etc/default/quorate"
    assert machine.sh(mode) == "600\n"
    machine.sh("chmod 644 /etc/default/quorate")
    machine.sh(f"dpkg --install /quorate.deb; systemctl restart quorate; {SERVES}")
    assert machine.sh(mode) == "600\n"
    offer_etcd_server(machine)
    machine.sh(f"apt-get install --yes etcd-server; {SERVES}")


def test_a_restore_beside_data_that_has_not_moved():
    machine = with_etcd(20)
    machine.sh(f"""etcdctl snapshot save /snapshot; systemctl stop etcd; mv /var/lib/etcd/default /srv/old
        echo ETCD_DATA_DIR=/srv/old >>/etc/default/etcd; {INSTALL}""")
    offer_etcd_server(machine)
    assert "Remv quorate" in machine.sh("apt-get install --simulate etcd-server"), "the way back"
    machine.sh(f"""quorate-take-over; systemctl stop etcd; rm -r /srv/old
        etcdutl snapshot restore /snapshot --data-dir /srv/new; chown -R etcd: /srv/new
        echo ETCD_DATA_DIR=/srv/new >>/etc/default/quorate; systemctl start etcd; {SERVES}""")


def test_an_upgrade_after_the_take_over_of_0_10():
    machine = with_etcd(13, drop_in="[Service]\nIPAddressDeny=192.0.2.1\n")
    machine.sh("dpkg-deb --raw-extract /quorate.deb /former")
    places = {f"deb/{name}": f"DEBIAN/{name}" for name in ["postinst", "prerm", "postrm"]}
    places["deb/quorate-take-over"] = "usr/sbin/quorate-take-over"
    places["quorate.service"] = "usr/lib/systemd/system/quorate.service"
    places["quorate.default"] = "etc/default/quorate"
    git = ["git", "-c", "safe.directory=*", "-C", ROOT]
    for source, place in places.items():
        machine.write(f"/former/{place}", run(*git, "show", f"{RELEASE_0_10}:packaging/{source}"))
    machine.sh("""mkdir /data; mount --bind /var/lib/etcd /data
        echo ETCD_DATA_DIR=/data/default >>/etc/default/etcd
        dpkg-deb -Znone --build /former; apt-get install --yes /former.deb; quorate-take-over""")
    user = machine.sh("id quorate")
    for _ in range(2):
        assert PURGED in machine.sh("dpkg --install /quorate.deb 2>&1")
        check_drop_in_stays(machine)
    machine.wait_for("journalctl --unit=quorate | grep '/data/default is in /var/lib/etcd'")
    assert machine.sh("id quorate") == user
    offer_etcd_server(machine)
    machine.sh(f"apt-get install --yes etcd-server; {SERVES}")


def test_the_audit_log():
    machine = without_etcd(14)
    machine.write("/etc/systemd/journald.conf", "[Journal]\nRateLimitBurst=2\n")
    machine.sh(f"""{INSTALL}; echo ETCD_AUDIT_LOG=systemd/journal >>/etc/default/quorate
        systemctl restart systemd-journald; systemctl start quorate
        for number in $(seq 30); do etcdctl put key value; done""")
    machine.wait_for("""test "$(journalctl --output=cat | grep -c '"method":"Put"')" = 30""")
    assert len(nice_values(machine)) == 2, "the unit's own filter allows setpriority"

    log = "/var/log/quorate/audit.log"
    machine.sh(f"""echo ETCD_AUDIT_LOG={log} >>/etc/default/quorate; systemctl restart quorate
        chgrp -R adm /var/log/quorate; chmod g+s /var/log/quorate; chmod g+r /var/log/quorate/*
        systemctl stop quorate; truncate --size=101M {log}; systemctl start quorate
        etcdctl put rotated value""")
    machine.wait_for(f"ls /var/log/quorate/audit-*; grep rotated {log}")
    machine.sh(f"setpriv --reuid=nobody --regid=adm --clear-groups grep rotated {log}")


def test_installers():
    machine = without_etcd(15)
    accounts = machine.sh("cat /etc/passwd /etc/group")
    machine.sh(f"{INSTALL}; dpkg --purge quorate; test ! -e /var/lib/etcd")
    assert machine.sh("cat /etc/passwd /etc/group") == accounts

    assert "take-over" not in machine.sh(INSTALL)
    machine.sh("install --directory --mode=0700 --owner=etcd --group=etcd /etc/etcd /data")
    machine.write("/etc/etcd/etcd.conf", "data-dir: /data\n")
    machine.write(f"{UNITS}/etcd.service", OWN_UNIT)
    machine.sh("systemctl daemon-reload; systemctl start etcd; etcdctl put key value")
    version = machine.sh("etcd --version").split()[2]
    machine.sh("systemctl stop etcd; cp /data/member/snap/db copy.db")
    machine.sh(blocks("service")["copied-database"])
    run(REFERENCE / "etcdutl", "snapshot", "status", machine.path("converted/member/snap/db"))
    machine.sh("dpkg --purge quorate")

    folder = f"etcd-v{version}-linux-amd64"
    shutil.copy(package(f"{folder}.tar.gz"), machine.path("/etcd.tar.gz"))
    assert [line[0] for line in machine.sh("tar -xvvf /etcd.tar.gz").splitlines()] == [*"d----"]
    machine.sh(f"mv {folder}/etcd* /usr/bin; systemctl start etcd; {SERVES}; etcdutl version")
