"""The image for users of Bitnami's, with the settings that public compose files give that image."""

import json
import os
import pathlib
import re
import tarfile

from authority import issue
from clusters import WORK, eventually, run
from services import ETCD, OPEN, QUORATE, SCRIPTS, TIMEOUT, Service, attempt

APISIX = OPEN | {
    "ETCD_ENABLE_V2": "true",
    "ETCD_ADVERTISE_CLIENT_URLS": "http://etcd:2379",
    "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
}
PASSWORD = "a secret: $x 'y' \"z\" *"
ROOT = [f"--user=root:{PASSWORD}"]
HEALTH = f"{SCRIPTS}/healthcheck.sh"
CONF = "/opt/bitnami/etcd/conf"
VALUES = {"certificates": ["generated", "server", "mutual", "named"]}


def write_with_etcd():
    service = Service(APISIX)
    service.start(ETCD)
    assert '"etcdserver":"3.5.' in service.http("/version")[1]
    service.ctl("put", "old", "value")
    # Bitnami's image keeps files of its own beside `member`.
    service.exec("sh", "-c", "cd /bitnami/etcd/data && touch member_id new_member_envs")
    return service


def check_closed(service):
    for call in ["range", "put"]:
        assert "user name is empty" in service.http(f"/v3/kv/{call}", '{"key":"b2xk"}')[1]
    anonymous = attempt("docker", "exec", service.container, "etcdctl", "get", "old")
    assert anonymous.returncode != 0 and "user name is empty" in anonymous.stdout, anonymous
    assert "a secret" not in service.log()
    service.exec(HEALTH)


def test_a_script_that_leaves_the_member_open():
    """Comes first, because it waits for a minute."""
    script = "etcd & false && etcdctl user add root:word && etcdctl auth enable; tail -f /dev/null"
    service = Service({"ETCD_ROOT_PASSWORD": PASSWORD}, command=["/bin/sh", "-c", script])
    service.refuses("has not enabled authentication within a minute")


def test_apisix():
    service = write_with_etcd()
    service.start()
    assert service.keys() == ["old"]
    assert '"value":"dmFsdWU="' in service.http("/v3/kv/range", '{"key":"b2xk"}')[1]
    assert service.http("/v2/keys/")[0] == 200
    assert service.exec("stat", "-c", "%u:%g", "/proc/1") == "1001:0"
    assert "quorate: warning" not in service.log()
    service.exec("etcdctl", "put", "new", "value")
    former = service.inspect(".Id")
    run("docker", "stop", "--time=120", service.container)
    assert service.inspect(".State.ExitCode") == "0"
    service.start()
    assert service.inspect(".Id") != former and service.keys() == ["new", "old"]

    service = Service(APISIX | {"ETCD_ROOT_PASSWORD": PASSWORD})
    service.credentials = ROOT
    for _ in range(2):
        service.start()
        check_closed(service)
        assert service.http("/v2/keys/")[0] == 401
        assert service.keys() == ["new", "old"]
        run("docker", "kill", service.container)


def test_existing_users():
    service = write_with_etcd()
    for user in [f"root:{PASSWORD}", "app:word"]:
        service.ctl("user", "add", user)
    service.ctl("auth", "enable")
    service = Service({"ETCD_ROOT_PASSWORD": PASSWORD})
    service.credentials = ROOT
    service.start()
    check_closed(service)
    assert service.ctl("user", "list").split() == ["app", "root"]
    service.exec("sh", "-c", 'echo new | etcdctl "$0" user passwd root --interactive=false', *ROOT)
    service.exec(HEALTH)


def test_password_file():
    environment = {"ETCD_ROOT_PASSWORD_FILE": "/password", "ETCD_ROOT_PASSWORD": "unused"}
    service = Service(environment, "./password:/password:ro",
                      user="4711", read_only=True, cap_drop=["ALL"])
    service.credentials = ROOT
    for encoding in ["utf-8-sig", "utf-16"]:
        (WORK / "password").write_bytes(f"{PASSWORD}\r\n".encode(encoding))
        service.start()
        check_closed(service)


