"""Serves `etcdctl snapshot save`: this member's state at one revision, as a file in etcd's format.

    gateway                         member
    create             ---------->  flush; export a snapshot; a child process converts it
                       <----------  the file's size, and its first piece
    piece, piece       <--------->  read from the file
    release            ---------->  close the file

The member keeps serving. The file is unlinked before its first piece is sent, so its space is freed in every
case: when the gateway releases it or goes silent, or when this process ends.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

from etcray.member.consensus.driver import Driver
from etcray.member.storage import MemberStorage
from etcray.protocol.member import BackupPiece, Outcome, decode_backup_request
from etcray_storage.bbolt.saving import DATABASE, SaveFailedError, Saving
from etcray_storage.errors import StorageFatalError, StorageFullError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.machine.members import ListedMember
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES, MIB
from etcray_storage.protocol.types import MemberId

BACKUPS_MAX: Final = 2
"""The most files that are held at once. Further requests get BUSY."""

BACKUP_IDLE_SECONDS: Final = 120.0
"""A file is released if no piece is requested for this long."""

PIECE_BYTES_MAX: Final = 1 * MIB


@dataclass(slots=True)
class _Backup:
    """An open, unlinked file."""

    descriptor: int
    size_bytes: int
    asked_at: float


def _clean(directory: Path) -> None:
    """Remove the temporary files, then the directory if it is empty. Other files stay: the directory is
    called `backups`, so users may have put their own backups there."""
    with suppress(OSError):
        for path in directory.iterdir():
            if path.name == DATABASE or re.fullmatch(r"snapshot-\d+-\d+\.tar", path.name):
                path.unlink()
        directory.rmdir()


class Backups:
    """Thread-safe. Creating a file blocks a thread for seconds."""

    def __init__(
        self,
        member: MemberId,
        storage: MemberStorage,
        driver: Driver,
        founders: Sequence[ListedMember],
        directory: Path,
        clock: Callable[[], float],
    ) -> None:
        """`directory` holds temporary files, on the member's disk."""
        _clean(directory)  # after a crash
        self._member = member
        self._storage = storage
        self._driver = driver
        self._founders = founders
        self._directory = directory
        self._clock = clock
        self._lock = threading.Lock()
        """Guards the open files; held while one is read."""
        self._making = threading.Lock()
        self._numbers = count(1)
        self._backups: dict[int, _Backup] = {}
        self._saving: Saving | None = None
        """The most recent conversion."""
        self._is_closed = False

    def answer(self, encoded_request: bytes) -> BackupPiece:
        """Create a file, read a piece of one, or release it."""
        request = decode_backup_request(encoded_request)
        if request.number:
            return self._read(request.number, request.offset, request.bytes_max)
        if not self._making.acquire(blocking=False):
            return self._reply(Outcome.BUSY)
        try:
            self.poll()
            if len(self._backups) >= BACKUPS_MAX:
                return self._reply(Outcome.BUSY)
            number = self._make()
        except (StorageFullError, SaveFailedError) as error:
            # A member that closes names no problem: the client then gets UNAVAILABLE, and can retry.
            return self._reply(Outcome.ANSWERED, problem="" if self._is_closed else str(error))
        finally:
            self._making.release()
        return self._read(number, 0, request.bytes_max)

    def poll(self) -> None:
        """Release idle files. Call periodically."""
        with self._lock:
            since = self._clock() - BACKUP_IDLE_SECONDS
            for number in [number for number, backup in self._backups.items() if backup.asked_at < since]:
                self._release(number)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._saving is not None:
                self._saving.kill()
            for number in list(self._backups):
                self._release(number)

    def _make(self) -> int:
        self._storage.flush()
        tables = self._storage.tables
        try:
            # A backup must not cause a NOSPACE alarm.
            check_free_space(self._directory.parent, 2 * tables.size_in_use_bytes + DISK_FREE_LOW_BYTES)
            descriptor = self._save(tables.export_snapshot(self._directory))
        except (OSError, StorageFatalError) as error:
            cause = error if isinstance(error, OSError) else error.__cause__
            if not isinstance(cause, OSError) or cause.errno is None:
                raise  # a DuckDB error, so the tables have failed
            raise SaveFailedError(f"its temporary file cannot be written: {cause}") from error
        finally:
            _clean(self._directory)
        number = next(self._numbers)
        with self._lock:
            self._backups[number] = _Backup(descriptor, os.fstat(descriptor).st_size, self._clock())
        return number

    def _save(self, snapshot: Path) -> int:
        """Returns the descriptor of the file."""
        with self._lock:
            if self._is_closed:
                raise SaveFailedError("the member is being closed")
            self._saving = saving = Saving(snapshot, self._founders)
        path = saving.wait()
        try:
            return os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise SaveFailedError(f"it cannot be opened: {error.strerror}") from error

    def _read(self, number: int, offset: int, bytes_max: int) -> BackupPiece:
        with self._lock:
            backup = self._backups.get(number)
            if backup is None:
                return self._reply(
                    Outcome.ANSWERED, problem="the client did not request the next chunk in time"
                )
            if bytes_max <= 0:
                self._release(number)
                return self._reply(Outcome.ANSWERED)
            backup.asked_at = self._clock()
            piece = os.pread(backup.descriptor, min(bytes_max, PIECE_BYTES_MAX), offset)
            return self._reply(Outcome.ANSWERED, number=number, size_bytes=backup.size_bytes, piece=piece)

    def _release(self, number: int) -> None:
        os.close(self._backups.pop(number).descriptor)

    def _reply(
        self, outcome: Outcome, *, number: int = 0, size_bytes: int = 0, piece: bytes = b"", problem: str = ""
    ) -> BackupPiece:
        term = self._driver.soft_state.term
        return BackupPiece(outcome, self._member, term, number, size_bytes, piece, problem)
