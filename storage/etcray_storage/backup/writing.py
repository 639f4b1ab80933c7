"""Making a backup: copy the parts that no earlier backup has intact, then write the manifest."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as compute
from zlib_ng import zlib_ng as zlib

from etcray_storage.backup.files import (
    FORMAT,
    Backup,
    Checker,
    Lease,
    Users,
    damaged_manifest,
    path_of,
    read_backups,
)
from etcray_storage.backup.inventory import Inventory
from etcray_storage.engine import translated
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, StorageCorruptError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.history.manifest import PARTS, Part, publish, write_checked
from etcray_storage.history.merge import in_groups_by_key
from etcray_storage.history.parts import write_part
from etcray_storage.history.store import Snapshot
from etcray_storage.limits import MIB

_LOCK: Final = "LOCK"


class Origin(NamedTuple):
    """The cluster that is backed up."""

    name: str
    id: str


class Written(NamedTuple):
    """A backup that was made."""

    backup: Backup
    bytes: int
    """Newly written. The rest is shared with earlier backups."""
    warnings: list[str]
    """Damage that was found in earlier backups."""


def write_backup(
    directory: Path,
    cluster: Origin,
    snapshot: Snapshot,
    time_ms: int,
    leases: Sequence[Lease],
    users: Users,
    keep: int | None = None,
    current_values: Iterable[pa.Table] = (),
) -> Written:
    """Add a backup, then remove all but the newest `keep`. `current_values` are the rows of redacted keys at
    the snapshot's position.

    Raises DataDirectoryError if the directory cannot be used, StorageCorruptError if the history's own files
    are damaged, StorageFullError. Earlier backups are unchanged then."""
    with _locked(directory):
        backups, damaged = read_backups(directory)
        foreign = next((one for one in backups if one.cluster_id != cluster.id), None)
        if foreign is not None:
            raise DataDirectoryError(
                f"{directory} has backups of another cluster, {foreign.cluster} ({foreign.cluster_id}): "
                "each needs a directory of its own"
            )
        number = _free_number(directory, max([0, *damaged, *(one.number for one in backups)]) + 1)
        inventory = Inventory(directory)
        inventory.add([*_files_of(backups), *_planned_files(number, snapshot)])
        copier = _Copier(directory, number, backups)
        values = copier.copy_values(current_values, snapshot.position)  # first: members may compact them
        backup = Backup(
            format=FORMAT if snapshot.erasures else 1,
            number=number,
            cluster=cluster.name,
            cluster_id=cluster.id,
            revision=snapshot.position,
            time_ms=time_ms,
            parts=copier.copy(snapshot),
            gaps=tuple(snapshot.gaps),
            compactions=tuple(snapshot.compactions),
            leases=tuple(leases),
            users=users,
            erasures=snapshot.erasures,
            current_values=values,
            ancestors=snapshot.lineage.ancestors,
        )
        write_checked(path_of(directory, number), backup)
        warnings = copier.warnings
        if backups and backups[-1].revision > backup.revision:
            warnings.append(
                f"the cluster is at revision {backup.revision}, but backup {backups[-1].number} ends at "
                f"{backups[-1].revision}: its data directory may have been replaced by an older copy"
            )
        # Which parts a damaged backup needs is unknown, and the user may have a copy of its manifest.
        if damaged:
            warnings.append(
                f"{'; '.join(map(damaged_manifest, damaged))}: no old backup is removed until you replace or "
                "delete the damaged manifest"
            )
        else:
            _apply_retention(directory, [*backups, backup], keep, inventory)
        return Written(backup, copier.written_bytes, warnings)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Create the directory and exclude other writers."""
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


def _free_number(directory: Path, number: int) -> int:
    """The first from `number` on that no file has in its name, so that nothing is overwritten."""
    with translated(f"read {directory}"):
        taken = {path.name[:9] for path in (directory / PARTS).iterdir()}
        while f"{number:08}-" in taken or any(directory.glob(f"{path_of(directory, number).name}*")):
            number += 1
    return number


def _name(number: int, first: int, last: int) -> str:
    return f"{number:08}-{first}-{last}.parquet"


def _tail_range(snapshot: Snapshot) -> tuple[int, int]:
    return snapshot.sealed[-1].last_revision + 1 if snapshot.sealed else 1, snapshot.position


def _files_of(backups: Iterable[Backup]) -> set[str]:
    return {f"{PARTS}/{part.name}" for backup in backups for part in backup.files}


def _planned_files(number: int, snapshot: Snapshot) -> Iterator[str]:
    """Every file that this backup may create besides its manifest, temporary ones included."""
    yield f"{path_of(Path(), number)}.new"
    ranges = [(part.first_revision, part.last_revision) for part in snapshot.sealed]
    for first, last in (*ranges, _tail_range(snapshot), (0, snapshot.position)):
        path = Path(PARTS, _name(number, first, last))
        yield from (str(path), str(path.with_suffix(".new")))


