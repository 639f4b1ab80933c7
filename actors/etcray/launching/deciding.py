# etcray: pure
"""Decides what a start does. actors/docs/starting.md has the same rules as a table.

- No start weakens TLS, authentication, the audit log, a redaction or an erasure, unless its options ask for
  that, and then it says so.
- No start stops or supersedes a cluster that shows signs of life, unless an option asks for that.
- No refusal advises deleting the newest data, and following its advice works.
- A program that launches a cluster can be killed at any moment and run again.
"""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from etcray.config.gateways import parse_listen
from etcray.config.history_options import redacting
from etcray.config.option_table import BLANK_SPEC, OPTIONS, RESTORING, UNSET, LaunchOptions, without
from etcray.config.options import check_against_stored, merged, restore_source
from etcray.config.settings import announced, settings_of
from etcray.config.weakening import weakened
from etcray.errors import ClusterRunningError, NotReadyError, OptionsError
from etcray.launching.facts import Action, Decision, Facts, Refuse, Start, Wait
from etcray.protocol.logged_settings import is_complete, shown_in
from etcray.protocol.spec import ClusterSpec, HistorySpec, Settings, cluster_directory
from etcray.runtime import identity
from etcray.runtime.identity import Reason
from etcray.support.quantities import show_time
from etcray_storage import urls
from etcray_storage.errors import DataDirectoryError

if TYPE_CHECKING:
    from etcray_storage.backup.overview import Overview

SILENT_SECONDS: Final = 15.0
"""A cluster counts as dead once it was seen to miss three heartbeats."""
CLOCK_SKEW_MS: Final = 600_000
"""A heartbeat that is older than this by the starting machine's clock is not watched."""

RESTART_RAY: Final = (
    "Ray on those machines (`ray stop`, then `ray start --address`), and run `etcray up` again. The members "
    "keep their data"
)
_DRILL: Final = (
    "To try a restore beside it, add `--drill :PORT` to `etcray up`. For a copy that keeps its data, "
    'see "Restore drills" in the manual'
)


def decide(facts: Facts) -> Decision:
    try:
        if facts.is_reconfiguration:
            return _beside_owner(facts, Start(Action.CONNECT, facts.new, facts.options, "it runs"))
        facts = facts._replace(options=applicable(facts))
        if (decision := _beside_running(facts)) is not None:
            return decision
        if facts.missing_nodes:
            return Wait(f"waiting for {facts.missing_nodes} more of the Ray nodes of --wait-for-nodes")
        _check_identity(facts)
        stored = facts.disks.stored
        return _beside_owner(facts, _without_data(facts) if stored is None else _with_data(facts, stored))
    except (ClusterRunningError, NotReadyError, OptionsError, DataDirectoryError) as error:
        return Refuse(error)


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


def _beside_running(facts: Facts) -> Start | Wait | None:
    options, running, record = facts.options, facts.running, facts.running.record
    runs = f"a cluster named {options.name!r} is already running"
    advice = f"Use another --name, or `etcray down --name {options.name}` first"
    if options.auto_restore:  # probably production's file, so the harmless advice comes first
        advice = f"{_DRILL}. Otherwise use another --name, or stop it first"
    if record is not None and running.launcher_lives:
        where = f"launched by process {record.process_id}, with its data in {record.data_directory}"
        raise ClusterRunningError(f"{runs}, {where}. {advice}")
    if running.outside_has_quorum:
        raise ClusterRunningError(f"{running.outside}. Restart {RESTART_RAY}")
    if not running.has_supervisor:
        return None
    if running.is_stopping:
        return Wait(f"waiting until {options.name!r} has stopped")
    if (spec := running.spec) is None:
        raise NotReadyError(f"{runs} in this Ray, but its supervisor does not answer yet: try again")
    is_owner = options.take_over or (
        record is not None
        and (record.is_command, record.data_directory) == (options.is_command, str(facts.directory))
        and bool(record.ray_address)
    )
    is_selected = options.cluster_id in (None, f"{spec.cluster_id:x}") and not options.has_past
    is_same = is_selected and cluster_directory(spec) == str(facts.directory)
    if not is_same or (options.is_command and not is_owner):
        raise ClusterRunningError(f"{runs} in this Ray. {advice}")
    has, wanted = settings_of(spec), merged(spec, options, facts.directory)
    asked = settings_of(wanted) | {"nodes": str(options.nodes or spec.nodes)}
    applies = is_owner and not options.is_command
    differing = [name for name in asked if asked[name] != has.get(name)]
    unmet = ", ".join(f"--{name}" for name in differing if not (applies and OPTIONS[name].changeable))
    if unmet and not options.is_command:
        raise ClusterRunningError(f"{runs} in this Ray, with other values of {unmet}. {advice}")
    if not is_owner:
        note = f"warning: {runs}, and was launched elsewhere: using it. Only stop() stops it"
        return Start(Action.CONNECT, spec, options, runs, (note,))
    note = f"warning: taking over {spec.name!r}, which still runs" + f"; it keeps its {unmet}" * bool(unmet)
    spec, changed = (wanted, announced(spec, wanted)) if applies else (spec, ())
    return Start(Action.TAKE_OVER, spec, options, f"{runs} without its launcher", (note, *changed))


