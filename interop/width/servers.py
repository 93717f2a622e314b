"""One side of the comparison: its processes, its folder and its addresses. No process outlives its side."""

import contextlib
import dataclasses
import os
import pathlib
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence

from processes import Failure

import api
from certificates import Certificates
from clients import Address, CallError, Grpc, Http
from programs import Programs, Word
from results import Quantity

START_SECONDS = 60
# Both servers have committed a write to their database within this time.
COMMIT_SECONDS = 1.1


class Unsupported(Exception):
    """A program lacks a command or a flag."""


class Process(subprocess.Popen[bytes]):
    """A command in a process group of its own, with its files in `folder`."""

    def __init__(self, command: Sequence[Word], folder: pathlib.Path, name: str, stdin: bytes, keeps_output: bool) -> None:
        self.command = " ".join(map(os.fsdecode, command))[:300]
        self.log, self.output = folder / f"{name}.log", folder / f"{name}.out"
        with self.log.open("wb") as log, open(self.output if keeps_output else os.devnull, "wb") as output:
            super().__init__(command, stdin=subprocess.PIPE, stdout=output, stderr=log, cwd=folder, process_group=0)
        assert self.stdin
        with contextlib.suppress(BrokenPipeError), self.stdin:
            self.stdin.write(stdin)

    def failure(self, what: str) -> Exception:
        for line in self.log.read_text(errors="replace").splitlines():
            if "unknown command" in line or "unknown flag" in line:
                return Unsupported(line)
        return Failure(f"`{self.command}` {what}", self.log)

    def ensure_running(self) -> None:
        if self.poll() is not None:
            raise self.failure(f"has exited with status {self.returncode}")

    def kill_group(self) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.wait()


@dataclasses.dataclass
class Member:
    name: str
    client: Address
    peer: Address
    directory: pathlib.Path


@dataclasses.dataclass
class Store:
    """What a fixture tells its rows about the data."""

    old_revision: int = 0
    newest_revision: int = 0
    keys: list[bytes] = dataclasses.field(default_factory=list)


class Side:
    """etcd or Quorate, for the rows of one fixture.

    Each side has a loopback address of its own. Outgoing connections come from 127.0.0.1, so none takes a port that was found free.
    """

    # Where the rows' clients connect, and a connection to there. Starting a server sets both.
    address: Address
    grpc: Grpc

    def __init__(self, programs: Programs, bench: pathlib.Path, host: str, folder: pathlib.Path, turn: threading.Lock) -> None:
        self.programs, self.bench, self.host, self.folder = programs, bench, host, folder
        self.is_quorate = programs.is_quorate
        self.members: list[Member] = []
        self.certificates: Certificates | None = None
        self.tls: ssl.SSLContext | None = None
        self.store = Store()
        # The processes whose costs count, and their CPU seconds in each idle second.
        self.observed: list[Process] = []
        self.idle_rate = 0.0
        self.round = 0
        self.samples: dict[Quantity, list[float]] = {}
        self._turn, self._has_turn = turn, False
        self._processes: list[Process] = []
        self._ports: set[int] = set()
        self._is_stopped = False
        folder.mkdir()

    def note(self, quantity: Quantity, value: float) -> None:
        self.samples.setdefault(quantity, []).append(value)

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Keeps the other side from making load."""
        with self._turn:
            self._has_turn = True
            yield
            self._has_turn = False

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Lets the other side have its turn during a block that makes next to no load."""
        assert self._has_turn, "only rows wait"
        self._turn.release()
        try:
            yield
        finally:
            self._turn.acquire()

    def await_commit(self) -> None:
        """Waits until earlier writes are in the database, so that the row does not pay for them."""
        with self.waiting():
            time.sleep(COMMIT_SECONDS)

    def spawn(self, *command: Word, stdin: bytes = b"", keeps_output: bool = False) -> Process:
        if self._is_stopped:
            raise InterruptedError("the run was stopped")
        self._processes.append(Process(command, self.folder, f"process-{len(self._processes)}", stdin, keeps_output))
        return self._processes[-1]

    def run(self, *command: Word) -> bytes:
        """Runs a command that is not measured, and returns its output."""
        process = self.spawn(*command, keeps_output=True)
        if process.wait(300) != 0:
            raise process.failure(f"has exited with status {process.returncode}")
        return process.output.read_bytes()

    def ctl(self, *arguments: Word) -> list[Word]:
        """Returns a command of etcdctl or `quorate ctl` for the first member."""
        command = [*self.programs.ctl, f"--endpoints={self.members[0].client}"]
        if files := self.certificates:
            command += ["--cacert", files.ca, "--cert", files.certificate, "--key", files.key]
        return [*command, *arguments]

    def utl(self, *arguments: Word) -> list[Word]:
        return [*self.programs.utl, *arguments]

    def free_address(self) -> Address:
        while True:
            with socket.create_server((self.host, 0)) as listener:
                port = listener.getsockname()[1]
            if port not in self._ports:
                self._ports.add(port)
                return Address(self.host, port)

    def launch(self, *flags: Word, size: int = 1, server: pathlib.Path | None = None) -> None:
        """Starts the members, with their former data if there is any, and does not wait for them."""
        if not self.members:
            self.members = [Member(f"m{n}", self.free_address(), self.free_address(), self.folder / f"m{n}.etcd") for n in range(size)]
        cluster = ",".join(f"{member.name}=http://{member.peer}" for member in self.members)
        self.observed = []
        for member in self.members:
            client, peer = f"{'https' if self.tls else 'http'}://{member.client}", f"http://{member.peer}"
            identity = [f"--name={member.name}", f"--data-dir={member.directory}", f"--initial-cluster={cluster}"]
            urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
            urls += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
            self.observed.append(self.spawn(server or self.programs.server, *identity, *urls, *flags))
        self.address = self.members[0].client

    def start(self, *flags: Word, size: int = 1, server: pathlib.Path | None = None) -> None:
        self.launch(*flags, size=size, server=server)
        self.use(self.address)

    def use(self, address: Address) -> None:
        """Waits until the address serves, and directs the rows' clients there."""
        self.address = address
        self.await_answer("KV/Range", api.get(b"x"))
        self.grpc = self.connect()

    def await_answer(self, method: str, request: bytes, pause: float = 0.02) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                with self.connect() as client:
                    client.call(method, request)
                return
            except (OSError, CallError) as error:
                for process in self.observed:
                    process.ensure_running()
                if time.monotonic() > deadline:
                    raise self.observed[0].failure(f"does not answer: {error}") from None
                time.sleep(pause)

    def connect(self, token: bytes = b"") -> Grpc:
        return Grpc(self.address, self.tls, token)

    def http(self) -> Http:
        return Http(self.address)

    def remove_members(self) -> None:
        for process in self.observed:
            process.kill_group()
        for member in self.members:
            shutil.rmtree(member.directory)
        self.members, self.observed = [], []

    def stop(self) -> None:
        """Kills all processes, which also ends a row that runs in another thread."""
        self._is_stopped = True
        for process in self._processes:
            process.kill_group()
