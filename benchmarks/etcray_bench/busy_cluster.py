"""Generates a day of a busy Kubernetes cluster as a history: Deployments of 10 kB, stored as protobuf."""

from __future__ import annotations

import json
from random import Random
from typing import Final

import pyarrow as pa

from etcray_storage.history import HistoryBatch, HistoryStore
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.kubernetes import MAGIC
from etcray_storage.revisions.timeline import DAY_MS

OBJECTS: Final = 2_000
NAMESPACES: Final = 20
VARIABLES: Final = 84
"""So many environment variables make an object of 10 kB."""
BATCH_ROWS: Final = 400
END_MS: Final = 1_772_452_800_000

STATUS_WRITER: Final = "kube-controller-manager"
SHARES: Final = {STATUS_WRITER: 0.95, "autoscaler": 0.049, "helm": 0.001}
"""Each manager's share of the updates."""

_OWNED_VARIABLES: Final[dict[str, object]] = {
    f'k:{{"name":"SETTING_{number}"}}': {".": {}, "f:name": {}, "f:value": {}} for number in range(VARIABLES)
}
_OWNED_POD: Final = {"f:containers": {'k:{"name":"web"}': {"f:image": {}, "f:env": _OWNED_VARIABLES}}}
_OWNED: Final = {
    "argocd": json.dumps({"f:spec": {"f:template": {"f:spec": _OWNED_POD}}}, separators=(",", ":")),
    "helm": '{"f:spec":{"f:minReadySeconds":{}}}',
    "autoscaler": '{"f:spec":{"f:replicas":{}}}',
    STATUS_WRITER: '{"f:status":{"f:replicas":{}}}',
}


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def field(number: int, content: int | str | bytes) -> bytes:
    """One field of a protobuf message."""
    if isinstance(content, int):
        return _varint(number << 3) + _varint(content)
    data = content.encode() if isinstance(content, str) else content
    return _varint(number << 3 | 2) + _varint(len(data)) + data


_HEAD: Final = MAGIC + field(1, field(1, "apps/v1") + field(2, "Deployment"))


class _Deployment:
    def __init__(self, number: int, rng: Random) -> None:
        name, namespace = f"web{number}", f"team{number % NAMESPACES}"
        self._key = f"/registry/deployments/{namespace}/{name}".encode()
        self._names = field(1, name) + field(3, namespace) + field(5, rng.randbytes(16).hex())
        variables = (field(1, f"SETTING_{n}") + field(2, rng.randbytes(18).hex()) for n in range(VARIABLES))
        container = field(1, "web") + field(2, "web:1") + b"".join(field(7, one) for one in variables)
        self._template = field(3, field(2, field(2, container)))
        self._entries: dict[str, bytes] = {}
        self._writes = dict.fromkeys(_OWNED, 0)
        self._created = 0

    def write(self, manager: str, revision: int, time_ms: int) -> tuple[object, ...]:
        """The history's row for a change of the field that this manager owns."""
        writes, self._created = self._writes, self._created or revision
        writes[manager] += 1
        entry = field(1, manager) + field(2, "Update") + field(4, field(1, time_ms // 1000))
        self._entries[manager] = field(17, entry + field(7, field(1, _OWNED[manager])))
        metadata = self._names + b"".join(self._entries.values())
        spec = field(1, writes["autoscaler"]) + self._template + field(5, writes["helm"])
        body = field(1, metadata) + field(2, spec) + field(3, field(2, writes[STATUS_WRITER]))
        return (
            revision,
            0,
            self._key,
            _HEAD + field(2, body),
            self._created,
            sum(writes.values()),
            0,
            False,
            time_ms,
            "",
        )


def fill(store: HistoryStore, changes: int) -> None:
    """Create the objects, and then update them at random. The store seals its parts as in a cluster."""
    rng = Random(1)
    objects = [_Deployment(number, rng) for number in range(OBJECTS)]
    for first in range(0, changes, BATCH_ROWS):
        rows, count = [], min(BATCH_ROWS, changes - first)
        for number, manager in enumerate(rng.choices(list(SHARES), list(SHARES.values()), k=count), first):
            one, writer = (objects[number], "argocd") if number < OBJECTS else (rng.choice(objects), manager)
            rows.append(one.write(writer, number + 2, END_MS - DAY_MS + DAY_MS * number // changes))
        table = pa.table(list(map(list, zip(*rows, strict=True))), schema=ROWS_SCHEMA)
        store.append(HistoryBatch(first + 1, first + 1 + count, table, []))
