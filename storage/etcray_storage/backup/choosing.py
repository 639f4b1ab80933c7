"""Choosing the backup to restore for a point in time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.backup import Point
from etcray_storage.backup.directories import Directory, as_directory
from etcray_storage.backup.erased import keys_without_value
from etcray_storage.backup.generations import Generation, Generations
from etcray_storage.backup.manifests import Backup, Checker, SizeChecker, damaged_manifest, newest_part_number
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.rows import Gap

KEYS_NAMED_MAX: Final = 5
ATTEMPTS: Final = 3
"""How often a backup is chosen while a running cluster's retention removes the chosen one."""

_CONSENT: Final = "--accept-data-loss"


class Found(NamedTuple):
    """What a restore will use."""

    directory: Path
    """Has the verified parts. For an object store, the staging directory to which they were downloaded."""
    backup: Backup
    """Supplies keys, history and leases."""
    revision: int
    time_ms: int
    """A time at which that revision was the current one."""
    newest: Backup
    """The newest readable manifest. Supplies users and roles, so that revoked access stays revoked."""
    warnings: tuple[str, ...] = ()
    values: tuple[Part, ...] = ()
    """Files with values of redacted keys."""
    lost_keys: tuple[bytes, ...] = ()
    """Keys that existed at the revision, but whose values are gone. They are not restored."""

    @property
    def erasures(self) -> tuple[Erasure, ...]:
        """The erasures of the restored history. An erasure that was requested after the backup has to run
        again."""
        done = {one.id: one for one in self.backup.erasures}
        later = {
            one.id: one if one.id in done else msgspec.structs.replace(one, state="repeat")
            for one in self.newest.erasures
        }
        return tuple(one for _, one in sorted((done | later).items()))


def find(
    location: Directory | Path, point: Point, shown: Callable[[int], str], *, accept_data_loss: bool = False
) -> Found:
    """Choose the backup to restore, and verify it. `shown` formats a time.

    Raises DataDirectoryError if no intact backup has the point, or if damage or erased values would cost data
    and that was not accepted. The message says what can be restored instead."""
    generations = Generations(as_directory(location))
    for _ in range(ATTEMPTS - 1):
        try:
            return _find(generations, point, shown, accept_data_loss)
        except DataDirectoryError:
            before, generations = generations, Generations(generations.root)
            if generations.current.backups == before.current.backups:
                raise
    return _find(generations, point, shown, accept_data_loss)


def _generation_at(generations: Generations, point: Point) -> Generation:
    """The generation to restore from. For a time, it is that of the cluster that served then. A revision
    number always refers to the current generation."""
    earlier = (one for one in generations.earlier if point.time_ms is not None and one.backups)
    return next((one for one in earlier if _reaches(one.backups[-1], point)), generations.current)


def _find(
    generations: Generations, point: Point, shown: Callable[[int], str], accept_data_loss: bool
) -> Found:
    found = choose(generations, point, shown, accept_data_loss=accept_data_loss)
    chosen = next(one for one in reversed(generations.all) if found.backup in one.backups)
    found = _with_values(chosen.directory, chosen.backups, found)
    if not found.lost_keys:
        return found
    gone = _values_gone(found)
    if not accept_data_loss:
        raise DataDirectoryError(
            f"revision {found.revision} cannot be restored completely: {gone}. Restore the newest backup "
            f"(revision {found.newest.revision}), or pass {_CONSENT} to restore without these keys"
        )
    warning = f"{gone}. These keys are deleted at revision {found.revision + 1}"
    return found._replace(warnings=(*found.warnings, warning))


