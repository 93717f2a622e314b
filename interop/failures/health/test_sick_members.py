"""One member is sick for as long as a test lasts, and the other two serve.

Every call to a file system hangs while its `bindfs` is stopped. The mounts and processes of a test end with its namespaces.
"""

import concurrent.futures
import fcntl
import json
import os
import pathlib
import signal
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request

from clusters import OURS, REFERENCE, WORK, Cluster, encoded, eventually, ports, run

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# So that a test writes more than the buffers hold.
SMALL = ["--proposals-in-flight-bytes-max=2000000", "--write-behind-bytes=2000000"]


def http(address, path, body=None, timeout=10):
    """Returns status and text, with status 0 if there is no answer."""
    data = None if body is None else json.dumps(body).encode()
    try:
        with OPENER.open(f"http://{address}{path}", data, timeout) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def puts(address, value=b"value", key=b"key"):
    return http(address, "/v3/kv/put", {"key": encoded(key), "value": encoded(value)})[0] == 200


def status(cluster, member):
    return json.loads(http(cluster.clients[member], "/v3/maintenance/status", {})[1])


def leads(cluster, member):
    found = status(cluster, member)
    return found.get("leader") == found["header"]["member_id"]


def member_id(cluster, member):
    return f"{int(status(cluster, member)['header']['member_id']):x}"


def move_leader(cluster, member):
    return cluster.succeeds("move-leader", member_id(cluster, member))


def background(*command, **options):
    return subprocess.Popen(list(map(str, command)), **options)


def file_system(path):
    """Mounts a file system, and returns its process."""
    below = pathlib.Path(f"{path}.below")
    below.mkdir(0o700)
    path.mkdir()
    process = background("bindfs", "-f", below, path)
    eventually("the mount", path.is_mount)
    return process


def start(cluster, *options):
    """Starts all members. The first one has `options`, and leads."""
    cluster.launch([OURS], *SMALL, *options)
    cluster.start([OURS], *SMALL, members=[1, 2])
    eventually("the first member leads", lambda: move_leader(cluster, 0))


def check_the_others_serve(cluster):
    for number in range(60):
        eventually("a put", lambda member=1 + number % 2: puts(cluster.clients[member], os.urandom(200_000)), 20)
    lease = cluster.ctl("lease", "grant", "3", members=[1]).split()[1]
    cluster.ctl("put", "leased", "value", f"--lease={lease}", members=[1])
    cluster.ctl("lease", "keep-alive", "--once", lease, members=[2])
    eventually("the lease expires", lambda: not cluster.ctl("get", "leased", members=[2]), 15)


def wait_for_shedding(address):
    eventually("the member sheds its clients", lambda: 'quorate_member_shedding{reason="stalled"} 1' in http(address, "/metrics")[1], 20)


def compact_after_other_writes(cluster):
    """Afterwards, a quiet watcher cannot resume at the last revision that it was told."""
    assert all(puts(cluster.clients[0], key=b"other") for _ in range(3))
    cluster.ctl("compact", status(cluster, 0)["header"]["revision"], members=[0])


