"""Making a backup: copy the parts that no earlier backup has intact, then write the manifest.

An object store has no lock, and two copies of one cluster's history may both be active for a moment. Each
writer takes a number that no file has, removes only files of lower numbers, and gives up if a manifest with
its own or a higher number appears, or a part disappears, before it writes its manifest.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa

from etcray_storage.backup import inventory
from etcray_storage.backup.directories import Directory, as_directory
from etcray_storage.backup.generations import Generation, Generations
from etcray_storage.backup.inventory import Inventory
from etcray_storage.backup.manifests import (
    FORMAT,
    Backup,
    Checker,
    Lease,
    SizeChecker,
    Users,
    damaged_manifest,
    name_of,
    read_backups,
)
from etcray_storage.engine import translated
from etcray_storage.errors import DataDirectoryInUseError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.merge import in_groups_by_key
from etcray_storage.history.parts import write_part
from etcray_storage.history.store import Snapshot

CONTINUOUS_KEPT: Final = 5
"""Continuous backups that retention keeps, so that a restore has time to fetch the one that it chose."""


class Origin(NamedTuple):
    """The cluster that is backed up."""

    name: str
    id: str


class Written(NamedTuple):
    """A backup that was made."""

    backup: Backup
    bytes: int
    """The bytes that were newly written. The rest of the backup is shared with earlier ones."""
    warnings: list[str]
    """Damage that was found in earlier backups."""


class Content(NamedTuple):
    """What a backup is made of."""

    cluster: Origin
    snapshot: Snapshot
    time_ms: int
    leases: Sequence[Lease] = ()
    users: Users = Users()
    current_values: Iterable[pa.Table] = ()
    """The rows of redacted keys at the snapshot's position."""

    def is_in(self, backup: Backup) -> bool:
        """Whether nothing has changed since that backup."""
        snapshot = self.snapshot
        return (
            (backup.cluster_id, backup.revision) == (self.cluster.id, snapshot.position)
            and (backup.erasures, backup.users) == (snapshot.erasures, self.users)
            and (list(backup.gaps), list(backup.compactions)) == (snapshot.gaps, snapshot.compactions)
            and set(backup.leases) == set(self.leases)
        )


def write_backup(
    location: Directory | Path,
    content: Content,
    keep: int | None = None,
    *,
    checker: Checker | None = None,
    compares_sizes: bool = False,
    is_continuous: bool = False,
    may_take_over: bool = False,
) -> Written:
    """Add a backup, then remove all but the newest `keep`.

    Reused parts are verified by their checksums, with the results that `checker` already has; or only by
    their sizes. With `may_take_over`, a restored or recovered cluster begins a new generation if its ancestor
    has made no backup here since.

    Raises DataDirectoryError if the directory cannot be used, StorageCorruptError if the history's own files
    are damaged, StorageFullError. Earlier backups are unchanged then."""
    root = as_directory(location)
    root.create()
    generations = Generations(root)
    if may_take_over and _is_successor(content, generations.current):
        return begin_generation(generations, content)
    generations.check_owner(content.cluster.id)
    current = generations.current
    directory = current.directory
    if compares_sizes:
        checker = SizeChecker(directory)
    elif checker is None or checker.directory is not directory:
        checker = Checker(directory)
    with directory.locked():
        current = Generation(current.number, directory, current.claimed_by)  # read again, under the lock
        if current.cluster_ids - {content.cluster.id}:
            raise _in_use(directory)
        files = Inventory(directory)
        written = _write(current, files, content, checker, is_continuous)
        # Which parts a damaged backup needs is unknown, and the user may have a copy of its manifest.
        if current.damaged:
            written.warnings.append(
                f"{'; '.join(map(damaged_manifest, current.damaged))}: no old backup is removed until you "
                "replace or delete the damaged manifest"
            )
            return written
        backups = [*current.backups, written.backup]
        kept = _retained(backups, keep)
        _remove_others(directory, files, backups, kept, below=written.backup.number)
        if keep and not is_continuous:
            _trim_earlier(generations.earlier, keep - _count(kept))
        return written


def begin_generation(generations: Generations, content: Content) -> Written:
    """Write the first backup of a cluster that takes over the location. Raises as `write_backup` does."""
    with generations.taking_over(content.cluster.id) as new, new.directory.locked():
        return _write(new, Inventory(new.directory), content, Checker(new.directory), False)


def _is_successor(content: Content, current: Generation) -> bool:
    return bool(current.backups) and current.backups[-1].precedes(content.snapshot.lineage.ancestors)


def _in_use(directory: Directory) -> DataDirectoryInUseError:
    return DataDirectoryInUseError(f"another backup is being written to {directory}")


