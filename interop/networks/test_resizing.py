"""A container that is resized while its member runs. The files of its control group are imitated."""

import pathlib
import urllib.request

from clusters import OURS, Cluster, eventually, ours_only, run

GROUP = pathlib.Path("/sys/fs/cgroup")
MIB = 1 << 20


def set_limit(limit: int) -> None:
    for name in ("memory.max", "memory/memory.limit_in_bytes"):
        (GROUP / "new").write_text(f"{limit}\n")
        (GROUP / "new").rename(GROUP / name)


def metric(cluster: Cluster, name: str) -> float:
    with urllib.request.urlopen(f"http://{cluster.clients[0]}/metrics") as response:
        return next(float(line.split()[1]) for line in response if line.startswith(f"quorate_{name} ".encode()))


@ours_only
def test_memory_limit() -> None:
    run("mount", "-t", "tmpfs", "tmpfs", GROUP)
    (GROUP / "memory").mkdir()
    set_limit(64 * MIB)
    member, fixed = Cluster("member", 1), Cluster("fixed", 1)
    member.start([OURS])
    fixed.start([OURS], f"--memory-limit-bytes={128 * MIB}")
    connections = metric(member, "client_connections_max")

    set_limit(MIB)
    eventually("the lower limit counts", lambda: metric(member, "memory_pressure") == 2)
    assert "short of memory" in member.refused("put", "key", "value")
    assert metric(member, "client_connections_max") < connections

    set_limit(1024 * MIB)
    eventually("the higher limit counts", lambda: metric(member, "memory_pressure") == 0)
    assert metric(member, "memory_limit_bytes") == 1024 * MIB
    assert metric(member, "client_connections_max") > connections
    assert metric(fixed, "memory_limit_bytes") == 128 * MIB

    # This response is held as a whole, and exceeds what a connection could hold at the start.
    run(*member.command("put", "key"), stdin="v" * MIB)
    assert len(run(*member.command("txn"), stdin="\n" + "get key\n" * 20 + "\n\n")) > 20 * MIB
