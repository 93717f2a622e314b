"""Where a member listens, and what it accepts there."""

import errno
import socket
import subprocess
import urllib.request

import grpc
import pyseccomp
from clusters import OURS, WORK, Cluster, eventually, ours_only
from hosts import BOTH, IPV6, NAME_SERVER, configure, with_port
from members import CTL, TIMEOUT, Members, put
from name_server import NameServer


def quick_start():
    with open(WORK / "member.log", "w") as log:
        server = subprocess.Popen([OURS], stderr=log)

    def serves():
        assert server.poll() is None, "it has ended"
        return subprocess.run([*CTL, "put", "a", "b"], capture_output=True, check=False).returncode == 0

    eventually("the default client reaches the default server", serves, TIMEOUT)
    put("localhost:2379")


def test_localhost_with_both_families():
    configure("hosts", "::1 localhost\n127.0.0.1 localhost\n")
    quick_start()


@ours_only
def test_localhost_not_in_hosts_file():
    configure("hosts", "")
    quick_start()


def test_wildcards_serve_both_families():
    cluster = Members(1, BOTH)
    cluster.form("--listen-metrics-urls=http://0.0.0.0:2381,http://[::]:2382")
    for address in cluster.hosts[0].addresses:
        put(with_port(address, 2379))
        for port, path in [(2380, "version"), (2381, "metrics"), (2382, "metrics")]:
            assert b"etcd" in urllib.request.urlopen(f"http://{with_port(address, port)}/{path}").read()


def test_ipv6_only():
    configure("resolv.conf", f"nameserver {IPV6}{NAME_SERVER}\n")
    cluster = Members(families=(IPV6,))
    cluster.publish(NameServer(f"{IPV6}{NAME_SERVER}"))
    cluster.form()
    put("m0.test:2379")


def form_without_ipv6(cluster):
    """The names have IPv6 addresses all the same."""
    configure("hosts", "::1 localhost\n127.0.0.1 localhost\n")
    cluster.publish(NameServer(), f"{IPV6}99")
    cluster.form("--listen-metrics-urls=http://localhost:2381")
    put("m1.test:2379", *cluster.hosts[0].enter)


def test_ipv6_disabled():
    cluster = Members()
    for host in cluster.hosts:
        host.sysctl("net.ipv6.conf.all.disable_ipv6", 1)
    form_without_ipv6(cluster)


def test_kernel_without_ipv6():
    cluster = Members()
    # What a kernel answers that was booted with ipv6.disable=1. Child processes inherit the filter.
    calls = pyseccomp.SyscallFilter(pyseccomp.ALLOW)
    calls.add_rule(pyseccomp.ERRNO(errno.EAFNOSUPPORT), "socket", pyseccomp.Arg(0, pyseccomp.EQ, socket.AF_INET6))
    calls.load()
    form_without_ipv6(cluster)


def test_accepted_connections_have_keep_alive():
    cluster = Members(1)
    cluster.form()
    host = cluster.hosts[0]
    subprocess.Popen(cluster.command("watch", "a"))
    with urllib.request.urlopen(f"http://{cluster.clients[0]}/v3/watch", b'{"create_request": {"key": "YQ=="}}'):
        # The kernel's default of two hours is shown in minutes.
        def probed():
            timers = [line for line in host.connections(2379) if "keepalive" in line and "min" not in line]
            return len(timers) == 2

        eventually("the watches over gRPC and HTTP are probed within a minute", probed)


def test_python_client_over_unix_socket():
    """The client sends the path of the socket as `:authority`."""
    cluster = Cluster("member", 1)
    cluster.start([OURS], f"--listen-client-urls=http://{cluster.clients[0]},unix:///run/etcd.sock")
    # Messages are encoded by hand: the key `a`, the value `value`.
    key, value = b"\x0a\x01a", b"\x12\x05value"
    with grpc.insecure_channel("unix:///run/etcd.sock") as channel:
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([b"\x0a\x03" + key]), timeout=TIMEOUT)
        next(watch)
        # Later calls refer to the headers of earlier ones.
        for _ in range(3):
            channel.unary_unary("/etcdserverpb.KV/Put")(key + value, timeout=TIMEOUT)
            assert b"value" in channel.unary_unary("/etcdserverpb.KV/Range")(key, timeout=TIMEOUT)
            assert b"value" in next(watch)
