"""The twin runs' application for etcd3gw. ../applications.py describes its settings and its output."""

import contextlib
import importlib
import os
import threading
import time
import urllib.parse

INTERVAL, TIMEOUT, TTL = 0.75, 5, 15
KEY, URL = os.environ["KEY"], urllib.parse.urlsplit(os.environ["ENDPOINTS"])
# By name, because the type checker's environment lacks it.
etcd3gw = importlib.import_module("etcd3gw")
ERRORS = (etcd3gw.exceptions.Etcd3Exception, OSError, KeyError)
client = etcd3gw.client(host=URL.hostname, port=URL.port, timeout=TIMEOUT)


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def hold_lease() -> None:
    lease = None
    while True:
        with contextlib.suppress(*ERRORS):
            lease = lease or client.lease(TTL)
            if lease.refresh() > 0:
                report("renewed")
            else:
                report("lost the lease has expired")
                lease = None
        time.sleep(2 * INTERVAL)


def watch() -> None:
    """The library never reports the end of a watch."""
    for _ in client.watch(KEY)[0]:
        report("seen")


for task in (hold_lease, watch):
    threading.Thread(target=task, daemon=True).start()
while True:
    try:
        client.put(KEY, "value")
        client.get(KEY)
        report("ok")
    except ERRORS as error:
        report(f"error {error!r} {getattr(error, 'detail_text', '')}")
    time.sleep(INTERVAL)