def _check_identity(facts: Facts) -> None:
    options, directory, disks, refusal = facts.options, facts.directory, facts.disks, facts.disks.choice
    if not isinstance(refusal, identity.Refuse):
        return
    name, searched = options.name, f"{directory} on {disks.searched}"
    if refusal.reason is Reason.UNANSWERED:
        raise DataDirectoryError(
            f"refusing to create cluster {name!r}, as {directory} cannot be read on "
            f"{'; '.join(disks.unread)}. Repair or stop that Ray node, and try again"
        )
    if not refusal.clusters:
        raise _missing(facts, "--cluster-id")
    headline = {
        Reason.SEVERAL: f"different clusters named {name!r} have data in {directory}",
        Reason.NOT_SELECTED: f"cluster {options.cluster_id} is not in {searched}. Found instead",
        Reason.UNUSABLE: f"refusing to create cluster {name!r} beside earlier data in {directory}",
    }[refusal.reason]
    up = f"etcray up {_where(name, directory.parent)}" + f" --address {options.address}" * bool(
        options.address
    )
    lines = [f"{headline}:"]
    for one in refusal.clusters:
        how = f"`{up} --cluster-id {one.cluster_id}`" if one.record else "start a node with its cluster.json"
        lines += [f"  {disks.descriptions[one.cluster_id]}", f"    to start it: {how}"]
    lines += ["Starting one sets the others aside; it deletes nothing. For a new one, use another --data-dir"]
    raise OptionsError("\n".join(lines))


def _missing(facts: Facts, flag: str) -> OptionsError:
    no_backup = f", {facts.backups.name} has no backup" if facts.backups and flag == "--must-exist" else ""
    return OptionsError(
        f"cluster {facts.options.name!r} is not in {facts.directory} on {facts.disks.searched}"
        f"{no_backup * facts.options.auto_restore}, and {flag} forbids creating it. Wait until the nodes "
        "with its data have joined Ray (--wait-for-nodes), or check --data-dir"
    )


def _where(name: str, data_directory: object) -> str:
    return f"--name {name} --data-dir {shlex.quote(str(data_directory))}"


def _with_data(facts: Facts, stored: ClusterSpec) -> Start:
    options, disks = facts.options, facts.disks
    check_against_stored(options, stored)
    spec = merged(stored, options, facts.directory)
    notes = [f"warning: a newer state of this cluster would not be used on {one}" for one in disks.unread]
    notes += [
        f"warning: using cluster {stored.cluster_id:x}, and setting aside another cluster of this name: "
        f"{disks.descriptions[other.cluster_id]}. --cluster-id {other.cluster_id} selects that one instead"
        for other in (disks.choice.others if isinstance(disks.choice, identity.Open) else ())
    ]
    if outside := facts.running.outside:
        notes += [f"warning: {outside}. Restart Ray on those machines, so that their members can rejoin"]
    for backups in filter(None, (facts.backups, facts.source)):
        notes += _compare(facts, stored, backups)
    action = Action.RECOVER if facts.is_recovery else Action.REOPEN
    return Start(
        action, spec, options, f"using the data in {facts.directory}", tuple(notes), announced(stored, spec)
    )


