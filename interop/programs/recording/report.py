"""The figures of a recording. Numbers of fields are those of etcd's `rpc.proto`."""

import base64
import collections
import ctypes
import json
import statistics
import time
from collections.abc import Iterator
from typing import Any

from lab import OURS, Cluster, http, run

from .tap import Call

PUTS_PER_TXN = 40
# A member trains a dictionary only between commits, so the values must not arrive all at once.
PUTS_PER_SECOND = 500
SMALL_SAMPLE = 300
# As in crates/storage/src/backend/compression.rs.
LEVEL, TRAINING_BYTES, DICTIONARY_BYTES = 2, 2 << 20, 63 << 10


def varint(stream: Iterator[int]) -> int:
    number = 0
    for place, byte in enumerate(stream):
        number |= (byte & 127) << 7 * place
        if byte < 128:
            break
    return number


def fields(message: bytes) -> dict[int, Any]:
    """Decodes one level of a message of numbers and bytes. Of a repeated field, the last one counts."""
    found: dict[int, Any] = {}
    stream = iter(message)
    while tag := varint(stream):
        number = varint(stream)
        found[tag >> 3] = bytes(next(stream) for _ in range(number)) if tag & 7 == 2 else number
    return found


def resource(key: bytes) -> str:
    parts = key.decode().removeprefix("/registry/").split("/")
    return "/".join(parts[:2]) if parts[0] in ["leases", "services"] else parts[0]


def classify(call: Call, watched: set[bytes]) -> tuple[str, str, bytes]:
    """Returns the shape, the resource, and the value that was written."""
    request = fields(call.request)
    if call.method == "Range":
        if 2 in request:
            return "count" if 9 in request else "list", resource(request[1]), b""
        # A probe gets the prefix of a resource, which is no key.
        return "revision probe" if request[1] + b"/" in watched else "get", resource(request[1]), b""
    if call.method == "Watch":
        return "create" if 1 in request else "cancel" if 2 in request else "progress request", "", b""
    if call.method != "Txn":
        return "", "", b""
    compare, operation = fields(request[1]), fields(request[2])
    if 2 not in fields(call.response):
        return "conflict", resource(compare[3]), b""
    put = fields(operation.get(2, b""))
    shape = "delete" if not put else "update" if compare.get(6) else "create"
    return shape + (" with a lease" if 3 in put else ""), resource(compare[3]), put.get(2, b"")


def bytes_on_disk(values: list[bytes], is_generated: bool = False) -> int:
    """Returns the size of a new database with these values, or with as many of `bench fill --objects` that have their mean size."""
    cluster = Cluster("replay", 1)
    try:
        cluster.start([OURS])
        if is_generated:
            size = sum(map(len, values)) // len(values)
            run(OURS, "bench", "fill", "--objects", "--keep", f"--rate={PUTS_PER_SECOND // 100}",
                f"--keys={len(values)}", f"--value-bytes={size}", f"--endpoints={cluster.clients[0]}")
        else:
            puts = [{"request_put": {"key": f"{number:048}", "value": base64.b64encode(value).decode()}} for number, value in enumerate(values)]
            for first in range(0, len(puts), PUTS_PER_TXN):
                status, text = http(f"http://{cluster.clients[0]}/v3/kv/txn", "POST", json.dumps({"success": puts[first:first + PUTS_PER_TXN]}).encode())
                assert status == 200, text
                time.sleep(PUTS_PER_TXN / PUTS_PER_SECOND)
        cluster.stop()
        return int((cluster.dirs[0] / "member/snap/db").stat().st_blocks) * 512
    finally:
        cluster.remove()


