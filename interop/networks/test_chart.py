"""Members and proxies that are started from the rendered Helm chart, with the certificates and steps that the chart describes."""

import contextlib
import json
import re
import urllib.request

import grpc
import manual
from authority import issue
from clusters import WORK, eventually, ours_only, run
from hosts import IPV4, IPV6
from members import TIMEOUT
from release import CHART, Pod, Release

BLOCKS = {name: text.replace("NAMESPACE", "data") for name, text in manual.blocks("chart").items()}
TLS_FLAGS = BLOCKS["tls-flags"].split()


def secret(value, authority=None, subject="/CN=kv"):
    """Creates a secret for the names in the comment on `value`, by default with an authority of its own. Returns the value."""
    comment = re.search(rf"(?: *#.*\n)+ *{value}:", (CHART / "values.yaml").read_text())[0]
    names = re.findall(r"\S*RELEASE\S*\w", comment)
    names = ",".join(f"DNS:{name}" for name in names).replace("RELEASE", "kv").replace("NAMESPACE", "data")
    issue(value, authority or value, names, subject)
    return {"secretName": value}


def all_tls():
    return {"tls": secret("tls") | {"clientCertAuth": True}, "peerTls": secret("peerTls")}


def ctl(pod, *arguments):
    """Repeats a change of the members that comes too early, as the manual says."""
    def attempt():
        done = pod.etcdctl("--dial-timeout=20s", "--command-timeout=20s", *arguments)
        assert done.returncode == 0 or "unhealthy cluster" in done.stderr, done.stderr
        return done.stdout

    return eventually(f"etcdctl {arguments} succeeds", attempt, TIMEOUT)


def ids(pod, *flags):
    return {member["name"]: member["ID"] for member in json.loads(ctl(pod, *flags, "member", "list", "-w", "json"))["members"]}


def installed(family=IPV4, flags=(), **values):
    release = Release(family, **values)
    release.wait()
    assert ctl(release.pods["kv-0"], *flags, "put", "key", "value") == "OK\n"
    return release


def test_ipv6():
    release = installed(IPV6)
    assert ctl(release.pods["kv-1"], "--endpoints=http://kv.data.svc:2379", "get", "key") == "key\nvalue\n"


def test_client_tls():
    pod = installed(flags=TLS_FLAGS[:2], tls=secret("tls")).pods["kv-1"]
    assert ctl(pod, "--endpoints=https://kv.data.svc:2379", TLS_FLAGS[1], "get", "key") == "key\nvalue\n"
    assert pod.etcdctl("--command-timeout=2s", "get", "key").returncode != 0


def test_peer_tls():
    release = installed(peerTls=secret("peerTls"))
    assert ctl(release.pods["kv-1"], "member", "list").count("https://") == 3


def test_all_tls_on_ipv6():
    release = installed(IPV6, TLS_FLAGS, **all_tls())
    assert release.pods["kv-1"].etcdctl(*TLS_FLAGS[:2], "--command-timeout=2s", "get", "key").returncode != 0


def refuses_to_start(pod, reason):
    pod.start()
    assert pod.process.wait(TIMEOUT) != 0
    assert reason in pod.log.read_text()


def has_rejoined(release, old, *flags):
    release.wait()
    assert ids(release.pods["kv-0"], *flags)["kv-2"] != old
    own = [flag.replace("kv-0", "kv-2") for flag in flags]
    assert ctl(release.pods["kv-2"], *own, "get", "key") == "key\nvalue\n"


@ours_only
def test_lost_volume():
    release = installed()
    old = ids(release.pods["kv-0"])["kv-2"]
    release.lose_volume("kv-2").start()
    has_rejoined(release, old)


@ours_only
def test_lost_volume_with_tls_and_state_existing():
    release = installed(flags=TLS_FLAGS, **all_tls())
    release.upgrade(initialClusterState="existing")
    old = ids(release.pods["kv-0"], *TLS_FLAGS)["kv-2"]
    release.lose_volume("kv-2").start()
    has_rejoined(release, old, *TLS_FLAGS)


@ours_only
def test_lost_volume_while_cut_off():
    release = installed()
    old = ids(release.pods["kv-0"])["kv-2"]
    pod = release.lose_volume("kv-2")
    run(*pod.host.enter, "ip", "link", "set", "lan", "down")
    pod.start()
    eventually("the pod says why it waits", lambda: "too few members have answered" in pod.log.read_text(), TIMEOUT)
    run(*pod.host.enter, "ip", "link", "set", "lan", "up")
    has_rejoined(release, old)


