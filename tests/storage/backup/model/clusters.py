"""Members that are a list of writes, with real copies of the history that make real backups."""

from __future__ import annotations

import copy
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import msgspec
import pyarrow as pa

from etcray.history.cluster_reads import Present
from etcray.history.maintenance.backups import Backups
from etcray.history.opened import receipts_of
from etcray.history.threads import Threads
from etcray.protocol.spec import ClusterSpec
from etcray_storage.backup.manifests import Users
from etcray_storage.backup.writing import Origin
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import ROWS_SCHEMA, HistoryBatch, empty_sides
from etcray_storage.history.store import HistoryStore
from etcray_storage.machine.clock import Clock
from etcray_storage.protocol import versions


class Time:
    """True time, and the wall clock of all machines. Every reading takes a millisecond, so none repeats."""

    def __init__(self) -> None:
        self.now_ms = 1_700_000_000_000
        self.offset_ms = 0
        self.read_at: dict[int, int] = {}
        """The true time of each reading of the wall clock."""

    def monotonic(self) -> float:
        return self.now_ms / 1000

    def wall_ms(self) -> int:
        self.now_ms += 1
        self.read_at[self.now_ms + self.offset_ms] = self.now_ms
        return self.now_ms + self.offset_ms


class Write(NamedTuple):
    revision: int
    key: bytes
    """No two writes have the same."""
    time_ms: int
    true_ms: int
    wall_ms: int


class Members:
    """What `ClusterReads` asks the leader."""

    def __init__(self, spec: ClusterSpec, writes: list[Write], revision: int) -> None:
        self.spec = spec
        self.id = f"{spec.cluster_id:x}"
        self.writes = writes
        self.revision = revision
        self.clock = Clock()
        self.is_superseded = False
        self.has_rival = False
        """Another cluster, or another copy of this one, has run since this one began."""

    def copy(self) -> Members:
        other = copy.copy(self)
        other.writes, other.clock = list(self.writes), copy.copy(self.clock)
        return other

    def put(self, key: bytes, time: Time) -> Write:
        wall_ms = time.wall_ms()
        self.clock.advance(wall_ms, versions.NEWEST)
        self.revision += 1
        self.writes.append(Write(self.revision, key, self.clock.time_ms, time.now_ms, wall_ms))
        return self.writes[-1]

    def present(self, *_: object, **__: object) -> Present:
        return Present(self.revision, empty_sides())

    def users(self, *_: object) -> Users:
        return Users()

    def set_alarm(self, kind: int, is_raised: bool, *_: object) -> None:
        self.is_superseded = is_raised


class Copy:
    """One process of a copy of the history. The scenario calls `Backups.step` in place of its thread."""

    def __init__(self, members: Members, directory: Path, time: Time) -> None:
        self.members = members
        self.directory = directory
        self.due_ms = time.now_ms
        spec = members.spec
        directory.mkdir(parents=True, exist_ok=True)
        self.store = HistoryStore.open(directory, f"{spec.cluster_id:x}", Retention(), time.wall_ms)
        self.store.ancestors = spec.ancestors
        self.receipts = receipts_of(spec, self.store)
        role = SimpleNamespace(wait_until_entitled=lambda *_: True)
        origin = Origin(spec.name, f"{spec.cluster_id:x}")
        self.backups = Backups(origin, self.store, self, members, role, self.receipts, Threads(_raise))
        self.backups.set_plan(spec.history.backups)

    def wait_for(self, *_: object) -> bool:
        """As `Fetcher`."""
        members, position = self.members, self.store.position
        if members.revision > position:
            rows = [_row(write) for write in members.writes if write.revision > position]
            table = pa.Table.from_pylist(rows, ROWS_SCHEMA)
            self.store.append(HistoryBatch(position, members.revision, table, []))
        return True


def _row(write: Write) -> dict[str, object]:
    values = write.revision, 0, write.key, b"value", write.revision, 1, 0, False, write.time_ms, ""
    return dict(zip(ROWS_SCHEMA.names, values, strict=True))


def _raise(error: BaseException) -> None:
    raise error


def with_plan(spec: ClusterSpec, **changes: object) -> ClusterSpec:
    plan = msgspec.structs.replace(spec.history.backups, **changes)
    return msgspec.structs.replace(spec, history=msgspec.structs.replace(spec.history, backups=plan))
