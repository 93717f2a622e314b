"""How members and ctl reach a member: past silent addresses, and through proxies."""

import os

import proxy
from clusters import ours_only
from hosts import BOTH, IPV4, IPV6, SILENT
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


def use_proxy(cluster, *variables):
    """Only the proxy knows the names, unless the test publishes them."""
    os.environ.update(dict.fromkeys(variables, proxy.URL), NO_PROXY=f"{IPV4}0/24")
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
