"""The commands that `history` and `revert` print, pasted into a shell, and `revert` beside other clients."""

import base64
import concurrent.futures
import json
import os
import random
import re
import subprocess
import threading
import time

from backups import backed_up, content, directory, key_file, put_all, refused, settle
from clusters import OURS, WORK, Cluster, encoded, page, run
from test_commands import revert, values


def paste(text, appended="", **variables):
    """Runs the last command in `text`."""
    if not (WORK / "quorate").exists():
        (WORK / "quorate").symlink_to(OURS)
    command = re.findall(r"quorate ctl .*", text)[-1]
    # Without its endpoints it would go to another cluster.
    assert "--endpoints=" in command or "ETCDCTL_ENDPOINTS" in variables, command
    done = subprocess.run(f"{command} {appended}", shell=True, capture_output=True, text=True, env={**os.environ, "PATH": str(WORK), **variables}, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def test_each_offered_undo_works_as_pasted():
    cluster = Cluster("ours", 1)
    cluster.start([OURS])
    history = f"quorate ctl history --deletions --endpoints={cluster.clients[0]}"
    odd = ["/app/config", "it's $(a) b*", "+plus", "-dash", "--apply", "größe"]
    put_all(cluster, [*odd, *(f"many/{number}" for number in range(300))])
    before = values(cluster, "")
    for which in [*(["--", key] for key in odd), ["many/", "--prefix"], ["many/1", "many/3", "--range"], ["many", "--from-key"], ["", "--prefix"]]:
        cluster.ctl("del", *which)
        paste(paste(paste(history)))
        assert values(cluster, "") == before, which
        if which[-1] not in ["-dash", "--apply"]:
            cluster.ctl("del", *which)
            paste(paste(history), "--apply")
            assert values(cluster, "") == before, which
    mistaken = ["ctl", f"--endpoints={cluster.clients[0]}", "revert", "--to-revision=2"]
    for key in ["/app/config", "+plus"]:
        assert "options have to precede --" in refused(*mistaken, "--", key, "--apply")
    assert "no such key existed" in refused(*mistaken, "absent", "--apply")


def test_an_offered_command_has_the_login_without_the_password_and_a_fixed_time():
    url, key = directory(), key_file()
    cluster = backed_up(url, key)
    cluster.ctl("put", "key", "value")
    time.sleep(1.5)
    before = time.time()
    time.sleep(2)
    cluster.ctl("del", "key")
    settle(cluster)
    cluster.ctl("user", "add", "root:hunter2")
    cluster.ctl("auth", "enable")
    endpoints = {"ETCDCTL_ENDPOINTS": cluster.clients[0]}
    dry_run = paste(f"quorate ctl revert key --user root:hunter2 --to-time {time.time() - before:.2f}s --backup-url {url} {key}", **endpoints)
    assert "hunter2" not in dry_run
    time.sleep(3)
    assert "created 1 key" in paste(dry_run, ETCDCTL_PASSWORD="hunter2", **endpoints)


def test_revert_overwrites_no_newer_write_while_leases_expire():
    cluster = Cluster("ours", 1)
    cluster.start([OURS])
    keys, stop = [f"key/{number}" for number in range(300)], threading.Event()
    leases = [json.loads(page(cluster, "/v3/lease/grant", json.dumps({"TTL": ttl})))["ID"] for ttl in [6, 8, 10, 900]]
    for start in range(5):
        puts = [{"request_put": {"key": encoded(key.encode()), "value": encoded(b"old"), "lease": [*leases, 0][start]}} for key in keys[start::5]]
        page(cluster, "/v3/kv/txn", json.dumps({"success": puts}))
    revision, outcomes = content(cluster)["revision"], set()

    def write():
        while not stop.is_set():
            page(cluster, "/v3/kv/put", json.dumps({"key": encoded(random.choice(keys).encode()), "value": encoded(b"new")}))

    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        writers, started = [pool.submit(write) for _ in range(2)], time.monotonic()
        try:
            while time.monotonic() - started < (12 if "changedMeanwhile" in outcomes else 60):
                run(*cluster.command("del", "key/", "--prefix"))
                outcomes |= set(revert(cluster, "key/", "--prefix", f"--to-revision={revision}", "--apply"))
        finally:
            stop.set()
    assert all(writer.result() is None for writer in writers) and {"created", "changedMeanwhile", "leaseEnded"} <= outcomes
    cluster.ctl("put", "key/end", "end")
    watch = subprocess.Popen(cluster.command("watch", "key/", "--prefix", f"--rev={revision + 1}", "-w", "json"), stdout=subprocess.PIPE)
    counts = {b"old": 0, b"new": 0, b"": 0}
    try:
        for pair in (event["kv"] for line in watch.stdout for event in json.loads(line)["Events"]):
            if (value := base64.b64decode(pair.get("value", ""))) == b"end":
                break
            counts[value] += 1
            number = keys.index(base64.b64decode(pair["key"]).decode())
            assert value != b"old" or (pair["version"], pair.get("lease", 0)) == (1, int([*leases, 0][number % 5])), pair
    finally:
        watch.kill()
    assert all(counts.values())
    print(f"  {counts[b'old']} reverted keys beside {counts[b'new']} writes")
