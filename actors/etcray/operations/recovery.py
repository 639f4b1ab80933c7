"""Recovers a stopped cluster that lost its quorum, as a cluster with a single member.

For crash safety, the cluster file is written and synced first. It then names a new epoch and only the chosen
member, whose directory still belongs to the previous epoch, so the member cannot start. A repeated recovery
sees that the file's epoch is ahead of the directory's, and finishes the job.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

import msgspec

from etcray.config.history_options import redacting
from etcray.config.option_table import LaunchOptions
from etcray.errors import OptionsError
from etcray.launching.facts import Disks
from etcray.launching.inspection import gathering
from etcray.launching.inspection.inquiry import Inquiry
from etcray.launching.launch import accepted
from etcray.launching.rules import wording
from etcray.member.recovery import founders_of
from etcray.protocol import logged_settings
from etcray.protocol.spec import (
    HISTORY_NAME,
    ClusterSpec,
    MemberSpec,
    NodePin,
    derive_cluster_id,
)
from etcray.runtime import state_file
from etcray.runtime.state_file import copy_directories
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup.heartbeat import last_sent_ms
from etcray_storage.backup.manifests import Backup
from etcray_storage.backup.restoring import copy_history, inherit_erasures
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, OperatingError
from etcray_storage.files import urls
from etcray_storage.history.manifest import NAME, Manifest, read_checked, write_manifest
from etcray_storage.history.pruning import read_prunings, record_pruning
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.lineage import Lineage, first_revision
from etcray_storage.protocol.control import Control, ErasureRecord
from etcray_storage.protocol.types import ClusterId
from etcray_storage.recovery import lost_quorum
from etcray_storage.recovery.lost_quorum import Loss, Survivor


@dataclass(frozen=True, slots=True)
class RecoveryPlan:
    """The member to keep, and the data that may be lost."""

    cluster: ClusterSpec
    """It has the newest settings that were found."""
    survivors: tuple[Survivor, ...]
    """Every member's directory that was found here, usable or not."""
    chosen: Survivor
    loss: Loss
    warnings: tuple[str, ...] = ()
    erasures: tuple[ErasureRecord, ...] = ()
    """The erasures and redactions that the backups or a history have, and the chosen member lacks."""
    highest_revision: int | None = None
    """The highest revision known, if the cluster may have issued some that the chosen member lacks."""