def cluster(environment):
    names = ["etcd1", "etcd2", "etcd3"]
    members = []
    for name in names:
        own = {
            "ETCD_NAME": name,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380",
            "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
            "ETCD_ADVERTISE_CLIENT_URLS": f"http://{name}:2379",
            "ETCD_INITIAL_CLUSTER": ",".join(f"{each}=http://{each}:2380" for each in names),
            "ETCD_INITIAL_CLUSTER_STATE": "new",
        }
        members.append(Service(environment | own, "./snapshots:/init-snapshot:ro", name=name))
    return members


def test_cluster_moves():
    members = cluster(OPEN)
    for member in members:
        member.launch(ETCD)
    for member in members:
        member.wait_until_serving()
    for member in members:
        member.ctl("put", member.name, "value")
        member.start()
    for member in members:
        assert member.keys() == ["etcd1", "etcd2", "etcd3"]
        member.exec(HEALTH)
    run("docker", "kill", members[1].container, members[2].container)
    alone = attempt("docker", "exec", members[0].container, HEALTH)
    assert alone.returncode == 1 and "unhealthy" in alone.stdout, alone


def test_snapshot():
    snapshot = WORK / "snapshots/saved.db"
    snapshot.parent.mkdir()
    write_with_etcd().ctl("snapshot", "save", str(snapshot))
    snapshot.chmod(0o644)
    restore = {"ETCD_START_FROM_SNAPSHOT": "yes", "ETCD_INIT_SNAPSHOT_FILENAME": snapshot.name}
    single = Service(OPEN | restore | {"ETCD_NAME": "one", "ETCD_INIT_SNAPSHOTS_DIR": "/in"},
                     "./snapshots:/in:ro", name="single")
    whole = snapshot.read_bytes()
    snapshot.write_bytes(whole[:-100])
    single.refuses("snapshot")
    snapshot.write_bytes(whole)
    single.start()
    single.ctl("put", "new", "value")
    single.start()
    assert single.keys() == ["new", "old"]

    own = Service(restore, "./snapshots:/init-snapshot:ro", name="own", command="etcd --name own")
    own.start()
    assert own.keys() == ["old"]

    members = cluster(restore | {"ETCD_ROOT_PASSWORD": PASSWORD})
    for member in members:
        member.credentials = ROOT
        member.launch()
    for member in members:
        member.wait_until_serving()
        assert member.keys() == ["old"]
        check_closed(member)


def test_commands():
    write_with_etcd()
    urls = "--listen-client-urls http://0.0.0.0:2379 -advertise-client-urls=http://etcd:2379"
    as_root = f"""{SCRIPTS}/setup.sh
        chown -R etcd:etcd /bitnami/etcd
        exec {SCRIPTS}/entrypoint.sh {SCRIPTS}/run.sh"""
    for keys in [
        {"command": "etcd"},
        {"command": f"/opt/bitnami/etcd/bin/etcd --data-dir /bitnami/etcd/data {urls}"},
        {"command": f"--enable-v2=true {urls}"},
        {"command": ["/bin/sh", "-c", f"etcd {urls} & wait"], "stop_signal": "SIGKILL"},
        {"command": ["sh", "-c", f"etcdutl defrag --data-dir /bitnami/etcd/data && exec etcd \\\n {urls}"]},
        {"entrypoint": f"{SCRIPTS}/run.sh"},
        {"command": ["bash", "-ec", as_root], "user": "root"},
    ]:
        service = Service(OPEN, **keys)
        service.start()
        assert service.keys() == ["old"], keys
    client = ["docker", "run", "--rm", f"--network=container:{service.container}", QUORATE]
    assert attempt(*client, "etcdctl", "get", "old").stdout == "old\nvalue\n"
    assert attempt(*client, "etcd", "--version").stdout.startswith("etcd Version")

    service = Service({"ETCD_ROOT_PASSWORD": PASSWORD}, command="etcd", name="closed")
    service.credentials = ROOT
    service.start()
    check_closed(service)


def test_script_enables_authentication():
    check_script_adds_users("etcd", "${ETCD_ROOT_USER}")


def test_script_with_run_sh_enables_authentication():
    check_script_adds_users(f"{SCRIPTS}/run.sh", "root")


