"""Streaming, receiving and installing a snapshot, in the simulation; see `files`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from etcray_storage.mvcc.tables.snapshots.snapshot_stream import Built, Part, PartKind
from etcray_storage.protocol.types import SnapshotMeta
from tests.simulation.disk import DurableTables
from tests.simulation.files import Path, Tables, decode_stored


def tables_of(data: bytes) -> DurableTables:
    stored = decode_stored(data)
    tables = DurableTables()
    tables.meta = stored.meta
    tables.rows = stored.rows
    tables.items = {(part, key): value for part, key, value in stored.items}
    return tables


def parts_of(tables: Tables, _quota_bytes: int) -> Iterator[Part]:
    yield Part(PartKind.BEGIN, memoryview(b"{}"))
    yield Part(PartKind.REVISIONS, memoryview(tables.encoded()[1]))
    yield Part(PartKind.END, memoryview(b"{}"))


def read_ahead(parts: Iterable[Part]) -> Iterator[Part]:
    yield from parts


class StreamReceiver:
    """What it has built is lost with the process, as the next start removes it."""

    def __init__(self, directory: Path) -> None:
        self._disk = directory.disk
        self._data: bytes | None = None

    def add(self, part: Part) -> Built | None:
        self._disk.write(lambda: None)
        if part.kind == PartKind.BEGIN:
            self._data = b""
            return None
        assert self._data is not None, "a part without its beginning"
        if part.kind != PartKind.END:
            self._data += part.data
            return None
        tables = tables_of(self._data)
        meta = tables.meta
        return Built(SnapshotMeta(meta.applied_index, meta.applied_term, meta.membership), tables)

    def discard(self) -> None:
        self._data = None
