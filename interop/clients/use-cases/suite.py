#!/usr/bin/env python3
"""The programs of `examples` on several hosts each, while the leader of three members is killed again and again: $BIN/examples is the directory of
their binaries, $SERVER our binary, $1 the number of seconds, $WORK a directory of the suite's own. What only one host may do at a time locks a
file (see `hold`), so that the kernel notices if two do it.

With `planted` as $2, a proxy removes the conditions from all requests, and the suite has to notice what follows from that.
"""

import atexit
import collections
import ctypes
import http.client
import http.server
import json
import os
import pathlib
import random
import signal
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request

from clusters import OURS, REFERENCE, WORK, Cluster, eventually, ports

EXAMPLES, SECONDS, PLANTED = REFERENCE / "examples", float(sys.argv[1]), sys.argv[2:] == ["planted"]
SERVER = [OURS, "--enable-v2", "--log-level=warn"]
HOLD = pathlib.Path(__file__).resolve().parent / "hold"
# A host that is silent for so many seconds has failed.
TTL = 6
# Each kind of thing that hosts get is a directory here, and each thing a file in it.
LOCKS = WORK / "locks"
UNITS = [f"unit{number}.service" for number in range(8)]
# Processes that a host leaves behind become ours, so that we can wait for their end.
PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)


class Members(Cluster):
    def request(self, member, path, method="GET", **form):
        body = urllib.parse.urlencode(form).encode() if form else None
        request = urllib.request.Request(f"http://{self.clients[member]}/v2/{path}", body, method=method)
        with urllib.request.urlopen(request, timeout=10) as response:
            return json.load(response), int(response.headers.get("X-Etcd-Index", 0))

    def serves(self):
        for member, process in self.processes.items():
            assert process.poll() is None, f"it has ended: {self.log(member).read_text()[-2000:]}"
        try:
            return [self.request(member, "keys/?quorum=true") for member in self.processes]
        except OSError:
            return None

    def leader(self):
        try:
            return self.request(next(iter(self.processes)), "members/leader")[0]["name"]
        except OSError:
            return None


class Unconditional(http.server.BaseHTTPRequestHandler):
    """Forwards requests to a member, without what they compare."""
    member = ""
    protocol_version = "HTTP/1.1"

    def forward(self):
        path, _, query = self.path.partition("?")
        kept = [field for field in query.split("&") if not field.startswith("prev")]
        # Hosts choose the same subnet only if one reads the list before the other writes. That is
        # rare, so every list is as old as can be. The conditions would make that harmless.
        if path.endswith("/subnets") and "wait=true" not in kept:
            path += "/none"
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        connection = http.client.HTTPConnection(self.member)
        connection.request(self.command, f"{path}?{'&'.join(kept)}", body, dict(self.headers))
        response = connection.getresponse()
        content = response.read()
        self.send_response(response.status)
        for name in ("Content-Type", "X-Etcd-Index"):
            self.send_header(name, response.headers.get(name, ""))
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        try:
            self.wfile.write(content)
        except OSError:
            self.close_connection = True

    do_GET = do_PUT = do_DELETE = forward

    def log_message(self, *_):
        pass


class Host(threading.Thread):
    """Runs a program whenever it does not run, as a service manager does."""
    all = []
    # Held while a process starts, so that none starts after all were ended.
    starts = threading.Lock()

    def __init__(self, endpoints, program, *arguments):
        super().__init__(daemon=True)
        self.kind, self.stopped, self.pause = program, False, 0
        self.command = [EXAMPLES / program, f"-endpoints={endpoints}", *map(str, arguments)]
        self.log = WORK / f"{program}-{len(self.all)}.log"
        self.process = None
        self.all.append(self)
        self.start()

    def run(self):
        with open(self.log, "ab") as log:
            while True:
                with self.starts:
                    if self.stopped:
                        return
                    self.process = subprocess.Popen(self.command, stdout=log, stderr=log, start_new_session=True)
                self.process.wait()
                try:
                    while True:
                        os.waitpid(-self.process.pid, 0)
                except ChildProcessError:
                    time.sleep(self.pause or 0.05)
                    self.pause = 0

    def fail(self, seconds):
        """Ends all processes of the host at once. It starts again after some seconds."""
        self.pause = seconds
        self.signal(signal.SIGKILL)

    def stop(self):
        with self.starts:
            self.stopped = True
        self.process.terminate()
        self.join()

    @classmethod
    def stop_all(cls):
        with cls.starts:
            for host in cls.all:
                host.stopped = True
                host.signal(signal.SIGKILL)

    def signal(self, number):
        try:
            os.killpg(self.process.pid, number)
        except ProcessLookupError:
            pass