def test_a_member_with_a_hung_file_system_sheds_its_clients_until_it_recovers():
    cluster = Cluster("hung", 3)
    disk, sick = file_system(cluster.dirs[0]), cluster.clients[0]
    start(cluster, "--enable-v2")
    proxy = f"127.0.0.1:{ports(1)[0]}"
    background(OURS, "gateway", "start", f"--listen-addr={proxy}", f"--endpoints={','.join(cluster.clients)}", stderr=subprocess.DEVNULL)
    eventually("the gateway", lambda: puts(proxy))
    # The gateway takes turns, so one of these is at the sick member.
    outputs = [WORK / f"watch-{number}" for number in range(3)]
    for output in outputs:
        background(REFERENCE / "etcdctl", f"--endpoints={proxy}", "watch", "--progress-notify", "--rev=1", "--prefix", "key",
                   stdout=output.open("w"))
        eventually("a watch", output.read_bytes)
    compact_after_other_writes(cluster)
    disk.send_signal(signal.SIGSTOP)
    puts(cluster.clients[1], key=b"other")
    wait_for_shedding(sick)
    assert "disk of this member is stalled" in http(sick, "/readyz")[1]
    assert "disk of this member is stalled" in run(OURS, "ctl", f"--endpoints={sick}", "endpoint", "status")
    assert http(sick, "/livez")[0] == 200
    # Patroni needs these before it renews its lease.
    assert http(sick, "/version")[0] == 200 and http(sick, "/v3/cluster/member/list", {})[0] == 200
    assert http(sick, "/v3/kv/range", {"key": encoded(b"key"), "serializable": True})[0] == 200
    assert http(sick, "/v2/keys/")[0] == 200
    assert cluster.ctl("get", "key", "--consistency=s", members=[0])
    code, text = http(sick, "/v3/kv/put", {"key": encoded(b"refused")})
    assert code == 503 and "stalled" in text, text
    assert all(puts(proxy) for _ in range(6))
    assert all(cluster.succeeds("put", "key", "by etcdctl") for _ in range(6))
    backup = subprocess.run([OURS, "ctl", f"--endpoints={sick}", "snapshot", "save", WORK / "stale.db"], capture_output=True, text=True, timeout=30, check=False)
    assert backup.returncode and "stalled" in backup.stderr, backup
    assert not move_leader(cluster, 0)
    run(OURS, "ctl", f"--endpoints={','.join(cluster.clients)}", "put", "key", "during the stall")
    eventually("all watches move", lambda: all(b"during the stall" in output.read_bytes() for output in outputs), 15)
    check_the_others_serve(cluster)
    assert "unhealthy cluster" in cluster.refused("member", "remove", member_id(cluster, 2))
    assert 'quorate_leader_handovers_total{reason="stalled"} 1' in http(sick, "/metrics")[1]
    assert http(sick, "/readyz/serializable_read")[0] == 503
    disk.send_signal(signal.SIGCONT)
    eventually("the member recovers", lambda: http(sick, "/readyz")[0] == 200)
    assert not cluster.ctl("get", "refused")
    cluster.hashes()