def compressed_parts(values: list[bytes]) -> list[float]:
    """Returns what is left of the second half of the values without a dictionary, and with one from the first half."""
    zstd, size, out = ctypes.CDLL("libzstd.so.1"), ctypes.c_size_t, ctypes.create_string_buffer(TRAINING_BYTES)
    zstd.ZSTD_createCCtx.restype = zstd.ZSTD_createCDict.restype = ctypes.c_void_p
    first, tested = values[:len(values) // 2], values[len(values) // 2:]
    samples = first[::sum(map(len, first)) // TRAINING_BYTES + 1]
    length = zstd.ZDICT_trainFromBuffer(out, size(DICTIONARY_BYTES), b"".join(samples), (size * len(samples))(*map(len, samples)), len(samples))
    assert length > 0, "the training has failed"
    context, dictionary = map(ctypes.c_void_p, [zstd.ZSTD_createCCtx(), zstd.ZSTD_createCDict(out, size(length), LEVEL)])
    ways = [(zstd.ZSTD_compressCCtx, LEVEL), (zstd.ZSTD_compress_usingCDict, dictionary)]
    return [sum(compress(context, out, size(len(out)), value, size(len(value)), how) for value in tested) / sum(map(len, tested)) for compress, how in ways]


def show_compression(name: str, values: list[bytes], is_generated: bool = False) -> None:
    """The second half tells the ratio of a large store: it is free of the file's fixed cost, and of the values before the first dictionary."""
    half = len(values) // 2
    written, stored = sum(map(len, values)), bytes_on_disk(values, is_generated)
    growth = (stored - bytes_on_disk(values[:half], is_generated)) / sum(map(len, values[half:]))
    print(f"  {name:28}{len(values):7}{written / 1e6:7.1f}{stored / written:7.2f}{growth:7.2f}")


def show(calls: list[Call], began: float) -> None:
    """Prints the calls since `began`. Watchers and compression include the setup."""
    shapes: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    sizes: dict[str, list[int]] = collections.defaultdict(list)
    watches = [(call.connection, fields(request[1])) for call in calls if call.method == "Watch" and 1 in (request := fields(call.request))]
    watched = {watch[1] for _, watch in watches}
    written = []
    for call in calls:
        shape, name, value = classify(call, watched)
        if value:
            written.append((fields(fields(call.request)[1])[3], value))
        if call.time >= began:
            shapes[f"{call.method} {shape}"][name] += 1
            if value:
                sizes[name].append(len(value))
    total = sum(names.total() for names in shapes.values())
    print(f"{total} calls in {calls[-1].time - began:.0f} s")
    for shape, names in sorted(shapes.items()):
        print(f"  {shape:28}{names.total():7}{names.total() / total:7.1%}  ", ", ".join(f"{name} {count}" for name, count in names.most_common(8) if name))
    print("writes: count; mean, p10, p50, p90 and p99 of their bytes")
    for name, each in sorted(sizes.items()):
        figures = [len(each), sum(each) // len(each), *(sorted(each)[len(each) * percent // 100] for percent in [10, 50, 90, 99])]
        print(f"  {name:28}" + "".join(f"{figure:7}" for figure in figures))
    objects = sorted(size for name, each in sizes.items() if not name.startswith(("leases", "events")) for size in each)
    fifths = [statistics.mean(objects[len(objects) * part // 5:len(objects) * (part + 1) // 5]) for part in range(5)]
    print(f"  without leases and events: mean {statistics.mean(objects):.0f}, of each fifth", *map(round, fifths))

    print(f"{len(watches)} watchers were created, of {len(watched)} ranges, on {len(dict(watches))} connections")
    print(f"  with prev_kv: {sum(6 in watch for _, watch in watches)}, with progress_notify: {sum(4 in watch for _, watch in watches)}")
    print("  written and not watched:", *sorted(name for name in sizes if not any(f"/registry/{name}/".encode().startswith(prefix) for prefix in watched)))

    def of(name: str) -> list[bytes]:
        """Sorts by key, so that the dictionary has not seen the applications of the second half, as in a large cluster."""
        return [value for key, value in sorted(written) if resource(key) == name]

    print("values: compressed bytes per byte, without and with a dictionary")
    for name in ["pods", "replicasets", "deployments", "endpointslices", "events", "leases/kube-node-lease"]:
        print(f"  {name:28}" + "".join(f"{part:7.3f}" for part in compressed_parts(of(name))))
    print("database: values; their MB; bytes on disk per byte, of all and of the second half")
    values, pods = [value for _, value in written], of("pods")
    show_compression("the first values", values[:SMALL_SAMPLE])
    show_compression("all values", values)
    show_compression("pods", pods)
    show_compression("bench fill --objects", pods, is_generated=True)
