"""Real object stores: uploads, retention, restore, verification and deletion."""

import os

from backups import backed_up, backup, content, in_etcd, key_file, put_all, refused, settle
from clusters import eventually, fill
from servers import Azurite, Minio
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
    backup("delete", url, f"--chain={chain['name']}", "--force")
    assert backup("list", url)["chains"] == []
    os.environ[secret_variable] = "d3Jvbmc="
    assert "403" in refused("utl", "backup", "list", url)


def test_minio():
    url = Minio().url
    exercise(url, "AWS_SECRET_ACCESS_KEY")
    assert "unknown authority" in refused("utl", "backup", "list", url.partition("&")[0])


def test_azurite():
    exercise(Azurite().url, "AZURE_STORAGE_ACCOUNT_KEY")


def test_a_short_disaster():
    disaster(seconds=20, rate=300, kills=2, samples=3, interval=1)
