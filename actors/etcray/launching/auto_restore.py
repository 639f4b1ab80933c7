"""`--auto-restore`: start from the disks, else from the newest backup in `--backup-dir`, else empty.

A restored or new cluster writes its first backup before it serves. That backup takes over the location (see
`etcray_storage.backup.generations`) and records the cluster's first revision, so the next restore starts at a
higher revision even if the cluster is lost immediately. A copy (`--follow`) keeps its revision instead:
its source issues the revisions, so none gets a second meaning.

Storage modules are imported inside the functions, because they load DuckDB and Arrow.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from etcray.config.option_table import LaunchOptions
from etcray.config.restore_options import BackupMoment, RestoreOptions
from etcray.errors import ClusterError, NodeError, OptionsError
from etcray.launching import restoring
from etcray.protocol.spec import HISTORY_NAME, ClusterSpec
from etcray.runtime import ray_runtime, spec_secrets, state_file
from etcray.supervisor.placement.matching import pin_of
from etcray.support.job_paths import persistent_location
from etcray.support.quantities import show_time
from etcray.support.tick_clock import wall_ms
from etcray_storage import urls
from etcray_storage.backup import Point
from etcray_storage.errors import DataDirectoryError, OperatingError

if TYPE_CHECKING:
    import pyarrow as pa

    from etcray_storage.backup.choosing import Found
    from etcray_storage.backup.generations import Generations

REPORT_SECONDS: Final = 10.0
"""The interval of progress messages during a restore on another node."""

Reporter = Callable[[str], None]


def location_of(spec: ClusterSpec) -> str:
    """The location of the cluster's scheduled backups; empty if it has none."""
    return spec.history.backups.directory if spec.history and spec.history.backups else ""


def is_visible(location: str) -> bool:
    """Return False for a path that this machine lacks. It may be new, or exist only on the history's
    machine."""
    return bool(location) and (bool(urls.scheme_of(location)) or Path(location).exists())


@contextmanager
def listed(location: str) -> Iterator[Generations]:
    """Raises DataDirectoryError."""
    from etcray_storage.backup.directories import open_directory
    from etcray_storage.backup.generations import Generations

    with tempfile.TemporaryDirectory(prefix="etcray-backups-") as staging:
        yield Generations(open_directory(location, Path(staging)))


def should_restore(options: LaunchOptions) -> bool:
    """Whether a start that found no data has a backup to restore. Raises like `has_backups`, and OptionsError
    if there is none and `--must-exist` is set."""
    location = persistent_location(options.backups.directory or "")
    if has_backups(location, options.name):
        return True
    if options.must_exist:
        raise OptionsError(
            f"no node has the data of {options.name!r}, {urls.shown(location)} has no backup, and "
            "--must-exist forbids creating it"
        )
    return False


def has_backups(location: str, name: str) -> bool:
    """False only if the location can be read and has no trace of a backup. Raises DataDirectoryError, or
    OptionsError for the backups of a cluster with another name."""
    from etcray_storage.backup.manifests import newest_part_number

    refusal = f"no node has the data of {name!r}, and --auto-restore cannot tell whether it has backups"
    if not is_visible(location):
        raise DataDirectoryError(
            f"{refusal}: {location} does not exist. Mount it, or create it if this is the first start"
        )
    try:
        with listed(location) as generations:
            current = generations.current
            has_parts = not current.has_manifests and any(
                newest_part_number(one.directory) for one in generations.all
            )
    except DataDirectoryError as error:
        raise DataDirectoryError(f"{refusal}: {error}") from error
    if has_parts:
        raise DataDirectoryError(
            f"{refusal}: {urls.shown(location)} has parts of a backup, but no manifest. Add the "
            "manifests, or remove the parts"
        )
    if current.backups and (other := current.backups[-1].cluster) != name:
        raise OptionsError(
            f"{urls.shown(location)} has the backups of {other!r}, not of {name!r}: use --name {other}, or "
            "another --backup-dir"
        )
    return current.has_manifests


def check_restored(spec: ClusterSpec, report: Reporter) -> None:
    """Warns, after `--from-backup` or `--from-snapshot`, if scheduled backups will not work."""
    location = location_of(spec)
    if not is_visible(location):
        return
    try:
        with listed(location) as generations:
            warn_of_other_owner(generations, spec, report)
    except DataDirectoryError as error:
        report(f"warning: scheduled backups may fail: {error}")


def warn_of_other_owner(generations: Generations, spec: ClusterSpec, report: Reporter) -> None:
    current = generations.current
    if not current.backups or (newest := current.backups[-1]).cluster_id == f"{spec.cluster_id:x}":
        return
    owner = f"cluster {newest.cluster} ({newest.cluster_id})"
    if newest.precedes(spec.name, spec.ancestors):
        report(
            f"this cluster takes over the backups in {generations.root}, unless {owner} adds one first. If "
            "that cluster still runs, it then refuses writes"
        )
    else:
        report(
            f"warning: scheduled backups will fail: {generations.root} has those of {owner}. Use another "
            "--backup-dir, or run `etcray backup --take-over` if this cluster replaces that one"
        )


