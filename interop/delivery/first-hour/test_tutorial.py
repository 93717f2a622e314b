"""Follows the tutorial in one shell, in each language. etcd has no continuous backup, so its runs end before part 4."""

import re

from clusters import ETCD, WORK, Cluster, eventually
from reader import SERVERS, Process, Shell, blocks, use_cached_packages, wait_for_text

VALUES = {"language": ["go", "python"], "server": list(SERVERS)}
MARKS = {"go": r" in Go$|\.go\b", "python": r" in Python$|\.py\b"}
FOLDER = WORK / "reports"
TIMED_OUT = [124]
HEALTHY = r"(is healthy.*){3}"


class Demo:
    def __init__(self, command):
        self.process = Process("demo", "bash", "-c", command)
        self.process.prints(r"m\d leader")

    def kill_leader(self):
        self.process.prints(r"(?s)Killed m\d.*m\d leader", self.process.type("kill\n"))

    def start(self):
        self.process.prints(r"(m\d (leader|follower)(, )?){3}", self.process.type("start\n"))

    def quit(self):
        self.process.type("quit\n")
        assert self.process.process.wait() == 0


class Etcds:
    """Stands in for the demo."""

    def __init__(self, _command):
        self.cluster = Cluster("etcd", 3)
        self.cluster.clients = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"]
        self.start()

    def kill_leader(self):
        leaders = [member for member, it in enumerate(self.cluster.statuses()) if it["leader"] == it["header"]["member_id"]]
        self.cluster.stop("kill", leaders)

    def start(self):
        self.cluster.start(ETCD, members=[member for member in range(3) if member not in self.cluster.processes])

    def quit(self):
        self.cluster.remove()


class Reader:
    def __init__(self, language, server):
        other = MARKS["python" if language == "go" else "go"]
        self.unread = {name: text for name, text in blocks("tutorial").items() if not re.search(other, name)}
        self.language, self.server = language, server
        self.shell = Shell("shell")

    def paste(self, name, expected="", statuses=()):
        commands = self.unread.pop(name).replace("exec quorate", f"exec {SERVERS[self.server]}")
        self.shell.paste(f"echo '[{name}]'")  # for whoever reads the log
        return self.shell.paste(commands, expected, statuses)

    def run(self, name, expected=""):
        self.paste(f"{name} in {self.language.title()}", expected)

    def save(self, go, python):
        """Saves programs under the names in their first lines."""
        for name in go if self.language == "go" else python:
            text = self.unread.pop(name)
            (FOLDER / text.split()[1]).write_text(text)


def logs(name, pattern):
    wait_for_text(FOLDER / f"{name}.log", pattern)


def published(name):
    return [int(number) for number in re.findall(r"published report (\d+)", (FOLDER / f"{name}.log").read_text())]


def keeps_publishing(name):
    count = len(published(name))
    eventually(f"{name} publishes", lambda: len(published(name)) >= count + 2)


def keys(reader):
    reader.paste("folder")
    reader.paste("keys", "^OK\n/app/title\nSales\n$")
    reader.run("setup")
    reader.save(["store/connect.go", "title/main.go"], ["store.py", "title.py"])
    reader.run("keys", "^Orders, written at revision 3\n$")
    reader.paste("watch", "^PUT\n/app/title\nSales\nPUT\n/app/title\nOrders\n", TIMED_OUT)
    reader.save(["follow/main.go"], ["follow.py"])
    reader.run("watch")
    logs("follow", "Orders")
    reader.paste("change")
    logs("follow", "Revenue")
    reader.paste("followed", "^the title is Orders\nthe title is now Revenue\n")
    again = reader.unread["transaction"]
    reader.paste("transaction", "SUCCESS\n\nOK\n")
    reader.shell.paste(again, "FAILURE\n\n/app/counter\n0\n")
    reader.save(["store/counter.go", "number/main.go"], ["counter.py"])
    reader.run("transaction", "^1\n2\n3\n4\n5\n$")


