"""A member's data directory: its identity, its lock, and its quarantine.

- `identity.json` names the cluster and the member, and counts how often the directory was opened. That count
  is the incarnation, which is in every message, so that peers can tell a restarted member from its earlier
  process. It also has the directory's inode numbers, which a disk keeps when it moves and a copy of the files
  does not, and says whether the member has stopped. The supervisor reads both.
- `LOCK` is locked for the life of the process; the kernel releases it however the process ends. It is never
  renamed or removed, because a lock belongs to the file and not to its name. It cannot be trusted on a
  network file system.
- `QUARANTINE`, if it exists, says why no member may vote from this directory again.

A stopped process (SIGSTOP) still holds the lock, so a second process on the directory is refused until the
first is killed. If it cannot be killed, the member is replaced by one with another ID and directory. The old
process may then wake up and write to its directory: nothing reads it, and its ID was removed.

If the directory is moved or replaced under a running process, both could be locked at once. So the holder
periodically checks that the lock file at its path is still the one that it holds (`check_owned`), and exits
if not.

A member whose disk was lost must not return under its old ID with an empty directory: it could vote twice in
a term. An empty directory is no error here, since every member starts with one. But once the log and the
tables exist, `complete` records that, and from then on a missing one is known to be lost.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.errors import (
    DataDirectoryError,
    DataDirectoryInUseError,
    OperatingError,
    QuarantinedError,
    StorageFatalError,
)
from etcray_storage.files.atomic import replace_file
from etcray_storage.files.disk_space import FULL, Ballast
from etcray_storage.files.file_errors import refusal
from etcray_storage.files.locks import open_lock_file, read_holder, record_holder, take_lock
from etcray_storage.files.syncing import sync_directory
from etcray_storage.protocol.types import ClusterId, Incarnation, MemberId

FORMAT: Final = 3
"""Format 2: log segments have several tables. 3: the log ends in a journal. An older directory is opened as
it is, and marked with this format."""
_IDENTITY: Final = "identity.json"
_LOCK: Final = "LOCK"
QUARANTINE: Final = "QUARANTINE"
_HOW_TO_REPLACE: Final = "replace this member with one that has a new id and an empty directory"


class Identity(msgspec.Struct, frozen=True):
    """What `identity.json` holds. Ids are in hexadecimal there, as etcd's tools print them."""

    format: int
    cluster_id: str
    cluster_name: str
    member_id: str
    member_name: str
    incarnation: int
    complete: bool = False
    """The log and the tables were created, so a missing one has been lost."""
    is_migrated: bool = False
    """No file is in an old format: see `migrations`. Earlier releases drop this field at their start."""
    inodes: tuple[int, ...] = ()
    """Those of the directory and of `LOCK` in which the member last ran. Earlier releases drop this too."""
    is_stopped: bool = False
    """The member stopped in order, so a copy that says so was not taken while it ran."""


class _Format(msgspec.Struct, frozen=True):
    format: int


