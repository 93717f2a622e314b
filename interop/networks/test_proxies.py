"""`gateway start` and `grpc-proxy start`: how they find members, lose them, and work beside etcd."""

import collections
import json
import os
import socket
import socketserver
import ssl
import subprocess
import time
import urllib.error
import urllib.request

from authority import issue
from clusters import ETCD, OURS, REFERENCE, WORK, Cluster, eventually, ours_only, run
from hosts import BRIDGE, IPV4, SILENT, serve, silence
from members import TIMEOUT, Members
from name_server import NameServer

PORT, OTHER_PORT = 23790, 23791
READY = {"gateway": "ready to proxy client requests", "grpc-proxy": "started gRPC proxy"}


def start(kind, *flags, port=PORT, program=(OURS,)):
    log = WORK / f"{kind}-{port}.log"
    process = subprocess.Popen([*program, kind, "start", "--listen-addr", f"127.0.0.1:{port}", *flags], stderr=log.open("w"))
    eventually(f"the {kind} starts", lambda: READY[kind] in log.read_text() or process.poll() is not None)
    assert process.poll() is None, f"the {kind} has ended"
    return process


def etcdctl(port, *arguments):
    return [REFERENCE / "etcdctl", f"--endpoints=127.0.0.1:{port}", *arguments]


def answering_member(port, *flags):
    """Returns the ID of the member that answers a get, or None."""
    done = subprocess.run(etcdctl(port, *flags, "--command-timeout=2s", "get", "key", "-w", "json"), capture_output=True, check=False)
    return None if done.returncode else json.loads(done.stdout)["header"]["member_id"]


def member_ids(cluster):
    listed = json.loads(cluster.ctl("member", "list", "-w", "json"))["members"]
    return [member["ID"] for member in sorted(listed, key=lambda member: member["name"])]


def server_flags(path):
    return ["--cert-file", path / "tls.crt", "--key-file", path / "tls.key", "--trusted-ca-file", path / "ca.crt"]


def client_flags(path):
    return ["--cert", path / "tls.crt", "--key", path / "tls.key", "--cacert", path / "ca.crt"]


