"""Real object stores: uploads, retention, restore, verification and deletion."""

import hashlib
import json
import os
import signal
import time

from backups import backed_up, backup, content, in_etcd, key_file, put_all, refused, settle
from clusters import WORK, encoded, eventually, fill, metric, page, run
from servers import SECRET, Azurite, Minio
from test_disaster import disaster


def exercise(url, secret_variable):
    key = key_file()
    # With this buffer a file ends at 1 MiB, so snapshots have several.
    cluster = backed_up(url, key, "--backup-snapshot-interval=2s", "--backup-retention=4s", "--backup-buffer-bytes=16777216")
    fill(cluster)
    put_all(cluster, map(str, range(300)), 10_000)
    eventually("old files are deleted", lambda: backup("list", url)["chains"][0]["restorable"][0]["first"]["revision"] > 1, 60)
    cluster.ctl("del", "1", "--prefix")
    settle(cluster)
    expected = content(cluster)
    cluster.stop("kill")
    assert content(in_etcd(url, key)) == expected
    [chain] = backup("verify", url, key)["chains"]
    assert chain["snapshotsCompared"] > 0
    assert "first good point" in refused("utl", "backup", "restore", url, key, "--to-revision=1", "--output=old.db")
    backup("delete", url, f"--chain={chain['name']}", "--force", "--apply")
    assert backup("list", url)["chains"] == []
    os.environ[secret_variable] = "d3Jvbmc="
    assert "403" in refused("utl", "backup", "list", url)


def test_minio():
    url = Minio().url
    exercise(url, "AWS_SECRET_ACCESS_KEY")
    assert "unknown authority" in refused("utl", "backup", "list", url.partition("&")[0])


def test_minio_with_a_full_buffer_and_more_files_than_one_page_lists():
    store = Minio()
    # With this buffer a file ends at 64 KiB.
    cluster = backed_up(store.url, "--backup-buffer-bytes=1048576", "--backup-interval=100ms", "--backend-batch-interval=20ms")
    for _ in range(110):
        page(cluster, "/v3/kv/txn", json.dumps({"success": [{"request_put": {"key": encoded(bytes([key])), "value": encoded(bytes(66_000))}} for key in range(1, 11)]}))
        settle(cluster)
    cluster.ctl("compact", "--physical", content(cluster)["revision"])
    assert backup("verify", store.url)["chains"][0]["files"] > 1100
    store.process.send_signal(signal.SIGSTOP)
    while "buffer_full" not in cluster.log(0).read_text():
        put_all(cluster, ["key"], 200_000)
        time.sleep(0.1)
    put_all(cluster, ["key"] * 3, per_request=1)
    store.process.send_signal(signal.SIGCONT)
    eventually("the next chain reports the gap", lambda: metric(cluster, 'quorate_backup_problems{kind="gap"}'), 100)
    expected = content(cluster)
    cluster.stop()
    assert content(in_etcd(store.url)) == expected
    [gap] = backup("list", store.url)["gaps"]
    assert "no chain has the revisions" in refused("utl", "backup", "verify", store.url)
    assert "last good point" in refused("utl", "backup", "restore", store.url, f"--to-revision={gap['after']['revision'] + 1}", "--output=gap.db")
    backup("restore", store.url, f"--to-revision={gap['after']['revision']}", "--output=before.db")
    assert backup("prune", store.url, "--retention=1ms", "--apply")["chains"][0]["files"] > 1100
    assert len(backup("list", store.url)["chains"]) == 1


def test_minio_with_object_lock_and_versions():
    store = Minio()

    def put(path, body, *options):
        headers = [f"x-amz-content-sha256: {hashlib.sha256(body.encode()).hexdigest()}", f"Content-MD5: {encoded(hashlib.md5(body.encode()).digest())}"]
        run("curl", "--fail-with-body", "--retry", "5", "--cacert", "certificates/public.crt", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"dummy:{SECRET}",
            "-XPUT", "--data-binary", body, *(f"-H{header}" for header in headers), *options, f"https://127.0.0.1:{store.port}/{path}")

    put("locked", "", "-Hx-amz-bucket-object-lock-enabled: true")
    put("locked?object-lock=", "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
        "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>")
    exercise(store.url.replace("bucket", "locked", 1), "AWS_SECRET_ACCESS_KEY")
    assert "expires noncurrent versions" in (WORK / "source-0.log").read_text()


def test_azurite():
    exercise(Azurite().url, "AZURE_STORAGE_ACCOUNT_KEY")


def test_a_short_disaster():
    disaster(seconds=20, rate=300, kills=2, samples=3, interval=1)
