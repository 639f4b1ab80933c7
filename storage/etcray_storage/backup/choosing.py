"""Choosing the backup to restore for a point in time."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.backup import Point
from etcray_storage.backup.directories import Directory, as_directory
from etcray_storage.backup.erased import keys_erased_later, keys_without_value
from etcray_storage.backup.generations import Generation, Generations
from etcray_storage.backup.manifests import Backup, Checker, SizeChecker, damaged_manifest, newest_part_number
from etcray_storage.errors import STORAGE_FAILURES, DataDirectoryError
from etcray_storage.history import horizons
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.rows import Gap
from etcray_storage.history.times import dated, stretches_in, times_in
from etcray_storage.revisions.timeline import CLOCK_SKEW_MS, timeline_of

KEYS_NAMED_MAX: Final = 5
ATTEMPTS: Final = 3
"""How often a backup is chosen while a running cluster's retention removes the chosen one."""
BACKUP_SKEW_MS: Final = 60_000
"""A backup's time is taken when it begins, so it may have revisions that are this much later."""

_CONSENT: Final = "--accept-data-loss"


class Found(NamedTuple):
    """What a restore will use."""

    directory: Path
    """This directory has the verified parts. For an object store, it is the staging directory to which they
    were downloaded."""
    backup: Backup
    """This backup supplies the keys, the history and the leases."""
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
    highest_revision: int = 0
    """`Generations.highest_revision` of the location."""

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
    location: Directory | Path,
    point: Point,
    shown: Callable[[int], str],
    *,
    accept_data_loss: bool = False,
    compares_sizes: bool = False,
) -> Found:
    """Choose the backup to restore, and verify it. `shown` formats a time. With `compares_sizes`, it
    only does what `choose` does, and the result cannot be restored.

    Raises DataDirectoryError if no intact backup has the point, or if damage or erased values would cost data
    and that was not accepted. The message says what can be restored instead."""

    def attempt(generations: Generations) -> Found:
        if compares_sizes:
            return choose(generations, point, shown, accept_data_loss=accept_data_loss, compares_sizes=True)
        return _find(generations, point, shown, accept_data_loss)

    generations = Generations(as_directory(location))
    for _ in range(ATTEMPTS - 1):
        try:
            return attempt(generations)
        except DataDirectoryError:
            before, generations = generations, Generations(generations.root)
            if generations.current.backups == before.current.backups:
                raise
    return attempt(generations)


def _generation_at(generations: Generations, point: Point) -> Generation:
    """The generation to restore from. For a time, it is that of the cluster that served then. A revision
    number always refers to the current generation."""
    if point.time_ms is None:
        return generations.current
    ancestors = [one for backup in generations.current.backups[-1:] for one in backup.ancestors]
    for generation in generations.earlier:
        for last in generation.backups[-1:]:
            ends = [_now_ms(), *(one.restored_ms for one in ancestors if one.cluster_id == last.cluster_id)]
            if point.time_ms <= last.time_ms <= min(ends) + BACKUP_SKEW_MS:
                return generation
    return generations.current


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _find(
    generations: Generations, point: Point, shown: Callable[[int], str], accept_data_loss: bool
) -> Found:
    found = choose(generations, point, shown, accept_data_loss=accept_data_loss)
    chosen = next(one for one in reversed(generations.all) if found.backup in one.backups)
    if point == Point():
        found = found._replace(time_ms=_end_ms(chosen.directory, found.backup))
    found = _with_horizons(found, accept_data_loss)
    found = _with_values(chosen.directory, chosen.backups, found)
    found = _without_erased(chosen.directory, chosen.backups[-1], found)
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


def _with_horizons(found: Found, accept_data_loss: bool) -> Found:
    """Before its horizon, a prefix has only those keys that did not change until then."""
    later = tuple(one for one in found.backup.horizons if one.revision > found.revision)
    if not later:
        return found
    dropped = f"retention has dropped the values that {horizons.named(later, found.backup.horizons)} had then"
    if not accept_data_loss:
        raise DataDirectoryError(
            f"revision {found.revision} cannot be restored completely: {dropped}. Ask for revision "
            f"{horizons.latest(later)} or later, or pass {_CONSENT} to restore without these values"
        )
    warning = (
        f"{dropped}. Those of them that changed before revision {horizons.latest(later) + 1} are missing"
    )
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
    return found._replace(warnings=tuple(warnings), highest_revision=generations.highest_revision)