class DataDirectory:
    """A locked directory. Open it with `DataDirectory.open`; `close` gives up the lock."""

    def __init__(self, path: Path, lock: int, identity: Identity) -> None:
        self.path: Final = path
        self.identity = identity
        self._lock: int | None = lock
        held = os.fstat(lock)
        self._held = held.st_dev, held.st_ino
        self._lock_path = str(path / _LOCK)

    @classmethod
    def open(
        cls,
        path: Path,
        cluster_id: ClusterId,
        member_id: MemberId,
        cluster_name: str,
        member_name: str,
        *,
        must_exist: bool = False,
    ) -> DataDirectory:
        """Create the directory or verify that it is this member's, lock it, and increment the incarnation.

        `must_exist` is for a member that has run before: an empty directory is refused and left empty.

        Raises DataDirectoryInUseError if another process holds the lock. Raises DataDirectoryError if it is
        not writable, or belongs to another cluster, member or newer version, and is then unchanged. Raises
        QuarantinedError if it has lost data, now or at an earlier start. Only IDs are compared, since names
        may change.
        """
        try:
            if must_exist and not (path / _IDENTITY).exists():
                raise QuarantinedError(
                    f"{path} has lost the data of member {member_name}, including votes and "
                    f"acknowledgements that other members rely on: {_HOW_TO_REPLACE}"
                )
            _refuse_quarantined(path)
            lock = _prepare(path)
        except OSError as e:
            raise _unusable(path, e) from e
        try:
            _take(path, lock)
            known = _read_identity(path)
            if known is not None:
                _check_owner(path, known, cluster_id, member_id)
            incarnation = known.incarnation + 1 if known is not None else 1
            ids = (f"{cluster_id:x}", cluster_name, f"{member_id:x}", member_name)
            complete = known is not None and known.complete
            is_migrated = known is None or known.is_migrated
            inodes = (known and known.inodes) or _inodes(path, lock)
            identity = Identity(FORMAT, *ids, incarnation, complete, is_migrated, inodes)
            _write_identity(path, identity)
            record_holder(lock)
            _refuse_quarantined(path)  # the lock's previous holder may have just written it
        except OSError as e:
            os.close(lock)
            raise _unusable(path, e) from e
        except BaseException:
            os.close(lock)
            raise
        return cls(path, lock, identity)

    @property
    def incarnation(self) -> Incarnation:
        return Incarnation(self.identity.incarnation)

    def mark_complete(self) -> None:
        """Durably record that the log and the tables exist; call before the member's first vote or ack.
        Raises DataDirectoryError if that fails."""
        if not self.identity.complete:
            self._record(msgspec.structs.replace(self.identity, complete=True))

    def mark_migrated(self) -> None:
        """Durably record that all conversions are done. Raises DataDirectoryError if that fails."""
        self._record(msgspec.structs.replace(self.identity, is_migrated=True))

    def mark_original(self) -> None:
        """Durably record that the member runs from this directory, which may have begun as a copy. Raises
        DataDirectoryError if that fails."""
        assert self._lock is not None, f"{self.path} is closed"
        if self.identity.inodes != (inodes := _inodes(self.path, self._lock)):
            self._record(msgspec.structs.replace(self.identity, inodes=inodes))

    def mark_stopped(self) -> None:
        """Record that the member has written its last, if the directory is still there and writable."""
        if self._lock is not None:
            with suppress(OperatingError, StorageFatalError):
                self.check_owned()
                self._record(msgspec.structs.replace(self.identity, is_stopped=True))

    def _record(self, identity: Identity) -> None:
        try:
            _write_identity(self.path, identity)
        except OSError as e:
            raise _unusable(self.path, e) from e
        self.identity = identity

    def move_to_cluster(self, cluster_id: ClusterId) -> None:
        """Durably change the cluster ID. Only for recovery from a lost quorum: members with the old ID and
        this one ignore each other from then on. So a copy becomes the original."""
        self.mark_original()
        self.identity = msgspec.structs.replace(self.identity, cluster_id=f"{cluster_id:x}")
        _write_identity(self.path, self.identity)

    def check_owned(self) -> None:
        """Raise StorageFatalError if the directory at this path is no longer the one that was locked. Costs
        one system call."""
        assert self._lock is not None, f"{self.path} is closed"
        try:
            there = os.stat(self._lock_path)
        except OSError as e:
            raise StorageFatalError(
                f"{self.path} was moved or removed while the member was running ({e.strerror}): restore it, "
                "then restart the member"
            ) from e
        if (there.st_dev, there.st_ino) != self._held:
            raise StorageFatalError(
                f"{self.path} was replaced by another directory while the member was running: restore the "
                f"directory of incarnation {self.incarnation}, then restart the member"
            )

    def quarantine(self, reason: str) -> QuarantinedError:
        """Durably quarantine the directory, and return the error to raise. If the write fails, the next start
        finds the same damage again."""
        with suppress(OSError):
            _write_durably(self.path, QUARANTINE, reason.encode() + b"\n")
        return _quarantined(self.path, reason)

    def close(self) -> None:
        """Release the lock, after everything in the directory is closed. Idempotent."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None


def read_identity(path: Path, *, despite_quarantine: bool = False) -> Identity | None:
    """Read the directory's identity without locking it; None if it has none yet. Raises DataDirectoryError or
    QuarantinedError."""
    if not despite_quarantine:
        _refuse_quarantined(path)
    return _read_identity(path)


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold the directory's lock without opening it. Raises DataDirectoryInUseError, DataDirectoryError for
    a directory that is not a member's, or OSError."""
    lock = _prepare(path)
    try:
        _take(path, lock)
        yield
    finally:
        os.close(lock)