class _Copier:
    """Collects the parts of one backup. A part of an earlier backup is reused only after its checksum was
    verified."""

    def __init__(self, directory: Path, number: int, earlier: Sequence[Backup]) -> None:
        self._directory = directory
        self._number = number
        self._earlier = earlier
        self._checker = Checker(directory)
        self._known = {_content(part): part for backup in earlier for part in backup.parts}
        """The newest copy of each content."""
        self.written_bytes = 0
        self.warnings: list[str] = []

    def copy(self, snapshot: Snapshot) -> tuple[Part, ...]:
        parts = [
            self._copy_sealed(Path(source), part)
            for source, part in zip(snapshot.parts, snapshot.sealed, strict=True)
        ]
        if any(table.num_rows for table in snapshot.tail):
            parts.append(self._copy_tail(snapshot))
        return tuple(parts)

    def copy_values(self, tables: Iterable[pa.Table], revision: int) -> Part | None:
        """None if there are no rows. Shared with the previous backup if they have not changed."""
        written = write_part(tables, self._directory, _name(self._number, 0, revision), 0, revision)
        if written is None:
            return None
        known = self._earlier[-1].current_values if self._earlier else None
        is_same = known is not None and (known.bytes, known.checksum) == (written.bytes, written.checksum)
        if known is not None and is_same and self._is_intact(known):
            with translated(f"remove {written.name}"):
                (self._directory / PARTS / written.name).unlink()
            return known
        self.written_bytes += written.bytes
        return written

    def _copy_sealed(self, source: Path, part: Part) -> Part:
        known = self._known.get(_content(part))
        if known is not None and self._is_intact(known):
            return known
        name = _name(self._number, part.first_revision, part.last_revision)
        check_free_space(self._directory, part.bytes)
        copy_part(source, self._directory / PARTS / name, part)
        self.written_bytes += part.bytes
        return msgspec.structs.replace(part, name=name)

    def _copy_tail(self, snapshot: Snapshot) -> Part:
        first, last = _tail_range(snapshot)
        tables = [table for table in snapshot.tail if table.num_rows]
        # The range alone is not enough: after a rollback of the data directory it holds other writes.
        newest_ms = max(compute.max(table["time_ms"]).as_py() for table in tables)
        wanted = (first, last, sum(table.num_rows for table in tables), newest_ms, False)
        same = [
            part
            for backup in self._earlier
            if backup.erasures == snapshot.erasures  # otherwise the same rows may have other values
            for part in backup.parts
            if (part.first_revision, part.last_revision, part.rows, part.time_ms_max, part.base) == wanted
        ]
        if same and self._is_intact(same[-1]):
            return same[-1]
        check_free_space(self._directory, sum(table.nbytes for table in tables))
        name = _name(self._number, first, last)
        written = write_part(in_groups_by_key(tables), self._directory, name, first, last)
        assert written is not None, "a tail with rows is a part"
        self.written_bytes += written.bytes
        return written

    def _is_intact(self, part: Part) -> bool:
        why = self._checker.check(part)
        if why:
            numbers = [str(backup.number) for backup in self._earlier if part in backup.files]
            affected = f"backup {numbers[0]}" if len(numbers) == 1 else f"backups {', '.join(numbers)}"
            self.warnings.append(
                f"{why}, so {affected} cannot be restored. Backup {self._number} has a new copy; check the "
                f"disk that holds {self._directory}"
            )
        return not why


def _content(part: Part) -> Part:
    """Equal for copies of one part."""
    return msgspec.structs.replace(part, name="")


def copy_part(source: Path, target: Path, part: Part) -> None:
    """Verifies the checksum while copying, so that damage does not spread. Raises StorageCorruptError."""
    temporary = target.with_suffix(".new")
    value = 0
    with translated(f"copy {source} to {temporary}"):
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o400)
        with source.open("rb") as read, os.fdopen(descriptor, "wb") as written:
            while piece := read.read(MIB):
                value = zlib.crc32(piece, value)
                written.write(piece)
    if value != part.checksum:
        temporary.unlink()
        raise StorageCorruptError(f"{source} is damaged: checksum mismatch")
    sync_file(temporary)
    publish(temporary, target)


def _apply_retention(directory: Path, backups: list[Backup], keep: int | None, inventory: Inventory) -> None:
    """Manifests go first, so that every manifest that remains has its parts."""
    dropped = len(backups[:-keep]) if keep else 0
    with translated(f"clean {directory}"):
        for backup in backups[:dropped]:
            path_of(directory, backup.number).unlink(missing_ok=True)
    sync_directory(directory)
    inventory.remove_all_but(_files_of(backups[dropped:]))
