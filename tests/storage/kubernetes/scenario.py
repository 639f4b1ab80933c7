"""Changes made with kubectl, and a record of each."""

from __future__ import annotations

import base64
import json
from functools import cache
from pathlib import Path
from typing import NamedTuple

OBJECTS = Path(__file__).with_name("objects.yaml")
RECORDED = Path(__file__).with_name("recorded.jsonl")

WEB = "deployment/web"
CART = '{"apiVersion": "example.com/v1", "kind": "Cart", "metadata": {"name": "first"}, "total": 1}'
STATUS = '{"status": {"replicas": 5, "conditions": [{"type": "Available", "status": "True"}]}}'
STEPS = (
    (WEB, "kubectl", ("scale", WEB, "--replicas=5")),
    (WEB, "kubectl-set", ("set", "image", WEB, "web=web:2")),
    (WEB, "controller", ("patch", WEB, "--subresource=status", "--field-manager=controller", "-p", STATUS)),
    (WEB, "kubectl", ("scale", WEB, "--replicas=7")),
    (WEB, None, ("scale", WEB, "--replicas=0")),  # Kubernetes records no owner for this
    (WEB, "kubectl-label", ("label", WEB, "team=checkout")),
    (WEB, "autoscaler", ("patch", WEB, "--field-manager=autoscaler", "-p", '{"spec": {"replicas": 3}}')),
    (WEB, "autoscaler", ("patch", WEB, "--field-manager=autoscaler", "-p", '{"spec": {"replicas": 4}}')),
    (WEB, None, ("label", WEB, "tier-")),  # removing another manager's field leaves no trace of who did it
    (WEB, None, ("set", "env", WEB, "--containers=web", "MODE-")),
    (WEB, "kubectl-set", ("set", "env", WEB, *(f"FEATURE_NUMBER_{number}=enabled" for number in range(10)))),
    ("cart/first", "kubectl-create", ("create", "-f", "-")),
    ("cart/first", "kubectl-patch", ("patch", "cart/first", "--type=merge", "-p", '{"total": 2}')),
)
"""The object, the field manager that makes the change, and kubectl's arguments."""


class Record(NamedTuple):
    key: str
    value: bytes | None
    """None for a delete."""
    revision: int
    manager: str | None
    shown: dict | None
    """By `kubectl get -o json --show-managed-fields`."""


def stored_part(shown):
    """Without the default that the API server fills in when it reads."""
    return shown | {"status": {}} if shown and shown["kind"] == "PersistentVolumeClaim" else shown


def play(kubectl, client):
    """Returns the records in the order of their revisions."""

    def records(manager, *selection):
        shown = json.loads(kubectl("get", "-o", "json", "--show-managed-fields", *selection))
        for one in shown.get("items") if shown["kind"] == "List" else [shown]:
            revision = int(one["metadata"]["resourceVersion"])
            query = "SELECT key_text, value FROM history WHERE mod_revision = ?"
            [(key, value)] = client.sql(query, [revision]).fetchall()
            yield Record(key, value, revision, manager, one)

    kubectl("apply", "-f", str(OBJECTS))
    found = list(records("kubectl-client-side-apply", "-f", str(OBJECTS)))
    found = [record for record in found if record.shown["kind"] != "CustomResourceDefinition"]
    kubectl("wait", "--for=condition=Established", "crd/carts.example.com")
    for name, manager, arguments in STEPS:
        kubectl("-n", "shop", *arguments, given=CART)
        found += records(manager, "-n", "shop", name)
    key = "/registry/configmaps/shop/settings"
    kubectl("-n", "shop", "delete", "configmap/settings")
    [(revision,)] = client.sql("SELECT max(mod_revision) FROM history_of(?)", [key]).fetchall()
    return sorted([*found, Record(key, None, revision, None, None)], key=lambda record: record.revision)


def save(records):
    lines = (
        json.dumps(record._replace(value=record.value and base64.b64encode(record.value).decode())._asdict())
        for record in records
    )
    RECORDED.write_text("".join(f"{line}\n" for line in lines))


@cache
def recorded():
    records = (Record(**json.loads(line)) for line in RECORDED.read_text().splitlines())
    return [record._replace(value=record.value and base64.b64decode(record.value)) for record in records]
