"""Starting a new cluster from an etcd snapshot or from a backup.

The first member's directory is built in a staging directory before anything runs, then moved into place by
one rename, together with a copy of the cluster file. So an interruption leaves a whole cluster or none. Other
members on this machine get copies of its tables. The history follows by a second rename, which the next
launch completes if this one is interrupted in between.

Members on other machines start empty, as joining members do, and get a snapshot from the leader. Their
initial membership lists only the first member, so they cannot campaign before they have the data. Members
with the tables know all voters and need a majority from the start.

The revision is raised, so that none is issued twice (see `lineage.first_revision`). A copy (`--follow`) keeps
its revision: its source issues the revisions, so none gets a second meaning.
"""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from etcray.config.history_options import redacting
from etcray.config.option_table import BLANK_SPEC, UNSET, LaunchOptions
from etcray.config.restore_options import BackupMoment
from etcray.config.settings import settings_of
from etcray.errors import OptionsError
from etcray.protocol.logged_settings import shown_in
from etcray.protocol.spec import HISTORY_NAME, ClusterSpec, Founder, MemberSpec, peer_url, stored_history
from etcray.runtime import state_file
from etcray.support.job_paths import is_object_url, location_to_read, to_read
from etcray.support.quantities import show_time
from etcray.support.tick_clock import wall_ms
from etcray_storage.errors import DataDirectoryError, ForeignFileError, StorageCorruptError, StorageFullError
from etcray_storage.files import urls
from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.lineage import NO_TIME_MS, Lineage, first_revision
from etcray_storage.machine.members import ListedMember

if TYPE_CHECKING:
    from etcray_storage.backup.choosing import Found
    from etcray_storage.backup.restoring import RestoredLeases

REPORT_SECONDS: Final = 5.0
"""The interval of progress messages."""

DOWNLOADS: Final = "object-store-files"
"""A subdirectory of the staging directory, for downloads from an object store and uploads to it."""

_STAGED: Final = re.compile(rf"member\d+|{HISTORY_NAME}|{DOWNLOADS}")


def clear(directory: Path) -> None:
    """Remove what an interrupted restore left in the cluster's directory, or finish it if the cluster already
    exists. Raises DataDirectoryError."""
    work = directory / state_file.RESTORING
    if _has_history_to_move(directory):
        try:
            _move_history(directory)
        except OSError as error:
            raise DataDirectoryError(f"cannot write in {directory}: {error.strerror}") from error
    with suppress(OSError):
        for path in work.iterdir():
            if _STAGED.fullmatch(path.name):
                shutil.rmtree(path, ignore_errors=True)
        work.rmdir()


def _has_history_to_move(directory: Path) -> bool:
    staged = directory / state_file.RESTORING / HISTORY_NAME
    if not staged.is_dir() or (directory / HISTORY_NAME).exists():
        return False
    from etcray_storage.history.manifest import read_manifest  # imports DuckDB and Arrow

    try:
        spec = state_file.load(directory, directory.name)
        return spec is not None and read_manifest(staged, f"{spec.cluster_id:x}") is not None
    except (DataDirectoryError, StorageCorruptError):
        return False


def _move_history(directory: Path) -> None:
    staged = directory / state_file.RESTORING / HISTORY_NAME
    if staged.is_dir():
        staged.rename(directory / HISTORY_NAME)
        state_file.sync(directory)


def check_source(
    source: str | BackupMoment, options: LaunchOptions, downloads: Path, report: Callable[[str], None]
) -> Found | None:
    """Raise what `restore` would raise for a source that is missing or incomplete, or lacks the point in
    time. Only such a point needs the backup's data; the verified backup is then returned for `restore`."""
    if not isinstance(source, BackupMoment):
        _check_snapshot(os.fspath(source), options)
        return None
    from etcray_storage.backup import Point, choosing
    from etcray_storage.backup.directories import open_directory

    location, point = os.fspath(source.directory), source.check()
    is_newest = point == Point()
    with _reading(location):
        directory = open_directory(location_to_read(location), downloads)
        if not is_newest:
            report(f"looking for that point in {urls.shown(location)}")
        found = choosing.find(
            directory, point, show_time, accept_data_loss=options.accept_data_loss, compares_sizes=is_newest
        )
    return None if is_newest else found


def _check_snapshot(location: str, options: LaunchOptions) -> None:
    from etcray_storage.bbolt import restore as storage  # imports DuckDB and Arrow
    from etcray_storage.files.object_store import ObjectStore

    with _reading(location):
        if not is_object_url(location):
            storage.check(to_read(location), accept_data_loss=options.accept_data_loss)
            return
        try:
            ObjectStore(location).check_readable("")
        except FileNotFoundError as error:
            raise _no_such_object(location) from error