def test_script_that_does_not_add_root():
    script = "etcd & sleep 1; etcdctl user add rooted:word; etcdctl auth enable; wait"
    service = Service({"ETCD_ROOT_PASSWORD": PASSWORD}, command=["/bin/sh", "-c", script])
    service.credentials = ROOT
    service.start()
    check_closed(service)


def check_script_adds_users(server, root):
    script = f"""{server} &
        until etcdctl endpoint health; do sleep 1; done
        etcdctl user add app:word
        etcdctl user add {root} --new-user-password="$ETCD_ROOT_PASSWORD"
        etcdctl auth enable
        wait"""
    # Docker creates the directory, which only root can write then.
    environment = {"ETCD_ROOT_PASSWORD": PASSWORD, "ETCD_ROOT_USER": "root", "ETCD_DATA_DIR": "/etcd-data"}
    service = Service(environment, "./new:/etcd-data", command=["/bin/sh", "-c", script])
    service.credentials = ROOT
    service.start()
    eventually("the script ends", lambda: "Authentication Enabled" in service.log(), TIMEOUT)
    assert service.ctl("user", "list").split() == ["app", "root"]
    check_closed(service)
    run("docker", "stop", "--time=120", service.container)
    assert service.inspect(".State.ExitCode") == "143"


def test_health_checks():
    checks = [
        HEALTH,
        "ETCDCTL_API=3 etcdctl endpoint health",
        "timeout 60 bash -c '</dev/tcp/etcd/2379'",
        "wget -qO- http://localhost:2379/health | grep true",
    ]
    harmless = {
        "ETCD_ON_K8S": "no", "ETCD_START_FROM_SNAPSHOT": "no", "ETCD_DISASTER_RECOVERY": "no",
        "ETCD_SNAPSHOTS_DIR": "/snapshots", "ETCD_SNAPSHOT_HISTORY_LIMIT": "1",
        "ETCD_ROOT_PASSWORD": "", "BITNAMI_DEBUG": "false", "ALLOW_NONE_AUTHENTICATION": "True",
    }
    service = Service(harmless, healthcheck={"test": " && ".join(checks), "interval": "1s"})
    service.start()
    service.wait_until_healthy()
    assert "unrecognized" not in service.log()
    service.exec("bash", "-c", "etcdctl snapshot save a.db && etcdutl snapshot status a.db")


def test_tls(certificates):
    # A common name makes the health check a user without permissions.
    folder = issue("tls", "ca", "DNS:etcd", "/CN=etcd" if certificates == "named" else "/O=test")
    (folder / "tls.key").chmod(0o644)
    server = {"ETCD_CERT_FILE": "/tls/tls.crt", "ETCD_KEY_FILE": "/tls/tls.key"}
    mutual = {
        **server,
        "ETCD_TRUSTED_CA_FILE": "/tls/ca.crt", "ETCD_CLIENT_CERT_AUTH": "true",
        "ETCD_EXTRA_AUTH_FLAGS": "--cacert=/tls/ca.crt,--dial-timeout=9s",
    }
    environment = {
        "ETCD_ROOT_PASSWORD": PASSWORD,
        "ETCD_LISTEN_CLIENT_URLS": "https://0.0.0.0:2379",
        "ETCD_ADVERTISE_CLIENT_URLS": "https://etcd:2379",
        **{"generated": {"ETCD_AUTO_TLS": "true"}, "server": server}.get(certificates, mutual),
    }
    check = {"test": ["CMD", HEALTH], "interval": "1s"}
    service = Service(environment, "./tls:/tls:ro", healthcheck=check)
    service.launch()
    service.wait_until_healthy()


