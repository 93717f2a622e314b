"""The machines of the manual's examples, which run its blocks for `operations`.

A machine is a directory with its programs, settings and data. `Machine.here` is the one place that says what the pages' paths and
addresses become. `suite.py` describes the arguments and variables.
"""

import os
import pathlib
import random
import re
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from manual import blocks

REFERENCE, OURS = pathlib.Path(os.environ["BIN"]).resolve(), pathlib.Path(os.environ["SERVER"]).resolve()
WORK = pathlib.Path(os.environ["WORK"]).resolve()
HERE = pathlib.Path(__file__).resolve().parent
MODE, FORMATION = sys.argv[2:] or ["full", "at-once"]
NETWORK = f"127.{random.randrange(1, 255)}"
FIRST_SUBNET = random.randrange(1, 250)


def free_ports(count):
    held = [socket.socket() for _ in range(count)]
    for each in held:
        each.bind(("0.0.0.0", 0))
    return [each.getsockname()[1] for each in held]


BLOCKS, TRIED = blocks("operations"), set()
CLIENT, PEER = free_ports(2)
ALL: list[Machine] = []


class Machine:
    def __init__(self, number: int, subnet: int = 0) -> None:
        """Each subnet has the pages' addresses once more, for a cluster of its own."""
        self.number, self.root = number, WORK / f"machine-{subnet}-{number}"
        self.network = f"{NETWORK}.{FIRST_SUBNET + subnet}"
        for path in ["etc/default", "home", "run", "usr/bin", "var/lib/etcd", "var/lib/quorate"]:
            (self.root / path).mkdir(parents=True)
        programs = {"quorate": OURS, "etcd": REFERENCE / sys.argv[1], "systemctl": HERE / "systemctl"}
        for name, path in programs.items():
            (self.root / "usr/bin" / name).symlink_to(path)
        # What an operator has downloaded.
        for name in ["etcd", "quorate-new", "quorate-old"]:
            (self.root / "home" / name).symlink_to(OURS)
        ALL.append(self)

    def here(self, text):
        addresses = {"127.0.0.1": f"{self.network}.{100 + self.number}", "10.0.0.": f"{self.network}.",
                     ":2379": f":{CLIENT}", ":2380": f":{PEER}", "/mnt/": f"{WORK}/"}
        for theirs, ours in addresses.items():
            text = text.replace(theirs, ours)
        return re.sub(r"/(etc|usr|var)/", rf"{self.root}/\1/", text)

    def shell(self, text):
        environment = {"HOME": str(self.root / "home"), "MACHINE": str(self.root), "MODE": MODE, "PATH": f"{self.root}/usr/bin:{os.environ['PATH']}",
                       # In `text`, a path of the host such as /var/cache would move into the machine.
                       "REFERENCE": str(REFERENCE),
                       # Without it, the client's endpoint is 127.0.0.1:2379.
                       "ETCDCTL_ENDPOINTS": self.here("http://127.0.0.1:2379")}
        done = subprocess.run(["bash", "-euo", "pipefail", "-c", self.here(text)], cwd=self.root / "home", env=environment,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60, check=False)
        assert done.returncode == 0, f"machine {self.number}, status {done.returncode}:\n{text}\n{done.stdout}"
        return done.stdout

    def run(self, name, first_line=None, program="quorate"):
        """Runs a block, whose text may ask for another first line."""
        TRIED.add(name)
        text = re.sub("quorate(?! ctl)", program, BLOCKS[name])
        if first_line:
            text = first_line + text[text.index("\n"):]
        print(f"machine {self.number}: {name}", flush=True)
        return self.shell(text)

    def form(self, program="quorate"):
        return self.run("cluster", f"NAME=m{self.number} ADDRESS=10.0.0.{self.number}", program)

    def configure(self, program: str = "quorate") -> None:
        """Writes the settings, and starts nothing."""
        TRIED.add("cluster")
        _name, *settings, _start = BLOCKS["cluster"].replace("quorate", program).splitlines()
        self.shell("\n".join([f"NAME=m{self.number} ADDRESS=10.0.0.{self.number}", *settings]))

    def join(self, through: Machine, block: str = "join") -> str:
        """Runs a block with `member join`. Its start returns when the member votes, so the next one can follow at once."""
        # `bash -e` ignores a failure left of `&&`, unless that list ends the script.
        assert "member join" in BLOCKS[block].splitlines()[-1]
        output = self.run(block, f"export ETCDCTL_ENDPOINTS=http://10.0.0.{through.number}:2379")
        print(output, end="", flush=True)
        members = self.shell("quorate ctl member list")
        assert re.search(f"started, m{self.number},.*false", members), members
        return output

    def add(self, block: str) -> str:
        """Runs a block that adds a member, which is refused until the others have been connected for five seconds."""
        until = time.monotonic() + 15
        while True:
            try:
                return self.run(block)
            except AssertionError as error:
                if not re.search("unhealthy cluster|up and healthy without it", str(error)) or time.monotonic() > until:
                    raise
            time.sleep(0.5)

    def lose(self):
        """The machine is gone, with its disk."""
        self.shell("systemctl stop quorate; rm -rf /var/lib/quorate/*")


def everywhere(machines, action):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(action, machines))


def form(machines: list[Machine], program: str) -> None:
    if FORMATION == "at-once":
        everywhere(machines, lambda machine: machine.form(program))
        return
    everywhere(machines, lambda machine: machine.configure(program))
    machines[0].shell(f"sed -i s/,m2=.*// /etc/default/{program}; systemctl start {program}")
    for machine in machines[1:]:
        if program == "quorate":
            machine.join(through=machines[0])
        else:
            # A learner of etcd does not promote itself.
            machine.shell(re.sub("quorate(?! ctl)", program, BLOCKS["join"]).replace("--apply", "--voter --apply"))


class Keys:
    """What has been written, and has to be there on each machine."""

    def __init__(self, machines):
        self.machines, self.written = machines, []

    def check(self):
        self.written.append(f"key{len(self.written):03}")
        self.machines[len(self.written) % len(self.machines)].shell(f"quorate ctl put {self.written[-1]} value")
        for machine in self.machines:
            found = machine.shell("quorate ctl get key --prefix --keys-only").split()
            assert found == self.written, f"machine {machine.number} has {found}, not {self.written}"