def copy_stopped(path: Path, target: Path) -> None:
    """Copy the identity, the log and the tables into an empty directory, without a write to `path`. Raises
    DataDirectoryInUseError if the member runs, or OSError."""
    with suppress(FileNotFoundError), open(path / _LOCK, "rb") as lock:
        if not take_lock(lock.fileno(), shared=True):
            raise DataDirectoryInUseError(f"{path} is in use by process {read_holder(lock.fileno())}")
    shutil.copy(path / _IDENTITY, target)
    for name in ("log", "tables"):
        shutil.copytree(path / name, target / name)


def _prepare(path: Path) -> int:
    """Create the directory if it is missing, refuse one with foreign files, and open its lock file."""
    missing = []
    parent = path
    while not parent.exists():
        missing.append(parent)
        parent = parent.parent
    for directory in reversed(missing):
        directory.mkdir(mode=0o700, exist_ok=True)  # other actors create the same parents
        sync_directory(directory.parent)
    names = {item.name for item in path.iterdir()} - {_LOCK, _IDENTITY + ".tmp"}
    if names and _IDENTITY not in names:
        raise DataDirectoryError(
            f"{path} has no {_IDENTITY} but contains {', '.join(sorted(names)[:3])}: use an empty "
            "directory, or restore the file"
        )
    return open_lock_file(path / _LOCK)


def _inodes(path: Path, lock: int) -> tuple[int, ...]:
    return path.stat().st_ino, os.fstat(lock).st_ino


def _take(path: Path, lock: int) -> None:
    if not take_lock(lock):
        raise DataDirectoryInUseError(
            f"{path} is in use by process {read_holder(lock)}: stop that process first, or use another "
            "directory"
        )


def _read_identity(path: Path) -> Identity | None:
    file = path / _IDENTITY
    try:
        content = file.read_bytes()
    except FileNotFoundError:
        return None
    try:
        stored = msgspec.json.decode(content, type=_Format).format
        if stored > FORMAT:
            raise DataDirectoryError(
                f"{path} has format {stored}, this version reads {FORMAT}: start it with a newer version"
            )
        return msgspec.json.decode(content, type=Identity)
    except msgspec.MsgspecError as e:
        raise QuarantinedError(f"{file} is damaged ({e}): {_HOW_TO_REPLACE}") from e


def _check_owner(path: Path, known: Identity, cluster_id: ClusterId, member_id: MemberId) -> None:
    if int(known.cluster_id, 16) != cluster_id:
        raise DataDirectoryError(
            f"{path} belongs to cluster {known.cluster_id} ({known.cluster_name}), not to {cluster_id:x}: "
            "give this member a directory of its own"
        )
    if int(known.member_id, 16) != member_id:
        raise DataDirectoryError(
            f"{path} belongs to member {known.member_id} ({known.member_name}), not to {member_id:x}: "
            "give this member a directory of its own"
        )


def _unusable(path: Path, error: OSError) -> OperatingError:
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return refusal(path, error)
    return DataDirectoryError(
        f"{path} cannot be used: {error.strerror}; free space, make it writable, or use another directory"
    )


def _refuse_quarantined(path: Path) -> None:
    reason = quarantine_reason(path)
    if reason is not None:
        raise _quarantined(path, reason)


def quarantine_reason(path: Path) -> str | None:
    """None if the directory is not quarantined. Raises OSError."""
    try:
        return (path / QUARANTINE).read_bytes().decode("utf-8", "replace").strip()
    except (FileNotFoundError, NotADirectoryError):
        return None


def _quarantined(path: Path, reason: str) -> QuarantinedError:
    return QuarantinedError(f"{path} is in quarantine ({reason}): {_HOW_TO_REPLACE}")


def _write_identity(path: Path, identity: Identity) -> None:
    _write_durably(path, _IDENTITY, msgspec.json.format(msgspec.json.encode(identity), indent=2) + b"\n")


def _write_durably(path: Path, name: str, content: bytes) -> None:
    """Replace a file atomically and durably, releasing the ballast if the disk is full."""
    try:
        replace_file(path / name, content, path / f"{name}.tmp", durable=True)
    except OSError as e:
        if e.errno not in FULL or not Ballast(path).release():
            raise
        replace_file(path / name, content, path / f"{name}.tmp", durable=True)