def _write(
    generation: Generation, files: Inventory, content: Content, checker: Checker, is_continuous: bool
) -> Written:
    directory, backups, snapshot = generation.directory, generation.backups, content.snapshot
    number = _free_number(directory, max([0, *generation.damaged, *(one.number for one in backups)]) + 1)
    copier = _Copier(checker, number, backups, snapshot, is_continuous)
    files.add([*_files_of(backups), *copier.planned_files()])
    values = copier.copy_values(content.current_values)  # first: members may compact them
    backup = Backup(
        format=FORMAT if generation.number or is_continuous else 2 if snapshot.erasures else 1,
        number=number,
        cluster=content.cluster.name,
        cluster_id=content.cluster.id,
        revision=snapshot.position,
        time_ms=content.time_ms,
        parts=copier.copy(),
        gaps=tuple(snapshot.gaps),
        compactions=tuple(snapshot.compactions),
        leases=tuple(content.leases),
        users=content.users,
        erasures=snapshot.erasures,
        current_values=values,
        ancestors=snapshot.lineage.ancestors,
        is_continuous=is_continuous,
    )
    if directory.is_remote:
        is_overtaken = any(one.number >= number for one in read_backups(directory)[0])
        if is_overtaken or SizeChecker(directory).why_damaged(backup):
            raise _in_use(directory)
    directory.write(name_of(number), backup)
    if backups and backups[-1].revision > backup.revision:
        copier.warnings.append(
            f"the cluster is at revision {backup.revision}, but backup {backups[-1].number} ends at "
            f"{backups[-1].revision}: its data directory may have been replaced by an older copy"
        )
    return Written(backup, copier.written_bytes, copier.warnings)


def _free_number(directory: Directory, number: int) -> int:
    """The first backup number from `number` on that is in no file's name, so that nothing is overwritten."""
    parts = {name[:9] for name in directory.entries(PARTS)}
    manifests = {name[: len(name_of(0))] for name in directory.entries()}
    while f"{number:08}-" in parts or name_of(number) in manifests:
        number += 1
    return number


def _files_of(backups: Iterable[Backup]) -> set[str]:
    return {f"{PARTS}/{part.name}" for backup in backups for part in backup.files}


class _Tail:
    """The rows of the history's tail by their position. There may be 100,000 small tables."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.first = snapshot.sealed[-1].last_revision + 1 if snapshot.sealed else 1
        self._tables = [table for table in snapshot.tail if table.num_rows]
        self._starts = [0, *accumulate(table.num_rows for table in self._tables)]
        self.rows = self._starts[-1]

    def from_row(self, row: int) -> list[pa.Table]:
        index = bisect_right(self._starts, row) - 1
        return [self._tables[index].slice(row - self._starts[index]), *self._tables[index + 1 :]]

    def _value(self, column: str, row: int) -> int:
        index = bisect_right(self._starts, row) - 1
        return int(self._tables[index][column][row - self._starts[index]].as_py())

    def shared_with(self, backup: Backup) -> list[Part]:
        """The backup's parts that hold the first rows of this tail, in order."""
        shared: list[Part] = []
        first, end = self.first, 0
        for part in backup.parts:
            if part.base or part.first_revision < self.first:
                continue
            end += part.rows
            if part.first_revision != first or end > self.rows:
                break
            # The range alone is not enough: after a rollback of the data directory it holds other writes.
            if self._value("time_ms", end - 1) != part.time_ms_max:
                break
            if self._value("main", end - 1) > part.last_revision:
                break
            if end < self.rows and self._value("main", end) <= part.last_revision:
                break
            shared.append(part)
            first = part.last_revision + 1
        return shared