class Recovery:
    """Holds the cluster's lock until `close`, so that the cluster cannot be started during the recovery."""

    def __init__(self, directory: Path, name: str) -> None:
        """Raises DataDirectoryError if there is no such cluster, ClusterRunningError if it runs."""
        self._directory = directory
        self.notes: list[str] = []
        """What `carry_out` did to the revision, the history and its backups, for the user."""
        if not directory.is_dir():
            raise OptionsError(
                f"there is no cluster {name!r} in {directory.parent}. Choose another --data-dir"
            )
        self._lock = state_file.LaunchLock(directory)
        try:
            spec = state_file.load(directory, name)
            if spec is None:
                raise OptionsError(f"there is no cluster {name!r} in {directory.parent}")
            self._spec = spec
        except BaseException:
            self._lock.release()
            raise

    def close(self) -> None:
        """Release the cluster's lock. Calling this twice is harmless."""
        self._lock.release()

    def make_plan(
        self, report: Callable[[str], None] = lambda step: None, *, accept_data_loss: bool = False
    ) -> RecoveryPlan:
        """Choose the most up-to-date member. Raises DataDirectoryError if no member's directory is usable,
        and ClusterError if `deciding` refuses the recovery."""
        spec = self._spec
        paths = sorted(path.parent for path in self._directory.glob("*/identity.json"))
        survivors = tuple(
            lost_quorum.survey(path, self._cluster_ids(), founders_of(spec))
            for path in paths
            if state_file.ASIDE not in path.name
        )
        chosen = lost_quorum.choose(list(survivors))
        if chosen is None:
            reasons = (
                "; ".join(f"{survivor.name}: {survivor.problem}" for survivor in survivors)
                or "none was found"
            )
            raise DataDirectoryError(
                f"no member directory in {self._directory} can be used ({reasons}). Copy one here from "
                "another machine, or restore a backup"
            )
        spec, copies = _with_newer(spec, chosen.control), copy_directories(self._directory)
        old_id = self._cluster_ids()[chosen.epoch]  # an interrupted recovery has changed the spec's
        stored = msgspec.structs.replace(spec, cluster_id=old_id)
        options = LaunchOptions(name=spec.name, accept_data_loss=accept_data_loss)
        disks = Disks(stored=stored, recency=chosen.recency, heartbeat_ms=last_sent_ms(copies))
        facts = gathering.of_options(options, self._directory)._replace(disks=disks, is_recovery=True)
        facts = gathering.with_backups(gathering.with_survivors(facts))
        warnings = wording.notes_of(accepted(Inquiry(facts, report).decide()))
        found = [one for copy in copies for one in _erasures_in(copy)]
        backed_up = 0
        if facts.backups and (newest := facts.backups.newest) and newest.cluster == spec.name:
            backed_up = newest.revision
        if facts.backups and (newest := facts.backups.newest) and newest.cluster_id == f"{old_id:x}":
            spec, found = _with_newer(spec, newest), [*found, *newest.erasures]
        known = {one.identity for one in chosen.control.erasures}
        erasures = tuple({one.identity: one for one in found if one.identity not in known}.values())
        loss = lost_quorum.loss_of(chosen, list(survivors))
        is_behind = loss.is_possible or backed_up > chosen.revision
        highest = max(chosen.revision, backed_up) if is_behind else None
        return RecoveryPlan(redacting(spec, erasures), survivors, chosen, loss, warnings, erasures, highest)

    def carry_out(self, plan: RecoveryPlan) -> ClusterSpec:
        """Make the chosen survivor the only member, and set the other members' directories aside. Returns the
        spec to launch."""
        chosen = plan.chosen
        spec = self._in_new_epoch(plan)
        state_file.save(self._directory, spec)
        founders = founders_of(self._spec)
        old = self._cluster_ids()[chosen.epoch]
        self._carry_over_history(plan, f"{old:x}", f"{spec.cluster_id:x}")
        if spec.history is not None and spec.history.backups is not None:
            self.notes.append(
                f"The backups in {urls.shown(spec.history.backups.directory)} are of the old cluster ID. "
                "The recovered cluster takes over that location with its first scheduled backup"
            )
        if plan.erasures:
            history = self._directory / HISTORY_NAME
            inherit_erasures(history, f"{spec.cluster_id:x}", plan.erasures, chosen.revision)
            self.notes.append(
                f"Redactions and erasures that {chosen.name} lacked are kept: {len(plan.erasures)}"
            )
        # Below cluster version 9, or before their first commit, the settings are only in the spec.
        settings = logged_settings.command_for(spec, 0) if chosen.control.settings_version else b""
        bumps = (
            one.revision + one.bump for one in spec.ancestors if one.bump and one.cluster_id == f"{old:x}"
        )
        if revision := max(bumps, default=0):
            self.notes.append(
                f"The revision is raised to {revision:,} and marked compacted, so that none is used twice"
            )
        lost_quorum.make_sole_member(
            chosen.path, old, spec.cluster_id, spec.name, founders, settings, revision
        )
        state_file.save(chosen.path, spec)
        for survivor in plan.survivors:
            if survivor.path != chosen.path:
                state_file.set_aside(survivor.path)
        return spec

    def _carry_over_history(self, plan: RecoveryPlan, old_id: str, new_id: str) -> None:
        """Give the history the new cluster ID. If it may have writes that the survivor lacks, it is set
        aside, and only the revisions that both certainly share are copied back. An unusable history does not
        block the recovery."""
        history = self._directory / HISTORY_NAME
        self._keep_one_copy(history, old_id, new_id)
        if not (history / NAME).exists():
            return
        chosen = plan.chosen
        shared = _shared_revision(plan)
        try:
            if msgspec.json.decode(read_checked(history / NAME), type=Manifest).cluster_id == new_id:
                return  # an interrupted recovery got this far
            with closing(HistoryStore.open(history, old_id, Retention(), lambda: 0)) as store:
                self.notes += (f"The history is damaged: {damage}" for damage in store.damage)
                if store.position <= shared:
                    erasures = tuple(one.cut_at(shared) for one in store.manifest.erasures)
                    renamed = msgspec.structs.replace(store.manifest, cluster_id=new_id, erasures=erasures)
                    write_manifest(history, renamed)
                    return
                store.seal()
                manifest, position = (
                    msgspec.structs.replace(store.manifest, cluster_id=new_id),
                    store.position,
                )
        except DataDirectoryInUseError:
            raise
        except (OperatingError, OSError, msgspec.MsgspecError) as error:
            aside = _set_aside(history)
            self.notes.append(f"The history is rebuilt from the member; the old one is in {aside}: {error}")
            return
        aside = _set_aside(history)
        self.notes.append(
            f"The history reached revision {position}, and what follows {shared} may differ from "
            f"{chosen.name}. It is kept in {aside}"
        )
        shared = min([shared, *(gap.first - 1 for gap in manifest.gaps if gap.first <= shared <= gap.last)])
        try:
            if shared:
                copy_history(aside, manifest, shared, history, shared)
                for pruning in read_prunings(aside):  # or the log's would be repeated
                    record_pruning(history, pruning)
        except (OperatingError, OSError) as error:
            self.notes.append(f"It could not be copied, and is rebuilt from the member: {error}")

    def _keep_one_copy(self, history: Path, old_id: str, new_id: str) -> None:
        """Make the most complete copy on this machine the first copy. The others stay with the old
        cluster."""
        copies = copy_directories(self._directory)
        elsewhere = [
            f"{copy.name} on {copy.pin.name}"
            for copy in self._spec.history_copies
            if copy.pin is not None and self._directory / copy.name not in copies
        ]
        if elsewhere:
            self.notes.append(f"Copies of the history that are no longer used: {', '.join(elsewhere)}")
        if copies in ([], [history]):
            return
        best = max(copies, key=lambda copy: _known_revisions(copy, old_id, new_id))
        for copy in copies:
            if copy != best:
                self.notes.append(f"Another copy of the history is kept in {_set_aside(copy)}")
        best.rename(history)
        state_file.sync(self._directory)

    def _in_new_epoch(self, plan: RecoveryPlan) -> ClusterSpec:
        old, chosen = plan.cluster, plan.chosen
        epoch = old.epoch + 1
        if old.epoch > chosen.epoch and [member.id for member in old.members] == [chosen.member_id]:
            return old  # resumes an interrupted recovery
        known = next((member for member in old.members if member.id == chosen.member_id), None)
        member = MemberSpec(
            id=chosen.member_id,
            name=chosen.name,
            data_directory=str(chosen.path),
            pin=_pin_here(known.pin if known is not None else old.members[0].pin),
        )
        survived, now = f"{self._cluster_ids()[chosen.epoch]:x}", wall_ms()
        lineage = Lineage(survived, tuple(takewhile(lambda one: one.cluster_id != survived, old.ancestors)))
        highest = plan.highest_revision
        bump = (
            0 if highest is None or old.source.endpoints else first_revision(highest, now) - chosen.revision
        )
        return msgspec.structs.replace(
            old,
            ancestors=lineage.recovered(_shared_revision(plan), chosen.revision, now, bump),
            cluster_id=derive_cluster_id(old.name, old.token, epoch),
            epoch=epoch,
            version=old.version + 1,
            formed=True,
            members=(member,),
            history_copies=(),
            intents=(),
        )

    def _cluster_ids(self) -> list[ClusterId]:
        """The cluster IDs of all epochs so far, indexed by epoch."""
        spec = self._spec
        return [derive_cluster_id(spec.name, spec.token, epoch) for epoch in range(spec.epoch + 1)]


