"""Servers that keep their state in etcd. They are observed through their HTTP APIs and their logs."""

import http.client
import json
import pathlib
import ssl
import threading
import time
from typing import Any

from applications import INTERVAL, TIMEOUT, Application
from clusters import eventually, run
from members import AFFECTED, Members
from paths import PROGRAMS, Command

PORT = 8000
ERRORS = (OSError, http.client.HTTPException)


class Server(Application):
    starts_anew = False
    token = "admin"
    # What it logs when it gives up the role of primary.
    losses: tuple[str, ...] = ()

    def __init__(self, name: str, members: Members) -> None:
        super().__init__(name, members)
        threading.Thread(target=self.use, daemon=True).start()

    def connect(self, timeout: float | None) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.address, PORT, timeout=timeout)

    def send(self, connection: http.client.HTTPConnection, method: str, path: str, body: Any = None) -> http.client.HTTPResponse:
        kind = "application/apply-patch+yaml" if method == "PATCH" else "application/json"
        connection.request(method, path, body and json.dumps(body).encode(), {"Authorization": f"Bearer {self.token}", "Content-Type": kind})
        response = connection.getresponse()
        if response.status >= 300:
            raise http.client.HTTPException(f"{response.status} {response.read().decode()}")
        return response

    def request(self) -> tuple[str, str, Any]:
        """Returns the method, path and body of what its user asks for."""
        raise NotImplementedError

    def call(self, connection: http.client.HTTPConnection) -> None:
        self.send(connection, *self.request()).read()

    def use(self) -> None:
        connection = self.connect(TIMEOUT)
        while True:
            try:
                self.call(connection)
                self.observe("ok")
            except ERRORS as error:
                self.observe("error", repr(error))
                connection.close()
            time.sleep(INTERVAL)

    def interpret(self, line: str) -> None:
        if any(text in line for text in self.losses):
            self.observe("lost", line)

    def configure(self, settings: dict[str, Any]) -> str:
        (self.folder / "config.json").write_text(json.dumps(settings))
        return "config.json"

    def credentials(self) -> dict[str, str]:
        return dict.fromkeys(["username", "password"] if self.members.login else [], self.members.login)