def fetch(url, context=None):
    """Returns the status and the text of a page. Without a response, the status is None."""
    try:
        with urllib.request.urlopen(url, context=context, timeout=TIMEOUT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return None, str(error)


def mock_endpoints(*ports):
    """Each tells its port to whoever connects."""
    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.sendall(b"%d" % self.server.server_address[1])

    for port in ports:
        serve(socketserver.TCPServer, f"{IPV4}{BRIDGE}", port, Handler)


def reached_endpoint():
    with socket.create_connection(("127.0.0.1", PORT), timeout=10) as connection:
        return int(connection.recv(16))


def test_gateway_follows_priority_and_weight():
    names = NameServer()
    names.publish("mock.test", f"{IPV4}{BRIDGE}")
    records = [(3, 1000, 3000), (2, 100, 2001), (1, 100, 1000), (2, 400, 2004)]
    names.records["_etcd-client-blue._tcp.test"] = [("SRV", f"{priority} {weight} {port} mock.test.") for priority, weight, port in records]
    mock_endpoints(2001, 2004, 3000)
    start("gateway", "--discovery-srv=test", "--discovery-srv-name=blue", "--insecure-discovery", "--retry-delay=1s")
    reached = collections.Counter(reached_endpoint() for _ in range(500))
    # 100 are expected, with a standard deviation of 9.
    assert set(reached) == {2001, 2004} and 50 < reached[2001] < 150, reached
    mock_endpoints(1000)
    eventually("only the first priority is used", lambda: all(reached_endpoint() == 1000 for _ in range(20)))


@ours_only
def test_gateway_with_silent_endpoint():
    mock_endpoints(2379)
    start("gateway", f"--endpoints={IPV4}{SILENT}:2379,{IPV4}{BRIDGE}:2379")
    started = time.monotonic()
    assert [reached_endpoint() for _ in range(6)] == [2379] * 6
    assert 2 <= (seconds := time.monotonic() - started) < 4, f"one connection should wait for 2 s, but all took {seconds} s"


def discover(kind, service, port, own_flags, flags_of_clients):
    """Secure discovery must keep m0, and drop m1, which is listed first, for `service` and `port`. Only m0's certificate has the domain."""
    cluster, names = Members(3), NameServer()
    cluster.publish(names)
    names.records["_etcd-client-ssl._tcp.test"] = [("SRV", "2 1 2479 m0.test.")]
    names.records.setdefault(f"_{service}._tcp.test", []).insert(0, ("SRV", f"1 1 {port} m1.test."))
    for member, (name, host) in enumerate(zip(cluster.names, cluster.hosts)):
        certificate = issue(name, "ca", f"DNS:{name},IP:127.0.0.1" + (",DNS:test" if member == 0 else ""))
        listen = ["--listen-client-urls=http://0.0.0.0:2379,https://0.0.0.0:2479", "--listen-peer-urls=http://0.0.0.0:2380"]
        pair = ["--cert-file", certificate / "tls.crt", "--key-file", certificate / "tls.key"]
        cluster.launch([*host.enter, OURS], *listen, *pair, member=member)
    cluster.wait()
    ids = member_ids(cluster)
    start(kind, "--discovery-srv=test", *own_flags, "--insecure-discovery", port=OTHER_PORT)
    start(kind, "--discovery-srv=test", *own_flags)

    assert eventually("a member answers", lambda: answering_member(PORT, *flags_of_clients)) == ids[0]
    cluster.stop(members=[0])
    assert eventually("insecure discovery keeps m1", lambda: answering_member(OTHER_PORT, *flags_of_clients)) == ids[1]
    assert answering_member(PORT, *flags_of_clients) is None


@ours_only
def test_gateway_drops_record_without_domain_in_certificate():
    client = issue("client", "ca", "DNS:client")
    discover("gateway", "etcd-client-ssl", 2479, ["--trusted-ca-file", client / "ca.crt"], client_flags(client))


@ours_only
def test_proxy_drops_record_without_tls():
    discover("grpc-proxy", "etcd-client", 2379, client_flags(issue("client", "ca", "DNS:client")), [])


def cut_off(mode, streams_min):
    """The proxy's member stays healthy, and no packet tells the proxy of the loss. Then it loses the others too."""
    cluster, names = Members(3), NameServer()
    cluster.publish(names)
    cluster.form()
    names.records["_etcd-client._tcp.test"] = [("SRV", f"0 0 2379 {name}.") for name in cluster.names]
    start("grpc-proxy", "--discovery-srv=test", "--insecure-discovery", f"--shared-watch-streams-min={streams_min}")
    url, events = f"http://127.0.0.1:{PORT}", WORK / "watch.log"
    subprocess.Popen(etcdctl(PORT, "watch", "key", "--rev=1"), stdout=events.open("w"))

    def put(value):
        run(*cluster.hosts[0].enter, *etcdctl(2379, "put", "key", value))

    def expect(*values):
        eventually(f"the watcher has {values}", lambda: tuple(events.read_text().split()[2::3]) == values, 15)

    def cut(host):
        silence([], host.addresses[0])
        silence(host.enter, f"{IPV4}{BRIDGE}")

    put("a")
    expect("a")
    assert f'quorate_proxy_watch_streams{{mode="{mode}"}} 1\n' in fetch(f"{url}/proxy/metrics")[1]
    hosts = dict(zip(member_ids(cluster), cluster.hosts))
    first = answering_member(PORT)
    cut(hosts[first])
    put("b")
    expect("a", "b")
    assert answering_member(PORT) not in (first, None)

    for host in cluster.hosts:
        cut(host)
    put("c")
    assert fetch(f"{url}/health")[0] == 503
    run("ip", "neighbor", "delete", hosts[first].addresses[0], "dev", "lan")
    run(*hosts[first].enter, "ip", "neighbor", "delete", f"{IPV4}{BRIDGE}", "dev", "lan")
    expect("a", "b", "c")
    assert fetch(f"{url}/health")[0] == 200


@ours_only
def test_relayed_watch_when_member_is_cut_off():
    cut_off("relayed", 1000)


@ours_only
def test_shared_watch_when_member_is_cut_off():
    cut_off("shared", 0)


def openshift(server):
    """The flags of the container etcd-metrics of OpenShift's cluster-etcd-operator. Scrapers have an authority of their own."""
    address = f"{IPV4}{BRIDGE}"
    serving, peer, metrics, scraper = (
        issue(name, authority, f"IP:{address},IP:127.0.0.1", f"/CN={name}")
        for name, authority in [("serving", "etcd-ca"), ("peer", "etcd-ca"), ("metrics", "metrics-ca"), ("scraper", "metrics-ca")]
    )
    Cluster("member", 1).start(server, *server_flags(serving), "--client-cert-auth", "--listen-metrics-urls=https://0.0.0.0:9978")
    suites = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    # The container has the member's variables.
    os.environ.update(ETCD_NAME="m0", ETCD_DATA_DIR="data", ETCD_CIPHER_SUITES=suites, ETCD_TLS_MIN_VERSION="TLS1.2", ETCDCTL_ENDPOINTS=address)
    (WORK / "etcd").symlink_to(OURS)
    start("grpc-proxy", "--endpoints", f"https://{address}:9978", "--metrics-addr", "https://0.0.0.0:9979", "--advertise-client-url", "",
          *client_flags(peer), *server_flags(metrics), "--listen-cipher-suites", suites, "--tls-min-version", "TLS1.2",
          port=9977, program=[WORK / "etcd"])

    def scrape(url, client):
        context = ssl.create_default_context(cafile=metrics / "ca.crt")
        if client:
            context.load_cert_chain(client / "tls.crt", client / "tls.key")
        return fetch(url, context)

    for url in (f"https://{address}:9979", "https://127.0.0.1:9977"):
        status, text = scrape(f"{url}/metrics", scraper)
        assert status == 200 and "\netcd_server_has_leader 1\n" in text, (url, status, text[:200])
        assert scrape(f"{url}/version", scraper)[0] == 404
        for stranger in (None, peer):
            assert scrape(f"{url}/metrics", stranger)[0] is None, (url, stranger)


@ours_only
def test_openshift_before_etcd():
    openshift(ETCD)


@ours_only
def test_openshift_before_ours():
    openshift([OURS])


def test_registration_beside_proxy_of_etcd():
    cluster = Cluster("member", 1)
    cluster.start([OURS])

    def register(port, program):
        flags = [f"--advertise-client-url=127.0.0.1:{port}", "--resolver-prefix=proxies", "--resolver-ttl=3"]
        return start("grpc-proxy", f"--endpoints={cluster.clients[0]}", *flags, port=port, program=program)

    def expect(*ports):
        def listed(port):
            members = json.loads(run(*etcdctl(port, "member", "list", "-w", "json"))).get("members", [])
            return sorted((member["name"], member["clientURLs"]) for member in members)

        expected = [(socket.gethostname(), [f"127.0.0.1:{port}"]) for port in ports]
        eventually(f"{ports} list each other", lambda: all(listed(port) == expected for port in ports))

    ours, theirs = register(PORT, [OURS]), register(OTHER_PORT, ETCD)
    expect(PORT, OTHER_PORT)
    theirs.kill()
    expect(PORT)
    register(OTHER_PORT, ETCD)
    expect(PORT, OTHER_PORT)
    ours.kill()
    expect(OTHER_PORT)


@ours_only
def test_jobs_keep_their_locks_through_proxy_of_etcd() -> None:
    """That proxy holds back the responses to renewals for more than a third of the TTL."""
    cluster = Cluster("member", 1)
    cluster.start([OURS])
    start("grpc-proxy", f"--endpoints={cluster.clients[0]}", program=ETCD)
    lock = [OURS, "ctl", f"--endpoints=127.0.0.1:{PORT}", "lock"]
    jobs = {}
    for ttl in (5, 6, 10):
        command = [*lock, f"job-{ttl}", f"--ttl={ttl}", "sleep", "9"]
        jobs[ttl] = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    for ttl, job in jobs.items():
        _, errors = job.communicate()
        assert job.returncode == 0 and not errors, f"--ttl={ttl}: {errors}"
    # A job that abandons its stream loses its lock only now and then, so the streams are counted.
    with urllib.request.urlopen(f"http://127.0.0.1:{PORT}/proxy/metrics") as response:
        [streams] = [line.split()[-1] for line in response if line.startswith(b'grpc_server_started_total{grpc_method="LeaseKeepAlive"')]
    assert int(streams) == len(jobs), streams
