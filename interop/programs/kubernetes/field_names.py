#!/usr/bin/env python3
"""Prints crates/tools/src/inspect/kubernetes/fields.txt, from the releases of Kubernetes' Go modules that go.mod names.

The protobuf definitions have the numbers and types. The tags of the Go types have the names that users know from YAML.
"""

import dataclasses
import json
import pathlib
import re
import subprocess

HEAD = """\
# The fields of Kubernetes' built-in objects. Written by interop/programs/kubernetes/field_names.py from k8s.io/api and
# k8s.io/apimachinery {version}, copyright The Kubernetes Authors, Apache-2.0.
#
# A line has a message, and its fields as NUMBER=NAME:TYPE. A field without a name belongs to its parent, and one whose name
# ends with ! is shown even if it is zero. [] begins the type of a list, and {{}} that of a map. A message without a / has the
# API version of its parent."""
BUILT_IN = {
    "int32": "number", "int64": "number", "Time": "time", "MicroTime": "time", "IntOrString": "either",
    "Quantity": "wrapper", "FieldsV1": "wrapper", "RawExtension": "wrapper",
}
MESSAGE = re.compile(r"^message (\w+) \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
FIELD = re.compile(r"^ +(optional|repeated|map<string,) ([\w.]+)>? (\w+) = (\d+);", re.MULTILINE)
STRUCT = re.compile(r"^type (\w+) struct \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
TAGGED = re.compile(r'^\t(?:\w+ +)?([^\s/]+) +`.*?json:"([^",]*)([^"]*)".*?protobuf:"\w+,(\d+)', re.MULTILINE)


@dataclasses.dataclass
class Tag:
    name: str
    is_pointer: bool
    omits_zero: bool


def download(module: str) -> tuple[pathlib.Path, str]:
    command = ["go", "mod", "download", "-json", module]
    found = json.loads(subprocess.check_output(command, cwd=pathlib.Path(__file__).parent))
    return pathlib.Path(found["Dir"]), found["Version"]


def api_version(folder: pathlib.Path) -> str:
    group = re.findall(r'GroupName = "(.*)"', (folder / "register.go").read_text())[0]
    return f"{group}/{folder.name}".removeprefix("/")


def tags(folder: pathlib.Path) -> dict[tuple[str, str], Tag]:
    """Returns them by message and number."""
    found = {}
    for path in sorted(folder.glob("*.go")):
        for struct, body in STRUCT.findall(path.read_text()):
            for go_type, name, options, number in TAGGED.findall(body):
                found[struct, number] = Tag(name, go_type.startswith("*"), "omit" in options)
    return found


def main() -> None:
    api, version = download("k8s.io/api")
    machinery, _ = download("k8s.io/apimachinery")
    folders = [machinery / "pkg/apis/meta/v1", *sorted(path.parent for path in api.glob("*/*/generated.proto"))]
    definitions = {folder: (folder / "generated.proto").read_text() for folder in folders}
    versions = {"." + re.findall(r"^package (.*);", text, re.MULTILINE)[0]: api_version(folder) for folder, text in definitions.items()}
    lines = [HEAD.format(version=version)]
    for folder, text in definitions.items():
        tagged = tags(folder)
        for message, body in MESSAGE.findall(text):
            # Lists are not stored.
            if re.search(r"\.ListMeta metadata", body):
                continue
            words = [f"{api_version(folder)}/{message}"]
            for label, full_type, name, number in FIELD.findall(body):
                package, _, kind = full_type.rpartition(".")
                if kind in BUILT_IN:
                    kind = BUILT_IN[kind]
                elif package in versions:
                    kind = f"{versions[package]}/{kind}"
                tag = tagged.get((message, number), Tag(name, is_pointer=False, omits_zero=True))
                is_shown = tag.is_pointer or (kind in ("number", "bool") and not tag.omits_zero)
                shape = {"optional": "", "repeated": "[]", "map<string,": "{}"}[label]
                words.append(f"{number}={tag.name}{'!' if is_shown else ''}:{shape}{kind}")
            lines.append(" ".join(words))
    print(*lines, sep="\n")


if __name__ == "__main__":
    main()