def start_hosts(endpoints, web, balancer):
    """Returns the host that is not to fail: it has the routes."""
    def run(program, *arguments):
        subprocess.run([EXAMPLES / program, f"-endpoints={endpoints}", *arguments], check=True)

    for kind in ("slot", "subnet", "unit", "leader"):
        (LOCKS / kind).mkdir(parents=True)
    run("reboot", "-machine=administrator", "-max=2")
    for number in range(5):
        Host(endpoints, "reboot", f"-machine=host{number}", HOLD, 0.05, LOCKS / "slot/1", LOCKS / "slot/2")

    hold_subnet = f'exec {HOLD} "$0" "{LOCKS}/subnet/${{FLANNEL_SUBNET%/*}}"'
    for number in range(1, 5):
        Host(endpoints, "subnet", f"-public-ip=192.168.0.{number}", f"-ttl={TTL}s", "sh", "-c", hold_subnet, number / 2)
    (WORK / "ip").write_text(f'#!/bin/sh\necho "$@" >>{WORK}/routes\n')
    (WORK / "ip").chmod(0o755)
    router = Host(endpoints, "subnet", "-public-ip=192.168.0.9", f"-ttl={TTL}s", f"-ip={WORK / 'ip'}", "sh", "-c", hold_subnet, "infinity")

    for name in UNITS:
        (WORK / name).write_text(f"[Service]\nExecStart={HOLD} infinity {LOCKS}/unit/{name}\n")
    run("units", "start", *(WORK / name for name in UNITS))
    for number in range(4):
        Host(endpoints, "units", f"-machine=host{number}", f"-ttl={TTL}s", "run")

    for number in range(3):
        Host(endpoints, "leader", "-key=/mesos/master", f"-value=host{number}:5050", f"-ttl={TTL}s", HOLD, 1, LOCKS / "leader/mesos")

    for port in web:
        Host(endpoints, "register", "-service=web", f"-address=127.0.0.1:{port}", f"-ttl={TTL}",
             sys.executable, "-m", "http.server", "--bind=127.0.0.1", f"--directory={LOCKS}", port)
    template = HOLD.parents[3] / "examples" / "configure/nginx.tmpl"
    Host(endpoints, "configure", f"-template={template}", f"-file={WORK / 'nginx.conf'}")
    Host(endpoints, "balance", f"-listen=127.0.0.1:{balancer}")
    return router


def running_units():
    """The units whose files are locked."""
    inodes = {int(line.split()[-3].rpartition(":")[2]) for line in open("/proc/locks")}
    return {file.name for file in (LOCKS / "unit").iterdir() if file.stat().st_ino in inodes}


def longest_absence(over):
    """How long the unit was away that was away for longest, in seconds, until `over` is set."""
    seen, longest = {}, 0
    while not over.wait(0.1):
        now = time.monotonic()
        for name in running_units():
            longest = max(longest, now - seen.get(name, now))
            seen[name] = now
    return longest


def violations():
    file = WORK / "violations"
    return file.read_text() if file.exists() else ""


def routes():
    """The routes that a host has at last."""
    found = {}
    for line in open(WORK / "routes"):
        _, action, subnet, *via = line.split()
        found[subnet] = via if action == "replace" else None
    return {subnet: via for subnet, via in found.items() if via}


def reached(balancer):
    """What a client of the load balancer gets."""
    request = urllib.request.Request(f"http://127.0.0.1:{balancer}/", headers={"Host": "example.com"})
    try:
        return urllib.request.urlopen(request, timeout=5).status == 200
    except OSError:
        return False


def kill_leaders(cluster, router, until):
    """Returns how many members and how many hosts were killed."""
    numbers = random.Random(7)
    members = hosts = 0
    while time.monotonic() < until:
        leader = int(eventually("there is a leader", cluster.leader).removeprefix("m"))
        cluster.stop("kill", members=[leader])
        members += 1
        numbers.choice([host for host in Host.all if host is not router]).fail(numbers.uniform(0, 2 * TTL))
        hosts += 1
        time.sleep(numbers.uniform(0, 2))
        cluster.start(SERVER, members=[leader])
        time.sleep(numbers.uniform(0, 2))
        assert not violations(), violations()
    return members, hosts


def main():
    cluster = Members("use-cases", 3)
    cluster.start(SERVER)
    cluster.request(0, "keys/coreos.com/network/config", "PUT", value='{"Network":"10.5.0.0/21"}')
    frontend = {"Type": "http", "BackendId": "web", "Route": "Host(`example.com`) && PathRegexp(`/.*`)"}
    _, before = cluster.request(0, "keys/vulcand/frontends/www/frontend", "PUT", value=json.dumps(frontend))
    *web, balancer = ports(3)
    endpoints = ",".join(f"http://{client}" for client in cluster.clients)
    if PLANTED:
        Unconditional.member = cluster.clients[0]
        http.server.ThreadingHTTPServer.request_queue_size = 100
        proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Unconditional)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        endpoints = f"http://127.0.0.1:{proxy.server_port}"
    atexit.register(Host.stop_all)
    router = start_hosts(endpoints, web, balancer)
    if PLANTED:
        for kind in ("slot", "subnet", "unit", "leader"):
            eventually(f"the {kind} of two hosts is noticed", lambda: f"/{kind}/" in violations(), timeout=60)
        print(f"noticed {len(violations().splitlines())} times that two hosts had the same")
        return

    eventually("all units run", lambda: len(running_units()) == len(UNITS))
    over, absence = threading.Event(), []
    observer = threading.Thread(target=lambda: absence.append(longest_absence(over)), daemon=True)
    observer.start()
    members, hosts = kill_leaders(cluster, router, time.monotonic() + SECONDS)
    eventually("all units run again", lambda: len(running_units()) == len(UNITS))
    over.set()
    observer.join()

    addresses = [f"server 127.0.0.1:{port};" for port in web]
    eventually("the configuration has all servers", lambda: all(line in (WORK / "nginx.conf").read_text() for line in addresses))
    eventually("the load balancer has a server", lambda: reached(balancer))
    for host in Host.all:
        if host.kind == "subnet" and host is not router:
            host.stop()
    eventually("the routes to other hosts are removed", lambda: not routes())
    _, after = cluster.request(0, "keys/?quorum=true")
    assert not violations(), violations()
    held = collections.Counter(pathlib.Path(line).parent.name for line in open(WORK / "held"))
    print(f"{members} leaders and {hosts} hosts killed, {after - before} changes of keys, a unit was away for at most {absence[0]:.1f} s")
    print("given to hosts, never to two:", ", ".join(f"{kind} {count} times" for kind, count in held.items()))


main()
