"""Runs the recipes of the Python client etcd3. trial.py describes the protocol."""

import os
import sys
import threading
import time
import urllib.parse
from typing import Any

import etcd3  # type: ignore[import-not-found]


def say(text: str) -> None:
    os.write(1, f"{' '.join(text.split())}\n".encode())


def renew(lease: Any) -> None:
    """The client leaves the loop of a session to its users."""
    while True:
        try:
            say("session renewed" if lease.refresh()[0].TTL > 0 else "session error lost")
        except Exception as error:  # noqa: BLE001 - whatever the client raises is the result
            say(f"session error {error!r}")
        time.sleep(1)


def run(client: Any, recipe: str) -> None:
    try:
        if recipe == "mutex":
            assert client.lock("python-mutex").acquire(timeout=None)
        elif recipe == "watch":
            events, _cancel = client.watch("/locks/python-watch/key", start_revision=1)
            next(events)
        else:
            renew(client.lease(15))
        say(f"{recipe} done")
    except Exception as error:  # noqa: BLE001 - whatever the client raises is the result
        say(f"{recipe} error {error!r}")


def main() -> None:
    url = urllib.parse.urlsplit(os.environ["URL"])
    options: dict[str, str] = {}
    if password := os.environ.get("PASSWORD"):
        options.update(user="app", password=password)
    if folder := os.environ.get("CERTIFICATES"):
        options.update(ca_cert=f"{folder}/ca.crt")
        options.update(cert_cert=f"{folder}/tls.crt", cert_key=f"{folder}/tls.key")
    client = etcd3.client(url.hostname, url.port, **options)
    for line in sys.stdin:
        threading.Thread(target=run, args=(client, line.strip()), daemon=True).start()


if __name__ == "__main__":
    main()