def _with_newer(spec: ClusterSpec, other: Control | Backup) -> ClusterSpec:
    """Return the spec with the settings of `other`, unless those are older. At the same version, the spec
    keeps only the settings that can be changed without a quorum: its other differences may come from a start
    whose options were never committed."""
    if not other.settings or other.settings_version < spec.settings_version:
        return spec
    logged = logged_settings.with_logged(spec, other.settings_version, other.settings)
    if other.settings_version > spec.settings_version:
        return logged
    return msgspec.structs.replace(logged, upkeep=spec.overrides.applied_to(logged.upkeep))


def _erasures_in(copy: Path) -> tuple[ErasureRecord, ...]:
    with suppress(OperatingError, OSError, msgspec.MsgspecError):  # `carry_out` reports a damaged copy
        return msgspec.json.decode(read_checked(copy / NAME), type=Manifest).erasures
    return ()


def _known_revisions(copy: Path, old_id: str, new_id: str) -> float:
    """The number of revisions in a copy of the history; infinite if an interrupted recovery chose it."""
    try:
        if msgspec.json.decode(read_checked(copy / NAME), type=Manifest).cluster_id == new_id:
            return math.inf
        with closing(HistoryStore.open(copy, old_id, Retention(), lambda: 0)) as store:
            return store.position - sum(gap.last - gap.first + 1 for gap in store.manifest.gaps)
    except DataDirectoryInUseError:
        raise
    except (OperatingError, OSError, msgspec.MsgspecError):
        return -1


def _shared_revision(plan: RecoveryPlan) -> int:
    """The highest revision up to which the survivor certainly agrees with the other members."""
    chosen = plan.chosen
    return chosen.committed_revision if plan.loss.is_possible else chosen.revision


def _set_aside(directory: Path) -> Path:
    """Move a directory out of the way, and return its new path."""
    before = set(directory.parent.iterdir())
    state_file.set_aside(directory)
    (aside,) = set(directory.parent.iterdir()) - before
    return aside


def _pin_here(pin: NodePin | None) -> NodePin | None:
    """A pin for this machine, which now has the directory even if another machine had it before."""
    if pin is None or pin.hostname == socket.gethostname():
        return pin
    return NodePin(hostname=socket.gethostname(), address="")