def coordination(reader, demo):
    reader.paste("lease", "^OK\n/app/visitor\nhere\n$")
    reader.paste("lock", "^start\nend\nstart\nend\n$")
    reader.save(["archive/main.go"], ["archive.py"])
    reader.run("lock", "^start\nend\nstart\nend\n$")
    reader.paste("election", "^/app/leader/[0-9a-f]+\nby-hand\n", TIMED_OUT)
    reader.save(["scheduler/main.go"], ["scheduler.py"])
    reader.run("scheduler")
    # On a busy machine, `a` may need more than the two seconds of the page.
    first, second = reader.unread["instances"].split("sleep 2\n")
    reader.unread["instances"] = f"{first}sleep 2\nuntil grep -q leads a.log; do sleep 0.1; done\n{second}"
    reader.paste("instances")
    logs("b", "b is a candidate")
    logs("a", "published report")
    assert "b leads" not in reader.paste("logs", "published report.*b is a candidate")
    reader.paste("crash")
    logs("b", "published.*published")
    reader.paste("takeover", "b leads.*published")
    demo.kill_leader()
    keeps_publishing("b")
    reader.paste("failover", "published")
    demo.start()
    # The fence: an instance whose key is gone stops, although its lease lives.
    reader.shell.paste("quorate ctl del /app/leader/ --prefix")
    logs("b", "b has left the election.*b leads[^\n]*\n[^\n]*published")
    numbers = published("a") + published("b")
    assert numbers == sorted(set(numbers)), numbers


def security(reader, demo):
    reader.paste("export", r"Exported \d+ keys")
    demo.quit()
    reader.paste("certificates")
    reader.paste("members", HEALTHY)
    reader.paste("users")
    if reader.server == "etcd":
        # etcd has no setting that enables authentication.
        reader.shell.paste("quorate ctl auth enable")
    reader.paste("import", r"Wrote \d+ changes.*permission denied", [1])
    reader.save(["store/connect.go with TLS"], ["store.py with TLS"])
    if reader.language == "go":
        reader.run("TLS")
    (FOLDER / "a.log").write_text("")
    reader.paste("service")
    keeps_publishing("a")
    assert published("a")[0] > published("b")[-1]
    reader.paste("reports", "published")
    reader.paste("rolling restart", r"(is healthy.*){9}")
    keeps_publishing("a")
    last = published("a")[-1]
    reader.paste("full restart", HEALTHY + "/app/title\nRevenue\n")
    reader.shell.paste(f"quorate ctl get /app/reports/{last:06}", "Revenue, by a")
    keeps_publishing("a")


def backup(reader):
    reader.paste("backup", r"(is healthy.*){9}")
    keeps_publishing("a")
    reader.paste("verify")
    first = int(reader.shell.paste("quorate ctl get /app/reports/ --prefix --limit 1 --keys-only").split("/")[-1])
    deleted = int(reader.paste("accident"))
    eventually("the deletion is uploaded", lambda: "deleted" in reader.shell.paste(reader.unread["search"]), interval=0.5)
    reader.paste("search", f"deleted {deleted} keys")
    reader.paste("revert")
    reader.paste("disaster")
    last = published("a")[-1]
    reader.paste("snapshot", "snapshot restore restored.db --initial-cluster-token")
    reader.paste("restore", HEALTHY)
    (FOLDER / "a.log").write_text("")
    reader.paste("restored", f"/app/reports/{first:06}\nRevenue, by a\n")
    keeps_publishing("a")
    assert published("a")[0] > last
    reader.paste("end")


def test_follow(language, server):
    use_cached_packages()
    reader = Reader(language, server)
    demo = (Demo if server == "quorate" else Etcds)(reader.unread.pop("demo"))
    keys(reader)
    coordination(reader, demo)
    security(reader, demo)
    if server == "quorate":
        backup(reader)
        assert not reader.unread, f"not run: {list(reader.unread)}"