def _no_such_object(location: str) -> OptionsError:
    return OptionsError(
        f"there is no file {urls.shown(location)}. For a directory of backups use --from-backup"
    )


@contextmanager
def _reading(location: str) -> Iterator[None]:
    """Name the source in its errors."""
    try:
        yield
    except ForeignFileError as error:
        raise OptionsError(f"cannot start from {urls.shown(location)}: {error}") from error
    except OSError as error:
        raise OptionsError(f"cannot read {urls.shown(location)}: {error.strerror or error}") from error


def restore(
    source: str | BackupMoment | None,
    new: ClusterSpec,
    directory: Path,
    report: Callable[[str], None],
    options: LaunchOptions = UNSET,
    found: Found | None = None,
) -> ClusterSpec:
    """Stage the first member's directory, and the history of a backup. The cluster exists after `move_in`.
    Returns the spec with its ancestors, and the backup's redactions. `found` is the backup, if the caller has
    already chosen it.

    Raises OptionsError for a source that cannot be used, DataDirectoryError if there is no space or no such
    point in time."""
    assert source is not None, "nothing to restore"
    first, reported_at = new.members[0], time.monotonic()
    location = os.fspath(source.directory if isinstance(source, BackupMoment) else source)
    file = urls.shown(location)
    report(f"reading {file}")

    def report_progress(revisions: int) -> None:
        nonlocal reported_at
        if time.monotonic() >= reported_at + REPORT_SECONDS:
            reported_at = time.monotonic()
            report(
                f"reading {file}: {revisions:,} revisions so far" if revisions else f"decompressing {file}"
            )

    work = directory / state_file.RESTORING / first.name
    try:
        with _reading(location):
            DataDirectory.open(work, new.cluster_id, first.id, new.name, first.name).close()
            (work / "tables").mkdir()
            if isinstance(source, BackupMoment):
                new, notes = _fill_from_backup(source, new, work, options, report_progress, found)
            else:
                new, notes = _fill_from_snapshot(source, new, work, options, report_progress)
    except StorageFullError as error:
        raise DataDirectoryError(f"{file} cannot be restored in {directory}: {error}") from error
    for note in notes:
        report(note)
    return new


def _fill_from_snapshot(
    file: str, new: ClusterSpec, member: Path, options: LaunchOptions, report: Callable[[int], None]
) -> tuple[ClusterSpec, list[str]]:
    from etcray_storage.backup.restoring import inherit_erasures
    from etcray_storage.bbolt import restore as storage  # imports DuckDB and Arrow

    now = wall_ms()
    restored = storage.restore(
        _snapshot_file(os.fspath(file), member.with_name(DOWNLOADS)),
        member / "tables",
        _listed(new),
        now,
        report,
        bump_revision=options.bump_revision,
        accept_data_loss=options.accept_data_loss,
    )
    notes = [f"warning: {urls.shown(os.fspath(file))}: {warning}" for warning in restored.warnings]
    notes += [f"restored revision {restored.revision:,}", *_bump_note(restored.revision, restored.bump)]
    if restored.has_authentication:
        notes += ["authentication is enabled, with the snapshot's users and roles; clients must log in again"]
    if erasures := restored.erasures:
        inherit_erasures(member.with_name(HISTORY_NAME), f"{new.cluster_id:x}", erasures, restored.revision)
        new = redacting(new, erasures, options.history_redact)
        redacted = ", ".join(stored_history(new).redact) or "nothing"
        notes += [f"the history repeats the snapshot's erasures, and redacts {redacted}"]
    lacks = "TLS or audit settings" if erasures else "redactions, TLS or audit settings"
    notes += [f"the snapshot has no {lacks}: only those in the options apply"]
    ancestors = Lineage().restored(restored.revision, -NO_TIME_MS, now, restored.bump)
    return msgspec.structs.replace(new, ancestors=ancestors), notes


def _snapshot_file(location: str, downloads: Path) -> Path:
    if not is_object_url(location):
        return to_read(location)
    from etcray_storage.files.object_store import ObjectStore

    downloads.mkdir(mode=0o700, exist_ok=True)
    try:
        ObjectStore(location).download("", downloads / "snapshot")
    except FileNotFoundError as error:
        raise _no_such_object(location) from error
    return downloads / "snapshot"


