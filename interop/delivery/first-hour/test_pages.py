"""The commands of the README and of the page on installing, `quorate certs` and the client's examples, against Quorate and etcd."""

import json
import os
import pathlib
import re
import ssl
import urllib.request

from clusters import OURS, WORK, run
from reader import ROOT, SERVERS, Process, Shell, blocks, serve

VALUES = {"server": list(SERVERS)}
# What the alias `cargo dev` does after its build.
CARGO = 'cargo() { [ "$1" = dev ] && shift && quorate "$@"; }\n'


def shell(name, commands):
    started = Process(name, "bash", "-euo", "pipefail", "-c", commands)
    assert started.process.wait() == 0, name
    return started


def test_readme():
    """Each block also works a second time, and beside the server of the first block."""
    page = blocks("first-hour")
    assert set(page) == {"put", "demo", "links"}
    for turn in range(2):
        server = Process(f"server-{turn}", "quorate")
        server.prints("ready to serve client requests")
        shell(f"put-{turn}", CARGO + page["put"]).prints("^OK\ngreeting\nhello\n$")
        demo = Process(f"demo-{turn}", "bash", "-c", CARGO + page["demo"])
        demo.prints(r"m\d leader")
        demo.prints(r"(?s)Killed m\d. Type start to bring it back.*m\d leader", demo.type("kill\n"))
        demo.type("quit\n")
        assert demo.process.wait() == 0
        server.process.terminate()
        server.process.wait()


def test_links():
    (WORK / "bin").mkdir()
    links = blocks("first-hour")["links"].replace("/usr/local/bin", str(WORK / "bin"))
    shell("links", links + "bin/etcd --version; bin/etcdctl version; bin/etcdutl version").prints("(?s)etcd Version.*etcdctl version.*etcdutl version")


def test_examples(server):
    serve(server)
    examples = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug/examples"
    watch = Process("watch", examples / "watch", "/services/")
    instance = Process("register", examples / "register", "host:1")
    watch.prints("/services/web/host:1")
    leader = Process("a", examples / "election", "a")
    leader.prints("a leads")
    follower = Process("b", examples / "election", "b")
    holders = [Process(f"lock-{number}", examples / "lock") for number in range(5)]
    held = sorted(tuple(map(int, holder.prints(r"count (\d+) with fencing token (\d+)\n").groups())) for holder in holders)
    counts, tokens = zip(*held)
    assert counts == (1, 2, 3, 4, 5) and list(tokens) == sorted(set(tokens)), held
    assert not follower.log.read_text()
    for each in (instance, leader):
        each.process.kill()
    follower.prints("b leads")
    watch.prints(r"host:1.*\n\{\}\n")


def test_renewal(server):
    """The tutorial's members start a second time with their data, and accept renewed certificates."""
    page = blocks("tutorial")
    start = page["certificates"] + page["members"].replace("exec quorate", f"exec {SERVERS[server]}")
    # etcd has no setting that enables authentication.
    enable = blocks("certificates")["tls-enable"] if server == "etcd" else ""
    Shell("first").paste(start + enable + "quorate ctl put /app/a 1; for m in m1 m2 m3; do stop_member $m; done")
    Shell("again").paste(start + "quorate ctl auth status; quorate ctl get /app/a", "Status: true.*/app/a\n1")
    shell("renewal", """
        quorate certs --renew m1 m2 m3 --client root
        quorate certs --client other
        . certs/root.env; "$BIN/etcdctl" endpoint health --cluster
        . certs/other.env; ! quorate ctl get /app/a
        . certs/root.env; quorate ctl auth disable
    """).prints("permission denied")
    # OpenSSL's strictest rules, and the gateway, which etcd connects to itself with its own certificate.
    context = ssl.create_default_context(cafile="certs/client-ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain("certs/other.pem", "certs/other.key")
    with urllib.request.urlopen("https://localhost:2379/v3/cluster/member/list", b"{}", context=context) as response:
        assert len(json.load(response)["members"]) == 3


def test_certs(server: str) -> None:
    """The printed start command finds its data from any folder, and the member obeys the list."""
    revoke = blocks("certificates")["tls-revoke"]
    printed = run(OURS, "certs", "m1", "--client", "root,app")
    [start] = re.findall(r"\((set -a; .*)\)", printed)
    start = start.replace("exec quorate", f"exec {SERVERS[server]}")
    first = Process("first", "bash", "-c", start)
    first.prints("ready to serve client requests")
    shell("put", ". certs/app.env; quorate ctl put a kept")
    first.process.terminate()
    first.process.wait()
    second = Process("second", "bash", "-c", f"mkdir other; cd other; {start}")
    second.prints("ready to serve client requests")
    shell("revoke", revoke + ". certs/app.env; ! quorate ctl get a")
    second.prints("revoked")
    shell("get", ". certs/root.env; quorate ctl get a").prints("kept")
