"""What a run takes from the git checkout: the turn, the seed, and the record of the suites that have passed."""

import hashlib
import os
import pathlib
import subprocess


def git(*arguments: str) -> bytes:
    """Returns nothing outside a checkout, such as in a source archive."""
    try:
        return subprocess.check_output(["git", *arguments], stderr=subprocess.DEVNULL)
    except (OSError, subprocess.CalledProcessError):
        return b""


def exists() -> bool:
    return bool(git("rev-parse", "HEAD"))


def seed() -> int:
    return int(git("rev-parse", "HEAD")[:8] or b"0", 16)


def turn() -> int:
    """Counts the commits, so that consecutive ones take consecutive groups. A shallow clone has only the hash."""
    if git("rev-parse", "--is-shallow-repository").strip() == b"false":
        return int(git("rev-list", "--count", "HEAD") or b"0")
    return seed()


class Passes:
    """The suites that have passed with this commit, these uncommitted changes, this seed and this server."""

    def __init__(self, directory: pathlib.Path, server: pathlib.Path, seed: str) -> None:
        state = hashlib.sha256(server.read_bytes())
        state.update(seed.encode() + git("rev-parse", "HEAD") + git("diff", "--no-ext-diff", "--binary", "HEAD"))
        for name in git("ls-files", "-z", "--others", "--exclude-standard", ":/").split(b"\0"):
            if os.path.isfile(name):
                state.update(name + pathlib.Path(os.fsdecode(name)).read_bytes())
        self.directory = directory / state.hexdigest()[:16]
        self.directory.mkdir(parents=True, exist_ok=True)

    def __contains__(self, suite: str) -> bool:
        return (self.directory / suite).exists()

    def add(self, suite: str) -> None:
        (self.directory / suite).touch()

    def discard(self, suite: str) -> None:
        (self.directory / suite).unlink(missing_ok=True)