@ours_only
def test_lost_volume_without_self_repair():
    """The steps of the manual."""
    release = installed(autoRepair=False)
    healthy, template = release.pods["kv-0"], release.set["template"]
    old = ids(healthy)["kv-2"]
    refuses_to_start(release.lose_volume("kv-2"), "has already been bootstrapped")
    release.upgrade(initialClusterState="existing")
    assert release.set["template"] == template, "the healthy members would be restarted"
    eventually("the member is replaced", lambda: healthy.etcdctl("member", "replace", "kv-2").returncode == 0, TIMEOUT)
    release.pods["kv-2"].start()
    has_rejoined(release, old)


@ours_only
def test_one_more_member():
    release = installed()
    ctl(release.pods["kv-0"], "member", "add", "kv-3", "--learner", "--promote", "--peer-urls", "http://kv-3.kv-peers.data.svc:2380")
    release.upgrade(replicas=4)
    release.wait()
    assert ctl(release.pods["kv-3"], "get", "key") == "key\nvalue\n"


def zones(pod: Pod) -> list[str]:
    """Returns the zone of each member that `pod` has heard of."""
    with urllib.request.urlopen(f"http://{pod.address}:2381/metrics", timeout=TIMEOUT) as response:
        return sorted(re.findall(r'member_zone="(.*?)"', response.read().decode()))


def add_replicas(release: Release, *flags: str, **values: object) -> None:
    """Adds two by the steps of the manual."""
    release.upgrade(maxLearners=3, initialClusterState="existing")
    release.restart("kv-2", "kv-1", "kv-0")
    [command] = re.findall(r"etcdctl (member add kv-replica-0 .*) &&", BLOCKS["replica"])
    if "peerTls" in release.values:
        command = command.replace("http:", "https:")
    for name in ("kv-replica-0", "kv-replica-1"):
        ctl(release.pods["kv-0"], *flags, *command.replace("kv-replica-0", name).split())
    release.upgrade(replica={"count": 2, **values})
    release.wait()


def replicas_serve(release: Release, *flags: str) -> None:
    """Checks each replica and their service, and that they are the only learners."""
    release.wait()
    client, scheme = release.pods["kv-0"], "https" if "tls" in release.values else "http"
    for host in ("kv-replica", "kv-replica-0.kv-replica-peers", "kv-replica-1.kv-replica-peers"):
        own = [f"--endpoints={scheme}://{host}.data.svc:2379", *flags[1:]]
        assert ctl(client, *own, "get", "key") == "key\nvalue\n"
        assert ctl(client, *own, "put", "through", host) == "OK\n"
    members = json.loads(ctl(client, *flags, "member", "list", "-w", "json"))["members"]
    assert sorted(member["name"] for member in members if member.get("isLearner")) == ["kv-replica-0", "kv-replica-1"], members


@ours_only
def test_zones_and_restarts_of_replicas() -> None:
    release = installed()
    release.zones = {"kv-0": "east", "kv-1": "west", "kv-replica-0": "overridden"}
    add_replicas(release, extraArgs=["--zone=asia"])
    expected = ["", "asia", "asia", "east", "west"]
    eventually("the leader knows all zones", lambda: any(zones(pod) == expected for pod in release.pods.values()), TIMEOUT)
    old = ids(release.pods["kv-0"])
    release.restart(*release.pods)
    replicas_serve(release)
    assert ids(release.pods["kv-0"]) == old


@ours_only
def test_lost_volumes_with_replicas_and_tls() -> None:
    release = installed(flags=TLS_FLAGS, **all_tls())
    add_replicas(release, *TLS_FLAGS)
    old = ids(release.pods["kv-0"], *TLS_FLAGS)
    for name in ("kv-replica-1", "kv-2"):
        release.lose_volume(name).start()
        replicas_serve(release, *TLS_FLAGS)
        assert ids(release.pods["kv-0"], *TLS_FLAGS)[name] != old[name]


@ours_only
def test_lost_volumes_with_replicas_without_self_repair() -> None:
    release = installed(autoRepair=False)
    add_replicas(release)
    healthy = release.pods["kv-0"]
    for name in ("kv-replica-1", "kv-2"):
        refuses_to_start(release.lose_volume(name), "has run before")
        eventually("the member is replaced", lambda name=name: healthy.etcdctl("member", "replace", name).returncode == 0, TIMEOUT)
        release.pods[name].start()
        replicas_serve(release)


def add_proxies(release, scheme, *flags, **values):
    """Checks that clients can use their service, and stay with it. Returns the flag that names it."""
    release.upgrade(proxy={"replicas": 2, **values})
    release.wait()
    url = f"{scheme}://kv-proxy.data.svc:2379"
    client = [release.pods["kv-0"], f"--endpoints={url}", *flags]
    assert ctl(*client, "get", "key") == "key\nvalue\n"
    assert [member["clientURLs"] for member in json.loads(ctl(*client, "member", "list", "-w", "json"))["members"]] == [[url]]
    return client[1]


