"""A cluster with the steps of its operator."""

import json
import re
import shutil
import subprocess
import urllib.request
from typing import Any

from clusters import OURS, Cluster, eventually

# Generous: several tests share a machine that may be busy.
TIMEOUT = 120
# A promotion needs 30 election timeouts without a leader.
STANDBY = ["--election-timeout=500", "--max-learners=4"]
MACHINES = 6


class Operated(Cluster):
    """Each member keeps the settings of its first day. The test needs a network namespace of its own."""

    def __init__(self, *flags: str, program: object = OURS) -> None:
        super().__init__("member", MACHINES)
        # No outgoing connection takes these ports while a member is down.
        self.clients = [f"127.0.0.1:{2370 + member}" for member in range(MACHINES)]
        self.peers = [f"http://127.0.0.1:{2380 + member}" for member in range(MACHINES)]
        self.initial = ""
        self.programs = [[program, *flags] for _ in range(MACHINES)]
        self.settings: dict[int, list[str]] = {}
        self.keys: list[str] = []

    def initial_cluster(self, *members: int) -> str:
        return "--initial-cluster=" + ",".join(f"m{member}={self.peers[member]}" for member in members)

    def form(self, formation: str = "at-once", voters: int = 3) -> Operated:
        first = range(1 if formation == "grown" else voters)
        self.settings = {member: [self.initial_cluster(*first)] for member in first}
        self.resume(*first)
        self.check()
        for member in range(len(first), voters):
            self.add(member, "learner")
        return self

    def resume(self, *members: int) -> None:
        """Starts members, and does not wait."""
        for member in members:
            self.launch(self.programs[member], *self.settings[member], member=member)

    def lose(self, *members: int) -> None:
        self.stop("kill", members)
        for member in members:
            shutil.rmtree(self.dirs[member], ignore_errors=True)

    def ask(self, *arguments: str, member: int | None = None) -> str:
        """Runs etcdctl, by default at the member that has run longest. Repeats only what etcd refuses for a while, too."""
        def attempt() -> list[str]:
            self.check_processes()
            command = self.command(*arguments, "--command-timeout=30s", members=[next(iter(self.processes)) if member is None else member])
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            assert not done.returncode or re.search("unhealthy cluster|in sync with leader|leader changed", done.stderr), (arguments, done.stderr)
            return [] if done.returncode else [done.stdout]
        return str(eventually(f"etcdctl {arguments} succeeds", attempt, TIMEOUT, 1)[0])

    def ours(self, *arguments: str, members: list[int] | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run([OURS, "ctl", *self.command(*arguments, members=members)[1:]], capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def listed(self, at: int | None = None) -> dict[int, Any]:
        members = json.loads(self.ask("member", "list", "-w", "json", member=at))["members"]
        return {self.peers.index(each["peerURLs"][0]): each for each in members}

    def id(self, member: int) -> str:
        return f"{self.listed()[member]['ID']:x}"

    def register(self, member: int, role: str) -> None:
        """Adds an empty machine as a `voter`, `replica` or `learner`, and does not start it."""
        self.lose(member)
        printed = self.ask("member", "add", f"m{member}", f"--peer-urls={self.peers[member]}", f"--learner={role != 'voter'}")
        [initial] = re.findall('ETCD_INITIAL_CLUSTER="(.*)"', printed)
        self.settings[member] = [f"--initial-cluster={initial}", "--initial-cluster-state=existing"] + ["--replica"] * (role == "replica")

    def add(self, member: int, role: str) -> None:
        """Also starts the member, and promotes a `learner`."""
        self.register(member, role)
        self.resume(member)
        if role == "learner":
            self.ask("member", "promote", self.id(member))
        self.check()

    def retire(self, member: int) -> None:
        """Removes a member. If it runs, it has to end by itself."""
        removed, process = self.id(member), self.processes.pop(member, None)
        self.ask("member", "remove", removed)
        assert process is None or process.wait(TIMEOUT) == 0

    def is_ready(self) -> bool:
        self.check_processes()
        try:
            for member in self.processes:
                urllib.request.urlopen(f"http://{self.clients[member]}/readyz", timeout=10).close()
        except OSError:
            return False
        return True

    def check(self) -> None:
        """Checks that the running members, and no others, are one cluster that takes a write and has all earlier ones."""
        eventually("all members are ready", self.is_ready, TIMEOUT, 0.5)
        self.keys.append(f"key{len(self.keys):03}")
        self.ask("put", self.keys[-1], "value")
        for member in self.processes:
            assert self.ask("get", "key", "--prefix", "--keys-only", member=member).split() == self.keys, f"m{member} has other keys"
        roles = {member: each.get("isLearner", False) for member, each in self.listed().items()}
        assert roles == {member: "--replica" in self.settings[member] for member in self.processes}, roles

    def restart_all(self) -> None:
        """Checks that old settings do no harm, and that nobody needs a new id."""
        before = self.listed()
        self.stop("kill")
        self.resume(*before)
        self.check()
        assert self.listed() == before

    def lose_region(self, *members: int) -> None:
        """Kills `members` once the other ones, which are replicas, have confirmed their data."""
        replicas = [member for member in self.processes if member not in members]

        def are_complete() -> bool:
            return all(each["completeUpTo"] for each in json.loads(self.ours("standby", "status", "-w", "json", members=replicas).stdout))
        eventually("the replicas are complete", are_complete, TIMEOUT, 1)
        self.stop("kill", members)

    def dry_run(self, *options: str) -> subprocess.CompletedProcess[str]:
        eventually("the dry run passes", lambda: not self.ours("standby", "promote", *options).returncode, TIMEOUT, 2)
        return self.ours("standby", "promote", *options)

    def promote(self, *options: str) -> str:
        """Promotes the running members, and changes their settings as the command says."""
        self.dry_run(*options)
        done = self.ours("standby", "promote", "--apply", *options)
        assert not done.returncode, done.stderr
        for member in self.processes:
            self.settings[member] = [*re.findall(r"--initial-cluster=\S+", done.stdout.replace("'", "")), "--initial-cluster-state=existing"]
        self.check()
        return done.stdout

    def findings(self, *members: int) -> dict[str, Any]:
        done = self.ours("doctor", "-w", "json", "--command-timeout=10s", members=list(members))
        found = json.loads(done.stdout)["findings"]
        assert done.returncode == any(each["severity"] == "critical" for each in found)
        return {each["rule"]: each for each in found}

    def delay_renames(self, member: int) -> None:
        """From its next start on, the member pauses after it has replaced a file, so that a test can kill it there."""
        self.programs[member][:0] = ["strace", "-Df", "--seccomp-bpf", "-o/dev/null", "--trace=/^rename", "--inject=/^rename:delay_exit=1s"]

    def stage(self, member: int) -> str:
        """Reads the fourth field of the record that docs/formats/standby.md describes."""
        found = re.match(rb"(?s).{16}(?:[\x08\x10\x18][\x80-\xff]*[\x00-\x7f])*\x20(.)", (self.dirs[member] / "standby").read_bytes())
        return ["following", "detached", "ordered", "promoted"][found[1][0] if found else 0]

    def promote_until(self, program: object, *stages: str) -> None:
        """Begins a promotion, and kills the command and the replicas when those have reached `stages`, in any order."""
        self.dry_run()
        replicas = list(self.processes)
        command = subprocess.Popen([str(program), "ctl", *self.command("standby", "promote", "--apply")[1:]],
                                   stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        eventually(f"the stages are {stages}", lambda: sorted(map(self.stage, replicas)) == sorted(stages), TIMEOUT)
        command.kill()
        self.stop("kill")
        assert sorted(map(self.stage, replicas)) == sorted(stages)
