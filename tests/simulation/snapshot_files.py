"""Receiving and installing a snapshot, in the simulation; see `files`."""

from __future__ import annotations

import hashlib

from etcray_storage.errors import StorageCorruptError
from tests.simulation.disk import DurableTables
from tests.simulation.files import Path, decode_stored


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
    stored = decode_stored(data)
    tables = DurableTables()
    tables.meta = stored.meta
    tables.rows = stored.rows
    tables.items = {(part, key): value for part, key, value in stored.items}
    path.disk.write(lambda: None)
    return tables
