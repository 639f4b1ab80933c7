"""Generates storage/etcray_storage/kubernetes/table.json from the published Kubernetes API.

    go mod download k8s.io/api@v0.38.0 k8s.io/apimachinery@v0.38.0     # and the other VERSIONS
    python .build/kubernetes_table.py "$(go env GOMODCACHE)/k8s.io"

Nothing is compiled, so Go's complaint that a module needs a newer Go does not matter. Numbers and types come
from the modules' `generated.proto` files. JSON names, and whether an empty field is shown, are only in the
tags of the Go structs. `etcray_storage.kubernetes.table` describes the result.

Afterwards the decoder is compared with the protobuf and JSON samples of every kind in the modules' testdata.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Final

from etcray_storage.kubernetes import object_json
from etcray_storage.kubernetes.table import BUILT_IN_TYPES, OBJECT_META, TABLE_FILE

VERSIONS: Final = (
    "v0.30.0",
    "v0.31.0",
    "v0.32.0",
    "v0.33.0",
    "v0.34.3",
    "v0.35.0",
    "v0.36.0",
    "v0.37.0",
    "v0.38.0",
)
"""Every minor version, oldest first, because some fields exist in only one. A later one overrides; kinds and
fields that it has removed stay, as histories hold them."""

_PACKAGE_PREFIX: Final = re.compile(r"^\.?k8s\.io\.(api\.|apimachinery\.pkg\.(apis\.|api\.|util\.)?)")
_PROTO_MESSAGE: Final = re.compile(r"^message (\w+) \{$(.*?)^\}", re.M | re.S)
_PROTO_FIELD: Final = re.compile(r"^ +(?:(optional|repeated) (\S+)|map<string, (\S+)>) \w+ = (\d+);", re.M)
_GO_STRUCT: Final = re.compile(r"^type (\w+) struct ?\{(\}|$.*?^\})", re.M | re.S)
_GO_FIELD: Final = re.compile(r'^\t(?:(\w+) +)?([^\s/]\S*) +`(?=.*json:"([^"]*)").*protobuf:"\w+,(\d+)', re.M)
_GO_LIST: Final = re.compile(r"^type (\w+) \[\]string$", re.M)
_GO_AS_V1: Final = re.compile(r"^type (\w+) \w*v1\.(\w+)$", re.M)
_SCALARS: Final = {"string": "string", "bytes": "bytes", "bool": "bool", "int32": "int", "int64": "int"}
_TYPES: Final = {
    "meta.v1.Time": "time",
    "meta.v1.MicroTime": "microtime",
    "meta.v1.FieldsV1": "json",
    "runtime.RawExtension": "json",
    "resource.Quantity": "quantity",
    "intstr.IntOrString": "intorstring",
}
"""Messages whose JSON is not an object of their fields."""

Row = tuple[str, str, str]
"""A field's JSON name, type and label."""


class Api:
    """The kinds and messages of the packages read so far."""

    def __init__(self) -> None:
        self.kinds: dict[str, str] = {}
        self.messages: dict[str, dict[int, Row]] = {}
        self._stable_structs: dict[str, str] = {}
        """Of the last v1 package. The alpha and beta packages of its group follow it, and borrow some."""

    def read_package(self, folder: Path) -> None:
        proto = (folder / "generated.proto").read_text()
        sources = sorted(
            path for path in folder.glob("*.go") if not path.name.endswith(("_test.go", ".pb.go"))
        )
        go = "\n".join(path.read_text() for path in sources)
        package = _PACKAGE_PREFIX.sub("", re.findall(r"^package (\S+);", proto, re.M)[0])
        types = _TYPES | {f"{package}.{name}": "strings" for name in _GO_LIST.findall(go)}
        structs = dict(_GO_STRUCT.findall(go))
        if folder.name == "v1":
            self._stable_structs = structs
        structs |= {
            name: self._stable_structs[stable]
            for name, stable in _GO_AS_V1.findall(go)
            if stable in self._stable_structs
        }
        groups = re.findall(r'^const GroupName = "(.*)"', go, re.M)
        for name, body in _PROTO_MESSAGE.findall(proto):
            message = f"{package}.{name}"
            if message in types or name not in structs:
                continue
            removed = {
                number: (field, kind, label.removesuffix("-or-null"))
                for number, (field, kind, label) in self.messages.get(message, {}).items()
            }
            fields = self.messages[message] = removed | _fields(package, body, structs[name], types)
            has_metadata = any(row[:2] == ("metadata", OBJECT_META) for row in fields.values())
            if groups and has_metadata and "\tmetav1.TypeMeta " in structs[name]:
                self.kinds[f"{groups[0]}/{folder.name} {name}".lstrip("/")] = message

    def used_messages(self) -> list[str]:
        """Those that a kind refers to. A type that is neither here nor built in raises KeyError."""
        used, waiting = set(), list(self.kinds.values())
        while waiting:
            name = waiting.pop()
            if name not in used and name not in BUILT_IN_TYPES:
                used.add(name)
                waiting += [kind for _, kind, _ in self.messages[name].values()]
        return sorted(used)