class _Copier:
    """Collects the parts of one backup. A part of an earlier backup is reused only if the checker accepts
    it."""

    def __init__(
        self,
        checker: Checker,
        number: int,
        earlier: Sequence[Backup],
        snapshot: Snapshot,
        is_continuous: bool,
    ) -> None:
        self._directory = checker.directory
        self._number = number
        self._earlier = earlier
        self._checker = checker
        self._snapshot = snapshot
        self._known = {_content(part): part for backup in earlier for part in backup.parts}
        """The newest copy of each part in the earlier backups, by `_content`."""
        self.written_bytes = 0
        self.warnings: list[str] = []
        self._tail = _Tail(snapshot)
        self._segments = self._reused_segments(is_continuous)
        self._rest_first = self._segments[-1].last_revision + 1 if self._segments else self._tail.first
        """The first revision of the tail that no reused part has."""

    def _name(self, first: int, last: int) -> str:
        return f"{self._number:08}-{first}-{last}.parquet"

    def _reused_segments(self, is_continuous: bool) -> list[Part]:
        """A continuous backup adds only the new rows of the tail, merged with the segments before them that
        are no larger. So n rows are in log(n) segments, and each row is written log(n) times. Other backups
        write a tail that has changed as one part."""
        # With other erasures, the same rows may have other values.
        if not self._earlier or self._earlier[-1].erasures != self._snapshot.erasures:
            return []
        segments = self._tail.shared_with(self._earlier[-1])
        new = self._tail.rows - sum(part.rows for part in segments)
        while new and segments and (not is_continuous or segments[-1].rows <= new):
            new += segments.pop().rows
        is_in_range = not segments or segments[-1].last_revision <= self._snapshot.position
        return segments if is_in_range and all(map(self._is_intact, segments)) else []

    def planned_files(self) -> Iterator[str]:
        """Every file that this backup may create besides its manifest, temporary ones included."""
        yield f"{name_of(self._number)}.new"
        ranges = [(part.first_revision, part.last_revision) for part in self._snapshot.sealed]
        position = self._snapshot.position
        for first, last in (*ranges, (self._rest_first, position), (0, position)):
            path = Path(PARTS, self._name(first, last))
            yield from (str(path), str(path.with_suffix(".new")))

    def copy(self) -> tuple[Part, ...]:
        sources = zip(self._snapshot.parts, self._snapshot.sealed, strict=True)
        parts = [*(self._copy_sealed(Path(source), part) for source, part in sources), *self._segments]
        if (reused := sum(part.rows for part in self._segments)) < self._tail.rows:
            parts.append(self._copy_rest(self._tail.from_row(reused)))
        return tuple(parts)

    def copy_values(self, tables: Iterable[pa.Table]) -> Part | None:
        """None if there are no rows. Shared with the previous backup if they have not changed."""
        revision = self._snapshot.position
        written = write_part(tables, self._directory.path, self._name(0, revision), 0, revision)
        if written is None:
            return None
        known = self._earlier[-1].current_values if self._earlier else None
        is_same = known is not None and (known.bytes, known.checksum) == (written.bytes, written.checksum)
        if known is not None and is_same and self._is_intact(known):
            with translated(f"remove {written.name}"):
                (self._directory.path / PARTS / written.name).unlink()
            return known
        return self._stored(written)

    def _copy_sealed(self, source: Path, part: Part) -> Part:
        known = self._known.get(_content(part))
        if known is not None and self._is_intact(known):
            return known
        copy = msgspec.structs.replace(part, name=self._name(part.first_revision, part.last_revision))
        self._directory.copy_in(source, copy)
        self.written_bytes += part.bytes
        return copy

    def _copy_rest(self, tables: list[pa.Table]) -> Part:
        path, first, last = self._directory.path, self._rest_first, self._snapshot.position
        check_free_space(path, sum(table.nbytes for table in tables))
        written = write_part(in_groups_by_key(tables), path, self._name(first, last), first, last)
        assert written is not None, "a tail with rows is a part"
        return self._stored(written)

    def _stored(self, part: Part) -> Part:
        self._directory.store(part)
        self.written_bytes += part.bytes
        return part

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
    """The part without its name, so that copies of one part compare equal."""
    return msgspec.structs.replace(part, name="")


def _count(backups: Iterable[Backup]) -> int:
    """The number of backups that count for `keep`."""
    return sum(not one.is_continuous for one in backups)


def _retained(backups: list[Backup], keep: int | None) -> list[Backup]:
    """The backups that retention keeps: the newest `keep` scheduled or requested ones, and the last few
    continuous ones unless they are older than all of these."""
    counted = [one.number for one in backups if not one.is_continuous]
    first = counted[-keep] if keep and len(counted) >= keep else 0
    recent = {one.number for one in backups[-CONTINUOUS_KEPT:]}
    return [one for one in backups if one.number >= first and (one.number in recent or not one.is_continuous)]


def _remove_others(
    directory: Directory, files: Inventory, backups: list[Backup], kept: list[Backup], below: int
) -> None:
    """Manifests go first, so that every manifest that remains has its parts."""
    numbers = {one.number for one in kept}
    directory.remove(name_of(one.number) for one in backups if one.number not in numbers)
    files.remove_all_but(_files_of(kept), below)


def _trim_earlier(earlier: list[Generation], keep: int) -> None:
    """Keep the newest `keep` backups of the superseded generations. Their clusters no longer write there."""
    for generation in reversed(earlier):
        if generation.damaged:
            continue
        directory, backups = generation.directory, generation.backups
        kept = _retained(backups, keep) if keep > 0 else []
        keep -= _count(kept)
        if kept and kept == backups:
            continue
        files = Inventory(directory)
        files.add(_files_of(backups))
        _remove_others(directory, files, backups, kept, inventory.ALL_NUMBERS)
        if not kept and generation.number:
            directory.remove([inventory.NAME])
            directory.remove_if_empty()
