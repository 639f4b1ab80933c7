"""Creates or restores a cluster for `--auto-restore`.

A restored or new cluster writes its first backup before it serves. That backup takes over the location (see
`etcray_storage.backup.generations`) and records the cluster's first revision, so the next restore starts at a
higher revision even if the cluster is lost immediately, and whatever the clocks say.

Storage modules are imported inside the functions, because they load DuckDB and Arrow.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from etcray.config.option_table import OPTIONS, LaunchOptions, without
from etcray.config.restore_options import BackupMoment
from etcray.launching.inspection.gathering import location_of
from etcray.launching.preparation import restoring
from etcray.protocol.spec import HISTORY_NAME, ClusterSpec
from etcray.runtime import spec_secrets, state_file
from etcray.runtime.reporting_tasks import run_reporting
from etcray.supervisor.placement.matching import pin_of
from etcray.support.quantities import show_time
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup import Point
from etcray_storage.errors import DataDirectoryError

if TYPE_CHECKING:
    from etcray_storage.backup.choosing import Found
    from etcray_storage.backup.generations import Generations

Reporter = Callable[[str], None]


def create(spec: ClusterSpec) -> ClusterSpec:
    """Write the first, empty backup of a new cluster, and return its spec. Raises OperatingError."""
    from etcray_storage.backup.directories import open_directory
    from etcray_storage.backup.generations import Generations

    with tempfile.TemporaryDirectory() as staging, tempfile.TemporaryDirectory() as empty:
        generations = Generations(open_directory(location_of(spec), Path(staging)))
        if generations.current.has_manifests:
            raise DataDirectoryError(f"another cluster has just backed up to {generations.root}: try again")
        return _take_over(generations, spec, Path(empty), None)


def restore(
    spec: ClusterSpec,
    directory: Path,
    nodes: Sequence[dict[str, Any]],
    options: LaunchOptions,
    report: Reporter,
) -> ClusterSpec:
    """Create the cluster by restoring the newest backup into the first member's directory, which may be on
    another machine, and return its spec. `nodes` are the nodes of a joined Ray, this one first. Raises
    ClusterError or OperatingError."""
    home = spec.members[0].pin
    if not nodes or home == pin_of(nodes[0]):
        return _restore_here(spec, directory, options, report)
    node = next(one["NodeID"] for one in nodes if pin_of(one) == home)
    # The other options may hold credentials, which must not travel through Ray.
    options = without(options, OPTIONS.keys() - {"accept-data-loss", "history", "history-redact"})
    with spec_secrets.offering(spec):
        call = partial(_restore_here, spec, directory, options)
        return run_reporting(node, f"the restore on the node of {spec.members[0].name}", call, report)


def _restore_here(
    spec: ClusterSpec, directory: Path, options: LaunchOptions, report: Reporter
) -> ClusterSpec:
    from etcray_storage.backup.choosing import find
    from etcray_storage.backup.directories import open_directory
    from etcray_storage.backup.generations import Generations
    from etcray_storage.backup.manifests import read_backups

    location, staging = location_of(spec), directory / state_file.RESTORING
    state_file.make_directory(directory)
    restoring.clear(directory)
    try:
        generations = Generations(open_directory(location, staging / restoring.DOWNLOADS))
        report(f"verifying the newest backup in {generations.root}")
        found = find(generations.root, Point(), show_time, accept_data_loss=options.accept_data_loss)
        options = without(options, ["bump-revision"])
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
    return spec


def _take_over(
    generations: Generations, spec: ClusterSpec, history: Path, found: Found | None
) -> ClusterSpec:
    from etcray_storage.backup.receipts import key_of
    from etcray_storage.backup.restoring import back_up_first
    from etcray_storage.backup.writing import Origin

    cluster = Origin(spec.name, f"{spec.cluster_id:x}")
    begun = back_up_first(generations, cluster, spec.ancestors, history, found, wall_ms())
    return msgspec.structs.replace(spec, first_backup=(key_of(location_of(spec)), begun))
