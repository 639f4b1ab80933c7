"""Streaming, receiving and installing a snapshot, in the simulation; see `files`."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator

from etcray_storage.errors import StorageCorruptError
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import Built, Part, PartKind
from etcray_storage.types import SnapshotMeta
from tests.simulation.disk import DurableTables
from tests.simulation.files import Path, Tables, decode_stored


class SnapshotReceiver:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._disk = directory.disk

    def _name(self, sha256: str) -> str:
        return f"{self._directory}/incoming-{sha256}.part"

    def accept(self, sha256: str, total_bytes: int, offset: int, chunk: bytes) -> int:
        self._disk.check_holder()
        files, name = self._disk.files, self._name(sha256)
        for other in [other for other in files if "/incoming-" in other and other != name]:
            del files[other]
        present = files.get(name, b"")
        if 0 <= len(present) - offset < len(chunk):
            present += chunk[len(present) - offset :]
            files[name] = present
        return len(present)

    def finish(self, sha256: str, total_bytes: int) -> Path:
        data = self._disk.files.get(self._name(sha256), b"")
        if len(data) != total_bytes or hashlib.sha256(data).hexdigest() != sha256:
            self.discard()
            raise StorageCorruptError(f"snapshot {sha256} was damaged on its way")
        self._disk.write(lambda: None)
        return Path(self._name(sha256))

    def discard(self) -> None:
        for name in [name for name in self._disk.files if "/incoming-" in name]:
            del self._disk.files[name]


def prepare_install(_directory: Path, path: Path, sha256: str, _quota_bytes: int) -> DurableTables:
    data = path.disk.files.get(str(path), b"")
    if hashlib.sha256(data).hexdigest() != sha256:
        raise StorageCorruptError(f"snapshot {path} is not the one that was verified")
    path.disk.write(lambda: None)
    return tables_of(data)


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
