"""The Debian package on single machines: setups of etcd, machines of release 0.11.0, installers."""

import shutil

from clusters import REFERENCE, run
from debian import INSTALL, UNITS, UPGRADE, Debian
from machines import ROOT, package
from manual import blocks

RELEASE_0_11 = "ef20175d"
CHECK = "quorate-take-over --check"
UNDO = "quorate-take-over --undo"
QUORATE = "/usr/bin/quorate"
SERVES = "etcdctl get key | grep value"
STAYS_DOWN = "systemctl show --value --property=ActiveState quorate | grep -Ex 'inactive|failed'"
DROP_IN = f"{UNITS}/etcd.service.d/override.conf"
OWN_DROP_IN = f"{UNITS}/quorate.service.d/override.conf"
VENDOR_UNIT = "/usr/lib/systemd/system/etcd.service"
# What a take-over may change, except for the mode of the settings.
TRACES = """(find /etc /usr/bin /usr/local/bin -type f -printf '%p %s\\n' -o -type l -printf '%p %l\\n' | sort
    ls /var/lib; dpkg-divert --list; dpkg-query --show)"""
UNCHANGED = f"{TRACES} | diff /before -"
AUTO_TLS = """ETCD_NAME=one
ETCD_PEER_AUTO_TLS=true
ETCD_LISTEN_PEER_URLS=https://127.0.0.1:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:2380
ETCD_INITIAL_CLUSTER=one=https://127.0.0.1:2380
"""
HARDENED = """[Service]
ProtectSystem=strict
ReadWritePaths=/var/lib/etcd /var/log
InaccessiblePaths=/srv
PrivateTmp=yes
SupplementaryGroups=adm
Restart=always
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
SHELL_UNIT = """[Service]
User=nobody
WorkingDirectory=/srv/etcd
EnvironmentFile=/etc/etcd.env
ExecStart=/bin/sh -c '. /etc/etcd.env; GOMAXPROCS=$$(nproc) exec /usr/local/bin/etcd --config-file etcd.yml'
[Install]
WantedBy=multi-user.target
"""


def with_etcd(number, settings="", drop_in=""):
    machine = Debian(number)
    machine.write("/etc/default/etcd", settings)
    machine.write(DROP_IN, drop_in)
    machine.boot()
    machine.sh("systemctl start etcd; etcdctl put key value")
    return machine


def taken_over(number, settings=""):
    machine = with_etcd(number, settings)
    machine.sh(f"{INSTALL}; quorate-take-over; {SERVES}")
    return machine


def without_etcd(number):
    machine = Debian(number)
    machine.boot()
    machine.sh("systemctl start etcd; dpkg --purge etcd-server etcd-client; ! getent passwd etcd")
    return machine


def build_0_11(machine):
    """Builds /former.deb with the scripts and the files of release 0.11.0, around the present binary."""
    machine.sh("""dpkg-deb --raw-extract /quorate.deb /former; cd /former; rm DEBIAN/preinst
        for name in etcd etcdctl etcdutl; do ln -s quorate usr/bin/$name; done""")
    places = {f"deb/{name}": f"DEBIAN/{name}" for name in ["control", "postinst", "prerm", "postrm"]}
    places["deb/former-etcd"] = "usr/lib/quorate/former-etcd"
    places["deb/quorate-take-over"] = "usr/sbin/quorate-take-over"
    places["quorate.service"] = "usr/lib/systemd/system/quorate.service"
    places["quorate.default"] = "etc/default/quorate"
    for source, place in places.items():
        text = run("git", "-c", "safe.directory=*", "-C", ROOT, "show", f"{RELEASE_0_11}:packaging/{source}")
        machine.write(f"/former/{place}", text.replace("@VERSION@", "0.11.0").replace("@ARCHITECTURE@", "amd64"))
    machine.sh("dpkg-deb -Znone --build /former")


def moved_by_0_11(number, settings="", drop_in=""):
    """Returns a machine whose member release 0.11.0 has moved to quorate.service, after its upgrade."""
    machine = with_etcd(number, settings, drop_in)
    build_0_11(machine)
    machine.sh("cp /usr/bin/etcd /opt/etcd; apt-get install --yes /former.deb; quorate-take-over")
    machine.upgrade("quorate")
    machine.sh(SERVES)
    return machine


def follow(machine, suite, block, first_line):
    machine.sh(first_line + "\n" + blocks(suite)[block].partition("\n")[2])


def nice_values(machine, unit):
    threads = f"/proc/{machine.show(unit, 'MainPID')}/task/*/stat"
    return set(machine.sh(f"sed 's/.*) //' {threads} | cut -d ' ' -f 17").split())


def add_unit(machine, name, dependency):
    other = dependency.partition("=")[2]
    machine.write(f"{UNITS}/{name}.service", f"""[Unit]\n{dependency}\nAfter={other}
        [Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n""")
    machine.sh(f"systemctl daemon-reload; systemctl start {name}")


def check_restart_after_status_1(machine, unit, directory):
    """A member whose disk stalls exits with the status of one that cannot open its data."""
    machine.sh(f"chmod 0 {directory}; systemctl restart {unit} || true")
    machine.wait_for(f"journalctl --unit={unit} | grep 'Main process exited.*status=1/'")
    machine.sh(f"chmod 700 {directory}")
    machine.wait_for(SERVES)


def test_refusals_change_nothing():
    machine = with_etcd(11)
    machine.sh(INSTALL)
    machine.sh(f"{TRACES} >/before")
    machine.refuses("systemctl start quorate", "is masked")
    machine.refuses(UNDO, "no unit was taken over")
    machine.refuses("quorate-take-over etcd3", "etcd3.service does not run")
    machine.refuses("quorate-take-over systemd-journald", "not a member from a file named etcd")
    machine.refuses("quorate-take-over etcd --check >&2", "usage:")

    machine.sh("systemd-run --unit=proxy etcd grpc-proxy start --endpoints=127.0.0.1:2379 --data-dir=/tmp/proxy")
    machine.wait_for("pidof etcd | grep ' '")
    machine.refuses("quorate-take-over", "also runs /usr/bin/etcd")
    machine.refuses("quorate-take-over proxy", "not a member from a file named etcd")
    machine.sh("systemctl stop proxy; systemctl unmask quorate; systemctl enable quorate")
    machine.refuses("quorate-take-over", "quorate is enabled")
    machine.sh("systemctl disable quorate; systemctl mask quorate; sleep 2")

    for path in ["/etc/default/etcd", DROP_IN]:
        with machine.added(path, "# edited"):
            machine.refuses("quorate-take-over", path)
    machine.refuses("quorate-take-over", "changed after etcd's start")
    with machine.added("/etc/default/etcd", "ETCD_ENABLE_V2=true"):
        machine.sh(f"systemctl restart etcd; {CHECK}; ETCDCTL_API=2 etcdctl set old value")
        machine.refuses("quorate-take-over", "v2 API")
    assert machine.program() == "/usr/bin/etcd"
    machine.sh("cp /usr/bin/etcd /; install /etcd /usr/bin")
    machine.refuses("quorate-take-over", "was replaced after etcd's start")
    machine.sh(UNCHANGED)
    assert machine.sh("stat --format=%a /etc/default/etcd") == "644\n"


def test_a_hardened_etcd():
    machine = with_etcd(12, AUTO_TLS, HARDENED)
    machine.sh(f"{INSTALL}; install --directory --owner=etcd /srv/logs /etc/logs; install -d -m 770 -g adm /var/log/adm")
    # etcd ignores these variables. Only the unit's user and mounts keep Quorate from the files.
    for directory, reason in [("/srv/logs", "ermission denied"), ("/etc/logs", "ead-only file system")]:
        with machine.added("/etc/default/etcd", f"ETCD_AUDIT_LOG={directory}/audit.log"):
            machine.sh("systemctl restart etcd")
            machine.refuses(CHECK, reason)
    machine.write("/etc/default/etcd", f"{AUTO_TLS}ETCD_UNKNOWN=1\nETCD_AUDIT_LOG=/var/log/adm/audit.log\n")
    machine.sh(f"""systemctl restart etcd; rm /root/starts
        quorate-take-over; {SERVES}; etcdctl defrag; etcdctl snapshot save /root/snapshot""")
    assert machine.sh("cat /root/starts") == "started\n"
    assert machine.show("etcd", "Restart") == "always"
    assert len(nice_values(machine, "etcd")) == 1, "the filter forbids setpriority"


def test_debians_packages_after_a_take_over():
    machine = with_etcd(13)
    add_unit(machine, "patroni", "Requires=etcd.service")
    machine.sh(INSTALL)
    machine.sh(blocks("service")["take-over"])
    machine.wait_for(f"systemctl is-active patroni; {SERVES}")
    machine.offer_etcd_server()
    for command in ["dpkg --install /etcd-server.deb", "apt-get upgrade --yes", "apt-get install --yes --reinstall etcd-server"]:
        machine.sh(f"{command}; systemctl restart etcd; {SERVES}")
        assert machine.program() == QUORATE
    assert machine.sh("dpkg-query --show etcd-server").split() == ["etcd-server", "99"]
    assert machine.sh("stat --format=%a /etc/default/etcd") == "600\n"

    build_0_11(machine)
    process = machine.show("etcd", "MainPID")
    for command in ["apt-get purge --yes etcd-server", "apt-get purge --yes 'etcd-*'", "apt-get remove --yes quorate",
                    "dpkg --purge etcd-server", "dpkg --remove quorate", "dpkg --install /former.deb"]:
        machine.refuses(f"{command} >&2", "quorate-keeps-etcd-server")
    machine.refuses("dpkg --purge quorate-keeps-etcd-server", "protected")
    machine.sh(f"apt-get purge --yes etcd-client; apt-get autopurge --yes; quorate-take-over; {SERVES}")
    assert machine.show("etcd", "MainPID") == process

    # This drop-in overrides ours.
    machine.write(DROP_IN, "[Service]\nRestart=on-abnormal\n")
    machine.sh("systemctl daemon-reload")
    check_restart_after_status_1(machine, "etcd", "/var/lib/etcd/default")


def test_etcds_restore_runbook():
    machine = taken_over(14)
    data = "/var/lib/etcd/default"
    machine.sh(f"""etcdctl snapshot save /snapshot; etcdctl put key wrong; systemctl stop etcd
        rm -r {data}; etcdutl snapshot restore /snapshot --data-dir {data}; chown -R etcd: {data}
        systemctl start etcd; {SERVES}""")


def test_a_take_over_and_its_reversal_fail_at_each_step():
    machine = with_etcd(15)
    machine.sh(INSTALL)
    machine.sh(f"{TRACES} >/before")

    def fail(command, program, arguments):
        machine.sh("rm -rf /failing")
        machine.write(f"/failing/{program}", f"""#!/bin/sh\ncase "$*" in {arguments}) exit 1; esac; exec /usr/bin/{program} "$@"\n""")
        return machine.attempt(f"chmod +x /failing/*; PATH=/failing:$PATH {command}")

    def take_over(steps):
        for program, arguments in steps:
            done = fail("quorate-take-over", program, arguments)
            assert done.returncode == 1 and done.stderr.count("run it again") == 1, done
            machine.sh(SERVES)

    steps = [("mv", "*"), ("dpkg", "--install*"), ("mkdir", "*"), ("chmod", "*"), ("dpkg-divert", "*--add*/etcd"), ("ln", "--symbolic*/etcd")]
    take_over(steps)
    machine.sh(f"systemctl stop etcd; {UNDO}; systemctl start etcd; {SERVES}")
    machine.sh(UNCHANGED)

    take_over([*steps[-1:], ("systemctl", "daemon-reload"), ("systemctl", "restart*")])
    machine.sh(f"quorate-take-over; {SERVES}")
    assert machine.program() == QUORATE and machine.show("etcd", "Restart") == "on-failure"
    # An installer puts etcd back, which panics on the data.
    machine.sh("install /usr/bin/etcd.etcd /usr/bin/etcd; systemctl stop etcd")
    machine.sh(f"quorate-take-over; {SERVES}; systemctl stop etcd; quorate utl convert --data-dir /var/lib/etcd/default --to etcd")
    for program, arguments in [("mv", "*"), ("dpkg-divert", "*--remove*/etcdctl"), ("dpkg", "--purge*"), ("systemctl", "daemon-reload")]:
        assert fail(UNDO, program, arguments).returncode == 1
    machine.sh(UNDO)
    machine.sh(UNCHANGED)


def test_back_to_etcd_and_a_second_take_over():
    machine = with_etcd(16, AUTO_TLS)
    for name in ["etcd", "etcdutl"]:
        shutil.copy(REFERENCE / name, machine.root)
    machine.sh(INSTALL)
    for number in range(2):
        machine.sh(f"quorate-take-over; etcdctl put round{number} value")
        # dpkg remembers the wish, which must not come true after --undo.
        machine.refuses("dpkg --purge etcd-server", "quorate-keeps-etcd-server")
        machine.refuses(UNDO, "systemctl stop etcd.service")
        machine.refuses(f"systemctl stop etcd; {UNDO}", "Convert it first")
        machine.sh(blocks("service")["undo"] + blocks("service")["install-etcd"])
        machine.sh(f"cmp /etcd /proc/$(pidof etcd)/exe; {SERVES}; etcdctl get round{number} | grep value")
    machine.sh(f"apt-get purge --yes quorate; dpkg --install /etcd-server.deb; systemctl restart etcd; {SERVES}")
    machine.sh("cmp /etcd /proc/$(pidof etcd)/exe")
    assert "quorate" not in machine.sh(TRACES + "; cat /etc/passwd /etc/group; systemctl cat etcd")


def test_etcd_3_5_under_a_unit_with_a_shell():
    machine = without_etcd(17)
    shutil.copy(REFERENCE / "etcd-3.5", machine.path("/usr/local/bin/etcd"))
    shutil.copy(REFERENCE / "etcdctl", machine.path("/usr/local/bin"))
    machine.write("/etc/etcd.env", "GOGC=50\n")
    machine.write("/srv/etcd/etcd.yml", "data-dir: data\nenable-v2: true\n")
    machine.write(f"{UNITS}/etcd3.service", SHELL_UNIT)
    machine.sh(f"chown -R nobody /srv/etcd; systemctl enable --now etcd3; {INSTALL}")
    machine.wait_for("etcdctl put key value")
    v2 = """exec 3<>/dev/tcp/127.0.0.1/2379; printf '%s /v2/keys/old?value=1 HTTP/1.0\\r\\n\\r\\n' {} >&3; grep action <&3"""
    machine.sh(v2.format("PUT"))
    machine.refuses("quorate-take-over etcd3", "v2 API")
    machine.sh("systemctl stop etcd3; rm -r /srv/etcd/data; systemctl start etcd3")
    machine.wait_for("etcdctl put key value")

    output = " ".join(machine.sh("quorate-take-over etcd3 2>&1").split())
    assert "/etc/etcd.env keeps its mode" in output
    assert "service etcd3.service settings /srv/etcd/etcd.yml data /srv/etcd/data" in output
    assert machine.sh("stat --format=%a /srv/etcd/etcd.yml /etc/etcd.env").split() == ["600", "644"]
    machine.wait_for(SERVES)
    machine.refuses("quorate-take-over etcd", "etcd3.service was taken over")
    machine.refuses("apt-get remove --yes quorate >&2", "etcd3.service runs this package's program")
    machine.upgrade("etcd3")
    machine.reboot()
    machine.wait_for(f"{SERVES}; journalctl --unit=etcd3 | grep '\"auto-repair\":\"full\"'")
    assert machine.program("etcd3") == QUORATE
    check_restart_after_status_1(machine, "etcd3", "/srv/etcd/data")


def test_replacing_the_program_without_the_package():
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
    directories = "--data-dir /srv/etcd --wal-dir /srv/etcd/wal"
    runs = f"systemctl is-active patroni; {SERVES}"
    for _ in range(2):
        follow(machine, "operations", "replace-program", "cd /usr/bin; UNIT=etcd3 PROGRAM=/opt/etcd")
        machine.wait_for(runs)
    assert "format of quorate; in use" in machine.sh("quorate utl check --data-dir /srv/etcd")
    check_restart_after_status_1(machine, "etcd3", "/srv/etcd")

    machine.sh(f"""etcdctl snapshot save /snapshot; etcdctl put key wrong; systemctl stop etcd3
        rm -r /srv/etcd; etcdutl snapshot restore /snapshot {directories}; chown -R nobody /srv/etcd""")
    machine.reboot()
    machine.wait_for(runs)
    machine.sh(f"""systemctl stop etcd3; quorate utl convert {directories} --to etcd
        install /opt/etcd.before /opt/etcd; systemctl start etcd3; {SERVES}""")
    assert "format of etcd; in use" in machine.sh("quorate utl check --data-dir /srv/etcd")


def test_packages_on_a_moved_machine():
    machine = moved_by_0_11(18, drop_in="[Service]\nIPAddressDeny=192.0.2.1\n")
    machine.refuses("quorate-take-over", "quorate is enabled")
    machine.reboot()
    machine.wait_for(SERVES)
    machine.offer_etcd_server()
    machine.sh(f"apt-get install --yes etcd-server etcd-client; dpkg --purge etcd-server; systemctl restart etcd; {SERVES}")
    assert machine.program() == QUORATE and machine.show("quorate", "IPAddressDeny") == "192.0.2.1/32"
    machine.sh(f"apt-get remove --yes quorate; {INSTALL}; apt-get install --yes etcd-server; systemctl enable --now etcd; {SERVES}")

    # dpkg ignores the pin.
    serves = "quorate ctl get key | grep value"
    machine.sh(f"dpkg --install /etcd-server.deb; {serves}")
    machine.reboot()
    machine.wait_for(f"{serves}; systemctl is-failed etcd")
    machine.upgrade("quorate")
    machine.sh(f"{serves}; dpkg --purge etcd-server; {serves}")
    machine.upgrade("quorate")
    machine.sh(f"{SERVES}; systemctl restart etcd; {SERVES}")
    machine.sh("dpkg --purge quorate; test ! -L /lib/systemd/system/etcd.service; ! systemctl is-active quorate")
    assert machine.sh("stat --format=%u /var/lib/quorate/member") == machine.sh("id --user quorate")


def test_back_to_etcd_from_a_moved_machine():
    machine = moved_by_0_11(19, AUTO_TLS)
    shutil.copy(REFERENCE / "etcd", machine.path("/opt/etcd"))
    machine.sh(f"""dpkg -x /etcd-server.deb /debian; rm {VENDOR_UNIT}
        sed s,/usr/bin/etcd,/opt/etcd, /debian/lib/systemd/system/etcd.service >{VENDOR_UNIT}""")
    machine.sh(blocks("operations")["back"])
    machine.sh(f"{SERVES}; ! systemctl is-active quorate")
    machine.sh(f"quorate-take-over; {SERVES}; systemctl stop etcd; quorate utl convert --data-dir /var/lib/etcd/default --to etcd; {UNDO}")
    machine.sh(f"dpkg --purge quorate; systemctl restart etcd; test -f {DROP_IN}; test ! -L {OWN_DROP_IN}")
    assert "quorate" not in machine.sh("cat /etc/passwd /etc/group")


def test_a_unit_that_a_playbook_writes_on_a_moved_machine():
    machine = moved_by_0_11(26)
    # As root, etcd can write to any directory.
    machine.write("/etcd.service", """[Install]\nWantedBy=multi-user.target
        [Service]\nType=notify\nExecStart=/opt/etcd --data-dir /srv/etcd\n""")
    machine.sh("systemctl stop etcd")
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


def test_etcds_playbooks_on_a_moved_machine():
    machine = moved_by_0_11(20, drop_in="[Service]\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=100000000\n")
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


def test_a_restore_on_a_moved_machine_whose_data_has_stayed():
    machine = with_etcd(21)
    build_0_11(machine)
    machine.sh(f"""etcdctl snapshot save /snapshot; systemctl stop etcd; mv /var/lib/etcd/default /srv/old
        echo ETCD_DATA_DIR=/srv/old >>/etc/default/etcd; apt-get install --yes /former.deb; quorate-take-over
        systemctl disable --now quorate; {UPGRADE}; rm -r /srv/old
        etcdutl snapshot restore /snapshot --data-dir /srv/new; chown -R etcd: /srv/new
        echo ETCD_DATA_DIR=/srv/new >>/etc/default/quorate; systemctl start etcd; {SERVES}""")
    machine.sh("mount --bind /srv/new /var/lib/etcd; systemctl restart etcd")
    machine.wait_for("journalctl --unit=quorate | grep '/srv/new is in /var/lib/etcd'")


def test_an_upgrade_before_the_take_over():
    machine = with_etcd(22)
    build_0_11(machine)
    machine.sh("sed -i 's/^Version:.*/Version: 0.10.0/' /former/DEBIAN/control; dpkg-deb -Znone --build /former /older.deb")
    machine.sh("apt-get install --yes /older.deb")
    machine.refuses(UPGRADE, "Install release 0.11.0 first")
    assert machine.sh("dpkg-query --show --showformat='${Version} ${Status}' quorate") == "0.10.0 install ok installed"

    machine.sh(f"dpkg --install /former.deb; {UPGRADE}")
    machine.refuses("quorate-take-over", "etcd.service does not run")
    machine.offer_etcd_server()
    machine.sh(f"apt-get install --yes --option=Dpkg::Options::=--force-confold etcd-server; {SERVES}")
    assert machine.program() == "/usr/bin/etcd"
    machine.sh(f"quorate-take-over; {SERVES}")
    assert machine.program() == QUORATE


def test_an_upgrade_and_apt_leave_a_fresh_member_running():
    machine = without_etcd(23)
    machine.write(OWN_DROP_IN, "[Service]\nUser=etcd\n")
    machine.sh(f"{INSTALL}; chown etcd: /var/lib/quorate; systemctl enable --now quorate; etcdctl put key value")
    mode = "stat --format=%a /etc/default/quorate"
    assert machine.sh(mode) == "600\n"
    machine.sh("chmod 644 /etc/default/quorate")
    machine.upgrade("quorate")
    assert machine.sh(mode) == "600\n"
    machine.offer_etcd_server()
    machine.sh(f"apt-get install --yes etcd-server; {SERVES}; test ! -e {VENDOR_UNIT}")

    # dpkg ignores the pin.
    machine.sh("dpkg --install /etcd-server.deb")
    machine.reboot()
    machine.wait_for(f"{SERVES}; systemctl is-failed etcd")


def test_a_masked_service_is_not_enabled_after_a_purge():
    machine = without_etcd(24)
    machine.sh(f"{INSTALL}; systemctl enable quorate; systemctl mask quorate; {UPGRADE}; dpkg --purge quorate; {INSTALL}")
    assert machine.show("quorate", "UnitFileState") == "disabled"


def test_the_audit_log():
    machine = without_etcd(27)
    machine.write("/etc/systemd/journald.conf", "[Journal]\nRateLimitBurst=2\n")
    machine.sh(f"""{INSTALL}; echo ETCD_AUDIT_LOG=systemd/journal >>/etc/default/quorate
        systemctl restart systemd-journald; systemctl start quorate
        for number in $(seq 30); do etcdctl put key value; done""")
    machine.wait_for("""test "$(journalctl --output=cat | grep -c '"method":"Put"')" = 30""")
    assert len(nice_values(machine, "quorate")) == 2, "the unit's own filter allows setpriority"

    log = "/var/log/quorate/audit.log"
    machine.sh(f"""echo ETCD_AUDIT_LOG={log} >>/etc/default/quorate; systemctl restart quorate
        chgrp -R adm /var/log/quorate; chmod g+s /var/log/quorate; chmod g+r /var/log/quorate/*
        systemctl stop quorate; truncate --size=101M {log}; systemctl start quorate
        etcdctl put rotated value""")
    machine.wait_for(f"ls /var/log/quorate/audit-*; grep rotated {log}")
    machine.sh(f"setpriv --reuid=nobody --regid=adm --clear-groups grep rotated {log}")


def test_installers():
    machine = without_etcd(28)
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
