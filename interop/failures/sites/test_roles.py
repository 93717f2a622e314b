"""What replicas and arbiters serve and refuse."""

import json
import subprocess

from clusters import OURS, TIMEOUT, Cluster, eventually, run


def with_replica(*flags):
    cluster = Cluster("roles", 2)
    cluster.name_first(1)
    cluster.start([OURS], members=[0])
    cluster.add_learner(1)
    cluster.start([OURS], "--replica", "--initial-cluster-state=existing", *flags, members=[1])
    cluster.ctl("put", "key", "old", members=[1])
    # etcdctl's watches require a leader.
    watch = subprocess.Popen(cluster.command("watch", "key", "--rev=1", members=[1]), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert watch.stdout.readline() == "PUT\n"
    return cluster, watch


def rules(cluster):
    done = subprocess.run([OURS, "ctl", "doctor", f"--endpoints={cluster.clients[0]}", "-w", "json"], capture_output=True, check=False)
    return {finding["rule"] for finding in json.loads(done.stdout)["findings"]}


def test_replica_without_leader():
    cluster, watch = with_replica()
    assert "learner-limit" in rules(cluster)
    (learner,) = (member for member in json.loads(cluster.ctl("member", "list", "-w", "json"))["members"] if member.get("isLearner"))
    assert "without --replica" in cluster.refused("member", "promote", f"{learner['ID']:x}")
    cluster.stop("kill", [0])
    assert "no leader" in watch.communicate(timeout=TIMEOUT)[1]
    assert cluster.ctl("get", "key", "--consistency=s") == "key\nold\n"
    cluster.refused("get", "key", "--command-timeout=1s")


def test_lagging_replica():
    cluster, watch = with_replica("--disk-stall-timeout=0")
    slow_disk = subprocess.Popen(["strace", "-f", f"-p{cluster.processes[1].pid}", "-o/dev/null", "--trace=fdatasync",
                                  "--inject=fdatasync:delay_enter=100s"], stderr=subprocess.PIPE, text=True)
    assert "attached" in slow_disk.stderr.readline()
    cluster.ctl("put", "key", "new", members=[0])
    assert "no leader" in watch.communicate(timeout=TIMEOUT)[1]
    assert cluster.statuses([1])[0]["leader"]
    assert "replica-lag" in rules(cluster)
    slow_disk.kill()
    eventually("the replica catches up", cluster.serves)
    assert cluster.ctl("get", "key", members=[1]) == "key\nnew\n"


def test_arbiter_among_the_endpoints():
    cluster = Cluster("roles", 2)
    cluster.launch([OURS], "--arbiter")
    cluster.start([OURS], members=[1])
    ours = [OURS, "ctl", f"--endpoints={','.join(cluster.clients)}"]
    for number in range(10):
        cluster.ctl("put", "key", str(number))
        assert cluster.ctl("get", "key") == run(*ours, "get", "key", "--consistency=s") == f"key\n{number}\n"
    cluster.ctl("put", "key", "at the arbiter", members=[0])
    assert cluster.ctl("get", "key", members=[0]) == "key\nat the arbiter\n"


def test_left_out_replica_exits():
    cluster, flags = Cluster("roles", 3), ["--max-learners=2", "--heartbeat-interval=40", "--election-timeout=200"]
    cluster.name_first(1)
    cluster.start([OURS], *flags, members=[0])
    for member in (1, 2):
        cluster.add_learner(member)
        cluster.start([OURS], *flags, "--replica", "--initial-cluster-state=existing", members=[member])
    ours = [OURS, "ctl", f"--endpoints={','.join(cluster.clients[1:])}"]

    def statuses():
        return json.loads(run(*ours, "standby", "status", "-w", "json"))

    eventually("the replicas are complete", lambda: all(each["completeUpTo"] for each in statuses()))
    cluster.stop("kill", [0])
    eventually("the leader is gone", lambda: all(each["leaderlessSeconds"] > 6 for each in statuses()), interval=0.5)
    run(*ours, "standby", "promote", "--apply", "--without=m2")
    assert cluster.processes[2].wait(TIMEOUT) == 1
    cluster.stop("kill")
    cluster.launch([OURS], *flags, "--replica", "--initial-cluster-state=existing", member=2)
    assert cluster.processes[2].wait(TIMEOUT) == 1
