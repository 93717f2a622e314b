"""One replica beside three etcd voters: it serves, is removed, joins again, and is promoted when they are lost."""

import contextlib
import functools
import json
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator

from clusters import OURS, REFERENCE, TIMEOUT, WORK, Cluster, eventually, fill, run

VOTERS = [0, 1, 2]
REPLICA = 3
TTL = 3


class Trial:
    """A cluster, and checks that each continue from the state that the one before has left."""

    def __init__(self, etcd: str) -> None:
        self.cluster = Cluster(etcd, 4)
        self.login: list[str] = []
        self.replica_id = ""
        voters = self.cluster.initial.rsplit(",", 1)[0]
        # The first join reads the log, and the second needs a snapshot.
        short_log = ["--snapshot-count=100", f"--{'experimental-' if '3.5' in etcd else ''}snapshot-catchup-entries=10"]
        self.cluster.start([REFERENCE / etcd], f"--initial-cluster={voters}", *short_log, members=VOTERS)
        self.lease = fill(self.cluster)

    def command(self, member: int, *arguments: str) -> list[str]:
        return list(self.cluster.command(*self.login, *arguments, members=[member]))

    def voter(self, *arguments: str) -> str:
        return str(run(*self.command(0, *arguments)))

    def replica(self, *arguments: str) -> str:
        return str(run(*self.command(REPLICA, *arguments)))

    def refusal(self, *arguments: str) -> str:
        done = subprocess.run(self.command(REPLICA, *arguments), capture_output=True, text=True, check=False)
        assert done.returncode != 0, f"{arguments} was not refused: {done.stdout}"
        return done.stderr

    def quorate_ctl(self, *arguments: str) -> list[str]:
        return [str(OURS), "ctl", *self.command(REPLICA, *arguments)[1:]]

    @contextlib.contextmanager
    def background(self, member: int, *arguments: str) -> Iterator[Callable[[], str]]:
        """Runs a client until the block ends. Yields a function that returns its output so far."""
        with tempfile.NamedTemporaryFile(dir=WORK) as output:
            process = subprocess.Popen(self.command(member, *arguments), stdout=output)
            try:
                yield pathlib.Path(output.name).read_text
            finally:
                process.terminate()
                process.wait(TIMEOUT)

    def join(self) -> None:
        add = self.command(0, "member", "add", "m3", "--learner", f"--peer-urls={self.cluster.peers[REPLICA]}")
        # etcd refuses until the voters have been connected for five seconds.
        self.replica_id = eventually("the learner is added", lambda: subprocess.run(add, capture_output=True, text=True, check=False).stdout).split()[1]
        self.cluster.launch([OURS], "--replica", "--bcrypt-cost=4", "--initial-cluster-state=existing", member=REPLICA)
        self.cluster.wait_for_http("/readyz")
        assert json.loads(self.replica("endpoint", "status", "-w", "json"))[0]["Status"]["isLearner"]
        assert self.replica("get", "", "--prefix") == self.voter("get", "", "--prefix")

    def writes(self) -> None:
        self.replica("put", "written", "1")
        assert "SUCCESS" in run(*self.command(REPLICA, "txn"), stdin='value("written") = "1"\n\nput written 2\n\n\n')
        assert self.voter("get", "written") == "written\n2\n"
        revision = json.loads(self.replica("del", "written", "-w", "json"))["header"]["revision"]
        assert self.voter("get", "written") == ""
        self.replica("compact", str(revision - 1), "--physical")

    def reads(self) -> None:
        process = self.cluster.processes[REPLICA]
        for value in map(str, range(10)):
            process.send_signal(signal.SIGSTOP)
            self.voter("put", "read", value)
            process.send_signal(signal.SIGCONT)
            assert self.replica("get", "read").split() == ["read", value]

    def watches(self) -> None:
        revision = json.loads(self.voter("put", "watched", "past", "-w", "json"))["header"]["revision"]
        with self.background(REPLICA, "watch", "watched", f"--rev={revision}") as output:
            eventually("the past event arrives", output)
            self.voter("put", "watched", "new")
            self.replica("del", "watched")
            expected = ["PUT", "watched", "past", "PUT", "watched", "new", "DELETE", "watched"]
            eventually("the new events arrive", lambda: output().split() == expected)

    def leases(self) -> None:
        lease = self.replica("lease", "grant", str(TTL)).split()[1]
        with self.background(REPLICA, "lease", "keep-alive", lease):
            self.replica("put", "renewed", "value", f"--lease={lease}")
            time.sleep(2 * TTL)
            assert self.voter("get", "renewed")
            found = json.loads(self.replica("lease", "timetolive", lease, "--keys", "-w", "json"))
            assert 0 <= found["ttl"] <= found["granted-ttl"] == TTL and len(found["keys"]) == 1, found
        eventually("the lease expires", lambda: not self.replica("get", "renewed"))
        assert "already expired" in self.replica("lease", "timetolive", lease)

    def locks(self) -> None:
        for holder, waiter in [(0, REPLICA), (REPLICA, 0)]:
            with contextlib.ExitStack() as held:
                eventually("the lock is held", held.enter_context(self.background(holder, "lock", "mutex")))
                with self.background(waiter, "lock", "mutex") as output:
                    eventually("a client waits", lambda: len(self.replica("get", "mutex/", "--prefix").split()) == 2)
                    assert not output(), "two clients hold the lock"
                    held.close()
                    eventually("the lock is passed on", output)

    def compare(self) -> None:
        assert "All 4 members have the same keys" in run(*self.quorate_ctl("compare"))

    def new_leader(self) -> None:
        statuses = self.cluster.statuses(VOTERS)
        follower = next(each["header"]["member_id"] for each in statuses if each["header"]["member_id"] != each["leader"])
        self.cluster.ctl("move-leader", f"{follower:x}", members=VOTERS)
        self.replica("lease", "keep-alive", "--once", self.lease)

    def authentication(self) -> None:
        for line in ["user add root:secret", "user grant-role root root", "user add reader:secret", "role add readers",
                     "role grant-permission readers read key1", "user grant-role reader readers", "auth enable"]:
            self.replica(*line.split())
        assert "user name is empty" in self.refusal("get", "key1")
        self.login = ["--user=root:secret"]
        reader = "--user=reader:secret"
        assert self.replica(reader, "get", "key1") == self.voter(reader, "get", "key1") != ""
        assert "authentication failed" in self.refusal("--user=reader:wrong", "get", "key1")
        assert "permission denied" in self.refusal(reader, "put", "key1", "value")
        self.voter("user", "revoke-role", "reader", "readers")
        assert "permission denied" in self.refusal(reader, "get", "key1")

    def remove(self) -> None:
        self.voter("member", "remove", self.replica_id)
        self.cluster.processes.pop(REPLICA).wait(TIMEOUT)
        shutil.rmtree(self.cluster.dirs[REPLICA])
        assert len(self.voter("member", "list").splitlines()) == len(VOTERS)
        self.voter("put", "without", "replica")
        self.cluster.hashes(*self.login)

    def join_by_snapshot(self) -> None:
        self.join()
        eventually("a snapshot is logged", lambda: any("sent merged snapshot" in self.cluster.log(each).read_text() for each in VOTERS))

    def promote(self) -> None:
        before = json.loads(self.replica("get", "", "--prefix", "-w", "json"))
        self.cluster.check_processes()
        self.cluster.stop("kill", VOTERS)
        dry_run = self.quorate_ctl("standby", "promote")
        assert subprocess.run(dry_run, capture_output=True, check=False).returncode != 0, "the replica has just had a leader"
        time.sleep(30)
        eventually("the dry run succeeds", lambda: subprocess.run(dry_run, capture_output=True, check=False).returncode == 0)
        run(*dry_run, "--apply")
        after = json.loads(self.replica("get", "", "--prefix", "-w", "json"))
        assert after["kvs"] == before["kvs"]
        assert after["header"]["revision"] >= before["header"]["revision"] + 10**9
        assert after["header"]["cluster_id"] != before["header"]["cluster_id"]
        self.replica("put", "promoted", "value", f"--lease={self.lease}")
        assert "permission denied" in self.refusal("--user=reader:secret", "get", "key1")


def try_beside(etcd: str) -> None:
    trial = Trial(etcd)
    serving = [trial.writes, trial.reads, trial.watches, trial.leases, trial.locks, trial.compare]
    for check in [trial.join, *serving, trial.new_leader, trial.authentication, *serving,
                  trial.remove, trial.join_by_snapshot, trial.compare, trial.promote]:
        check()


TESTS = {f"{etcd}:trial": functools.partial(try_beside, etcd) for etcd in ["etcd", "etcd-3.6", "etcd-3.5", "etcd-3.5.16"]}
