"""Making a backup: copy the parts that no earlier backup has intact, then write the manifest.

An object store has no lock, and two copies of one cluster's history may both be active for a moment. Each
writer takes a number that no file has, removes only files of lower numbers, and gives up if the manifests
change, or a part disappears, before it writes its manifest.

Every object costs four requests, one to write it and three to remove it. So a small continuous backup is a
single object: its manifest contains the rows that no part has yet.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import accumulate
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.backup.directories import Directory
from etcray_storage.backup.generations import Generation, Generations
from etcray_storage.backup.manifests import Backup, Checker, Lease, SizeChecker, Users, name_of
from etcray_storage.errors import DataDirectoryError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import translated
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.merge import in_groups_by_key
from etcray_storage.history.parts import write_part
from etcray_storage.history.store import Snapshot
from etcray_storage.protocol.control import Control
from etcray_storage.recency import Recency, last_removal_in

INLINE_BYTES_MAX: Final = 64 * 1024
"""The largest part that a manifest contains. Each continuous backup uploads it again, and reads it back."""


class Origin(NamedTuple):
    """The cluster that is backed up."""

    name: str
    id: str


class Written(NamedTuple):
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
    control: Control = Control()

    @property
    def recency(self) -> Recency:
        return Recency(
            max(1, self.snapshot.position),
            self.users.changes,
            self.control.version,
            last_removal_in(self.control),
        )

    def is_in(self, backup: Backup) -> bool:
        """Whether nothing has changed since that backup."""
        snapshot = self.snapshot
        return (
            (backup.cluster_id, backup.revision) == (self.cluster.id, snapshot.position)
            and (backup.erasures, backup.users) == (snapshot.erasures, self.users)
            and (list(backup.gaps), list(backup.compactions)) == (snapshot.gaps, snapshot.compactions)
            and (backup.control_version, backup.horizons) == (self.control.version, snapshot.horizons)
            and set(backup.leases) == set(self.leases)
        )


def begin_generation(generations: Generations, content: Content, above: int = 0) -> Written:
    """Write the first backup of a cluster that takes over the location. Raises as `add_backup` does."""
    with generations.taking_over(content.cluster.id, above) as new:
        return add_backup(new, content, Checker(new.directory))


def add_backup(
    generation: Generation,
    content: Content,
    checker: Checker,
    above: int = 0,
    *,
    is_continuous: bool = False,
) -> Written:
    """Write a backup with a number higher than `above`. It reuses the parts that `checker` accepts.

    Raises DataDirectoryError if the directory cannot be used, StorageCorruptError if the history's own files
    are damaged, StorageFullError. Earlier backups are unchanged then."""
    directory, snapshot = generation.directory, content.snapshot
    taken = [above, *generation.damaged, *(one.number for one in generation.backups)]
    with directory.locked():
        generation.check_unchanged()
        number = _free_number(directory, max(taken) + 1)
        copier = _Copier(checker, number, generation, snapshot, is_continuous)
        if not directory.is_remote:  # it is written in place
            copier.record_files()
        values = copier.copy_values(content.current_values)  # first: members may compact them
        parts = copier.copy(is_continuous and directory.is_remote)
        has_format_3 = generation.number or is_continuous
        lowest = 4 if copier.inline else 3 if has_format_3 else 2 if snapshot.erasures else 1
        backup = Backup(
            format=5 if snapshot.horizons else lowest,
            number=number,
            cluster=content.cluster.name,
            cluster_id=content.cluster.id,
            revision=snapshot.position,
            time_ms=content.time_ms,
            parts=parts,
            gaps=tuple(snapshot.gaps),
            compactions=tuple(snapshot.compactions),
            leases=tuple(content.leases),
            users=content.users,
            erasures=snapshot.erasures,
            current_values=values,
            ancestors=snapshot.lineage.ancestors,
            is_continuous=is_continuous,
            inline=copier.inline,
            settings=content.control.settings,
            settings_version=content.control.settings_version,
            control_version=content.control.version,
            last_removal=last_removal_in(content.control),
            horizons=snapshot.horizons,
        )
        if not is_continuous:  # it may be the only one that is kept, so it gets a listing of its own
            directory.refresh()
        generation.check_unchanged()
        if why := next(filter(None, map(SizeChecker(directory).check, backup.stored_files)), ""):
            raise DataDirectoryError(f"{directory} lost a part while backup {number} was written: {why}")
        directory.write(name_of(number), backup)
    return Written(backup, copier.written_bytes, copier.warnings)


def _free_number(directory: Directory, number: int) -> int:
    """The first backup number from `number` on that is in no file's name, so that nothing is overwritten."""
    parts = {name[:9] for name in directory.entries(PARTS)}
    manifests = {name[: len(name_of(0))] for name in directory.entries()}
    while f"{number:08}-" in parts or name_of(number) in manifests:
        number += 1
    return number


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

    def _has_latest_time(self, part: Part, end: int) -> bool:
        """Whether the tail's rows before `end` have the same latest time as the part. The last row is checked
        first, because it has that time unless a clock was set back."""
        if self._value("time_ms", end - 1) == part.time_ms_max:
            return True
        rows = pa.concat_tables(self.from_row(end - part.rows)).slice(0, part.rows)
        return bool(compute.max(rows["time_ms"]).as_py() == part.time_ms_max)

    def shared_with(self, backup: Backup) -> list[Part]:
        """The backup's parts that hold the first rows of this tail, in order."""
        shared: list[Part] = []
        first, end = self.first, 0
        for part in backup.parts[:-1] if backup.inline else backup.parts:
            if part.base or part.first_revision < self.first:
                continue
            end += part.rows
            if part.first_revision != first or end > self.rows:
                break
            # The range alone is not enough: after a rollback of the data directory it holds other writes.
            if not self._has_latest_time(part, end):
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
        generation: Generation,
        snapshot: Snapshot,
        is_continuous: bool,
    ) -> None:
        self._directory = checker.directory
        self._inventory = generation.inventory
        self._number = number
        self._earlier = earlier = generation.backups
        self._checker = checker
        self._snapshot = snapshot
        self._known = {_content(part): part for backup in earlier for part in backup.stored_files}
        """The newest copy of each part in the earlier backups, by `_content`."""
        self.written_bytes = 0
        self.inline = b""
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

    @cached_property
    def _planned(self) -> set[str]:
        return set(self._planned_files())

    def record_files(self) -> None:
        """Call this before a file is created in the location."""
        self._inventory.add(self._planned)

    def _planned_files(self) -> Iterator[str]:
        """Every file that this backup may create besides its manifest, temporary ones included."""
        yield f"{name_of(self._number)}.new"
        ranges = [(part.first_revision, part.last_revision) for part in self._snapshot.sealed]
        position = self._snapshot.position
        for first, last in (*ranges, (self._rest_first, position), (0, position)):
            path = Path(PARTS, self._name(first, last))
            yield from (str(path), str(path.with_suffix(".new")))

    def copy(self, may_inline: bool) -> tuple[Part, ...]:
        sources = zip(self._snapshot.parts, self._snapshot.sealed, strict=True)
        parts = [*(self._copy_sealed(Path(source), part) for source, part in sources), *self._segments]
        if (reused := sum(part.rows for part in self._segments)) < self._tail.rows:
            parts.append(self._copy_rest(self._tail.from_row(reused), may_inline))
        return tuple(parts)

    def copy_values(self, tables: Iterable[pa.Table]) -> Part | None:
        """The result is None if there are no rows. The previous backup's part is reused if the rows have not
        changed."""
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
        self.record_files()
        self._directory.copy_in(source, copy)
        self.written_bytes += part.bytes
        return copy

    def _copy_rest(self, tables: list[pa.Table], may_inline: bool) -> Part:
        path, first, last = self._directory.path, self._rest_first, self._snapshot.position
        check_free_space(path, sum(table.nbytes for table in tables))
        written = write_part(in_groups_by_key(tables), path, self._name(first, last), first, last)
        assert written is not None, "a tail with rows is a part"
        if not may_inline or written.bytes > INLINE_BYTES_MAX:
            return self._stored(written)
        with translated(f"read {written.name}"):
            self.inline = (path / PARTS / written.name).read_bytes()
        self.written_bytes += written.bytes
        return written

    def _stored(self, part: Part) -> Part:
        self.record_files()
        self._directory.store(part)
        self.written_bytes += part.bytes
        return part

    def _is_intact(self, part: Part) -> bool:
        why = self._checker.check(part)
        if why:
            numbers = [str(backup.number) for backup in self._earlier if part in backup.files]
            affected = f"backup {numbers[0]}" if len(numbers) == 1 else f"backups {', '.join(numbers)}"
            self.warnings.append(
                f"{why}, so {affected} cannot be restored. Backup {self._number} has a new copy; check "
                f"{'the expiry rules of' if self._directory.is_remote else 'the disk that holds'} "
                f"{self._directory}"
            )
        return not why


def _content(part: Part) -> Part:
    """The part without its name, so that copies of one part compare equal."""
    return msgspec.structs.replace(part, name="")
