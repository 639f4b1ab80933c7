"""Generated histories of Kubernetes objects, with what really happened in each change."""

from __future__ import annotations

import json
from copy import deepcopy
from typing import NamedTuple

import pyarrow.parquet as parquet

from etcray_bench.busy_cluster import field
from etcray_storage.history.parts import PART_SCHEMA
from etcray_storage.kubernetes import MAGIC
from tests.history.model import Model, open_store

KINDS = {
    "Deployment": ("apps/v1", "deployments", ["deploy", "deployments.apps", "Deployment.v1.apps"]),
    "ConfigMap": ("v1", "configmaps", ["cm", "configmap"]),
    "Event": ("v1", "events", ["Event", "events"]),
    "Event.example.com": ("example.com/v1", "example.com/events", ["events.example.com", "party"]),
}
"""The API version of each kind, its part of a key, and names that kubectl takes for it."""
NAMESPACES = ("shop", "billing")
MANAGERS = ("helm", "operator", "kubelet")
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "events.example.com"},
    "spec": {"group": "example.com", "names": {"kind": "Event", "plural": "events", "shortNames": ["party"]}},
}


class Change(NamedTuple):
    revision: int
    key: bytes
    kind: str | None
    namespace: str | None
    manager: str | None
    """Who wrote it. The API server's own writes have none."""
    paths: list[str]


def _encoded(kind, namespace, name, state):
    """A Deployment is protobuf, and the others are JSON."""
    owned = {
        manager: {
            f"f:{part}": {"f:replicas": {}} for part, owner in state["owners"].items() if owner == manager
        }
        for manager in state["times"]
    }
    owned[state["creator"]]["f:metadata"] = {"f:finalizers": {}}
    finalizers = ["backup"] + ["foregroundDeletion"] * state["is_deleted"]
    if kind == "Deployment":
        metadata = field(1, name) + field(3, namespace) + field(7, state["spec"] + state["status"])
        metadata += field(9, field(1, 1)) * state["is_deleted"] + b"".join(
            field(14, one) for one in finalizers
        )
        for manager, second in state["times"].items():
            fields = field(7, field(1, json.dumps(owned[manager])))
            metadata += field(17, field(1, manager) + field(4, field(1, second)) + fields)
        body = field(1, metadata) + field(2, field(1, state["spec"])) + field(3, field(2, state["status"]))
        return MAGIC + field(1, field(1, "apps/v1") + field(2, kind)) + field(2, body)
    entries = [
        {"manager": one, "time": f"{at:09}", "fieldsV1": owned[one]} for one, at in state["times"].items()
    ]
    metadata = {"name": name, "namespace": namespace, "finalizers": finalizers, "managedFields": entries}
    metadata |= {"deletionTimestamp": "1"} if state["is_deleted"] else {}
    head = {"apiVersion": KINDS[kind][0], "kind": kind.partition(".")[0], "metadata": metadata}
    return json.dumps(head | {part: {"replicas": state[part]} for part in ("spec", "status")}).encode()


def _step(rng, state, second):
    """The next state of an object, its writer and the changed paths."""
    manager = rng.choice(MANAGERS)
    if state is None:
        state = {"spec": 1, "status": 1, "owners": {"spec": manager}, "times": {manager: second}}
        return state | {"creator": manager, "is_deleted": False}, manager, []
    if state["is_deleted"]:
        return None, None, []
    if rng.random() < 0.1:
        return state | {"is_deleted": True}, None, ["metadata.deletionTimestamp", "metadata.finalizers[1]"]
    state, parts = deepcopy(state), rng.choice([["status"], ["status"], ["spec"], ["spec", "status"]])
    for part in parts:
        state[part] += 1
        state["owners"][part], state["times"][manager] = manager, second
    return state, manager, [f"{part}.replicas" for part in parts]


def generate(rng, revisions):
    """The model and its changes. Many share a second, a millisecond or a revision."""
    model, states = Model(), {}
    key = b"/registry/apiextensions.k8s.io/customresourcedefinitions/events.example.com"
    model.change({key: json.dumps(DEFINITION).encode()})
    changes = [Change(2, key, DEFINITION["kind"], None, None, [])]
    objects = [(kind, namespace, name) for kind in KINDS for namespace in NAMESPACES for name in "ab"]
    for revision in range(3, revisions):
        written = {}
        for one in rng.sample(objects, rng.choice((1, 1, 3))):
            kind, namespace, name = one
            key = f"/registry/{KINDS[kind][1]}/{namespace}/{name}".encode()
            states[one], manager, paths = _step(rng, states.get(one), 1 + revision // 60)
            written[key] = states[one] and _encoded(*one, states[one])
            changes.append(Change(revision, key, kind, namespace, manager, paths))
        if rng.random() < 0.1:
            written[b"plain"] = b"%d" % revision
            changes.append(Change(revision, b"plain", None, None, "me", [""]))
        model.change(written, pause_ms=rng.choice((0, 10)))
    return model, sorted(changes)


def store_of(directory, model, rng):
    """It has a tail and five parts, two of which lack digests, like those of earlier releases."""
    store = open_store(directory)
    for end in (*sorted(rng.sample(range(2, model.revision), 5)), model.revision):
        store.seal()
        store.append(model.batch(store.position, end))
    for path in rng.sample(sorted((directory / "parts").iterdir()), 2):
        rows = parquet.read_table(path, columns=PART_SCHEMA.names).replace_schema_metadata()
        path.unlink()
        parquet.write_table(rows, path, row_group_size=20)
    return store