def test_configuration_file():
    write_with_etcd()
    file = WORK / "file"
    file.write_text("data-dir:\nlisten-client-urls: http://127.0.0.1:2379\n")
    service = Service(OPEN, f"./file:{CONF}/etcd.conf.yml:ro")
    service.start()
    assert service.keys() == ["old"] and "etcd.conf.yml is not read" in service.log()
    (WORK / "tls.yml").write_text("client-transport-security:\n  client-cert-auth: true\n")
    Service(OPEN, f"./tls.yml:{CONF}/etcd.conf.yml:ro").refuses("asks for TLS", "ETCD_CONFIG_FILE")

    mount = f"./file:{CONF}/etcd.yaml:ro"
    service = Service({}, mount, command="etcd")
    service.start()
    assert service.keys() == ["old"] and "etcd.yaml is not read" in service.log()
    Service(OPEN, mount).refuses("would start empty", "data-dir")
    settings = {"data-dir": "/bitnami/etcd/data", "listen-client-urls": "http://0.0.0.0:2379"}
    file.write_text(json.dumps(settings))
    service = Service({"ETCD_ROOT_PASSWORD": PASSWORD}, mount)
    service.refuses("would have no effect", "initial-root-password")
    file.write_text(json.dumps(settings | {"initial-root-password": PASSWORD}), "utf-16")
    service.credentials = ROOT
    service.start()
    assert service.keys() == ["old"]
    check_closed(service)


def test_members_beside_a_configuration_file():
    (WORK / "file").write_text("data-dir: /bitnami/etcd/data\n")
    members = {"ETCD_INITIAL_CLUSTER": "a=http://a:2380,b=http://b:2380"}
    Service(OPEN | members, f"./file:{CONF}/etcd.yaml:ro").refuses("add initial-cluster to the file")


def test_data_directory():
    environment = OPEN | {"ETCD_DATA_DIR": "/etcd_data"}
    service = Service(environment)
    service.start()
    service.ctl("put", "default", "value")
    service = Service(environment, "./other:/etcd_data", user="root")
    service.start()
    assert service.keys() == ["default"] and "ETCD_DATA_DIR is ignored" in service.log()

    service = Service(environment, volumes=["./other:/etcd_data"], user="root")
    service.start()
    service.ctl("put", "other", "value")
    service.start()
    assert service.keys() == ["other"]
    Service(environment, "./other:/etcd_data", user="root").refuses("both ETCD_DATA_DIR")
    Service(OPEN, volumes=["./other:/bitnami/etcd"], user="root").refuses("would start empty")
    service = Service(OPEN, volumes=["./other:/bitnami/etcd"], user="root", command="etcd --name a")
    service.refuses("would start empty")
    Service(OPEN, volumes=["./other:/bitnami/etcd/data"]).refuses("chown")


def test_refusals():
    Service({}).refuses("ETCD_ROOT_PASSWORD", "ALLOW_NONE_AUTHENTICATION=yes")
    for name, value, remedy in [
        ("ALLOW_NONE_AUTHENTICATION", "perhaps", "yes or no"),
        ("ETCD_ON_K8S", "yes", "Quorate's chart"),
        ("ETCD_DISASTER_RECOVERY", "yes", "ETCD_BACKUP_URL"),
        ("ETCD_CLUSTER_DOMAIN", "etcd.example", "ETCD_INITIAL_CLUSTER"),
        ("ETCD_START_FROM_SNAPSHOT", "yes", "ETCD_INIT_SNAPSHOT_FILENAME"),
        ("ETCD_CFG_CLIENT_CERT_AUTH", "true", "etcd.yaml"),
        ("ETCD_INITIAL_CLUSTER_FILE", "/run/secrets/members", "put the value"),
        ("GODEBUG", "fips140=only", "no FIPS mode"),
        ("ETCD_AUTO_TLS", "perhaps", "invalid value"),
    ]:
        Service(OPEN | {name: value}).refuses(name, remedy)
    Service(OPEN | {"ETCD_ROOT_PASSWORD_FILE": "/missing"}).refuses("/missing")


def test_sources_of_the_shell():
    listed = run("docker", "run", "--rm", QUORATE, "cat", "/usr/share/doc/shell-sources")
    packages = re.findall(r"(\S+)=(?:\d+:)?(\S+)", listed)
    assert {name for name, _ in packages} == {"bash", "busybox", "glibc"}, listed
    image = pathlib.Path(os.environ["ARCHIVE"])
    with tarfile.open(image.with_stem(f"{image.stem}-sources")) as sources:
        for name, version in packages:
            description = sources.extractfile(f"sources/{name}_{version}.dsc").read().decode()
            files = re.findall(r"^ \w{64} (\d+) (\S+)$", description, re.MULTILINE)
            assert files, description
            for size, file in files:
                assert sources.getmember(f"sources/{file}").size == int(size)