def choose(
    generations: Generations,
    point: Point,
    shown: Callable[[int], str],
    *,
    accept_data_loss: bool = False,
    compares_sizes: bool = False,
) -> Found:
    """The part of `find` that chooses the backup and verifies its parts. With `compares_sizes`, the newest
    backup is verified by the listing alone, and nothing is downloaded."""
    current, chosen = generations.current, _generation_at(generations, point)
    directory, backups, damaged = current.directory, current.backups, current.damaged
    warnings = [damaged_manifest(number) for number in damaged]
    if not backups:
        why = f": {'; '.join(warnings)}" if warnings else ""
        raise DataDirectoryError(f"there is no backup in {directory}{why}")
    clusters = sorted({f"{backup.cluster} ({backup.cluster_id})" for backup in backups})
    if len(clusters) > 1:
        raise DataDirectoryError(
            f"{directory} has backups of several clusters, {' and '.join(clusters)}: move the manifests of "
            "all but one away"
        )
    newest = backups[-1]
    if point == Point():
        checker = SizeChecker(directory) if compares_sizes else Checker(directory, keeps_downloads=True)
        found = _find_latest(checker, backups, warnings)
    else:
        found = _find_point(chosen.directory, chosen.backups, point, warnings, shown)._replace(newest=newest)
    later = generations.all[generations.all.index(current) + 1 :]
    loss = ""
    # A start that did not finish leaves only parts of its first backup.
    if gone := [one for one in later if newest_part_number(one.directory) > 1]:
        warnings.append(f"{gone[-1].directory} has lost its manifests")
        loss = f"the changes of cluster {gone[-1].claimed_by} are lost"
    elif max(damaged, default=0) > newest.number:
        loss = f"later changes of users and roles{', and later writes,' if point == Point() else ''} are lost"
    elif point == Point() and found.backup is not newest:
        loss = f"changes up to revision {newest.revision} ({shown(newest.time_ms)}) are lost"
    if loss:
        when = shown(found.time_ms)
        fallback = f"backup {found.backup.number} restores revision {found.revision} ({when}): {loss}"
        if not accept_data_loss:
            raise DataDirectoryError(
                f"the newest backup in {directory} cannot be restored: {'; '.join(warnings)}. Instead, "
                f"{fallback}. Pass {_CONSENT} to restore it"
            )
        warnings.append(fallback)
    warnings += _without_manifest(directory, max([newest.number, *damaged]))
    warnings += (
        f"{one.directory} has no manifest and is ignored: a start did not finish, or manifests were removed"
        for one in later
        if newest_part_number(one.directory) == 1
    )
    return found._replace(warnings=tuple(warnings))


def _with_values(directory: Directory, backups: list[Backup], found: Found) -> Found:
    """Add to `found` the files with redacted values, and the keys whose values are lost.

    A redacted value is only in the backups that were made while it was current. So for a point between two
    backups, only those two are searched."""
    if not found.backup.erasures:
        return found
    values = [found.backup.current_values]
    before = [one for one in backups if one.number < found.backup.number and one.revision <= found.revision]
    if before and found.revision < found.backup.revision:
        earlier = before[-1].current_values
        values.append(
            earlier
            if earlier is not None and not Checker(directory, keeps_downloads=True).check(earlier)
            else None
        )
    files = tuple(filter(None, values))
    lost = keys_without_value(directory.fetched, found.backup.parts, files, found.revision)
    return found._replace(values=files, lost_keys=lost)


def _values_gone(found: Found) -> str:
    keys = found.lost_keys
    named = ", ".join(repr(key.decode(errors="backslashreplace")) for key in keys[:KEYS_NAMED_MAX])
    more = f" and {len(keys) - KEYS_NAMED_MAX:,} more" if len(keys) > KEYS_NAMED_MAX else ""
    return f"the values that {named}{more} had then were erased or redacted"


def _find_latest(checker: Checker, backups: list[Backup], damage: list[str]) -> Found:
    """The end of the newest intact backup. Appends to `damage` what it skips."""
    directory = checker.directory
    for backup in reversed(backups):
        why = checker.why_damaged(backup)
        if not why:
            return Found(directory.fetched, backup, backup.revision, backup.time_ms, backups[-1])
        damage.append(f"backup {backup.number} is damaged: {why}")
    raise DataDirectoryError(f"no backup in {directory} is intact: {'; '.join(damage)}")


