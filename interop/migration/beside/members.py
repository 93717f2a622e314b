"""Clusters of different programs, and calls of their JSON gateways."""

import base64
import contextlib
import http.client
import json
import pathlib
import subprocess
from typing import Any

from clusters import OURS, REFERENCE, TIMEOUT, Cluster, encoded, eventually

LATEST = (pathlib.Path(__file__).parents[2] / "reference/latest-release").read_text().strip()
# The runner splits the names of tests at dots.
PROGRAMS = {
    "ours": OURS,
    "latest": REFERENCE / f"quorate-{LATEST}",
    "etcd37": REFERENCE / "etcd",
    "etcd36": REFERENCE / "etcd-3.6",
    "etcd35": REFERENCE / "etcd-3.5",
}


def exchange(address: str, request: str, body: bytes, headers: dict[str, str]) -> tuple[int, str]:
    """Sends a request such as `GET /path`. Returns the status and the body of the response."""
    method, path = request.split()
    with contextlib.closing(http.client.HTTPConnection(address.removeprefix("http://"), timeout=TIMEOUT)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        try:
            return response.status, response.read().decode()
        except http.client.IncompleteRead as cut:
            # etcd aborts the connection after it has refused a raft message.
            return response.status, cut.partial.decode()


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def text(value: str) -> str:
    return encoded(value.encode())


def plain(value: str) -> str:
    return base64.b64decode(value).decode()


class Mixed(Cluster):
    """A running cluster with a member for each name of `PROGRAMS`, and ports for `spare` more."""

    def __init__(self, *programs: str, spare: int = 0) -> None:
        super().__init__("-".join(programs), len(programs) + spare)
        self.root = ""
        self.name_first(len(programs))
        for member, program in enumerate(programs):
            self.run_as(member, program)
        self.wait_for_http("/health")

    def run_as(self, member: int, program: str, *options: str) -> None:
        # An election would fail calls on a busy machine.
        self.launch([PROGRAMS[program]], "--bcrypt-cost=4", "--election-timeout=3000", "--unsafe-no-fsync", *options, member=member)

    def attempt(self, member: int, path: str, token: str | None = None, **request: Any) -> Any:
        """Makes a call, as root by default. A refusal has a `message`."""
        token = self.root if token is None else token
        headers = {"Authorization": token} if token else {}
        return json.loads(exchange(self.clients[member], f"POST /v3/{path}", json.dumps(request).encode(), headers)[1])

    def call(self, member: int, path: str, **request: Any) -> Any:
        response = self.attempt(member, path, **request)
        assert "message" not in response, f"{path} {request} at m{member}: {response}"
        return response

    def log_in(self, user: str) -> str:
        token = str(self.call(0, "auth/authenticate", token="", name=user, password="secret")["token"])
        # etcd may refuse a token until it has applied the login.
        for member in self.processes:
            eventually("the token is known", lambda at=member: "header" in self.attempt(at, "auth/user/get", token, name=user))
        return token

    def enable_auth(self, *users: str) -> None:
        """Adds root and `users`, each with an empty role of its name."""
        for name in ["root", *users]:
            self.call(0, "auth/role/add", name=name)
            self.call(0, "auth/user/add", name=name, password="secret")
            self.call(0, "auth/user/grant", user=name, role=name)
        self.call(0, "auth/enable")
        self.root = self.log_in("root")

    def grant(self, member: int, role: str, access: str, key: str, end: str = "") -> str:
        """Returns the text of the refusal, if there is one."""
        permission = {"permType": access, "key": text(key), "range_end": text(end)}
        return str(self.attempt(member, "auth/role/grant", name=role, perm=permission).get("message", ""))

    def lead(self, member: int) -> None:
        target = self.call(member, "maintenance/status")["header"]["member_id"]
        for each in self.processes:
            self.attempt(each, "maintenance/transfer-leadership", targetID=target)
        eventually("all follow the member", lambda: all(self.call(each, "maintenance/status").get("leader") == target for each in self.processes))
        # The first read after an election may still fail.
        eventually("all serve", lambda: all("header" in self.attempt(each, "auth/status") for each in self.processes))

    def restart(self, member: int, program: str) -> None:
        self.stop(members=[member])
        self.run_as(member, program)
        self.wait_for_http("/health")
        self.root = self.root and self.log_in("root")

    def permissions(self, member: int, role: str) -> list[tuple[str, str, str]]:
        """Returns the access, the key and the end of each, in their order."""
        listed = self.call(member, "auth/role/get", role=role).get("perm", [])
        return [(it.get("permType", "READ"), plain(it["key"]), plain(it.get("range_end", ""))) for it in listed]

    def assert_equal(self) -> str:
        done = self.ours("compare")
        assert done.returncode == 0, done.stdout
        return done.stdout

    def ours(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `quorate ctl` with the first member as its endpoint."""
        login = ["--user=root:secret"] if self.root else []
        command = [str(OURS), "ctl", f"--endpoints={self.clients[0]}", f"--command-timeout={TIMEOUT}s", *login, *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
