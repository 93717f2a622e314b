"""Which programs share a cluster. Each setup runs twice at the same time: on etcd and on Quorate."""

import dataclasses


@dataclasses.dataclass(frozen=True)
class Setup:
    # PROGRAM/PATH, with the paths of paths.py.
    programs: list[str]
    etcd: str = "etcd"
    has_users: bool = False
    flags: tuple[str, ...] = ()


SETUPS = {
    "plain": Setup([
        "patroni-debian/discovery", "patroni-newest/discovery", "patroni-newest/one", "apiserver/all", "vault/all",
        "go-3.4.13/one", "go-3.4.13/discovery", "go-3.5.9/all", "go-3.7.5/one", "go-3.7.5/all",
        "etcd3gw/one", "jetcd/one", "jetcd/all", "rust/one", "rust/all", "repeater-3.7.5/one", "repeater-3.7.5/all",
    ]),
    # Debian's Patroni lists the members before it logs in, which both systems refuse.
    "users": Setup([
        "patroni-newest/all", "vault/discovery",
        "go-3.4.13/all", "go-3.5.9/one", "go-3.5.9/discovery", "go-3.7.5/discovery", "jetcd/all", "rust/all", "etcdctl/one",
    ], has_users=True),
    # 3.5 is the last release that serves v2.
    "v2": Setup(["patroni-debian-v2/discovery", "patroni-newest-v2/discovery"], etcd="etcd-3.5", flags=("--enable-v2",)),
    # Go's client hides most failures of a path by retries. `http` and Rust's client hide none.
    "paths": Setup([
        "apiserver/one",
        "patroni-newest/haproxy", "http/haproxy", "go-3.7.5/haproxy",
        "go-3.7.5/haproxy-h2", "repeater-3.7.5/haproxy-h2",
        "http/nginx", "go-3.7.5/nginx-grpc",
        "patroni-newest/name", "http/name", "go-3.7.5/name",
        "go-3.7.5/proxy", "rust/proxy", "repeater-3.7.5/proxy",
    ]),
    "short": Setup(["go-3.5.9/one", "go-3.5.9/all", "etcd3gw/one", "rust/all", "http/haproxy", "repeater-3.5.9/all"]),
}
WHOLE_TABLE = ["plain", "users", "v2", "paths"]


def family(program: str) -> str:
    return program.split("/")[0].split("-")[0]
