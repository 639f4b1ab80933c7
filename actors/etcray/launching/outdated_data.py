"""Refuses to start a stored cluster whose backups continue another cluster, or have later revisions than its
disks. It would issue revisions a second time, and a restore would lose its writes.

A location that cannot be read does not stop the start. The history then makes the same check as soon as it
can, and the cluster refuses writes if it fails.

Storage modules are imported inside the functions, because they load DuckDB and Arrow.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from etcray.errors import OptionsError
from etcray.launching.auto_restore import Reporter, is_visible, listed, location_of, warn_of_other_owner
from etcray.protocol.spec import ClusterSpec, MemberSpec
from etcray.runtime import inventory, ray_runtime
from etcray.support.quantities import show_time
from etcray_storage import urls
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError
from etcray_storage.types import ClusterId, MemberId

if TYPE_CHECKING:
    from etcray_storage.backup.manifests import Backup
    from etcray_storage.machine.members import ListedMember

READ_SECONDS: Final = 600.0
"""How long the other machines may take to read their members' directories."""


def check(spec: ClusterSpec, directory: Path, nodes: Sequence[dict[str, Any]], report: Reporter) -> None:
    """`nodes` are the nodes of a joined Ray, this one first. Raises OptionsError."""
    from etcray_storage.backup.generations import SupersededError

    location = location_of(spec)
    if not is_visible(location):
        return
    try:
        with listed(location) as generations:
            generations.check_not_superseded(f"{spec.cluster_id:x}")
            warn_of_other_owner(generations, spec, report)
            own = [one for one in generations.current.backups if one.cluster_id == f"{spec.cluster_id:x}"]
    except SupersededError as error:
        raise _outdated(spec, directory, str(error), "") from error
    except DataDirectoryError as error:
        report(f"warning: cannot check that the backups are not ahead of this data: {error}")
        return
    if own:
        _check_revision(spec, directory, nodes, own[-1], report)


def _check_revision(
    spec: ClusterSpec, directory: Path, nodes: Sequence[dict[str, Any]], newest: Backup, report: Reporter
) -> None:
    reached = _revisions(spec, nodes, newest.revision)
    revision = max(reached.values(), default=0)
    if revision >= newest.revision:
        return
    voters = {member.id for member in spec.members if not member.is_replica}
    if 2 * len(voters & reached.keys()) <= len(voters):  # only a majority has every committed entry
        report("warning: cannot check that the backups are not ahead of this data: too few members were read")
        return
    why = (
        f"it ends at revision {revision:,}, but the backups in {urls.shown(location_of(spec))} reach "
        f"revision {newest.revision:,} ({show_time(newest.time_ms)})"
    )
    raise _outdated(spec, directory, why, f", and issues the revisions after {revision:,} a second time")


def _outdated(spec: ClusterSpec, directory: Path, why: str, consequence: str) -> OptionsError:
    where = f"--name {spec.name} --data-dir {shlex.quote(str(directory.parent))}"
    return OptionsError(
        f"the data in {directory} is out of date: {why}. To continue from the backups, remove this data with "
        f"`etcray delete {where}`, adding --address on a Ray cluster, and start with --auto-restore. To "
        f"continue from this data, start with `etcray up {where} --backup-dir ANOTHER`, which leaves these "
        f"backups as they are{consequence}"
    )


def _revisions(spec: ClusterSpec, nodes: Sequence[dict[str, Any]], enough: int) -> dict[MemberId, int]:
    """The revision of each member whose directory can be read, until one has reached `enough`."""
    from etcray.member.recovery import founders_of

    arguments = spec.members, spec.cluster_id, founders_of(spec), enough
    reached = _read_revisions(*arguments)
    others = [node for node in inventory.machines(nodes) if node != inventory.HERE]
    if others and max(reached.values(), default=0) < enough:
        tasks = {node: ray_runtime.run_on(node, _read_revisions, *arguments, is_last=True) for node in others}
        for answer in ray_runtime.outcomes(tasks, READ_SECONDS).values():
            for member, revision in answer.items() if isinstance(answer, dict) else ():
                reached[member] = max(revision, reached.get(member, 0))
    return reached


def _read_revisions(
    members: Sequence[MemberSpec], cluster_id: ClusterId, founders: list[ListedMember], enough: int
) -> dict[MemberId, int]:
    """Runs on each machine. After a clean stop the tables show the revision; after a crash the log has to be
    applied to them, which takes as long as the member's start."""
    from etcray_storage import recover

    here = [one for one in members if _is_usable(one, cluster_id)]
    for member in here:
        if (revision := recover.stored_revision(Path(member.data_directory))) >= enough:
            return {member.id: revision}
    reached = {}
    for member in here:
        try:
            survivor = recover.survey(Path(member.data_directory), [cluster_id], founders)
        except DataDirectoryInUseError:
            continue
        if not survivor.problem:
            reached[member.id] = survivor.revision
        if survivor.revision >= enough:
            break
    return reached


def _is_usable(member: MemberSpec, cluster_id: ClusterId) -> bool:
    """A directory from an earlier start is left alone, because reading it would raise its incarnation."""
    from etcray_storage.errors import OperatingError
    from etcray_storage.files.data_directory import read_identity

    try:
        found = read_identity(Path(member.data_directory))
    except (OSError, OperatingError):
        return False
    is_own = found is not None and (found.cluster_id, found.member_id) == (
        f"{cluster_id:x}",
        f"{member.id:x}",
    )
    return is_own and found is not None and found.incarnation >= member.minimum.incarnation
