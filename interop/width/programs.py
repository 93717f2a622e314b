"""Finds the programs of etcd or of a build of Quorate."""

import dataclasses
import hashlib
import os
import pathlib
import subprocess

INTEROP = pathlib.Path(__file__).resolve().parent.parent
BIN = pathlib.Path(os.environ.get("BIN", INTEROP / ".cache/bin")).absolute()
ETCD = BIN / "etcd"

type Word = str | bytes | pathlib.Path


@dataclasses.dataclass(frozen=True)
class Programs:
    server: pathlib.Path
    # Such as "etcd 3.7.5" or "quorate 0.11.0".
    version: str
    sha256: str

    @classmethod
    def of(cls, server: pathlib.Path) -> Programs:
        """Raises ValueError if the file is no server of either kind."""
        try:
            words = subprocess.run([server.absolute(), "--version"], capture_output=True, text=True, check=True, timeout=30).stdout.split()
        except (OSError, subprocess.SubprocessError) as error:
            raise ValueError(f"cannot run {server}: {error}") from None
        match words:
            case ["quorate" as name, number, *_] | ["etcd" as name, "Version:", number, *_]:
                return cls(server.absolute(), f"{name} {number}", hashlib.sha256(server.read_bytes()).hexdigest())
        raise ValueError(f"{server} is neither Quorate nor etcd")

    @property
    def is_quorate(self) -> bool:
        return self.version.startswith("quorate")

    @property
    def ctl(self) -> list[Word]:
        return [self.server, "ctl"] if self.is_quorate else [BIN / "etcdctl"]

    @property
    def utl(self) -> list[Word]:
        return [self.server, "utl"] if self.is_quorate else [BIN / "etcdutl"]

    @property
    def v2_server(self) -> pathlib.Path:
        """etcd has served the v2 API up to 3.5."""
        return self.server if self.is_quorate else BIN / "etcd-3.5"
