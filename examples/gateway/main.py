#!/usr/bin/env python3
"""`main.py KEY`: increments a counter over the JSON gateway, with TLS and a login.

It needs only Python's standard library, and has the variables of `quorate ctl`: ETCDCTL_ENDPOINTS,
ETCDCTL_USER, ETCDCTL_PASSWORD, ETCDCTL_CACERT, and ETCDCTL_CERT with ETCDCTL_KEY if the members ask
for a certificate. It uses the first endpoint only.

In the gateway's JSON, keys and values are base64, 64-bit numbers are strings, and a field that is
zero, false or empty is left out.
"""

import base64
import json
import os
import ssl
import sys
import urllib.error
import urllib.request
from typing import Any

type Message = dict[str, Any]

TIMEOUT_SECONDS = 5
# The member has not carried out a request that it refuses for its token, so a repeat is safe.
STALE_TOKEN = {"etcdserver: invalid auth token", "etcdserver: revision of auth store is old"}


class Refused(Exception):
    """An error of the member, with its message."""


class Gateway:
    def __init__(self, endpoint: str, tls: ssl.SSLContext, user: str, password: str) -> None:
        if not endpoint.startswith("https://"):
            raise ValueError("the endpoint has to begin with https://, to protect the password")
        self._endpoint, self._tls = endpoint, tls
        self._credentials = {"name": user, "password": password}
        self._token = self._log_in()

    def call(self, path: str, request: Message) -> Message:
        """Sends a request, and logs in again if the token has expired.

        After an OSError, such as a timeout, a write may or may not have taken effect.
        """
        try:
            return self._post(path, request, {"Authorization": self._token})
        except Refused as error:
            if str(error) not in STALE_TOKEN:
                raise
        self._token = self._log_in()
        return self._post(path, request, {"Authorization": self._token})

    def _log_in(self) -> str:
        return str(self._post("auth/authenticate", self._credentials, {})["token"])

    def _post(self, path: str, request: Message, headers: dict[str, str]) -> Message:
        url, body = f"{self._endpoint}/v3/{path}", json.dumps(request).encode()
        post = urllib.request.Request(url, body, {"Content-Type": "application/json", **headers})
        try:
            with urllib.request.urlopen(post, timeout=TIMEOUT_SECONDS, context=self._tls) as reply:
                response: Message = json.load(reply)
                return response
        except urllib.error.HTTPError as error:
            with error:
                text = error.read().decode()
            # A proxy in between may respond without JSON.
            is_json = error.headers.get_content_type() == "application/json"
            raise Refused(json.loads(text)["message"] if is_json else text or error) from None


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def increment(gateway: Gateway, name: str) -> int:
    """Writes only if nobody else has written since the read, and otherwise reads again."""
    key = encode(name)
    while True:
        count, revision = 1, "0"
        for kv in gateway.call("kv/range", {"key": key}).get("kvs", []):
            count, revision = int(base64.b64decode(kv.get("value", ""))) + 1, kv["mod_revision"]
        unchanged = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision}
        put = {"request_put": {"key": key, "value": encode(str(count))}}
        if gateway.call("kv/txn", {"compare": [unchanged], "success": [put]}).get("succeeded"):
            return count


def connect() -> Gateway:
    def required(name: str) -> str:
        return os.environ.get(name) or sys.exit(f"set {name}")

    # Without this file, the CAs of the system count.
    tls = ssl.create_default_context(cafile=os.environ.get("ETCDCTL_CACERT"))
    if certificate := os.environ.get("ETCDCTL_CERT"):
        tls.load_cert_chain(certificate, required("ETCDCTL_KEY"))
    endpoint = required("ETCDCTL_ENDPOINTS").split(",")[0]
    return Gateway(endpoint, tls, required("ETCDCTL_USER"), required("ETCDCTL_PASSWORD"))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("give a key")
    try:
        print(f"{sys.argv[1]} is {increment(connect(), sys.argv[1])}")
    except (Refused, OSError, ValueError) as failure:
        sys.exit(f"error: {failure}")