def test_leases_watches_and_waiters_outlast_a_long_stall():
    cluster, events = Cluster("leases", 3), WORK / "http-events"
    disk, sick = file_system(cluster.dirs[0]), cluster.clients[0]
    start(cluster)
    proxy = f"127.0.0.1:{ports(1)[0]}"
    background(OURS, "gateway", "start", f"--listen-addr={proxy}", f"--endpoints={','.join(cluster.clients)}", stderr=subprocess.DEVNULL)
    eventually("the gateway", lambda: puts(proxy))
    # Each waiter has a lease and a watch on one connection. The gateway takes turns, so one of them is at the sick member.
    outputs = [WORK / f"waiter-{number}" for number in range(3)]
    for output in outputs:
        cluster.ctl("put", f"lock/{output.name}/holder", "")
        background(REFERENCE / "etcdctl", f"--endpoints={proxy}", "lock", f"lock/{output.name}", stdout=output.open("w"))
        eventually("a waiter", lambda name=output.name: len(cluster.ctl("get", "--prefix", "--keys-only", f"lock/{name}/").split()) == 2)
    lease = cluster.ctl("lease", "grant", "5").split()[1]
    renewer = background(REFERENCE / "etcdctl", f"--endpoints={sick}", "lease", "keep-alive", lease, stdout=subprocess.DEVNULL)
    # This library opens a stream for each renewal.
    script = f"import etcd3, time\nlease = etcd3.client(*'{sick}'.split(':')).lease(5)\nwhile lease.refresh()[0].TTL: print(flush=True); time.sleep(1)"
    python = ["env", "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python", REFERENCE.parent / "venv/bin/python"]
    refresher = background(*python, "-c", script, stdout=(WORK / "refreshed").open("w"))
    eventually("a renewal", (WORK / "refreshed").read_bytes)
    # It never opens a watch again.
    script = f"import etcd3\nevents, _ = etcd3.client(*'{sick}'.split(':')).watch('key')\nprint(flush=True)\nprint(next(events).value)"
    watcher = background(*python, "-c", script, stdout=(WORK / "watched").open("w"))
    eventually("the watch of python-etcd3", (WORK / "watched").read_bytes)
    watch = json.dumps({"create_request": {"key": encoded(b"key")}})
    background("curl", "-sN", "--noproxy", "*", f"http://{sick}/v3/watch", "-d", watch, stdout=events.open("w"))
    eventually("the watch", events.read_bytes)
    compact_after_other_writes(cluster)

    disk.send_signal(signal.SIGSTOP)
    puts(cluster.clients[1], key=b"other")
    wait_for_shedding(sick)
    assert puts(cluster.clients[1], b"during the stall")
    for output in outputs:
        cluster.ctl("del", f"lock/{output.name}/holder", members=[1])
    # Node's etcd3 picks any of its endpoints for a renewal, and has no deadline.
    renewal = f"import etcd3\nclient = etcd3.client(*'{sick}'.split(':'))\nprint(*client.refresh_lease({int(lease, 16)}))\nclient.put('refused', '')"
    began = time.monotonic()
    newcomer = subprocess.run([*python, "-c", renewal], capture_output=True, text=True, timeout=15, check=False)
    assert "TTL: 5" in newcomer.stdout and "ConnectionFailedError" in newcomer.stderr, newcomer
    assert time.monotonic() - began > 7, "the put waits as on etcd, and so for longer than the leases' TTL"
    assert renewer.poll() is None and refresher.poll() is None
    assert cluster.ctl("lease", "list", members=[1]).startswith("found 5 leases")
    assert '"TTL":"5"' in http(sick, "/v3/lease/keepalive", {"ID": int(lease, 16)})[1]
    patient = background(*cluster.command("put", "patient", "value", "--command-timeout=60s", members=[0]), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    time.sleep(5)
    disk.send_signal(signal.SIGCONT)
    # The client logs each attempt. Its 100 attempts have to last until a member exits.
    attempts = patient.communicate(timeout=20)[1].decode()
    assert attempts.count("retrying") <= 6 and patient.returncode == 0, attempts
    eventually("the event", lambda: encoded(b"during the stall") in events.read_text())
    eventually("all waiters get their locks", lambda: all(output.read_bytes() for output in outputs), 15)
    assert watcher.wait(10) == 0 and "during the stall" in (WORK / "watched").read_text()


def test_a_single_member_with_a_hung_disk_is_alive_but_not_ready():
    cluster = Cluster("single", 1)
    disk, address = file_system(cluster.dirs[0]), cluster.clients[0]
    cluster.start([OURS])
    disk.send_signal(signal.SIGSTOP)
    assert not puts(address)
    for path in ("/readyz", "/health"):
        code, text = http(address, path)
        assert code == 503 and "the disk has been stalled" in text, text
    assert http(address, "/livez")[0] == 200
    disk.send_signal(signal.SIGCONT)
    eventually("the member recovers", lambda: http(address, "/readyz")[0] == 200)


def test_a_write_and_a_watch_outlast_a_short_pause():
    cluster, events = Cluster("pause", 3), WORK / "events"
    disk = file_system(cluster.dirs[1])
    start(cluster)
    background("curl", "-sN", "--noproxy", "*", f"http://{cluster.clients[1]}/v3/watch", "-d",
               json.dumps({"create_request": {"key": encoded(b"key")}}), stdout=events.open("w"))
    eventually("the watch", events.read_bytes)
    disk.send_signal(signal.SIGSTOP)
    threading.Timer(3.5, disk.send_signal, [signal.SIGCONT]).start()
    assert puts(cluster.clients[1], b"during the pause")
    eventually("the event", lambda: encoded(b"during the pause") in events.read_text())
    assert "the disk is stalled" in cluster.log(1).read_text()


def test_a_member_without_a_quorum_logs_what_etcd_logs():
    cluster = Cluster("warnings", 3)
    start(cluster)
    cluster.stop("kill", members=[1, 2])
    eventually("no leader", lambda: not leads(cluster, 0))
    http(cluster.clients[0], "/v3/kv/range", {"key": encoded(b"key")})
    for text in ("lost leader", "waiting for ReadIndex response took too long", "timed out waiting for read index", "prober detected unhealthy"):
        eventually(text, lambda text=text: text in cluster.log(0).read_text())


def test_a_leader_with_a_hung_database_hands_over_and_exits():
    cluster = Cluster("backend", 3)
    disk = file_system(cluster.dirs[0])
    start(cluster, f"--wal-dir={WORK / 'backend-wal'}", "--disk-stall-exit=6s")
    disk.send_signal(signal.SIGSTOP)
    check_the_others_serve(cluster)
    eventually("the exit", lambda: "--disk-stall-exit)" in cluster.log(0).read_text())
    for address in (cluster.clients[0], cluster.peers[0]):
        with socket.socket() as probe:
            assert probe.connect_ex(("127.0.0.1", int(address.rpartition(":")[2]))), f"{address} is open"
    disk.send_signal(signal.SIGCONT)
    assert cluster.processes[0].wait(30) == 1
    cluster.start([OURS], f"--wal-dir={WORK / 'backend-wal'}", members=[0])
    cluster.hashes()


def test_a_leader_that_blocks_while_it_applies_is_replaced_and_fails_its_probe():
    cluster = Cluster("blocked", 3)
    disk = file_system(cluster.dirs[0])
    options = [f"--wal-dir={WORK / 'blocked-wal'}", "--disk-stall-exit=3s", "--engine-cache-bytes=1048576"]
    start(cluster, *options)
    for number in range(10):
        assert puts(cluster.clients[1], os.urandom(200_000), b"cold%d" % number)
    cluster.stop()
    start(cluster, *options)
    with open(cluster.dirs[0] / "member/snap/db", "rb") as database:
        os.posix_fadvise(database.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    disk.send_signal(signal.SIGSTOP)
    compare = {"key": encoded(b"cold"), "range_end": encoded(b"cole"), "target": "VALUE", "result": "NOT_EQUAL", "value": encoded(b"x")}
    http(cluster.clients[1], "/v3/kv/txn", {"compare": [compare], "success": [{"request_put": {"key": encoded(b"a")}}]})
    check_the_others_serve(cluster)
    eventually("the probe fails", lambda: http(cluster.clients[0], "/livez", timeout=1)[0] != 200)


def test_a_hung_backup_directory_and_a_blocked_log_cost_no_leadership():
    cluster, pipe = Cluster("side", 3), WORK / "pipe"
    backup = file_system(WORK / "backup")
    os.mkfifo(pipe)
    unread = os.open(pipe, os.O_RDWR)
    fcntl.fcntl(unread, fcntl.F_SETPIPE_SZ, 4096)
    start(cluster, f"--backup-url={WORK / 'backup'}", "--backup-buffer-bytes=1048576", f"--log-outputs={pipe}", "--log-level=debug")
    backup.send_signal(signal.SIGSTOP)
    check_the_others_serve(cluster)
    assert leads(cluster, 0) and puts(cluster.clients[0])


def test_a_leader_with_a_full_disk_exits():
    cluster = Cluster("full", 3)
    cluster.dirs[0].mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=6m,mode=700", "none", cluster.dirs[0])
    start(cluster, f"--wal-dir={WORK / 'full-wal'}")
    check_the_others_serve(cluster)
    assert cluster.processes[0].wait(30) == 1


def test_a_leader_that_is_short_of_memory_refuses_only_its_own_clients():
    cluster = Cluster("memory", 3)
    start(cluster, f"--memory-limit-bytes={64 << 20}")
    while "short of memory" not in http(cluster.clients[0], "/v3/kv/put", {"key": encoded(b"key")})[1]:
        assert puts(cluster.clients[1], key=os.urandom(300_000))
    check_the_others_serve(cluster)


def locks(address, lease, timeout=20):
    http(address, "/v3/lease/grant", {"ID": lease, "TTL": 300})
    return http(address, "/v3/lock/lock", {"name": encoded(b"lock"), "lease": lease}, timeout)[0] == 200


def release_in_a_stall(cluster, disk, timeout):
    """Lease 2 waits for the lock at the first member. That member stalls, and lease 1 releases the lock. Returns the waiter's future."""
    assert locks(cluster.clients[2], 1)
    waiter = concurrent.futures.ThreadPoolExecutor(1).submit(locks, cluster.clients[0], 2, timeout)
    eventually("the waiter's key", lambda: cluster.ctl("get", "lock/2", members=[0]))
    disk.send_signal(signal.SIGSTOP)
    cluster.ctl("del", "lock/1", members=[2])
    return waiter


def test_the_key_of_a_waiter_that_gave_up_is_removed_after_the_stall():
    cluster = Cluster("orphan", 3)
    disk, other = file_system(cluster.dirs[0]), cluster.clients[1]
    start(cluster)
    assert not release_in_a_stall(cluster, disk, timeout=10).result(15)
    disk.send_signal(signal.SIGCONT)
    assert locks(other, 3)


def test_a_waiter_beside_etcd_gets_its_lock_after_the_stall():
    cluster = Cluster("beside", 3)
    disk, sick = file_system(cluster.dirs[0]), cluster.clients[0]
    cluster.launch([REFERENCE / "etcd"], member=2)
    cluster.start([OURS], members=[0, 1])
    eventually("the second member leads", lambda: move_leader(cluster, 1))
    waiter = release_in_a_stall(cluster, disk, timeout=60)
    wait_for_shedding(sick)
    disk.send_signal(signal.SIGCONT)
    assert waiter.result()


def test_a_waiter_that_gave_up_keeps_the_lock_that_it_gets_from_etcd():
    cluster = Cluster("lock", 3)
    disk, (sick, _, etcd) = file_system(cluster.dirs[0]), cluster.clients
    cluster.launch([REFERENCE / "etcd"], member=2)
    cluster.start([OURS], members=[0, 1])
    eventually("the second member leads", lambda: move_leader(cluster, 1))
    assert not release_in_a_stall(cluster, disk, timeout=10).result(15)
    assert locks(etcd, 2)
    disk.send_signal(signal.SIGCONT)
    eventually("the member recovers", lambda: puts(sick))
    assert not locks(etcd, 3, 2)


def test_a_waiter_that_gave_up_keeps_the_lock_of_an_etcd_that_came_and_went_in_the_stall():
    cluster = Cluster("visitor", 4)
    disk, (sick, other, _, etcd) = file_system(cluster.dirs[0]), cluster.clients
    # etcd asks the lowest peer URL for the members, and a stalled member would not list it.
    cluster.peers.sort(reverse=True)
    cluster.name_first(3)
    cluster.start([OURS], "--strict-reconfig-check=false", members=[0, 1, 2])
    eventually("the second member leads", lambda: move_leader(cluster, 1))
    assert not release_in_a_stall(cluster, disk, timeout=10).result(15)
    cluster.ctl("member", "add", "m3", f"--peer-urls={cluster.peers[3]}", members=[1])
    cluster.name_first(4)
    cluster.launch([REFERENCE / "etcd"], "--initial-cluster-state=existing", member=3)
    eventually("etcd serves", lambda: puts(etcd))
    assert locks(etcd, 2)
    cluster.ctl("member", "remove", member_id(cluster, 3), members=[1])
    disk.send_signal(signal.SIGCONT)
    eventually("the member recovers", lambda: puts(sick))
    assert not locks(other, 3, 2)


def test_a_late_removal_spares_the_key_of_a_holder_at_etcd():
    cluster = Cluster("late", 3)
    ours, _, etcd = cluster.clients
    # The others have known this etcd as a member of ours.
    cluster.start([OURS])
    time.sleep(1)
    cluster.stop(members=[2])
    run(OURS, "utl", "convert", "--data-dir", cluster.dirs[2], "--to", "etcd")
    cluster.start([REFERENCE / "etcd"], members=[2])
    eventually("the second member leads", lambda: move_leader(cluster, 1))
    assert locks(etcd, 1) and not locks(ours, 2, 2)
    eventually("the removal of a key that is not first", lambda: not cluster.ctl("get", "lock/2"))
    assert cluster.ctl("get", "lock/2", "--rev=3")

    host, port = ours.split(":")
    body = json.dumps({"name": encoded(b"lock"), "lease": 2})
    with socket.create_connection((host, int(port))) as waiter:
        waiter.sendall(f"POST /v3/lock/lock HTTP/1.1\r\nHost: {ours}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        eventually("the waiter's key", lambda: cluster.ctl("get", "lock/2", members=[0]))
        cluster.processes[0].send_signal(signal.SIGSTOP)
    cluster.ctl("del", "lock/1", members=[2])
    assert locks(etcd, 2)
    cluster.processes[0].send_signal(signal.SIGCONT)
    eventually("the member recovers", lambda: puts(ours))
    assert not locks(etcd, 3, 2)


def test_a_stalled_learner_gets_no_vote_and_a_learner_is_no_sign_of_a_leader():
    cluster = Cluster("learner", 3)
    disk, everybody = file_system(cluster.dirs[2]), cluster.initial
    cluster.initial = everybody.rpartition(",")[0]
    cluster.start([OURS], members=[0, 1])
    eventually("the addition", lambda: cluster.succeeds("member", "add", "m2", "--learner", f"--peer-urls={cluster.peers[2]}"))
    assert move_leader(cluster, 0) and all(puts(cluster.clients[0]) for _ in range(50))
    cluster.initial = everybody
    cluster.launch([OURS], "--initial-cluster-state=existing", member=2)
    eventually("the learner", lambda: http(cluster.clients[2], "/livez")[0] == 200)
    learner = member_id(cluster, 2)
    disk.send_signal(signal.SIGSTOP)
    puts(cluster.clients[0])
    eventually("the stall", lambda: "stalled" in str(status(cluster, 2).get("errors")))
    # The leader learns of it by the next report.
    time.sleep(1)
    assert not cluster.succeeds("member", "promote", learner, members=[0])
    disk.send_signal(signal.SIGCONT)
    cluster.stop("kill", members=[1])
    eventually("no leader", lambda: not leads(cluster, 0))
    # Longer than a member waits before it counts as cut off.
    time.sleep(4)
    assert status(cluster, 0)["errors"] == ["etcdserver: no leader"]
    doctor = subprocess.run([OURS, "ctl", f"--endpoints={cluster.clients[0]}", "doctor"], capture_output=True, text=True, check=False)
    assert "the cluster has no quorum" in doctor.stdout, doctor.stdout


def test_a_member_can_be_made_the_leader_right_after_its_stall():
    cluster = Cluster("moved", 3)
    disk = file_system(cluster.dirs[2])
    start(cluster)
    target = member_id(cluster, 2)
    disk.send_signal(signal.SIGSTOP)
    puts(cluster.clients[0])
    eventually("the stall", lambda: "stalled" in str(status(cluster, 2).get("errors")))
    move = ["move-leader", target, "--command-timeout=20s"]
    assert "leader transfer took too long" in cluster.refused(*move, members=[0])
    disk.send_signal(signal.SIGCONT)
    cluster.ctl(*move, members=[0])
    assert leads(cluster, 2)
    assert "the transfer waits" in cluster.log(0).read_text()


def test_priorities_choose_the_successor_and_yield_to_an_operator():
    cluster = Cluster("priority", 3)
    cluster.launch([OURS], "--leader-priority=0")
    cluster.launch([OURS], "--leader-priority=7", member=1)
    cluster.start([OURS], members=[2])
    eventually("another member leads", lambda: not leads(cluster, 0))
    assert move_leader(cluster, 0)
    # Longer than a leader with priority 0 waits for a successor.
    time.sleep(8)
    assert leads(cluster, 0)
    cluster.stop(members=[0])
    assert leads(cluster, 1)