def _compare(facts: Facts, stored: ClusterSpec, backups: Overview) -> Iterator[str]:
    """Refuse data that is behind its backups, unless the options accept that. If it cannot be checked now,
    the history checks it later, and the cluster refuses writes if it fails."""
    newest, own, why = backups.newest, facts.disks.recency, backups.superseded
    unchecked = "warning: cannot check that the backups are not ahead of this data"
    if backups.problem and backups.exists:
        yield f"{unchecked}: {backups.problem}"
    if newest and newest.cluster_id == f"{stored.cluster_id:x}" and (lacks := own.lacks(newest.recency)):
        if not (facts.disks.has_majority or facts.is_recovery):
            yield f"{unchecked}: too few members were read"
            return
        why = (
            f"it lacks {lacks}. The backups in {backups.name} are newer, and reach revision "
            f"{newest.revision:,} ({show_time(newest.time_ms)})"
        )
    if not why:
        return
    outdated = f"the data in {facts.directory} is out of date: {why}"
    restore = "To continue from the backups, start with --auto-restore and another --data-dir"
    if facts.is_recovery:
        if newest and own.auth_changes < newest.recency.auth_changes and not facts.options.accept_data_loss:
            raise OptionsError(
                f"{outdated}. {restore}. A recovery could bring back access that was revoked: to recover "
                "all the same, add --accept-data-loss"
            )
        yield f"warning: {outdated}. {restore}"
    elif backups is facts.source:
        yield f"warning: {outdated}. The cluster goes on without what only those backups have"
    else:
        raise OptionsError(
            f"{outdated}. {restore}, unless their cluster still runs. To continue from this data, start with "
            "another --backup-dir; later revisions are then issued a second time. Neither deletes anything"
        )


def _without_data(facts: Facts) -> Start:
    options, backups = facts.options, facts.backups
    if facts.source is not None and facts.source.problem:
        raise DataDirectoryError(f"--from-backup: {facts.source.problem}")
    if options.has_past:
        reason = "the options name what to restore"
        if facts.source is not None and (newest := facts.source.newest) is not None:
            reached = f"revision {newest.revision:,} ({show_time(newest.time_ms)})"
            reason = f"the backups in {facts.source.name} reach {reached}; the copy goes to {facts.directory}"
        return _restoring(facts, facts.source, reason)
    if options.auto_restore and backups is not None:
        if backups.problem:
            raise DataDirectoryError(
                f"no node has the data of {options.name!r}, and --auto-restore cannot tell whether it has "
                f"backups: {backups.problem}{'' if backups.exists else ', or create it for a first start'}"
            )
        if backups.newest is not None and (other := backups.newest.cluster) != options.name:
            raise OptionsError(
                f"{backups.name} has the backups of {other!r}, not of {options.name!r}, and each cluster "
                f"needs its own: use another --backup-dir. {_DRILL}"
            )
        if backups.has_manifests:
            return _restoring(facts, backups, f"no node has data, and {backups.name} has backups")
    if options.must_exist:
        raise _missing(facts, "--must-exist")
    _check_neighbours(facts)
    beside = ", ".join(sorted({one.name for one in facts.disks.neighbours}))
    note = f"new empty cluster in {facts.directory}" + f", beside the data of {beside}" * bool(beside)
    spec = merged(facts.new, options, facts.directory)
    return Start(Action.CREATE, spec, options, "no node has data", (note,))


def _restoring(facts: Facts, source: Overview | None, reason: str) -> Start:
    """The new cluster inherits the settings that protect the data from the newest backup."""
    new, newest = facts.new, source.newest if source else None
    if newest is not None:
        old = shown_in(BLANK_SPEC, newest.settings).settings if newest.settings else Settings()
        history = HistorySpec(directory="", audit_bytes=old.history.audit_bytes)
        inherited = Settings(client_tls=old.client_tls, client_auth=old.client_auth, history=history)
        new = redacting(new.with_settings(inherited), newest.erasures)
    spec = merged(new, facts.options, facts.directory)
    notes = list(weakened(new, spec).values())
    if newest is not None and not (newest.settings and is_complete(newest.settings)):
        notes += ["this backup does not record TLS or audit settings: only those in the options apply"]
    elif new.client_tls is not None and spec.client_tls is not None:
        notes += ["clients connect with TLS, as in the original cluster"]
    return Start(Action.RESTORE, spec, facts.options, reason, tuple(notes))


