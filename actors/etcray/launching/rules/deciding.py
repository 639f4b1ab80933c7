# etcray: pure
"""Decides what a start does. actors/docs/reference/starting.md has the same rules as a table.

- No start weakens TLS, authentication, the audit log, a redaction or an erasure, unless its options ask for
  that, and then it says so.
- No start stops or supersedes a cluster that shows signs of life, unless an option asks for that.
- No start creates an empty cluster beside backups of its name.
- No automatic restore comes before the disks that may have newer data (see `late_disks`).
- No refusal advises deleting the newest data, and following its advice works.
- A program that launches a cluster can be killed at any moment and run again.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from etcray.config.gateways import parse_listen
from etcray.config.history_options import redacting
from etcray.config.option_table import BLANK_SPEC, OPTIONS, RESTORING, UNSET, LaunchOptions, without
from etcray.config.options import check_against_stored, merged, restore_source
from etcray.config.settings import announced, settings_of
from etcray.config.weakening import losses, losses_of_state, weakened
from etcray.errors import OptionsError
from etcray.launching import reasons
from etcray.launching.decisions import Decision, Refuse, Start, Wait
from etcray.launching.facts import Action, Facts
from etcray.launching.rules.late_disks import unless_disks_are_late
from etcray.protocol.logged_settings import is_complete, shown_in
from etcray.protocol.spec import ClusterSpec, HistorySpec, Settings, cluster_directory
from etcray.runtime import identity
from etcray.runtime.identity import Reason
from etcray_storage.files import urls

if TYPE_CHECKING:
    from etcray_storage.backup.manifests import Backup
    from etcray_storage.backup.overview import Overview

SILENT_SECONDS: Final = 15.0
"""A cluster counts as dead once it was seen to miss three heartbeats."""


def decide(facts: Facts) -> Decision:
    if facts.is_reconfiguration:
        running = Start(Action.CONNECT, facts.new, facts.options, reasons.AlreadyRuns(facts.new.name))
        return _beside_owner(facts, running)
    try:
        return _decide_start(facts._replace(options=applicable(facts)))
    except OptionsError as error:  # from `etcray.config`, which merges the options with the stored settings
        return Refuse(reasons.FailedCheck(error))


def _decide_start(facts: Facts) -> Decision:
    running, disks = facts.running, facts.disks
    if running.record is not None and running.launcher_lives:
        return Refuse(reasons.LauncherRuns(facts.options, running.record))
    if running.outside_has_quorum:
        return Refuse(reasons.RunsOutsideRay(running.outside))
    if running.has_supervisor:
        return _beside_supervisor(facts)
    if facts.missing_nodes:
        return Wait(reasons.MissingNodes(facts.missing_nodes))
    if isinstance(disks.choice, identity.Refuse):
        return Refuse(_why_none_is_chosen(facts, disks.choice))
    decision = _without_data(facts) if disks.stored is None else _with_data(facts, disks.stored)
    if isinstance(decision, Refuse):
        return decision
    held = _beside_owner(facts, decision)
    if isinstance(held, Start) and isinstance(held.reason, reasons.OnlyBackups):
        return unless_disks_are_late(facts, held, held.reason.backups)
    return held


def applicable(facts: Facts) -> LaunchOptions:
    """The options without those that an earlier run of the same launcher has already carried out."""
    options, record = facts.options, facts.running.record
    stored = facts.running.spec or facts.disks.stored
    if options.is_restart:
        spent = ["cluster-id", "take-over", *RESTORING]
        if stored is not None:  # these may have been changed while it ran
            spent += ["nodes", "replicas", "auto-restore", *(n for n in OPTIONS if OPTIONS[n].changeable)]
        return dataclasses.replace(without(options, spent), must_exist=True)
    if stored and record and options.has_past and record.restored == restore_key(options, stored):
        return options if options.is_command else without(options, RESTORING)
    return options


def restore_key(options: LaunchOptions, result: ClusterSpec) -> str:
    """Identifies a restore in the run record."""
    source = restore_source(options)
    location, *point = source if isinstance(source, tuple) else (source,)
    return f"{result.cluster_id:x} {urls.shown(str(location))} {point}"


# --- a cluster that runs ----------------------------------------------------------------------


def _beside_supervisor(facts: Facts) -> Decision:
    options, spec = facts.options, facts.running.spec
    if facts.running.is_stopping:
        return Wait(reasons.Stopping(options.name))
    if spec is None:
        return Refuse(reasons.SupervisorSilent(options.name))
    may_take_over = options.take_over or _was_launched_alike(facts)
    if not _is_asked_for(facts, spec) or (options.is_command and not may_take_over):
        return Refuse(reasons.RunsInRay(options))

    wanted = merged(spec, options, facts.directory)
    differing = _differing(spec, wanted, options)
    if not may_take_over:
        if differing:
            return Refuse(reasons.RunsInRay(options, differing))
        start = Start(Action.CONNECT, spec, options, reasons.AlreadyRuns(spec.name))
        return start.noting(reasons.LaunchedElsewhere(spec.name))

    start = Start(Action.TAKE_OVER, spec, options, reasons.AlreadyRuns(spec.name, is_taken_over=True))
    if options.is_command:
        return start.noting(reasons.TakingOver(spec.name, differing))
    if fixed := tuple(name for name in differing if not OPTIONS[name].changeable):
        return Refuse(reasons.RunsInRay(options, fixed))
    changed = map(reasons.SettingLine, announced(spec, wanted))
    return start._replace(spec=wanted).noting(reasons.TakingOver(spec.name, ()), *changed)


def _was_launched_alike(facts: Facts) -> bool:
    """Whether the running cluster was launched from this machine, in the same way as this start."""
    record = facts.running.record
    if record is None or not record.ray_address:
        return False
    return record.is_command == facts.options.is_command and record.data_directory == str(facts.directory)


def _is_asked_for(facts: Facts, running: ClusterSpec) -> bool:
    if facts.options.has_past or facts.options.cluster_id not in (None, f"{running.cluster_id:x}"):
        return False
    return cluster_directory(running) == str(facts.directory)


def _differing(running: ClusterSpec, wanted: ClusterSpec, options: LaunchOptions) -> tuple[str, ...]:
    has = settings_of(running)
    asked = settings_of(wanted) | {"nodes": str(options.nodes or running.nodes)}
    return tuple(name for name in asked if asked[name] != has.get(name))


# --- disks with data --------------------------------------------------------------------------


def _why_none_is_chosen(facts: Facts, choice: identity.Refuse) -> reasons.Refusal:
    options, disks = facts.options, facts.disks
    if choice.reason is Reason.UNANSWERED:
        return reasons.UnreadNodes(options.name, facts.directory, disks.unread)
    if not choice.clusters:
        return reasons.MissingData(options.name, facts.directory, disks.searched, "cluster-id")
    return reasons.NoSingleCluster(options, facts.directory, disks, choice)


def _with_data(facts: Facts, stored: ClusterSpec) -> Start | Refuse:
    check_against_stored(facts.options, stored)
    spec = merged(stored, facts.options, facts.directory)
    notes = list(_notes_on_disks(facts, stored))
    for backups in filter(None, (facts.backups, facts.source)):
        compared = _compare(facts, spec, backups)
        if isinstance(compared, Refuse):
            return compared
        notes += compared
    action = Action.RECOVER if facts.is_recovery else Action.REOPEN
    reason = reasons.HasData(facts.directory)
    return Start(action, spec, facts.options, reason, tuple(notes), announced(stored, spec))


def _notes_on_disks(facts: Facts, stored: ClusterSpec) -> Iterator[reasons.Note]:
    disks = facts.disks
    yield from map(reasons.UnreadNode, disks.unread)
    if isinstance(disks.choice, identity.Open):
        for other in disks.choice.others:
            description = disks.descriptions[other.cluster_id]
            yield reasons.SettingAside(f"{stored.cluster_id:x}", other.cluster_id, description)
    if facts.running.outside:
        yield reasons.MembersOutsideRay(facts.running.outside)


def _compare(facts: Facts, spec: ClusterSpec, backups: Overview) -> list[reasons.Note] | Refuse:
    """Refuse data that is behind its backups, unless the options accept that. If it cannot be checked now,
    the history checks it later, and the cluster refuses writes if it fails."""
    lag = _lag(facts, spec, backups)
    if lag is None:
        return [reasons.NotCompared(backups.problem)] if backups.problem and backups.exists else []
    if facts.is_recovery:
        return _recovering(facts, lag)
    is_certain = lag.own is None or facts.disks.has_majority
    if backups is facts.source:
        note = reasons.LeavingBackups(lag) if is_certain else reasons.NotCompared()
        if dropped := _dropped(facts, spec, lag):
            return [note, reasons.DroppedProtections(backups, dropped, is_certain)]
        return [note]
    return Refuse(reasons.Outdated(lag)) if is_certain else [reasons.NotCompared()]


def _lag(facts: Facts, spec: ClusterSpec, backups: Overview) -> reasons.Lag | None:
    newest, own = backups.newest, facts.disks.recency
    if newest is not None and newest.cluster_id == f"{spec.cluster_id:x}" and own.lacks(newest.recency):
        return reasons.Lag(facts.directory, backups, own)
    if backups.superseded:
        return reasons.Lag(facts.directory, backups, None)
    return None


def _recovering(facts: Facts, lag: reasons.Lag) -> list[reasons.Note] | Refuse:
    newest = lag.backups.newest
    lacks_users = newest is not None and facts.disks.recency.auth_changes < newest.recency.auth_changes
    if lacks_users and not facts.options.accept_data_loss:
        return Refuse(reasons.RevivesAccess(lag))
    return [reasons.RecoveringOutdated(lag)]


def _dropped(facts: Facts, spec: ClusterSpec, lag: reasons.Lag) -> tuple[str, ...]:
    """The protections that the newest backup has, and that a start on older data would lack."""
    newest = lag.backups.newest
    if newest is None:
        return ()
    protected = _inheriting(facts.new, newest) if _has_settings(newest) else redacting(spec, newest.erasures)
    return (*losses(protected, spec).values(), *losses_of_state(newest.recency, lag.own))


# --- disks without data -----------------------------------------------------------------------


def _without_data(facts: Facts) -> Start | Refuse:
    options = facts.options
    if facts.source is not None and facts.source.problem:
        return Refuse(reasons.UnreadableSource(facts.source))
    if options.has_past:
        return _restoring(facts, facts.source, reasons.NamedSource(facts.directory, facts.source))
    if not options.auto_restore or (backups := facts.backups) is None:
        return _creating(facts)
    if backups.problem:
        return Refuse(reasons.UnreadableBackups(options.name, backups))
    if backups.newest is not None and backups.newest.cluster != options.name:
        return Refuse(reasons.BackupsOfOther(options.name, backups.newest.cluster, backups))
    if backups.has_manifests:
        return _restoring(facts, backups, reasons.OnlyBackups(backups))
    return _creating(facts, empty_location=backups.name)


def _creating(facts: Facts, empty_location: str = "") -> Start | Refuse:
    options, directory, disks = facts.options, facts.directory, facts.disks
    if options.must_exist:
        return Refuse(
            reasons.MissingData(options.name, directory, disks.searched, "must-exist", empty_location)
        )
    backups = facts.backups
    if (
        backups
        and backups.has_manifests
        and (backups.newest is None or backups.newest.cluster == options.name)
    ):
        return Refuse(reasons.BackupsWithoutData(options.name, directory, disks.searched, backups))
    if (mistake := _mistaken_neighbour(facts)) is not None:
        return Refuse(mistake)
    start = Start(Action.CREATE, merged(facts.new, options, directory), options, reasons.NoData())
    return start.noting(reasons.NewCluster(directory, disks.neighbours))


def _mistaken_neighbour(facts: Facts) -> reasons.Refusal | None:
    """In etcd, `--name` does not select the data, so a changed name must not serve an empty store to existing
    clients. Programs choose their names deliberately, and are refused only a directory at the wrong level."""
    options, data = facts.options, facts.directory.parent
    port = parse_listen(options.listen, 1)[1]
    has_own_name = options.name != UNSET.name and not facts.is_name_from_etcd
    for other in facts.disks.neighbours:
        if data.is_relative_to(other.directory):
            return reasons.InsideCluster(data, other)
        has_own_port = not port or (other.ports is not None and port not in other.ports)
        if options.is_command and not other.is_running and not (has_own_name and has_own_port):
            return reasons.BesideCluster(options.name, other)
    return None


def _restoring(facts: Facts, source: Overview | None, reason: reasons.Basis) -> Start:
    newest = None if source is None else source.newest
    new = facts.new if newest is None else _inheriting(facts.new, newest)
    spec = merged(new, facts.options, facts.directory)
    start = Start(Action.RESTORE, spec, facts.options, reason)
    start = start.noting(*map(reasons.SettingLine, weakened(new, spec).values()))
    if newest is not None and not _has_settings(newest):
        return start.noting(reasons.SettingsNotRecorded())
    if new.client_tls is not None and spec.client_tls is not None:
        return start.noting(reasons.InheritsTls())
    return start


def _inheriting(new: ClusterSpec, backup: Backup) -> ClusterSpec:
    """A new cluster with those settings of the backup that protect the data."""
    old = shown_in(BLANK_SPEC, backup.settings).settings if backup.settings else Settings()
    history = HistorySpec(directory="", audit_bytes=old.history.audit_bytes)
    inherited = Settings(client_tls=old.client_tls, client_auth=old.client_auth, history=history)
    return redacting(new.with_settings(inherited), backup.erasures)


def _has_settings(backup: Backup) -> bool:
    return bool(backup.settings) and is_complete(backup.settings)


# --- the owner of the backup location ---------------------------------------------------------


def _beside_owner(facts: Facts, start: Start) -> Decision:
    """Hold back a start that would supersede the cluster that writes to its backup location."""
    backups = facts.backups
    if backups is None:
        return start
    if backups.problem and backups.exists and facts.disks.stored is None:
        start = start.noting(reasons.BackupsMayFail(backups))
    if backups.newest is None:
        return start
    if backups.newest.cluster_id == f"{start.spec.cluster_id:x}":
        return _unless_copied(facts, start, backups)
    if _succeeds(facts, start, backups.newest):
        return _unless_owner_runs(facts, start.noting(reasons.SucceedsOwner(backups)), backups)
    name, options = start.spec.name, facts.options
    keeps_data = start.action is not Action.RESTORE and not facts.is_reconfiguration
    if options.auto_restore and keeps_data and backups.newest.cluster == name:
        start = start.noting(reasons.NothingRestored(name, facts.directory, options.address, backups))
    return start.noting(reasons.BackupsWillFail(name, backups))


def _succeeds(facts: Facts, start: Start, newest: Backup) -> bool:
    """Whether the cluster would take the location over from the one that made this backup."""
    if start.action is not Action.RESTORE:
        return newest.precedes(start.spec.name, start.spec.ancestors)
    if newest.cluster != start.spec.name:
        return False
    if facts.options.auto_restore:
        return True
    source = None if facts.source is None else facts.source.newest
    return source is not None and bool(source.lineage.shared_with(newest.lineage))


def _unless_copied(facts: Facts, start: Start, backups: Overview) -> Decision:
    """The backups have this cluster's ID, but so has every copy of its disks."""
    decision: Decision = start
    beat, original = backups.heartbeat, facts.disks.original
    is_from_other_disks = beat is not None and beat.time_ms > facts.disks.heartbeat_ms
    may_be_other = backups.unreadable_heartbeat is not None or facts.has_seen_life
    if (is_from_other_disks or may_be_other) and not facts.running.outside:
        decision = _unless_owner_runs(facts, start, backups)
    if isinstance(decision, Start) and original is not None and not facts.options.take_over:
        return Refuse(reasons.CopiedData(facts.directory, original, backups, facts.is_reconfiguration))
    return decision


def _unless_owner_runs(facts: Facts, start: Start, backups: Overview) -> Decision:
    is_recent = facts.has_seen_life or backups.is_recent(facts.now_ms)
    if backups.has_stopped or not is_recent:
        return start
    if facts.options.take_over:
        return start.noting(reasons.OverridesOwner(backups))
    if facts.has_seen_life:
        return Refuse(reasons.OwnerRuns(backups, facts.is_recovery, facts.is_reconfiguration))
    if facts.watched_seconds < SILENT_SECONDS:
        return Wait(reasons.OwnerMayRun(backups, SILENT_SECONDS))
    return start
