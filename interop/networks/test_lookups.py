"""Name servers that are slow, late or wrong, and the options of resolv.conf."""

import time

import dns.rcode
from clusters import eventually, ours_only
from hosts import IPV4, NAME_SERVER, OTHER_NAME_SERVER, configure
from members import TIMEOUT, Members, put
from name_server import TTL, NameServer

OTHER = f"{IPV4}{OTHER_NAME_SERVER}"
ONE_SERVER = f"nameserver {IPV4}{NAME_SERVER}\n"
TWO_SERVERS = f"nameserver {OTHER}\n{ONE_SERVER}"
IN_A_POD = f"{ONE_SERVER}search cluster.test\noptions ndots:5\n"


def test_first_name_server_down():
    configure("resolv.conf", TWO_SERVERS)
    NameServer(OTHER).is_silent = True
    cluster = Members()
    cluster.publish(NameServer())
    cluster.form()
    put("m0.test:2379")


def test_slow_name_server():
    cluster, server = Members(), NameServer()
    server.delay = 3
    cluster.publish(server)
    cluster.form()
    put("m0.test:2379")


@ours_only
def test_name_server_gone_while_members_reconnect():
    cluster, server = Members(), NameServer()
    cluster.publish(server)
    cluster.form()
    server.is_silent = True
    for host in cluster.hosts:
        # The kernel then gives up on a connection within seconds.
        host.sysctl("net.ipv4.tcp_retries2", 2)
    cluster.hosts[0].set_link("down")
    time.sleep(2 * TTL)
    eventually("the connections end", lambda: not any(host.connections(2380) for host in cluster.hosts), TIMEOUT)
    cluster.hosts[0].set_link("up")
    cluster.wait()


def publish_late(cluster, server, *options):
    cluster.launch_all(*options)
    eventually("a member looks up a name", lambda: "m0.test" in server.asked, TIMEOUT)
    time.sleep(3)
    cluster.publish(server)
    cluster.wait()


def test_lookups_fail_at_first():
    server = NameServer()
    server.unknown = dns.rcode.SERVFAIL
    publish_late(Members(), server)


def test_own_name_appears_late():
    """Only a lookup shows that the URL in --initial-cluster is the advertised one."""
    cluster = Members(1)
    publish_late(cluster, NameServer(), f"--initial-advertise-peer-urls=http://{cluster.hosts[0].addresses[0]}:2380")


def test_search_list_after_name_with_dots():
    configure("resolv.conf", f"{ONE_SERVER}search corp.test\n")
    cluster = Members(domain="dc1")
    cluster.publish(NameServer(), suffix=".corp.test")
    cluster.form()
    put("m0.dc1:2379")


def test_addresses_change():
    """Both change: one member that still reaches the other would keep the cluster working."""
    cluster, server = Members(), NameServer()
    cluster.publish(server)
    cluster.form()
    for host in cluster.hosts:
        host.renumber()
    cluster.locate()
    cluster.publish(server)
    cluster.wait()


def discover(server, domain, suffix=""):
    cluster = Members()
    cluster.initial = ""
    cluster.publish(server)
    server.records[f"_etcd-server._tcp.{domain}{suffix}"] = [("SRV", f"0 0 2380 {name}.") for name in cluster.names]
    cluster.form(f"--discovery-srv={domain}")
    assert cluster.ctl("member", "list").count("started") == 2


def test_srv_search_list_goes_first_with_ndots():
    configure("resolv.conf", IN_A_POD)
    server = NameServer()
    server.records["_etcd-server._tcp.kv.data.svc"] = [("SRV", "0 0 9999 m0.test.")]
    discover(server, "kv.data.svc", ".cluster.test")


def test_srv_search_list_continues_after_servfail():
    configure("resolv.conf", f"{ONE_SERVER}search broken.test cluster.test\n")
    server = NameServer()
    server.unknown = dns.rcode.SERVFAIL
    discover(server, "kv.data.svc", ".cluster.test")


def test_srv_over_tcp_only():
    configure("resolv.conf", f"{ONE_SERVER}options use-vc\n")
    discover(NameServer(udp=False), "kv.test")


def test_srv_after_empty_referral():
    configure("resolv.conf", TWO_SERVERS)
    lame = NameServer(OTHER)
    lame.unknown, lame.flags = dns.rcode.NOERROR, 0
    discover(NameServer(), "kv.test")