def _check_neighbours(facts: Facts) -> None:
    """In etcd, `--name` does not select the data, so a changed name must not serve an empty store to existing
    clients. Programs choose their names deliberately, and are refused only a directory at the wrong level."""
    options, data = facts.options, facts.directory.parent
    port = parse_listen(options.listen, 1)[1]
    has_own_name = options.name != UNSET.name and not facts.is_name_from_etcd
    for other in facts.disks.neighbours:
        serve = f"To serve that data, use {_where(other.name, other.directory.parent)}"
        if data.is_relative_to(other.directory):
            raise OptionsError(
                f"{data} belongs to cluster {other.name!r}; a data directory is the parent of a cluster's "
                f"directory. {serve}"
            )
        has_own_port = not port or (other.ports is not None and port not in other.ports)
        if options.is_command and not other.is_running and not (has_own_name and has_own_port):
            raise OptionsError(
                f"refusing to start an empty cluster {options.name!r} beside the data of cluster "
                f"{other.name!r} in {other.directory}. {serve}. For a new cluster, choose another "
                "--data-dir, or both its own --name and its own --listen port"
            )


def _beside_owner(facts: Facts, start: Start) -> Start | Wait:
    """Hold back a start that would supersede the cluster that writes to its backup location."""
    backups, spec, notes = facts.backups, start.spec, list(start.notes)
    if backups is not None and backups.problem and backups.exists and facts.disks.stored is None:
        notes += [f"warning: scheduled backups may fail: {backups.problem}"]
    if backups is None or (newest := backups.newest) is None:
        return start._replace(notes=tuple(notes))
    beat, source = backups.heartbeat, facts.source and facts.source.newest
    owner = f"cluster {newest.cluster} ({newest.cluster_id})" + (f" on {beat.host}" if beat else "")
    if start.action is Action.RESTORE:
        is_related = facts.options.auto_restore or (source and source.lineage.shared_with(newest.lineage))
        succeeds = bool(is_related) and newest.cluster == spec.name
    else:
        succeeds = newest.precedes(spec.name, spec.ancestors)
    if newest.cluster_id == f"{spec.cluster_id:x}":
        if beat is None or beat.time_ms <= facts.disks.heartbeat_ms or facts.running.outside:
            return start  # otherwise these disks may be a copy of a running cluster's
    elif succeeds:
        notes += [f"this cluster takes over the backups in {backups.name} from {owner}"]
    else:
        note = (
            f"warning: scheduled backups will fail: {backups.name} has those of {owner}. Use another "
            "--backup-dir, or run `etcray backup --take-over` if this cluster replaces that one"
        )
        return start._replace(notes=(*notes, note))
    if not backups.has_stopped and (facts.has_seen_life or facts.now_ms < backups.written_ms + CLOCK_SKEW_MS):
        if facts.options.take_over:
            notes += [f"warning: if {owner} still runs, it will refuse writes, because of --take-over"]
        elif facts.has_seen_life and facts.is_reconfiguration:
            raise ClusterRunningError(
                f"nothing was changed: {owner} still runs and writes to {backups.name}, and would refuse "
                "writes. Give this cluster another backup-dir. If it replaces that one, stop that one first"
            )
        elif facts.has_seen_life:
            ways = f", or add --take-over. For a second cluster, use another --backup-dir. {_DRILL}"
            raise ClusterRunningError(
                f"{owner} still runs and writes to {backups.name}, and this start would make it refuse "
                f"writes. To replace it, stop it first{'' if facts.is_recovery else ways}"
            )
        elif facts.watched_seconds < SILENT_SECONDS:
            return Wait(f"watching {backups.name} for {SILENT_SECONDS:.0f} s, to see if {owner} still runs")
    return start._replace(notes=tuple(notes))
