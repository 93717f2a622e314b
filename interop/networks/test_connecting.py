"""How members and ctl reach a member: past silent addresses, through proxies, and from which address."""

import os

import proxy
from clusters import eventually, ours_only
from hosts import BOTH, IPV4, IPV6, SILENT, add_address
from members import Members, put
from name_server import NameServer


def with_silent_address(family, size):
    """The first address of each name is silent. Hosts have both families, or resolvers would not put IPv6 first."""
    cluster, server = Members(size, BOTH), NameServer()
    for name, host in zip(cluster.names, cluster.hosts):
        server.publish(name, f"{family}{SILENT}", host.addresses[0])
    cluster.form()


def test_members_with_silent_ipv6_address():
    with_silent_address(IPV6, 2)


def test_ctl_with_silent_ipv6_address():
    with_silent_address(IPV6, 1)
    put("m0.test:2379")


@ours_only
def test_members_with_silent_address_of_same_family():
    with_silent_address(IPV4, 2)


def test_ctl_with_silent_address_of_same_family():
    with_silent_address(IPV4, 1)
    put("m0.test:2379")


def use_proxy(cluster, *variables, url=proxy.URL):
    """Only the proxy knows the names, unless the test publishes them."""
    os.environ.update(dict.fromkeys(variables, url), NO_PROXY=f"{IPV4}0/24")
    return proxy.start({name: host.addresses[0] for name, host in zip(cluster.names, cluster.hosts)})


def test_members_through_proxy():
    cluster = Members()
    requested = use_proxy(cluster, "HTTP_PROXY")
    cluster.form()
    assert "m0.test:2380" in requested or "m1.test:2380" in requested


def test_members_with_tls_through_proxy():
    cluster = Members(scheme="https")
    requested = use_proxy(cluster, "https_proxy")
    cluster.form("--peer-auto-tls")
    assert "m0.test:2380" in requested or "m1.test:2380" in requested


def test_members_through_socks_proxy():
    cluster = Members()
    requested = use_proxy(cluster, "HTTP_PROXY", url=proxy.SOCKS_URL)
    cluster.form()
    assert "m0.test:2380" in requested or "m1.test:2380" in requested


def test_ctl_through_proxy():
    cluster = Members(1)
    cluster.form()
    requested = use_proxy(cluster, "HTTPS_PROXY")
    put("m0.test:2379")
    assert set(requested) == {"m0.test:2379"}


def test_no_proxy():
    cluster = Members()
    cluster.publish(NameServer())
    requested = use_proxy(cluster, "HTTP_PROXY", "HTTPS_PROXY")
    os.environ["NO_PROXY"] += ", .test"
    cluster.form()
    put("m0.test:2379")
    put(cluster.clients[0])
    assert requested == []


def test_member_connects_from_its_advertised_address():
    cluster, advertised = Members(), [f"{IPV4}200", f"{IPV4}201"]
    # The kernel would choose the first address of each host.
    for host, address in zip(cluster.hosts, advertised):
        add_address(host.enter, address)
    cluster.peers = [f"http://{address}:2380" for address in advertised]
    cluster.name_first(2)
    cluster.form("--feature-gates=SetMemberLocalAddr=true")
    accepted = eventually("m1 has connected to m0", lambda: cluster.hosts[0].connections(2380))
    assert {line.split()[3].rpartition(":")[0].strip("[:f]") for line in accepted} == {advertised[1]}, accepted