@contextmanager
def _reading_verified(directory: Directory) -> Iterator[None]:
    """A verified part can still vanish: retention removes it, or a share is unmounted. `find` then chooses
    again or refuses, as it does for a part that was missing from the start."""
    try:
        yield
    except STORAGE_FAILURES as error:
        raise DataDirectoryError(
            f"a backup in {directory} was intact, but can no longer be read: {error}. Try again"
        ) from error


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
    with _reading_verified(directory):
        lost = keys_without_value(directory.fetched, found.backup.parts, files, found.revision)
    return found._replace(values=files, lost_keys=lost)


def _without_erased(directory: Directory, last: Backup, found: Found) -> Found:
    """Count as lost the values that this backup still has, but that were erased before the `last` one."""
    erasures = [one for one in last.erasures if one.kind == "erase" and one.revision > found.revision]
    if not erasures:
        return found
    checker, end = Checker(directory, keeps_downloads=True), max(one.revision for one in erasures)
    between = (one for one in last.parts if one.last_revision > found.revision and one.first_revision <= end)
    later = [one for one in between if not checker.check(one)]
    with _reading_verified(directory):
        keys = keys_erased_later(directory.fetched, found.backup.parts, later, erasures, found.revision)
    return found._replace(lost_keys=tuple(sorted({*found.lost_keys, *keys})))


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
    directory: Directory, backups: list[Backup], point: Point, notes: list[str], shown: Callable[[int], str]
) -> Found:
    """The oldest intact backup that has the point: it has lost the least history to retention, and its leases
    are closest in time. Appends to `notes` what it skips, and other warnings."""
    checker, newest = Checker(directory, keeps_downloads=True), backups[-1]
    lacks, damage = "", dict.fromkeys(notes)

    def intact(candidates: Iterable[Backup]) -> Iterator[Backup]:
        for backup in candidates:
            if why := checker.why_damaged(backup):
                damage[f"backup {backup.number} is damaged: {why}"] = None
            else:
                yield backup

    revision, warnings, is_exact = point.revision, list[str](), True
    if point.time_ms is not None:
        newest_first = intact(reversed(backups))
        revision, warnings, is_exact = _revision_at(directory, newest_first, point.time_ms, shown)

    def is_thinned(backup: Backup) -> bool:
        return horizons.latest(backup.horizons) > (revision or 0)

    def rank(backup: Backup) -> tuple[bool, bool]:
        return is_thinned(backup), backup.time_ms < (point.time_ms or 0)

    having = [one for one in backups if revision is not None and one.revision >= revision]
    if not is_exact:  # a backup from before that time would hide that later revisions are missing
        having = list(filter(is_thinned, having))
    for backup in intact(sorted(having, key=rank)):
        assert revision is not None, "no backup has it"
        if point.time_ms is None and (ancestor := backup.lineage.skipping(revision)):
            raise DataDirectoryError(f"the state at revision {revision} is not known: {ancestor.why_skipped}")
        gap = _gap_at(backup, revision, by_time=False)
        if gap is None:
            notes[:] = [*damage, *warnings]
            time_ms = point.time_ms or _Times(directory, backup).time_of(revision)
            return Found(directory.fetched, backup, revision, time_ms, newest)
        lacks = lacks or _lacking(directory, backup, revision, gap, shown)
    if lacks:
        raise DataDirectoryError("; ".join([lacks, *damage]))
    if damage:
        raise DataDirectoryError(
            f"no intact backup in {directory} has that point in time: {'; '.join(damage)}. "
            "`etcray backup --check` lists what can be restored"
        )
    end = shown(newest.time_ms if point.time_ms is None else _end_ms(directory, newest))  # it is verified
    raise DataDirectoryError(
        f"the newest backup in {directory} ends with revision {newest.revision}, at {end}: "
        "ask for that or an earlier point"
    )


def _without_manifest(directory: Directory, newest: int) -> list[str]:
    """A warning if there are parts of a backup after `newest`: the directory may be an incomplete copy."""
    later = newest_part_number(directory)
    if later <= newest:
        return []
    return [f"backup {later} has no manifest and is ignored: it did not finish, or the manifest was removed"]


