"""The v2 API, beside etcd 3.5."""

import contextlib

import costs
from catalog import Fixture
from rows.common import connect_and_http, http
from servers import Side

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
VALUE = "0123456789abcdef" * 8
BODY = f"value={VALUE}".encode()


@Fixture
def v2(side: Side) -> None:
    """200 directories with 50 files each."""
    side.start("--enable-v2", server=side.programs.v2_server)
    with contextlib.ExitStack() as connections:
        clients = [connections.enter_context(side.http()) for _ in range(50)]
        for directory in range(200):
            for file, client in enumerate(clients):
                client.send("PUT", f"/v2/keys/app/{directory}/{file}", BODY, FORM)
            for client in clients:
                client.response()


v2.add("v2-get", http(700, "GET", "/v2/keys/app/1/1"))
v2.add("v2-get-connect", connect_and_http(300, "GET", "/v2/keys/app/1/1"))
v2.add("v2-get-quorum", http(300, "GET", "/v2/keys/app/1/1?quorum=true"))
v2.add("v2-list-50", http(300, "GET", "/v2/keys/app/1"))
v2.add("v2-list-200-directories", http(100, "GET", "/v2/keys/app"))
v2.add("v2-recursive-10k", http(10, "GET", "/v2/keys/app?recursive=true"))
v2.add("v2-recursive-sorted-10k", http(10, "GET", "/v2/keys/app?recursive=true&sorted=true"))
v2.add("v2-stats-store", http(200, "GET", "/v2/stats/store"))
v2.add("v2-members", http(300, "GET", "/v2/members"))
v2.add("v2-set", http(300, "PUT", "/v2/keys/app/1/1", BODY, FORM, writes=True))
v2.add("v2-set-ttl", http(300, "PUT", "/v2/keys/app/1/2", BODY + b"&ttl=30", FORM, writes=True))
v2.add("v2-refresh", http(300, "PUT", "/v2/keys/app/1/2", b"refresh=true&prevExist=true&ttl=30", FORM, writes=True))
v2.add("v2-compare-and-swap", http(300, "PUT", f"/v2/keys/app/1/1?prevValue={VALUE}", BODY, FORM, writes=True))
v2.add("v2-in-order", http(300, "POST", "/v2/keys/queue", BODY, FORM, writes=True))


@v2.row(is_limited=True)
def v2_delete_directory_50(side: Side) -> None:
    first = 10 + side.round * 50
    with side.http() as client:
        costs.repeat(side, 50, lambda n: client.call("DELETE", f"/v2/keys/app/{first + n}?recursive=true"), writes=True)


FIXTURES = (v2,)
