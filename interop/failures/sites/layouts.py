"""Clusters whose members are in several sites."""

import datetime
import json
import subprocess
import urllib.request
from collections.abc import Iterable, Iterator
from typing import Any

from clusters import OURS, Cluster, encoded, eventually, run
from links import Links

# Generous: several tests share a machine that may be busy.
TIMEOUT = 120
ALL_KEYS = {"key": encoded(b"\0"), "range_end": encoded(b"\0")}
VOTERS, REPLICAS = [0, 1, 2], [3, 4, 5]
EAST, WEST, ARBITER, REPLICA = range(4)


class Sites(Cluster):
    """Has a member in each of `zones`: three voters, and then replicas."""

    def __init__(self, links: Links, zones: list[str], *flags: str) -> None:
        super().__init__("member", len(zones))
        self.links, self.zones = links, zones
        self.clients = [f"{links.hosts[zone].addresses[0]}:{2370 + member}" for member, zone in enumerate(zones)]
        self.peers = [f"http://{links.addresses[zone]}:{2380 + member}" for member, zone in enumerate(zones)]
        self.flags = [[f"--zone={zone}", "--max-learners=4", *flags] for zone in zones]

    def form(self) -> None:
        self.resume(VOTERS)
        self.wait(VOTERS)
        for member in range(len(VOTERS), self.size):
            self.flags[member] += ["--replica", "--initial-cluster-state=existing"]
            self.add_learner(member)
            self.resume([member])
            self.wait([member])

    def resume(self, members: Iterable[int], *wrapper: str) -> None:
        """Starts members with the settings of their first start, and does not wait."""
        for member in members:
            self.name_first(max(len(VOTERS), member + 1))
            self.launch([*self.links.hosts[self.zones[member]].enter, *wrapper, OURS], *self.flags[member], member=member)

    def wait(self, members: list[int]) -> None:
        def are_healthy() -> bool:
            self.check_processes()
            try:
                return all(json.load(urllib.request.urlopen(f"http://{self.clients[member]}/health", timeout=5))["health"] == "true" for member in members)
            except OSError:
                return False
        eventually(f"members {members} are healthy", are_healthy, TIMEOUT, 0.3)

    def post(self, member: int, path: str, request: dict[str, Any], timeout: float) -> Any:
        return urllib.request.urlopen(f"http://{self.clients[member]}/v3/{path}", json.dumps(request).encode(), timeout)

    def call(self, member: int, path: str, timeout: float = TIMEOUT, **request: Any) -> Any:
        with self.post(member, path, request, timeout) as response:
            return json.load(response)

    def watch(self, member: int, **request: Any) -> Iterator[Any]:
        """Yields the key-value pair of each event."""
        with self.post(member, "watch", {"create_request": request}, TIMEOUT) as stream:
            for line in stream:
                yield from (event["kv"] for event in json.loads(line)["result"].get("events", []))

    def status(self, member: int) -> Any:
        return self.call(member, "maintenance/status")

    def leads(self, member: int) -> bool:
        status = self.status(member)
        return bool(status.get("leader") == status["header"]["member_id"])

    def move_leader(self, member: int) -> None:
        target = f"{int(self.status(member)['header']['member_id']):x}"
        eventually(f"member {member} leads", lambda: self.leads(member) or self.succeeds("move-leader", target, members=VOTERS), TIMEOUT)

    def standby_command(self, *arguments: str, members: list[int] = REPLICAS) -> list[str]:
        return [str(OURS), "ctl", *self.command("standby", *arguments, "-w", "json", "--command-timeout=30s", members=members)[1:]]

    def standby(self, *arguments: str, members: list[int] = REPLICAS) -> Any:
        return json.loads(run("timeout", 3 * TIMEOUT, *self.standby_command(*arguments, members=members)))

    def refusal(self, *arguments: str, members: list[int] = REPLICAS) -> str | None:
        """Returns the error of a `standby` command, or None if it succeeds."""
        done = subprocess.run(self.standby_command(*arguments, members=members), capture_output=True, text=True, timeout=TIMEOUT, check=False)
        return done.stderr if done.returncode else None

    def wait_for_dry_run(self, *options: str, members: list[int] = REPLICAS) -> None:
        eventually("the dry run passes", lambda: self.refusal("promote", *options, members=members) is None, TIMEOUT, 1)


def complete_up_to(report: dict[str, str]) -> float:
    return datetime.datetime.fromisoformat(report["completeUpTo"]).timestamp()


def three_sites(*flags: str, has_replica: bool = True) -> Sites:
    """Starts EAST, WEST, and in a third site ARBITER and REPLICA."""
    links = Links({("east", "west"): 0.002, ("east", "office"): 0.020, ("west", "office"): 0.150})
    cluster = Sites(links, ["east", "west", "office"] + ["office"] * has_replica, *flags)
    cluster.flags[ARBITER].append("--arbiter")
    cluster.form()
    return cluster


def two_regions(*flags: str, has_replicas: bool = True) -> Sites:
    """Starts VOTERS, and 150 ms away REPLICAS."""
    cluster = Sites(Links({("europe", "asia"): 0.150}), ["europe"] * 3 + ["asia"] * 3 * has_replicas, *flags)
    cluster.form()
    return cluster