def _fill_from_backup(
    moment: BackupMoment,
    new: ClusterSpec,
    member: Path,
    options: LaunchOptions,
    report: Callable[[int], None],
    found: Found | None,
) -> tuple[ClusterSpec, list[str]]:
    from etcray_storage.backup import choosing, restoring
    from etcray_storage.backup.directories import open_directory

    bump, now = options.bump_revision, wall_ms()
    if found is None:
        directory = open_directory(location_to_read(moment.directory), member.with_name(DOWNLOADS))
        found = choosing.find(directory, moment.check(), show_time, accept_data_loss=options.accept_data_loss)
    if bump is None:
        bump = 0 if new.source.endpoints else first_revision(found.highest_revision, now) - found.revision
    tables, history = member / "tables", member.with_name(HISTORY_NAME)
    leases = restoring.restore_backup(
        found, tables, _listed(new), now, report, bump_revision=bump, is_copy=bool(new.source.endpoints)
    )
    if options.history is not False:
        cluster_id = f"{new.cluster_id:x}"
        restoring.restore_history(found, history, cluster_id, now, report, bump_revision=bump)
    ancestors = found.backup.lineage.restored(found.revision, found.time_ms, now, bump)
    new = redacting(msgspec.structs.replace(new, ancestors=ancestors), found.erasures, options.history_redact)
    return new, list(_notes_of_backup(found, leases, new, options, bump))


def _notes_of_backup(
    found: Found, leases: RestoredLeases, new: ClusterSpec, options: LaunchOptions, bump: int
) -> Iterator[str]:
    from etcray_storage.backup import restoring

    yield from (f"warning: {warning}" for warning in found.warnings)
    yield (
        f"restored revision {found.revision:,} as of {show_time(found.time_ms)}, from backup "
        f"{found.backup.number}"
    )
    yield from _bump_note(found.revision, bump)
    if not bump and (erased := restoring.erased_through(found)) > 0:
        compacted = erased + restoring.bump_of(found, 0)
        yield f"revisions before {compacted:,} are compacted, because values in them were erased or redacted"
    if redacted := stored_history(new).redact:
        yield f"the history redacts {', '.join(redacted)}"
    if found.newest.settings:
        original = settings_of(shown_in(BLANK_SPEC, found.newest.settings))
        usual = settings_of(BLANK_SPEC).items() | settings_of(new).items()
        skipped = ("history-redact", "cluster-version", "hold-cluster-version")
        if words := [
            f"--{name}={value}"
            for name, value in original.items()
            if (name, value) not in usual and name not in skipped
        ]:
            yield f"other settings come only from the options. The original cluster had {' '.join(words)}"
    if options.bump_revision is not None and found.revision + bump < found.newest.revision:
        yield (
            f"warning: the original cluster reached revision {found.newest.revision:,}. If its clients will "
            "connect to this one, restore without --bump-revision, which goes beyond that"
        )
    if options.history is False:
        yield "the SQL history in the backup is not restored, because of --no-history"
    users = f"users and roles are those of the newest backup, {found.newest.number}"
    if found.newest.users.is_enabled:
        yield f"authentication is enabled; {users}; clients must log in again"
    elif found.backup.users.is_enabled:
        yield f"warning: authentication is disabled, unlike in backup {found.backup.number}: {users}"
    if leases.granted:
        yield f"leases granted again, with their full TTL: {leases.granted}"
    if leases.with_unknown_ttl:
        yield (
            f"warning: leases whose TTL is not in the backup get {restoring.LEASE_SECONDS} s: "
            f"{leases.with_unknown_ttl}"
        )


def _bump_note(revision: int, bump: int) -> Iterator[str]:
    if bump:
        yield f"bumped the revision to {revision + bump:,} and marked it compacted"


def _listed(new: ClusterSpec) -> list[ListedMember]:
    return [ListedMember(one.id, one.name, (peer_url(new.name, one.name),), ()) for one in new.members]


def founded_by_first(new: ClusterSpec) -> ClusterSpec:
    """The spec in which only the first member starts with data, and the others join it."""
    first, *others = new.members
    joining = [msgspec.structs.replace(member, joining=True) for member in others]
    founder = Founder(id=first.id, name=first.name)
    return msgspec.structs.replace(new, members=(first, *joining), founders=(founder,), formed=True)


def move_in(spec: ClusterSpec, directory: Path) -> None:
    """Move the staged directories into place, which creates the cluster. Raises DataDirectoryError."""
    first, *others = spec.members
    work = directory / state_file.RESTORING
    here = [member for member in others if member.pin == first.pin]  # machines may share a hostname
    try:
        for member in here:
            _copy(work / first.name, work / member.name, member, spec)
        for member in (first, *here):  # if this is interrupted, the remaining members join the first
            state_file.save(work / member.name, spec)
            (work / member.name).rename(directory / member.name)
            state_file.sync(directory)
        _move_history(directory)
    except OSError as error:
        raise DataDirectoryError(f"cannot write in {directory}: {error.strerror}") from error
    clear(directory)


def _copy(source: Path, target: Path, member: MemberSpec, spec: ClusterSpec) -> None:
    DataDirectory.open(target, spec.cluster_id, member.id, spec.name, member.name).close()
    shutil.copytree(source / "tables", target / "tables")
    for path in (*(target / "tables").iterdir(), target / "tables", target):
        state_file.sync(path)
