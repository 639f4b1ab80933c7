"""A snapshot as a stream of parts, from one member's tables straight into new tables of another.

It has the rows of a snapshot file (`export`), but neither member stores a copy, and the recipient builds
while the sender reads. The parts, in this order:

    BEGIN       JSON: how much room the tables need, and how to compress them
    REVISIONS   any number; each is one piece of rows as an Arrow IPC stream, compressed with zstd
    ITEMS       the same
    END         JSON: the `Manifest`, whose counts show that no part is missing

Whoever moves the parts checks that they arrive unchanged.

The old tables stay in use until `Tables.open_installed` renames the new ones into place. A crash before that
leaves the old state, and files that the next start removes (see `generations`).
"""

from __future__ import annotations

from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec
import pyarrow as pa

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.mvcc.tables.generations import Builder
from etcray_storage.mvcc.tables.pieces import pieces
from etcray_storage.mvcc.tables.schema import ITEMS_ARROW, REVISIONS_ARROW, Meta, insert_meta, read_meta
from etcray_storage.mvcc.tables.snapshots.export import items_at, manifest_of, revisions_at
from etcray_storage.mvcc.tables.snapshots.snapshot import Manifest
from etcray_storage.mvcc.tables.space import quota_needs_compression
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.types import SnapshotMeta

T = TypeVar("T")


class PartKind(IntEnum):
    BEGIN = 1
    REVISIONS = 2
    ITEMS = 3
    END = 4


class Part(NamedTuple):
    kind: PartKind
    data: memoryview


class Built(NamedTuple):
    """Complete, synced tables that are not yet installed."""

    meta: SnapshotMeta
    path: Path
    """The caller passes this path to `Tables.open_installed`."""


class _Begin(msgspec.Struct, frozen=True):
    size_bytes: int
    compress_all: bool


_TABLES: Final = {
    PartKind.REVISIONS: ("revisions", REVISIONS_ARROW),
    PartKind.ITEMS: ("items", ITEMS_ARROW),
}


def parts_of(tables: Tables, quota_bytes: int) -> Generator[Part, None, None]:
    """Stream the state that is on disk when the second part is requested, while writes continue. No row is
    read before that. Ends without END if the tables are closed or temporarily unreadable."""
    compress_all = quota_needs_compression(tables.live_bytes, tables.size_bytes, quota_bytes)
    yield _to_json(PartKind.BEGIN, _Begin(tables.size_in_use_bytes, compress_all))
    with tables.reading() as engine:
        if engine is None:
            return
        meta, counts = read_meta(engine), []
        for kind, rows_at in ((PartKind.REVISIONS, revisions_at), (PartKind.ITEMS, items_at)):
            counts.append(0)
            for piece in pieces(rows_at(engine, meta)):
                counts[-1] += piece.num_rows
                yield Part(kind, _encode(piece))
        yield _to_json(PartKind.END, manifest_of(meta, *counts))


def _to_json(kind: PartKind, content: msgspec.Struct) -> Part:
    return Part(kind, memoryview(msgspec.json.encode(content)))


def _encode(piece: pa.Table) -> memoryview:
    sink = pa.BufferOutputStream()
    options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
    with pa.ipc.new_stream(sink, piece.schema, options=options) as writer:
        writer.write_table(piece)
    return memoryview(sink.getvalue())


class StreamReceiver:
    """Builds tables from one stream at a time, beside those in use. Not thread-safe."""

    def __init__(self, directory: Path) -> None:
        """`directory` is that of the tables. Their next `open` removes what a crash leaves."""
        self._directory = directory
        self._building: _Building | None = None

    def add(self, part: Part) -> Built | None:
        """Add a part; returns the tables after END. BEGIN discards the current stream, and so does any error:
        StorageFullError, or StorageCorruptError for a damaged or misordered part. Rows are stored while the
        next part is in transit, so their errors are raised with that one."""
        try:
            if part.kind == PartKind.BEGIN:
                self.discard()
                self._building = _Building(self._directory, _from_json(part, _Begin))
            elif self._building is None or self._building.is_complete:
                raise StorageCorruptError("a part of a snapshot came without its beginning")
            elif part.kind == PartKind.END:
                return self._building.finish(_from_json(part, Manifest))
            else:
                self._building.insert(part)
        except BaseException:
            self.discard()
            raise
        return None

    def discard(self) -> None:
        """Remove what was built, unless it is installed by now."""
        building, self._building = self._building, None
        if building is not None:
            building.abandon()


class _Building:
    def __init__(self, directory: Path, begin: _Begin) -> None:
        check_free_space(directory, begin.size_bytes)
        self._builder = Builder(directory, "stream", begin.compress_all)
        self._pool = ThreadPoolExecutor(1, "snapshot-insert")
        self._inserting: Future[int] | None = None
        self.is_complete = False

    def insert(self, part: Part) -> None:
        table, schema = _TABLES[part.kind]
        rows = _decode(part.data, schema).to_batches()
        self._wait()
        self._inserting = self._pool.submit(self._builder.insert, table, rows)

    def _wait(self) -> None:
        if self._inserting is not None:
            self._inserting.result()

    def finish(self, manifest: Manifest) -> Built:
        """Raises StorageCorruptError unless the rows are those that the manifest counts."""
        self._wait()
        self.is_complete = True
        engine, meta = self._builder.engine, manifest.meta
        insert_meta(
            engine, Meta(meta.index, meta.term, manifest.revision, manifest.compact_revision, meta.membership)
        )
        ((revisions, newest),) = engine.query("SELECT count(*), coalesce(max(main), 0) FROM revisions")
        ((items,),) = engine.query("SELECT count(*) FROM items")
        expected = (manifest.revisions_count, manifest.items_count)
        if (revisions, items) != expected or newest > manifest.revision:
            raise StorageCorruptError(
                f"the snapshot holds {revisions} revisions up to {newest} and {items} items; its manifest "
                f"says {expected[0]} up to {manifest.revision} and {expected[1]}"
            )
        return Built(meta, self._builder.finish())

    def abandon(self) -> None:
        self._pool.shutdown()
        self._builder.abandon()


def _from_json(part: Part, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(part.data, type=kind)
    except msgspec.MsgspecError as e:
        raise StorageCorruptError(f"a part of a snapshot cannot be loaded: {e}") from e


def _decode(data: memoryview, schema: pa.Schema) -> pa.Table:
    try:
        options = pa.ipc.IpcReadOptions(use_threads=False)
        piece = pa.ipc.open_stream(pa.py_buffer(data), options=options).read_all()
        piece.validate(full=True)
    except (pa.ArrowException, OSError) as e:
        raise StorageCorruptError(f"a part of a snapshot cannot be loaded: {e}") from e
    if not piece.schema.equals(schema):
        raise StorageCorruptError("a part of a snapshot cannot be loaded: it has other columns")
    return piece