class Patroni(Server):
    """A primary. Its user is a load balancer, and each round of its loop that holds the lock counts as a watch event."""

    signs = ("ok", "seen")
    losses = ("Demoting self (",)

    def command(self) -> Command:
        user = {"username": "postgres", "password": "secret"}
        store = {"hosts": [url.removeprefix("http://") for url in self.urls], "use_proxies": self.mode != "discovery", **self.credentials()}
        config = self.configure({
            "scope": self.folder.name,
            "name": "primary",
            "etcd" if self.program.endswith("-v2") else "etcd3": store,
            "restapi": dict.fromkeys(["listen", "connect_address"], f"{self.address}:{PORT}"),
            "watchdog": {"mode": "off"},
            # The default timeouts, with a loop that is fast enough to meet each event.
            "bootstrap": {"dcs": {"ttl": 30, "retry_timeout": 10, "loop_wait": 2}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": "127.0.0.1:5432",
                "connect_address": f"{self.address}:5432",
                "bin_dir": str(max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"))),
                "data_dir": str(self.folder / "data"),
                "pgpass": str(self.folder / "pgpass"),
                "parameters": {"unix_socket_directories": "", "shared_buffers": "8MB", "dynamic_shared_memory_type": "mmap"},
                "authentication": {"superuser": user, "replication": user},
            },
        })
        path = PROGRAMS / "patroni/usr/lib/python3/dist-packages" if "debian" in self.program else ""
        # PostgreSQL refuses to run as root.
        unshare = ["unshare", "--map-user=postgres", "--map-group=postgres", "--ipc", "--pid", "--kill-child", "--mount-proc"]
        (self.folder / "data/postmaster.pid").unlink(missing_ok=True)
        return [f"PYTHONPATH={path}", *unshare, PROGRAMS / "patroni-newest/bin/patroni", config]

    def request(self) -> tuple[str, str, Any]:
        return "GET", "/primary", None

    def interpret(self, line: str) -> None:
        super().interpret(line)
        if "the leader with the lock" in line:
            self.observe("seen")

    def expect_at_affected(self, since: float) -> None:
        """A round may be served from its cache, so the connection decides."""
        address = self.members.clients[AFFECTED]
        eventually(f"{self.name} uses {address}", lambda: run(*self.host.enter, "ss", "-Htn", "dst", address), 60, 0.5)
        super().expect_at_affected(since)


class Vault(Server):
    signs = ("ok",)
    balances = True
    losses = ("leadership lost",)
    key = ""

    def command(self) -> Command:
        store = {"address": ",".join(self.urls), "ha_enabled": "true", "sync": str(self.mode == "discovery").lower(), **self.credentials()}
        config = self.configure({
            "storage": {"etcd": store},
            "listener": {"tcp": {"address": f"{self.address}:{PORT}", "tls_disable": True}},
            "api_addr": f"http://{self.address}:{PORT}",
            "disable_mlock": True,
        })
        return [PROGRAMS / "vault-2.0.1/bin/vault", "server", "-config", config]

    def start(self) -> None:
        super().start()
        eventually("Vault listens", lambda: run(*self.host.enter, "ss", "-Htln", f"sport = :{PORT}"), 180, 1)
        if not self.key:
            secrets = json.load(self.send(self.connect(120), "PUT", "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1}))
            self.key, self.token = secrets["keys"][0], secrets["root_token"]
        self.send(self.connect(120), "PUT", "/v1/sys/unseal", {"key": self.key}).read()

    def request(self) -> tuple[str, str, Any]:
        return "PUT", "/v1/cubbyhole/twin", {"time": time.time()}


class ApiServer(Server):
    signs = ("ok", "seen")
    balances = True
    maps = "/api/v1/namespaces/default/configmaps"

    def __init__(self, name: str, members: Members) -> None:
        super().__init__(name, members)
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", self.folder / "accounts.key")
        (self.folder / "tokens").write_text(f'{self.token},admin,1,"system:masters"\n')
        threading.Thread(target=self.watch, daemon=True).start()

    def command(self) -> Command:
        return [PROGRAMS / "kubernetes-server-1.34.3/bin/kube-apiserver", f"--etcd-servers={','.join(self.urls)}",
                f"--secure-port={PORT}", f"--advertise-address={self.address}",
                "--endpoint-reconciler-type=none", "--cert-dir=pki", "--token-auth-file=tokens", "--service-cluster-ip-range=10.0.0.0/16",
                "--service-account-issuer=https://localhost", "--service-account-key-file=accounts.key",
                "--service-account-signing-key-file=accounts.key"]

    def connect(self, timeout: float | None) -> http.client.HTTPConnection:
        # It makes its own certificate.
        return http.client.HTTPSConnection(self.address, PORT, timeout=timeout, context=ssl._create_unverified_context())

    def request(self) -> tuple[str, str, Any]:
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "twin"}, "data": {"time": str(time.time())}}
        return "PATCH", f"{self.maps}/twin?fieldManager=twin", body

    def call(self, connection: http.client.HTTPConnection) -> None:
        super().call(connection)
        # Each resource has its own connection to etcd, with its own backoff. Without a second
        # endpoint, the last connection to return ends the outage.
        if self.mode == "one":
            for resource in ("pods", "nodes", "secrets", "serviceaccounts", "endpoints"):
                self.send(connection, "GET", f"/api/v1/{resource}?limit=1").read()

    def watch(self) -> None:
        while True:
            try:
                for line in self.send(self.connect(None), "GET", f"{self.maps}?watch=1&resourceVersion=0&timeoutSeconds=86400"):
                    if line.startswith(b'{"type":"MODIFIED"'):
                        self.observe("seen")
                self.observe("ended", "the API server has closed the watch")
            except ERRORS as error:
                self.observe("ended", repr(error))
            time.sleep(INTERVAL)