def _find_point(
    directory: Directory, backups: list[Backup], point: Point, damage: list[str], shown: Callable[[int], str]
) -> Found:
    """The oldest intact backup that has the point: it has lost the least history to retention, and its leases
    are closest in time. Appends to `damage` what it skips."""
    checker, newest = Checker(directory, keeps_downloads=True), backups[-1]
    lacks = ""
    for backup in backups:
        if not _reaches(backup, point):
            continue
        why = checker.why_damaged(backup)
        if why:
            damage.append(f"backup {backup.number} is damaged: {why}")
            continue
        revision, time_ms = _locate(directory, backup, point)
        gap = _gap_at(backup, revision, by_time=point.time_ms is not None)
        if gap is None:
            found = Found(directory.fetched, backup, revision, time_ms, newest)
            _check_time(directory, found, point, shown)
            return found
        lacks = lacks or _lacking(directory, backup, revision, gap, shown)
    if lacks:
        raise DataDirectoryError("; ".join([lacks, *damage]))
    if damage:
        raise DataDirectoryError(
            f"no intact backup in {directory} has that point in time: {'; '.join(damage)}. "
            "`etcray backup --check` lists what can be restored"
        )
    raise DataDirectoryError(
        f"the newest backup in {directory} ends with revision {newest.revision}, at {shown(newest.time_ms)}: "
        "ask for that or an earlier point"
    )


def _without_manifest(directory: Directory, newest: int) -> list[str]:
    """A warning if there are parts of a backup after `newest`: the directory may be an incomplete copy."""
    later = newest_part_number(directory)
    if later <= newest:
        return []
    return [f"backup {later} has no manifest and is ignored: it did not finish, or the manifest was removed"]


def _reaches(backup: Backup, point: Point) -> bool:
    if point.revision is not None:
        return backup.revision >= point.revision
    return point.time_ms is None or backup.time_ms >= point.time_ms


def _locate(directory: Directory, backup: Backup, point: Point) -> tuple[int, int]:
    """The revision and the time of a point. Times never decrease from one revision to the next."""
    for times in _times(directory, backup):
        if point.revision is not None:
            before = times.filter(compute.less_equal(times["main"], point.revision))
        else:
            before = times.filter(compute.less_equal(times["time_ms"], point.time_ms))
        if before.num_rows:
            revision = point.revision or int(compute.max(before["main"]).as_py())
            return revision, point.time_ms or int(compute.max(before["time_ms"]).as_py())
    return point.revision or 1, point.time_ms or 0


def _check_time(directory: Directory, found: Found, point: Point, shown: Callable[[int], str]) -> None:
    """Raises DataDirectoryError for a time before the first write: a mistyped year must not restore an empty
    cluster."""
    if point.time_ms is None or found.revision > 1:
        return
    firsts = [
        compute.min(times["time_ms"]).as_py() for times in _times(directory, found.backup) if times.num_rows
    ]
    if firsts:
        raise DataDirectoryError(
            f"nothing was written until {shown(point.time_ms)}: the first change in {directory} is at "
            f"{shown(min(firsts))}. Ask for that or a later time"
        )


def _times(directory: Directory, backup: Backup) -> Iterator[pa.Table]:
    """Revisions and their times, newest part first."""
    for part in reversed(backup.parts):
        yield parquet.read_table(directory.fetched / PARTS / part.name, columns=["main", "time_ms"])


def _gap_at(backup: Backup, revision: int, *, by_time: bool) -> Gap | None:
    """The gap that hides the state at a revision. The last revision before a gap counts too if it was found
    by time, because a dropped one may have followed it before that time."""
    return next((gap for gap in backup.gaps if gap.first - by_time <= revision <= gap.last), None)


def _lacking(
    directory: Directory, backup: Backup, revision: int, gap: Gap, shown: Callable[[int], str]
) -> str:
    _, after_ms = _locate(directory, backup, Point(revision=gap.last + 1))
    before = f"{gap.first - 1} or " if gap.first > 1 else ""
    return (
        f"the state at revision {revision} is in no backup: the history had dropped revisions {gap.first} "
        f"to {gap.last} when it was made. Ask for {before}{gap.last + 1} ({shown(after_ms)}) or later"
    )