def _fields(package: str, proto: str, struct: str, types: dict[str, str]) -> dict[int, Row]:
    tags = {int(number): (name, go_type, tag) for name, go_type, tag, number in _GO_FIELD.findall(struct)}
    fields = {}
    for rule, single, mapped, number in _PROTO_FIELD.findall(proto):
        kind = single or mapped
        if kind in _SCALARS:
            kind = _SCALARS[kind]
        else:
            kind = _PACKAGE_PREFIX.sub("", kind) if "." in kind else f"{package}.{kind}"
            kind = types.get(kind, kind)
        go_name, go_type, tag = tags.get(int(number), ("", "", "-"))
        name, *options = tag.split(",")
        if name == "-":
            continue
        if not name and not go_name:
            label = "inline"
        elif mapped or rule == "repeated" or go_type.startswith("*"):
            label = "map" if mapped else "list" if rule == "repeated" else "value"
            label += "" if "omitempty" in options else "-or-null"
        elif "omitzero" in options or ("omitempty" in options and kind in (*_SCALARS.values(), "strings")):
            label = "nonzero"
        else:
            label = "value"
        fields[int(number)] = (name or go_name, kind, label)
    return fields


def table_text(api: Api) -> str:
    """JSON with a line for each kind and message, so that a new version gives a readable diff."""
    kinds = [f"{json.dumps(kind)}:{json.dumps(message)}" for kind, message in sorted(api.kinds.items())]
    messages = []
    for name in api.used_messages():
        rows = [(number, *row) for number, row in sorted(api.messages[name].items())]
        messages.append(f"{json.dumps(name)}:{json.dumps(rows, separators=(',', ':'))}")
    origin = (
        "Field numbers, names and types of the Kubernetes API, from the Go modules k8s.io/api and "
        f"k8s.io/apimachinery {', '.join(VERSIONS)}. Generated by .build/kubernetes_table.py; do not edit."
    )
    parts = [
        f'"origin":{json.dumps(origin)}',
        '"licence":"The modules are Copyright The Kubernetes Authors, under the Apache License 2.0."',
        '"kinds":{\n' + ",\n".join(kinds) + "\n}",
        '"messages":{\n' + ",\n".join(messages) + "\n}",
    ]
    return "{\n" + ",\n".join(parts) + "\n}\n"


def differing_samples(folder: Path, kinds: dict[str, str]) -> tuple[int, list[str]]:
    """How many samples there are of these kinds, and those that do not decode to their JSON."""
    count, differing = 0, []
    for path in sorted(folder.glob("*.json")):
        expected = json.loads(path.read_text())
        if f"{expected.get('apiVersion')} {expected.get('kind')}" in kinds:
            count += 1
            if json.loads(object_json(path.with_suffix(".pb").read_bytes()) or "null") != expected:
                differing.append(path.stem)
    return count, differing


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    modules, api = Path(sys.argv[1]), Api()
    for version in VERSIONS:
        folders = [path.parent for path in sorted((modules / f"api@{version}").glob("*/*/generated.proto"))]
        if not folders:
            sys.exit(f"k8s.io/api@{version} is not in {modules}: download it first")
        for folder in (modules / f"apimachinery@{version}/pkg/apis/meta/v1", *folders):
            api.read_package(folder)
    TABLE_FILE.write_text(table_text(api))
    for version in VERSIONS:
        count, differing = differing_samples(modules / f"api@{version}/testdata/HEAD", api.kinds)
        sys.stdout.write(f"{version}: {len(differing)} of {count} samples differ {' '.join(differing)}\n")
    if differing:
        sys.exit("the decoder disagrees with the newest version")


if __name__ == "__main__":
    main()