def create(spec: ClusterSpec, report: Reporter) -> ClusterSpec:
    """Write the first, empty backup of a new cluster, and return its spec. Raises OperatingError."""
    with listed(location_of(spec)) as generations, tempfile.TemporaryDirectory() as empty:
        if generations.current.has_manifests:
            raise DataDirectoryError(
                f"another cluster has just made a backup in {generations.root}: try again"
            )
        spec = _take_over(generations, spec, Path(empty), None)
        report(f"auto-restore: created a new cluster: no node has data, and {generations.root} has no backup")
    return spec


def restore(
    spec: ClusterSpec,
    directory: Path,
    nodes: Sequence[dict[str, Any]],
    options: RestoreOptions,
    report: Reporter,
) -> ClusterSpec:
    """Create the cluster by restoring the newest backup into the first member's directory, which may be on
    another machine, and return its spec. `nodes` are the nodes of a joined Ray, this one first. Raises
    ClusterError or OperatingError."""
    home = spec.members[0].pin
    if not nodes or home == pin_of(nodes[0]):
        return _restore_here(spec, directory, options, report)
    node = next(one["NodeID"] for one in nodes if pin_of(one) == home)
    with spec_secrets.offering(spec):
        return _restore_on(node, spec, directory, options, report)


def _restore_on(
    node: str, spec: ClusterSpec, directory: Path, options: RestoreOptions, report: Reporter
) -> ClusterSpec:
    task = ray_runtime.run_on(node, _restore_in_task, spec, directory, options, is_last=True)
    try:
        while not (done := ray_runtime.outcomes({"": task}, REPORT_SECONDS)):
            report(f"restoring the newest backup on the node of {spec.members[0].name}")
    except BaseException:
        ray_runtime.cancel(task)
        raise
    if isinstance(answer := done[""], Exception):
        raise NodeError(
            f"the restore failed on Ray node {node}: {ray_runtime.problem_of(answer)}"
        ) from answer
    lines, outcome = answer
    for line in lines:
        report(line)
    if isinstance(outcome, Exception):
        raise outcome
    restored: ClusterSpec = outcome
    return restored


def _restore_in_task(spec: ClusterSpec, directory: Path, options: RestoreOptions) -> tuple[list[str], Any]:
    """Returns the progress lines, and the spec or the error."""
    lines: list[str] = []
    try:
        state_file.make_directory(directory)
        return lines, _restore_here(spec, directory, options, lines.append)
    except (ClusterError, OperatingError) as error:
        return lines, error


def _restore_here(
    spec: ClusterSpec, directory: Path, options: RestoreOptions, report: Reporter
) -> ClusterSpec:
    from etcray_storage.backup.choosing import find
    from etcray_storage.backup.directories import open_directory
    from etcray_storage.backup.generations import Generations
    from etcray_storage.backup.manifests import read_backups

    location, staging = location_of(spec), directory / state_file.RESTORING
    restoring.clear(directory)
    try:
        generations = Generations(open_directory(location, staging / restoring.DOWNLOADS))
        report(f"verifying the newest backup in {generations.root}")
        found = find(generations.root, Point(), show_time, accept_data_loss=options.accept_data_loss)
        bump = 0 if spec.source.endpoints else generations.next_revision() - found.revision
        options = options._replace(bump_revision=bump, mark_compacted=bump > 0)
        spec = restoring.restore(BackupMoment(location), spec, directory, report, options, found)
        spec = _take_over(generations, spec, staging / HISTORY_NAME, found)
        later = [
            one for one in read_backups(generations.current.directory)[0] if one.number > found.newest.number
        ]
        restoring.move_in(spec, directory)
    finally:
        restoring.clear(directory)
    old = found.newest.cluster_id
    if later:
        report(
            f"warning: cluster {old} still runs: stop it. Its writes after revision {found.revision:,} "
            "are not restored"
        )
    report(f"auto-restore: restored the newest backup in {generations.root}; this cluster supersedes {old}")
    return spec


def _take_over(
    generations: Generations, spec: ClusterSpec, history: Path, found: Found | None
) -> ClusterSpec:
    """Back up the history in this directory as the first backup of a new generation. Returns the spec with a
    record of that."""
    from etcray_storage.backup.location import Location
    from etcray_storage.backup.receipts import key_of
    from etcray_storage.backup.writing import Content, Origin
    from etcray_storage.history.retention import Retention
    from etcray_storage.history.store import HistoryStore

    cluster = Origin(spec.name, f"{spec.cluster_id:x}")
    with closing(HistoryStore.open(history, cluster.id, Retention(), wall_ms)) as store:
        store.ancestors = spec.ancestors
        content = Content(cluster, store.snapshot(), wall_ms())
        if found is not None:
            leases, users = found.backup.leases, found.newest.users
            content = content._replace(leases=leases, users=users, current_values=_redacted_values(found))
        begun = Location(generations.root, location_of(spec), cluster.id).begin(generations, content)
    return msgspec.structs.replace(spec, first_backup=(key_of(location_of(spec)), begun))


def _redacted_values(found: Found) -> Iterator[pa.Table]:
    from etcray_storage.history.manifest import PARTS
    from etcray_storage.history.parts import row_groups
    from etcray_storage.history.rows import ROWS_SCHEMA

    for part in found.values:
        yield from row_groups(found.directory / PARTS / part.name, ROWS_SCHEMA.names)
