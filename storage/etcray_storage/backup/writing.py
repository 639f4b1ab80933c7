"""Making a backup: copies of what the history has and no earlier backup has, and then the manifest."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.backup.files import FORMAT, Backup, Lease, Users, path_of, read_backups
from etcray_storage.disk_space import check_room
from etcray_storage.engine import translated
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, StorageCorruptError
from etcray_storage.history.manifest import PARTS, Part, publish, write_checked
from etcray_storage.history.merge import in_groups_by_key
from etcray_storage.history.parts import why_damaged, write_part
from etcray_storage.history.store import Snapshot
from etcray_storage.limits import MIB
from etcray_storage.syncing import sync_directory, sync_file

_LOCK: Final = "LOCK"


class Origin(NamedTuple):
    """Whose history it is."""

    name: str
    id: str


class Written(NamedTuple):
    """A backup that was made."""

    backup: Backup
    bytes: int
    """That were written for it: the rest was there."""


def write_backup(
    directory: Path,
    cluster: Origin,
    snapshot: Snapshot,
    time_ms: int,
    leases: Sequence[Lease],
    users: Users,
    keep: int | None = None,
) -> Written:
    """Write one behind those that are there, and drop all but the newest `keep`.

    Raises DataDirectoryError if the directory is no place for it, StorageCorruptError if the history's own
    files are damaged, StorageFullError. Earlier backups are as they were then."""
    with _locked(directory):
        backups, damage = read_backups(directory)
        foreign = next((one for one in backups if one.cluster_id != cluster.id), None)
        if foreign is not None:
            raise DataDirectoryError(
                f"{directory} has backups of another cluster, {foreign.cluster} ({foreign.cluster_id}): "
                "each needs a directory of its own"
            )
        number = max([0, *(one.number for one in backups), *_numbers(directory)]) + 1
        known = {_content(part): part for one in backups for part in one.parts}
        known = {
            what: part for what, part in known.items() if not why_damaged(directory, part, thorough=False)
        }
        parts, written = _copy(directory, number, snapshot, known)
        backup = Backup(
            format=FORMAT,
            number=number,
            cluster=cluster.name,
            cluster_id=cluster.id,
            revision=snapshot.position,
            time_ms=time_ms,
            parts=tuple(parts),
            gaps=tuple(snapshot.gaps),
            compactions=tuple(snapshot.compactions),
            leases=tuple(leases),
            users=users,
        )
        write_checked(path_of(directory, number), backup)
        backups.append(backup)
        if not damage:  # whose parts are nobody's otherwise
            _drop_all_but(directory, backups[-keep:] if keep else backups)
        return Written(backup, written)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Nobody else writes there meanwhile."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (directory / PARTS).mkdir(mode=0o700, exist_ok=True)
        lock = os.open(directory / _LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise DataDirectoryError(f"cannot write backups to {directory}: {error.strerror}") from error
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    except BlockingIOError as error:
        raise DataDirectoryInUseError(f"another backup is being written to {directory}") from error
    finally:
        os.close(lock)


def _numbers(directory: Path) -> Iterator[int]:
    """Of parts that no whole manifest names, too."""
    yield from (
        int(path.name[:8]) for path in (directory / PARTS).glob("????????-*") if path.name[:8].isdecimal()
    )


def _content(part: Part) -> Part:
    """What is in it, whatever its name."""
    return msgspec.structs.replace(part, name="")


def _copy(
    directory: Path, number: int, snapshot: Snapshot, known: dict[Part, Part]
) -> tuple[list[Part], int]:
    parts: list[Part] = []
    written = 0
    for source, part in zip(snapshot.parts, snapshot.sealed, strict=True):
        copy = known.get(_content(part))
        if copy is None:
            copy = msgspec.structs.replace(part, name=_name(number, part.first_revision, part.last_revision))
            check_room(directory, part.bytes)
            _copy_part(Path(source), directory / PARTS / copy.name, part)
            written += part.bytes
        parts.append(copy)
    first = parts[-1].last_revision + 1 if parts else 1
    if any(table.num_rows for table in snapshot.tail):
        before = next((one for one in known.values() if _covers(one, first, snapshot.position)), None)
        if before is None:
            check_room(directory, sum(table.nbytes for table in snapshot.tail))
            name = _name(number, first, snapshot.position)
            before = write_part(in_groups_by_key(snapshot.tail), directory, name, first, snapshot.position)
            assert before is not None, "a tail with rows is a part"
            written += before.bytes
        parts.append(before)
    return parts, written


def _name(number: int, first: int, last: int) -> str:
    return f"{number:08}-{first}-{last}.parquet"


def _covers(part: Part, first: int, last: int) -> bool:
    """These revisions exactly: what was written once is never written otherwise."""
    return not part.base and (part.first_revision, part.last_revision) == (first, last)


def _copy_part(source: Path, target: Path, part: Part) -> None:
    """Its checksum is looked at on the way: damage must not go on into backups."""
    temporary = target.with_suffix(".new")
    value = 0
    with translated(f"copy {source} to {temporary}"):
        temporary.unlink(missing_ok=True)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o400)
        with source.open("rb") as read, os.fdopen(descriptor, "wb") as written:
            while piece := read.read(MIB):
                value = zlib.crc32(piece, value)
                written.write(piece)
    if value != part.checksum:
        temporary.unlink()
        raise StorageCorruptError(f"{part.name} of the history is damaged: it has another checksum")
    sync_file(temporary)
    publish(temporary, target)


def _drop_all_but(directory: Path, kept: Sequence[Backup]) -> None:
    """Manifests first: what they name has to be there."""
    numbers = {backup.number for backup in kept}
    names = {part.name for backup in kept for part in backup.parts}
    with translated(f"clean {directory}"):
        for path in directory.glob("backup-*"):
            if path.name not in {path_of(directory, number).name for number in numbers}:
                path.unlink()
        sync_directory(directory)
        for path in (directory / PARTS).iterdir():
            if path.name not in names:
                path.unlink()
