"""What Helm and Kubernetes do with the chart, as far as members and proxies notice: each pod has a host, a name, volumes and a process."""

import json
import os
import pathlib
import re
import shutil
import subprocess
import urllib.request
from typing import Any

import dns.reversename
from clusters import OURS, REFERENCE, WORK, eventually, run
from hosts import IPV4, NAME_SERVER, Host, configure, with_port
from members import CTL, TIMEOUT
from name_server import NameServer

CHART = pathlib.Path(__file__).resolve().parents[2] / "packaging/chart/quorate"
DOMAIN = "data.svc.cluster.local"


class Release:
    """The release kv in the namespace data. A secret is the directory of its name in `WORK`."""

    def __init__(self, family: str = IPV4, **values: object) -> None:
        self.family = family
        self.values: dict[str, object] = {}
        self.pods: dict[str, Pod] = {}
        self.proxies: list[Pod] = []
        # By pod: the label that Kubernetes has copied from its node.
        self.zones: dict[str, str] = {}
        self.names = NameServer(f"{family}{NAME_SERVER}")
        search = f"{DOMAIN} svc.cluster.local cluster.local"
        configure("resolv.conf", f"nameserver {family}{NAME_SERVER}\nsearch {search}\noptions ndots:5\n")
        self.upgrade(**values)

    def upgrade(self, **values: object) -> None:
        """Starts the pods that are missing. Running ones stay as they are."""
        self.values |= values
        rendered = map(json.loads, run(REFERENCE / "render-chart", CHART, json.dumps(self.values)).splitlines())
        self.objects = {(each["kind"], each["metadata"]["name"]): each for each in rendered}
        self.set = self.objects["StatefulSet", "kv"]["spec"]
        for group in sorted(name for kind, name in self.objects if kind == "StatefulSet"):
            for number in range(self.objects["StatefulSet", group]["spec"]["replicas"]):
                if f"{group}-{number}" not in self.pods:
                    self.create(f"{group}-{number}").start()
        if deployment := self.objects.get(("Deployment", "kv-proxy")):
            for number in range(len(self.proxies), deployment["spec"]["replicas"]):
                self.proxies.append(Pod(self, f"kv-proxy-{number}", deployment["spec"]))
                self.names.publish(f"kv-proxy.{DOMAIN}", *(each.address for each in self.proxies))
                self.proxies[-1].start()

    def create(self, name: str) -> Pod:
        """Creates a pod with a new address, and does not start it."""
        group = name.rpartition("-")[0]
        owner = self.objects["StatefulSet", group]["spec"]
        pod = self.pods[name] = Pod(self, name, owner)
        own = f"{name}.{owner['serviceName']}.{DOMAIN}"
        self.names.publish(own, pod.address)
        # There is no virtual address here: the service's name leads to the pods directly.
        selector = self.objects["Service", group]["spec"]["selector"].items()
        self.names.publish(f"{group}.{DOMAIN}", *(each.address for each in self.pods.values() if selector <= each.labels.items()))
        # An address has a name in each service that selects its pod.
        reverse = dns.reversename.from_address(pod.address).to_text(omit_final_dot=True)
        self.names.records[reverse] = [("PTR", f"{re.sub('[.:]', '-', pod.address)}.{group}.{DOMAIN}."), ("PTR", f"{own}.")]
        return pod

    def restart(self, *names: str) -> None:
        """Replaces pods one at a time, as a rolling update does. They keep their volumes."""
        for name in names:
            old = self.pods[name]
            old.process.terminate()
            old.process.wait(TIMEOUT)
            old.host.set_link("down")
            self.create(name).start()
            self.wait()

    def lose_volume(self, name: str) -> Pod:
        """Deletes a pod and its claim. Returns the new pod, which is not started yet."""
        old = self.pods[name]
        old.process.kill()
        old.process.wait()
        old.host.set_link("down")
        shutil.rmtree(old.root)
        return self.create(name)

    def wait(self) -> None:
        pods = [*self.pods.values(), *self.proxies]
        eventually("the probes of all pods succeed", lambda: all(pod.is_ready() for pod in pods), TIMEOUT)


class Pod:
    def __init__(self, release: Release, name: str, owner: dict[str, Any]) -> None:
        self.release, self.name = release, name
        self.host = Host((release.family,))
        self.address = self.host.addresses[0]
        self.root, self.log = WORK / name, WORK / f"{name}.log"
        self.labels = owner["template"]["metadata"]["labels"]
        spec = owner["template"]["spec"]
        [self.container] = spec["containers"]
        # The programs of the image. It has no shell.
        programs = self.root / "usr/local/bin"
        shutil.rmtree(programs, ignore_errors=True)
        programs.mkdir(parents=True)
        (programs / "etcd").symlink_to(OURS)
        (programs / "etcdctl").symlink_to(CTL[0])
        self.mounts = ["/usr/local/bin"]
        claims = [claim["metadata"]["name"] for claim in owner.get("volumeClaimTemplates", [])]
        secrets = {volume["name"]: volume["secret"]["secretName"] for volume in spec.get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            self.mounts.append(mount["mountPath"])
            path = self.root / mount["mountPath"].lstrip("/")
            if mount["name"] in claims:
                path.mkdir(parents=True, exist_ok=True)
            else:
                shutil.copytree(WORK / secrets[mount["name"]], path, dirs_exist_ok=True)

    def variable(self, source: dict[str, Any]) -> str:
        if key := source.get("configMapKeyRef"):
            return str(self.release.objects["ConfigMap", key["name"]]["data"][key["key"]])
        if source == {"fieldRef": {"fieldPath": "metadata.labels['topology.kubernetes.io/zone']"}}:
            return self.release.zones.get(self.name, "")
        assert source == {"fieldRef": {"fieldPath": "metadata.name"}}, source
        return self.name

    def command(self, words: list[str]) -> list[str]:
        """Returns the command line that runs `words` in the container."""
        mounts = re.compile(f"(?<![^=])(?={'|'.join(self.mounts)})")
        words = [re.sub(r"\$\((\w+)\)", lambda found: self.variables[found[1]], word) for word in words]
        return [*self.host.enter, *(mounts.sub(str(self.root), word) for word in words)]

    def start(self) -> None:
        """Starts the container. As the kubelet does, it reads config maps at each start."""
        self.variables = {each["name"]: each.get("value") or self.variable(each["valueFrom"]) for each in self.container.get("env", [])}
        with open(self.log, "w") as log:
            command = self.command(self.container["command"] + self.container["args"])
            self.process = subprocess.Popen(command, env=os.environ | self.variables, stderr=log)

    def etcdctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = self.command(["/usr/local/bin/etcdctl", *arguments])
        return subprocess.run(command, env=os.environ | self.variables, capture_output=True, text=True, check=False)

    def is_ready(self) -> bool:
        return all(self.passes(kind) for kind in self.container if kind.endswith("Probe"))

    def passes(self, kind: str) -> bool:
        assert self.process.poll() is None, f"{self.name} has ended"
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        probe = self.container[kind]["httpGet"]
        try:
            urllib.request.urlopen(f"http://{with_port(self.address, ports[probe['port']])}{probe['path']}", timeout=5).close()
        except OSError:
            return False
        return True