def proxy_secret():
    return secret("tlsSecretName", authority="tls", subject="/O=proxies")["secretName"]


def test_proxies_without_members_are_live_but_not_ready():
    release = installed()
    add_proxies(release, "http")
    for pod in release.pods.values():
        pod.process.kill()
        pod.process.wait()
    assert not release.proxies[0].passes("readinessProbe")
    assert release.proxies[0].passes("livenessProbe")
    del release.pods["kv-0"]
    for pod in release.pods.values():
        pod.start()
    release.wait()


@ours_only
def test_full_proxy_is_live_but_not_ready():
    release = installed(replicas=1)
    add_proxies(release, "http", extraArgs=[f"--memory-limit-bytes={64 << 20}"])
    proxy, watchers = release.proxies[0], []
    with contextlib.suppress(grpc.RpcError):
        while len(watchers) < 800:
            channel = grpc.insecure_channel(f"{proxy.address}:2379", [("grpc.use_local_subchannel_pool", 1)])
            # A request that creates a watcher of "key".
            responses = channel.unary_stream("/etcdserverpb.Watch/Watch")(b"\x0a\x05\x0a\x03key", timeout=TIMEOUT)
            next(responses)
            watchers.append((channel, responses))
    assert 600 < len(watchers) <= (64 << 20) // (96 << 10), len(watchers)
    assert proxy.passes("livenessProbe")
    assert not proxy.passes("readinessProbe")
    watchers[0][0].close()
    release.wait()


@ours_only
def test_proxies_with_tls():
    release = installed(flags=TLS_FLAGS[:2], tls=secret("tls"))
    add_proxies(release, "https", TLS_FLAGS[1], tlsSecretName=proxy_secret())


def test_proxies_with_client_certificates_on_ipv6():
    release = installed(IPV6, TLS_FLAGS, **all_tls())
    endpoints = add_proxies(release, "https", *TLS_FLAGS[1:], tlsSecretName=proxy_secret())
    assert release.pods["kv-0"].etcdctl(endpoints, TLS_FLAGS[1], "--command-timeout=2s", "get", "key").returncode != 0


def refuses_anonymous_calls(release: Release, *flags: str) -> None:
    for pod in release.pods.values():
        own = [flag.replace("kv-0", pod.name) for flag in flags]
        refusal = pod.etcdctl(*own, "--command-timeout=20s", "get", "key").stderr
        assert re.search("user name is empty|permission denied", refusal), refusal


@ours_only
def test_closed_by_a_password() -> None:
    """Restarts, new members and a repair keep a password that differs from the secret."""
    (WORK / "root").mkdir()
    (WORK / "root/entry").write_text("first\n")
    run("openssl", "genrsa", "-out", WORK / "root/jwt-token.pem", "2048")
    auth = {"passwordSecretName": "root", "passwordKey": "entry", "tokenSecretName": "root"}
    release = installed(flags=["--user=root:first"], auth=auth, peerTls=secret("peerTls"))
    refuses_anonymous_calls(release)

    def call(path: str, password: str, token: str = "") -> str:
        url = f"http://{release.pods['kv-0'].address}:2379/v3/auth/{path}"
        body = json.dumps({"name": "root", "password": password}).encode()
        request = urllib.request.Request(url, body, {"Authorization": token} if token else {})
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            return json.load(response).get("token", "")

    token = call("authenticate", "first")
    assert token.count(".") == 2, "the token is not signed"
    call("user/changepw", "second", token)
    root = "--user=root:second"
    add_replicas(release, root)
    old = ids(release.pods["kv-0"], root)["kv-2"]
    release.lose_volume("kv-2").start()
    has_rejoined(release, old, root)
    refuses_anonymous_calls(release)
    refuses_anonymous_calls(release, add_proxies(release, "http", root))


@ours_only
def test_closed_by_a_certificate() -> None:
    issue("root", "tls", "DNS:root", "/CN=root")
    root = [*TLS_FLAGS[:2], *re.search(r"`(--cert=/etc/quorate/root/.*?)`", manual.text())[1].split()]
    release = installed(flags=root, auth={"certificateSecretName": "root"}, **all_tls())
    old = ids(release.pods["kv-0"], *root)["kv-2"]
    release.lose_volume("kv-2").start()
    has_rejoined(release, old, *root)
    refuses_anonymous_calls(release, *TLS_FLAGS)