class _Times:
    """The times of the revisions in a backup whose parts are verified."""

    def __init__(self, directory: Directory, backup: Backup) -> None:
        self._directory, self._parts = directory, backup.parts
        stretches = [one for part in self._parts for one in stretches_in(self._rows_of(part))]
        now_ms = _now_ms()
        if all(one.last_ms <= backup.time_ms + BACKUP_SKEW_MS for one in stretches):
            now_ms = min(now_ms, backup.time_ms + BACKUP_SKEW_MS)  # the time since then is no pause in writes
        self.timeline: Final = timeline_of(stretches, now_ms, backup.ancestors)
        self.dated: Final = list(map(self.timeline.dated, stretches))

    def revision_at(self, time_ms: int) -> int:
        """The newest revision that was written by then."""
        first = max((one.first for one in self.dated if one.first_ms <= time_ms), default=None)
        if first is None:
            return 1
        rows = self._rows_with(first)
        mains = rows["main"].filter(compute.less_equal(dated(rows, self.timeline), time_ms))
        return int(compute.max(mains).as_py())

    def time_of(self, revision: int) -> int:
        """When a revision was written; for a suspect one, the last time that is known to be before it."""
        if suspect := self.timeline.suspect_of(revision):
            return max(suspect.after_ms, 0)
        first = max((one.first for one in self.dated if one.first <= revision), default=None)
        if first is None:
            return 0
        rows = self._rows_with(first)
        rows = rows.filter(compute.less_equal(rows["main"], revision))
        return int(rows["time_ms"][compute.index(rows["main"], compute.max(rows["main"])).as_py()].as_py())

    def _rows_with(self, revision: int) -> pa.Table:
        return self._rows_of(next(part for part in self._parts if part.last_revision >= revision))

    def _rows_of(self, part: Part) -> pa.Table:
        with _reading_verified(self._directory):
            return times_in(self._directory.fetched / PARTS / part.name)


def _end_ms(directory: Directory, backup: Backup) -> int:
    """The time until which an intact backup has all writes. It is that of its last revision if the backup's
    own time comes from a wrong clock: is in the future, or before its revisions."""
    last_ms = max((part.time_ms_max for part in backup.parts[-1:]), default=0)
    if last_ms - BACKUP_SKEW_MS <= backup.time_ms <= _now_ms() + CLOCK_SKEW_MS:
        return backup.time_ms
    times = _Times(directory, backup)
    return times.time_of(times.dated[-1].last) if times.dated else 0


def _revision_at(
    directory: Directory, backups: Iterable[Backup], time_ms: int, shown: Callable[[int], str]
) -> tuple[int | None, list[str], bool]:
    """The revision at a time, warnings, and whether retention has dropped no later revision of that time. The
    revision is None if the backups end before it. `backups` are intact, and newest first, because later
    revisions show which clock was wrong. Older ones are asked only for what a newer one lacks.

    Raises DataDirectoryError if a gap or a wrong clock hides the revision, and for a time before the first
    write: a mistyped year must not restore an empty cluster."""
    lacks, inexact = "", 0
    for backup in backups:
        times = _Times(directory, backup)
        revision = times.revision_at(time_ms)
        if suspect := times.timeline.suspect_at(time_ms):
            raise DataDirectoryError(
                f"the revision at {shown(time_ms)} is not known: {suspect.reason}. Ask for another time, or "
                "use --at-revision"
            )
        if not any(one.last > revision for one in times.dated) and _end_ms(directory, backup) < time_ms:
            break
        if gap := _gap_at(backup, revision, by_time=True):
            lacks = _lacking(directory, backup, revision, gap, shown)
        elif revision < horizons.latest(backup.horizons):  # it may lack the newest revision of that time
            inexact = max(inexact, revision)
        elif revision == 1 and times.dated:
            raise DataDirectoryError(
                f"nothing was written until {shown(time_ms)}: the first change in {directory} is at "
                f"{shown(times.dated[0].first_ms)}. Ask for that or a later time"
            )
        else:
            unknown = (one for one in times.timeline.restores if one.after_ms < time_ms < one.before_ms)
            return revision, [one.text for one in unknown], True
    if inexact > 1:
        return inexact, [], False
    if inexact:
        lacks = f"retention has dropped what was written until {shown(time_ms)}: ask for a later time"
    if lacks:
        raise DataDirectoryError(lacks)
    return None, [], True


def _gap_at(backup: Backup, revision: int, *, by_time: bool) -> Gap | None:
    """The gap that hides the state at a revision. The last revision before a gap counts too if it was found
    by time, because a dropped one may have followed it before that time."""
    return next((gap for gap in backup.gaps if gap.first - by_time <= revision <= gap.last), None)


def _lacking(
    directory: Directory, backup: Backup, revision: int, gap: Gap, shown: Callable[[int], str]
) -> str:
    after_ms = _Times(directory, backup).time_of(gap.last + 1)
    before = f"{gap.first - 1} or " if gap.first > 1 else ""
    return (
        f"the state at revision {revision} is in no backup: the history had dropped revisions {gap.first} "
        f"to {gap.last} when it was made. Ask for {before}{gap.last + 1} ({shown(after_ms)}) or later"
    )
