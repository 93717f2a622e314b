"""Everyday calls by gRPC and HTTP, on a small store and on large values."""

import time

import api
import costs
import data
from api import Order, Target
from catalog import Fixture
from data import APP, VALUE, json_body, key
from results import Quantity
from rows.common import GET_128, JSON_GET, LIST_1K, calls, connect_and_get, connect_and_http, get, http, put, put_128, start_small
from servers import Side

MEGABYTE = data.document(1, 1_000_000)
COMPARE_128 = api.txn([api.op_put(put(0))], when=[api.exists(key(n)) for n in range(128)])
NESTED_64 = api.txn([api.op_txn(api.txn([api.op_put(put(n))], when=[api.exists(key(n))], failure=[api.op_get(get(n))])) for n in range(64)])
JSON_PUT_128 = json_body({"success": [{"request_put": {"key": key(n), "value": VALUE}} for n in range(128)]})

small = Fixture(start_small, "small")
small.add("get", calls(1000, "KV/Range", get))
small.add("put", calls(400, "KV/Put", put, writes=True))
small.add("put-prev-kv", calls(400, "KV/Put", lambda n: api.put(key(n), VALUE, prev_kv=True), writes=True))
small.add("hashkv-1k", calls(50, "Maintenance/HashKV"))
small.add("list-1k", calls(60, "KV/Range", LIST_1K))
small.add("count-1k", calls(500, "KV/Range", api.get(APP, count_only=True)))
small.add("keys-only-1k", calls(100, "KV/Range", api.get(APP, keys_only=True)))
small.add("sort-1k", calls(60, "KV/Range", api.get(APP, order=Order.DESCEND, by=Target.MOD)))
small.add("txn-128-puts", calls(60, "KV/Txn", put_128, writes=True))
small.add("txn-128-gets", calls(200, "KV/Txn", GET_128))
small.add("txn-128-compares", calls(200, "KV/Txn", COMPARE_128, writes=True))
small.add("txn-nested", calls(60, "KV/Txn", NESTED_64, writes=True))
small.add("member-list", calls(1000, "Cluster/MemberList"))
small.add("status", calls(1000, "Maintenance/Status"))
small.add("alarm-list", calls(400, "Maintenance/Alarm"))
small.add("connect-and-get", connect_and_get(300))
small.add("metrics", http(40, "GET", "/metrics"))
small.add("metrics-gzip", http(40, "GET", "/metrics", headers="Accept-Encoding: gzip\r\n"))
for probe in "health", "readyz", "livez", "version":
    small.add(probe, connect_and_http(300, "GET", f"/{probe}"))
small.add("json-get", http(500, "POST", "/v3/kv/range", JSON_GET))
small.add("json-get-connect", connect_and_http(300, "POST", "/v3/kv/range", JSON_GET))
small.add("json-put", http(300, "POST", "/v3/kv/put", json_body({"key": key(1), "value": VALUE}), writes=True))
small.add("json-list-1k", http(20, "POST", "/v3/kv/range", json_body({"key": APP.start, "range_end": APP.end})))
small.add("json-txn-128", http(30, "POST", "/v3/kv/txn", JSON_PUT_128, writes=True))
small.add("json-put-1mb", http(8, "POST", "/v3/kv/put", json_body({"key": b"large", "value": MEGABYTE}), writes=True))


@small.row()
def json_get_1mb(side: Side) -> None:
    side.grpc.call("KV/Put", api.put(b"large", MEGABYTE))
    side.await_commit()
    http(10, "POST", "/v3/kv/range", json_body({"key": b"large"}))(side)


@Fixture
def large_values(side: Side) -> None:
    """600 documents of 100 KB."""
    side.start()
    data.fill(side.grpc, map(key, range(600)), 100_000)


large_values.add("get-100kb", calls(600, "KV/Range", get))


@large_values.row()
def put_100kb(side: Side) -> None:
    values = data.documents(100_000)
    costs.calls(side, "KV/Put", [api.put(key(n), next(values)) for n in range(100)], writes=True)


quiet = Fixture(start_small, "quiet")


@quiet.row(quantities=[Quantity.WRITTEN], rounds=1)
def rare_put(side: Side) -> None:
    """The bytes that go to the disk for each put, at one small put in 5 s."""
    puts, (server,) = 6, side.observed
    with side.waiting():
        before = costs.written_bytes(server)
        for number in range(puts):
            side.grpc.call("KV/Put", put(number * 167))
            time.sleep(5)
        side.note(Quantity.WRITTEN, (costs.written_bytes(server) - before) / puts)


FIXTURES = small, large_values, quiet
