"""Programs at work, each on a host of its own, and what their users observe.

An application of a client library reads $ENDPOINTS, $MODE, $KEY and $LOGIN. It puts and gets its key every 0.75 s with a timeout
of 5 s, watches that key, and renews a lease of 15 s. It replaces a watch or lease that has ended. Each observation is a line:

    ok      | error TEXT    a request
    seen    | ended TEXT    the watch
    renewed | lost TEXT     the lease, or the role of primary
    repeated TEXT           a write that was applied twice
"""

import pathlib
import subprocess
import sys
import threading
import time
from collections.abc import Sequence

from clusters import REFERENCE, WORK, eventually, run
from harm import Observation
from hosts import Host
from members import COSTLY_LOGIN, OTHERS, Members
from paths import ALL_ADDRESSES, CACHE, PATHS, PROGRAMS, Command

INTERVAL, TIMEOUT = 0.75, 5


class Application:
    # The observations that keep coming while it works.
    signs: tuple[str, ...] = ("ok", "seen", "renewed")
    # Whether it connects to all its endpoints, as the Go client does.
    balances = False
    # Whether it gets a new process for each event. The others get one only when they are stuck.
    starts_anew = True
    # The seconds that it gets to work again once the cluster is whole. gRPC's backoff may take most of them.
    recovery_max = 20

    def __init__(self, name: str, members: Members) -> None:
        self.name, self.members, self.host = name, members, Host()
        self.program, self.mode = name.split("/")
        self.address = self.host.addresses[0]
        self.folder = pathlib.Path("/run", f"{self.program}-{self.mode}-{self.address}")
        self.folder.mkdir()
        self.path = PATHS[self.mode](members, self.host, self.folder)
        self.urls = [f"http://{endpoint}" for endpoint in self.path.endpoints()]
        self.is_stuck = False
        self.observations: list[Observation] = []
        self.process: subprocess.Popen[str] | None = None

    def command(self) -> Command:
        raise NotImplementedError

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.path.stop()

    def start(self) -> None:
        self.stop()
        self.path.start()
        settings = [f"ENDPOINTS={','.join(self.urls)}", f"MODE={self.mode}", f"KEY=/{self.folder.name}", f"LOGIN={self.members.login}"]
        settings.append(ALL_ADDRESSES)
        self.process = subprocess.Popen([*self.host.enter, "env", *settings, *self.command()], cwd=self.folder, text=True, errors="replace",
                                        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        threading.Thread(target=self.follow, args=[self.process], daemon=True).start()

    def follow(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout
        with process.stdout, open(WORK / f"{self.folder.name}.log", "a", buffering=1) as log:
            for line in process.stdout:
                log.write(f"{time.strftime('%T')} {line}")
                self.interpret(line.strip())

    def interpret(self, line: str) -> None:
        kind, _, text = line.partition(" ")
        self.observe(kind, text)

    def observe(self, kind: str, text: str = "") -> None:
        self.observations.append(Observation(time.monotonic(), kind, text[:300]))

    def shows(self, signs: Sequence[str], since: float) -> bool:
        return set(signs) <= {each.kind for each in self.observations if each.time > since}

    def expect(self, signs: Sequence[str], since: float) -> None:
        def works() -> bool:
            if self.process and self.process.poll() is not None:
                self.start()
            return self.shows(signs, since)
        eventually(f"{self.name} shows {signs}", works, 180, 0.25)

    def is_settled(self) -> bool:
        return self.path.is_settled(self.balances)

    def prepare(self) -> None:
        """Leaves it working, with its streams and its preference at the affected member: luck must spare neither twin."""
        self.observations = []
        if not self.starts_anew:
            if self.is_stuck:
                self.start()
            self.expect(self.signs, time.monotonic())
            eventually(f"{self.name} has reconnected", self.is_settled, 60, 0.5)
        others = [] if self.mode == "one" else [self.members.addresses[member] for member in OTHERS]
        for address in others:
            run(*self.host.enter, "ip", "route", "add", "unreachable", address)
        for address in others:
            left = run(*self.host.enter, "sh", "-c", f"ss -Ktn dst {address} >/dev/null; ss -Htn state established dst {address}")
            assert not left, "the kernel does not support `ss --kill`"
        if self.starts_anew:
            self.start()
        since = time.monotonic()
        self.expect_at_affected(since)
        for address in others:
            run(*self.host.enter, "ip", "route", "delete", "unreachable", address)
        self.expect(self.signs, since)
        eventually(f"{self.name} uses all members", self.is_settled, 60, 0.5)

    def expect_at_affected(self, since: float) -> None:
        self.expect(self.signs, since)


class Go(Application):
    balances = True

    def command(self) -> Command:
        return [PROGRAMS / self.program.replace("go-", "go-twin-")]


class Repeater(Go):
    """Repeats each write after `Unavailable`, as Node's etcd3 does, and contends for a lock."""

    signs = ("ok", "seen")

    def command(self) -> Command:
        return [PROGRAMS / self.program]


class Etcd3gw(Application):
    # It has no backoff, and its watch never returns.
    recovery_max = 5

    def command(self) -> Command:
        return [CACHE / "venv/bin/python", pathlib.Path(__file__).with_name("drivers") / "gateway.py"]


class Http(Application):
    signs = ("ok",)

    def command(self) -> Command:
        return [sys.executable, pathlib.Path(__file__).with_name("drivers") / "calls.py"]


class Jetcd(Application):
    starts_anew = False

    def command(self) -> Command:
        return ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
                "-cp", f"{PROGRAMS}/jetcd:{PROGRAMS}/jetcd/*", "Twin"]


class Rust(Application):
    # It cannot log in while an endpoint is unreachable.
    starts_anew = False
    # It keeps the error of a failed connection for that endpoint's next request, so the event waits for all connections.
    balances = True

    def command(self) -> Command:
        return [CACHE / "rust/debug/twin"]

    def expect_at_affected(self, since: float) -> None:
        """It sends each request to a random endpoint, reachable or not. Only its watch stays."""
        eventually(f"{self.name} watches", lambda: self.shows(["watching"], since) or self.shows(["seen"], since), 90, 0.25)


class Etcdctl(Application):
    """Stands for programs that connect and log in during an event."""

    signs = ("ok",)

    def command(self) -> Command:
        put = f'"$0" --endpoints="$ENDPOINTS" --user={COSTLY_LOGIN}:{COSTLY_LOGIN} put "$KEY" value'
        return ["bash", "-c", f"""while :; do text=$({put} 2>&1) && echo ok || echo "error ${{text##*Error: }}"; sleep 3; done""", REFERENCE / "etcdctl"]
