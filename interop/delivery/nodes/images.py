"""The images that a registry would have: that of `cargo xtask package`, and stand-ins around single programs."""

import hashlib
import io
import json
import os
import pathlib
import tarfile
import tempfile

from clusters import REFERENCE
from machines import PROGRAMS, Shell, package

REGISTRY = "registry.example.com"
ARCHIVE = package("quorate-*-image.tar")
VERSION = ARCHIVE.name.removeprefix("quorate-").removesuffix("-image.tar")
ETCD_TAG = "3.7.5-0"
CTR = "ctr --namespace k8s.io images"


def tag(node: Shell, image: str, *names: str) -> None:
    node.sh(f"{CTR} tag --force {REGISTRY}/{image} " + " ".join(f"{REGISTRY}/{name}" for name in names))


def add_all(node: Shell, kubernetes: str) -> None:
    """`quorate:former` has the binary $FORMER, or is the current image."""
    node.sh(f"{CTR} import {ARCHIVE}; {CTR} tag $({CTR} list --quiet | grep /quorate:{VERSION}$) {REGISTRY}/quorate:{VERSION}")
    if former := os.environ.get("FORMER"):
        add(node, "quorate:former", pathlib.Path(former), "quorate", "etcd", "etcdctl", "etcdutl")
    else:
        tag(node, f"quorate:{VERSION}", "quorate:former")
    add(node, f"etcd:{ETCD_TAG}", REFERENCE / "etcd", "etcd")
    add(node, "pause:1", next(PROGRAMS.glob("runtime/**/bin/busybox")), "sleep")
    # The programs of the control plane are mounted.
    tag(node, "pause:1", *(f"kube-{name}:{kubernetes}" for name in ["apiserver", "controller-manager", "scheduler"]))


def add(node: Shell, image: str, program: pathlib.Path, name: str, *aliases: str) -> None:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as files:
        files.add(program.resolve(), f"usr/local/bin/{name}")
        for alias in aliases:
            link = tarfile.TarInfo(f"usr/local/bin/{alias}")
            link.type, link.linkname = tarfile.SYMTYPE, name
            files.addfile(link)
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Cmd": ["sleep", "1000d"], "Env": ["PATH=/usr/local/bin:/kubernetes"], "WorkingDir": "/var/lib/etcd"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getvalue()).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [f"{REGISTRY}/{image}"], "Layers": ["layer.tar"]}]
    parts = {"layer.tar": layer.getvalue(), "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    with tempfile.NamedTemporaryFile() as file:
        with tarfile.open(file.name, "w") as archive:
            for path, content in parts.items():
                entry = tarfile.TarInfo(path)
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
        node.sh(f"{CTR} import {file.name}")
