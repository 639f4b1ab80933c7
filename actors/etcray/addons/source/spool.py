"""Temporary files, all unlinked: sorted changes, and bytes as the source sent them.

Reading the source completely before writing keeps the read short, so that it ends before the source compacts
its revision, and lets a copy be refused before it has changed anything.
"""

from __future__ import annotations

import io
import os
import secrets
import shutil
import sqlite3
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from etcray.addons.source.plan import Change
from etcray.errors import CommandFailedError
from etcray.support.quantities import show_bytes
from etcray_storage.protocol.limits import MIB

FREE_BYTES_MIN: Final = 256 * MIB
"""A `PrivateFile` leaves this much of its disk free, which may be the source's disk too."""

_BLOCK_BYTES: Final = 16
_ADVICE: Final = "Set TMPDIR to a directory with room for the source's keys and values"


def sorted_by_revision(changes: Iterable[Change]) -> AbstractContextManager[Iterator[Change]]:
    """Consumes `changes` on entry. Changes of one revision keep their order."""
    return _selected(changes, "revision", "ORDER BY revision, rowid")


def last_of_each_key(changes: Iterable[Change]) -> AbstractContextManager[Iterator[Change]]:
    """Consumes `changes` on entry. The result is sorted by key."""
    is_last = "rowid = (SELECT max(rowid) FROM changes AS other WHERE other.key = changes.key)"
    return _selected(changes, "key", f"WHERE {is_last} ORDER BY key")


@contextmanager
def _selected(changes: Iterable[Change], indexed: str, clauses: str) -> Iterator[Iterator[Change]]:
    try:
        # With an empty name, SQLite uses a private file that is unlinked as soon as it is opened.
        with closing(sqlite3.connect("")) as database:
            database.execute("PRAGMA journal_mode = OFF")
            database.execute("CREATE TABLE changes (revision, key, value, lease, until, created, version)")
            database.executemany("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)", changes)
            database.execute(f"CREATE INDEX sorted ON changes ({indexed})")
            yield map(Change._make, database.execute(f"SELECT * FROM changes {clauses}"))
    except sqlite3.OperationalError as error:
        raise CommandFailedError(f"cannot use a temporary file for the copy: {error}. {_ADVICE}") from error


class PrivateFile(io.RawIOBase):
    """A file for bytes that may hold values which must reach no disk, and cannot be dropped yet: a snapshot's
    pages have no meaning until all have arrived, and its free pages hold old values.

    It is encrypted, with a key that exists only in this object. Raises OSError."""

    def __init__(self) -> None:
        places = (os.environ.get("TMPDIR", ""), "/var/tmp")  # as SQLite; /tmp is often in memory
        self._directory = next((one for one in places if os.access(one, os.W_OK)), "/tmp")
        self._key = algorithms.AES(secrets.token_bytes(32))
        self._encryptor = Cipher(self._key, modes.CTR(bytes(_BLOCK_BYTES))).encryptor()
        self._file: io.FileIO | None = None
        self._position = self.size = 0

    def lack_of_space(self, size: int) -> str:
        """Why this many more bytes do not fit; empty if they do."""
        free = shutil.disk_usage(self._directory).free
        if free >= size + FREE_BYTES_MIN:
            return ""
        needed = show_bytes((size + FREE_BYTES_MIN) // MIB * MIB)
        return f"{self._directory} has less than {needed} free. {_ADVICE}"

    def append(self, data: bytes) -> None:
        rest = memoryview(self._encryptor.update(data))
        while rest:
            written = os.pwrite(self.fileno(), rest, self.size)
            rest, self.size = rest[written:], self.size + written

    def fileno(self) -> int:
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, dir=self._directory)  # noqa: SIM115
        return self._file.fileno()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (0, self._position, self.size)[whence]
        return self._position

    def read(self, size: int = -1) -> bytes:
        block, within = divmod(self._position, _BLOCK_BYTES)
        data = os.pread(self.fileno(), within + (self.size if size < 0 else size), block * _BLOCK_BYTES)
        plain = Cipher(self._key, modes.CTR(block.to_bytes(_BLOCK_BYTES))).decryptor().update(data)[within:]
        self._position += len(plain)
        return plain

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
        super().close()
