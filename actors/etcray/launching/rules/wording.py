"""The sentences for `reasons`. Advice can be followed literally, and deletes no data. It stops a
serving cluster only as the last choice, for someone who wants to replace that cluster."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final, assert_never

from etcray.config.option_table import LaunchOptions
from etcray.errors import ClusterRunningError, NotReadyError, OptionsError, PortInUseError
from etcray.launching import reasons
from etcray.launching.decisions import Start
from etcray.launching.facts import Neighbour
from etcray.runtime.identity import Reason
from etcray.support.quantities import show_time
from etcray.support.shell import shell_word
from etcray_storage.errors import DataDirectoryError

if TYPE_CHECKING:
    from etcray_storage.backup.overview import Overview

_LEAVE_QUORUM: Final = (
    "Nothing was started: leave it running, and keep using it. Check --address, and bring back the head with "
    "its state. If that state is lost, moving to this Ray takes a short outage, at a time of your choice: "
    'see "After a restart of the head" in failures.md'
)
_DRILL: Final = (
    "To try a restore beside it, add `--drill :PORT` to `etcray up`. For a copy that keeps its data, "
    'see "Restore drills" in the manual'
)
_COPY_BESIDE: Final = (
    "To run a copy of its data directory beside it, keep the name, add --backup-dir off and another --listen "
    "port, and set ETCRAY_RUN_DIR to a new directory in every command for the copy"
)
_COPY_IN_OTHER_RAY: Final = (
    'A copy of its data directory needs another Ray: see "Copies of a data directory" in the manual'
)
_RESTORE: Final = (
    "To continue from the backups, give them as --backup-dir, with --auto-restore and another --data-dir"
)


# --- refusals ---------------------------------------------------------------------------------


def error_for(reason: reasons.Refusal) -> Exception:
    if isinstance(reason, reasons.FailedCheck):
        return reason.error
    if isinstance(reason, reasons.InUse):
        return _in_use(reason)
    if isinstance(reason, reasons.WrongDisks):
        return _wrong_disks(reason)
    return _wrong_backups(reason)


def _in_use(reason: reasons.InUse) -> Exception:
    match reason:
        case reasons.LauncherRuns(options, record):
            where = f"launched by process {record.process_id}, with its data in {record.data_directory}"
            advice = _advice_if_running(options, is_in_ray=False)
            return ClusterRunningError(f"{_runs(options.name)}, {where}. {advice}")
        case reasons.RunsOutsideRay(survivors):
            return ClusterRunningError(f"{survivors}. {_LEAVE_QUORUM}")
        case reasons.SupervisorSilent(name):
            return NotReadyError(
                f"{_runs(name)} in this Ray, but its supervisor does not answer yet: try again"
            )
        case reasons.RunsInRay(options, unmet):
            values = f", with other values of {_flags(unmet)}" if unmet else ""
            return ClusterRunningError(
                f"{_runs(options.name)} in this Ray{values}. {_advice_if_running(options, is_in_ray=True)}"
            )
        case reasons.OwnerRuns():
            return ClusterRunningError(_owner_runs(reason))
        case reasons.DrillPortInUse(address):
            return PortInUseError(f"another process listens on {address}. Give --drill a free port")
    assert_never(reason)


def _advice_if_running(options: LaunchOptions, *, is_in_ray: bool) -> str:
    """The running cluster may be production, so each piece says what it is for, and stopping comes last."""
    pieces = [_DRILL] if options.auto_restore else []
    if options.has_past:
        pieces.append("To restore beside it, use another --name")
    else:
        pieces.append("For a new, empty cluster, use another --name")
        pieces.append(_COPY_IN_OTHER_RAY if is_in_ray else _COPY_BESIDE)
    pieces.append(f"Only to replace the running cluster, stop it first: `etcray down --name {options.name}`")
    return ". ".join(pieces)


def _owner_runs(reason: reasons.OwnerRuns) -> str:
    runs = f"{reason.backups.owner} still runs and writes to {reason.backups.name}"
    if reason.is_reconfiguration:
        return (
            f"nothing was changed: {runs}, and would refuse writes. Give this cluster another backup-dir. "
            "If it replaces that one, stop that one first"
        )
    text = f"{runs}, and this start would make it refuse writes. To replace it, stop it first"
    if reason.is_recovery:
        return text
    return (
        f"{text}, or add --take-over, after which it refuses writes. For a second cluster, use another "
        f"--backup-dir. {_DRILL}"
    )


def _wrong_disks(reason: reasons.WrongDisks) -> Exception:
    match reason:
        case reasons.UnreadNodes(name, directory, unread):
            return DataDirectoryError(
                f"refusing to create cluster {name!r}, as {directory} cannot be read on "
                f"{'; '.join(unread)}. Whether it has this cluster's data is unknown: repair that Ray node, "
                "or stop it if it never had that data, and try again"
            )
        case reasons.NoSingleCluster():
            return OptionsError(_list_of_clusters(reason))
        case reasons.MissingData(name, directory, searched, option, empty_location):
            no_backup = f", {empty_location} has no backup" if empty_location else ""
            return OptionsError(
                f"cluster {name!r} is not in {directory} on {searched}{no_backup}, and --{option} forbids "
                "creating it. Wait until the nodes with its data have joined Ray (--wait-for-nodes), or "
                "check --data-dir"
            )
        case reasons.InsideCluster(data, other):
            return OptionsError(
                f"{data} belongs to cluster {other.name!r}; a data directory is the parent of a cluster's "
                f"directory. {_how_to_serve(other)}"
            )
        case reasons.BesideCluster(name, other):
            return OptionsError(
                f"refusing to start an empty cluster {name!r} beside the data of cluster {other.name!r} in "
                f"{other.directory}. {_how_to_serve(other)}. For a new cluster, choose another --data-dir, "
                "or both its own --name and its own --listen port"
            )
    assert_never(reason)


def _list_of_clusters(reason: reasons.NoSingleCluster) -> str:
    options, directory, disks = reason.options, reason.directory, reason.disks
    searched = f"{directory} on {disks.searched}"
    headline = {
        Reason.SEVERAL: f"different clusters named {options.name!r} have data in {directory}",
        Reason.NOT_SELECTED: f"cluster {options.cluster_id} is not in {searched}. Found instead",
        Reason.UNUSABLE: f"refusing to create cluster {options.name!r} beside earlier data in {directory}",
    }[reason.choice.reason]
    up = f"etcray up {_selecting(options.name, directory)}"
    if options.address:
        up += f" --address {shell_word(options.address)}"
    lines = [f"{headline}:"]
    for one in reason.choice.clusters:
        how = f"`{up} --cluster-id {one.cluster_id}`" if one.record else "start a node with its cluster.json"
        lines += [f"  {disks.descriptions[one.cluster_id]}", f"    to start it: {how}"]
    lines += ["Starting one sets the others aside; it deletes nothing. For a new one, use another --data-dir"]
    return "\n".join(lines)


def _wrong_backups(reason: reasons.WrongBackups) -> Exception:
    match reason:
        case reasons.Outdated(lag):
            return OptionsError(
                f"{_outdated(lag)}. The backups were last written by {lag.backups.owner}. There are two "
                "possibilities, and neither choice deletes anything:\n"
                f"  The backups are right, and these disks are old. {_RESTORE}, unless their cluster still "
                "runs.\n"
                "  This data is right, and a trial on a copy wrote to the backups. To continue from this "
                "data, start with another --backup-dir; later revisions are then issued a second time"
            )
        case reasons.RevivesAccess(lag):
            return OptionsError(
                f"{_outdated_survivor(lag)}. A recovery could bring back access that was revoked: to recover "
                "all the same, add --accept-data-loss"
            )
        case reasons.CopiedData():
            return OptionsError(_copied(reason))
        case reasons.DisksNotSearched(nodes, backups, is_joined):
            advice = "Start Ray there" if is_joined else "Join their Ray with --address"
            return NotReadyError(
                f"refusing to restore {_end_of(backups) if backups.newest else 'a backup'}: the disks of "
                f"{', '.join(nodes)} were not searched, and may have newer data. {advice}. If those disks "
                "are lost, add --accept-data-loss"
            )
        case reasons.UnreadableSource(source):
            return DataDirectoryError(f"--from-backup: {source.problem}")
        case reasons.UnreadableBackups(name, backups):
            otherwise = "" if backups.exists else ", or create it for a first start"
            return DataDirectoryError(
                f"no node has the data of {name!r}, and --auto-restore cannot tell whether it has backups: "
                f"{backups.problem}{otherwise}"
            )
        case reasons.BackupsWithoutData(name, directory, searched, backups):
            whose = "damaged backups" if backups.newest is None else f"its backups, up to {_end_of(backups)}"
            return OptionsError(
                f"refusing to create an empty cluster {name!r}: its data is not in {directory} on "
                f"{searched}, but {backups.name} has {whose}. Wait until the nodes with its data have joined "
                "Ray (--wait-for-nodes), or check --data-dir. If the data is lost, add --auto-restore. For a "
                "new, empty cluster, use another --backup-dir"
            )
        case reasons.BackupsOfOther(name, other, backups):
            return OptionsError(
                f"{backups.name} has the backups of {other!r}, not of {name!r}, and each cluster needs its "
                f"own: use another --backup-dir. {_DRILL}"
            )
    assert_never(reason)


def _copied(reason: reasons.CopiedData) -> str:
    fact = (
        f"{reason.directory} is a copy of {reason.original}, and would write to that cluster's backups in "
        f"{reason.backups.name}"
    )
    if reason.is_reconfiguration:
        return (
            f"nothing was changed: {fact}. If the copy is for a trial, give it another backup-dir. If it "
            "replaces the original, stop the copy, and start it with this --backup-dir and --take-over. "
            "The original then loses those backups, and refuses writes if it runs"
        )
    return (
        f"{fact}. If the copy is for a trial, start it with another --backup-dir. If it replaces the "
        "original, add --take-over once, and do not start the original again: it loses those backups, and "
        "refuses writes if it runs"
    )


# --- waits and starts -------------------------------------------------------------------------


def of_delay(reason: reasons.Delay) -> str:
    match reason:
        case reasons.Stopping(name):
            return f"waiting until {name!r} has stopped"
        case reasons.MissingNodes(count):
            return f"waiting for {count} more of the Ray nodes for members"
        case reasons.LateDisks(nodes, seconds_left):
            return (
                f"waiting up to {seconds_left:.0f} s for nodes whose disks may be newer than the backup: "
                f"{', '.join(nodes)}. If those disks are lost, --accept-data-loss restores at once"
            )
        case reasons.OwnerMayRun(backups, seconds):
            return f"watching {backups.name} for {seconds:.0f} s, to see if {backups.owner} still runs"
    assert_never(reason)


def of_basis(reason: reasons.Basis) -> str:
    match reason:
        case reasons.AlreadyRuns(name, is_taken_over):
            return f"{_runs(name)} without its launcher" if is_taken_over else _runs(name)
        case reasons.HasData(directory):
            return f"using the data in {directory}"
        case reasons.NamedSource(directory, source):
            if source is None or source.newest is None:
                return "the options name what to restore"
            return f"the backups in {source.name} reach {_end_of(source)}; the copy goes to {directory}"
        case reasons.OnlyBackups(backups):
            return f"no node has data, and {backups.name} has backups"
        case reasons.NoData():
            return "no node has data"
    assert_never(reason)


def notes_of(start: Start) -> tuple[str, ...]:
    return tuple(
        _cluster_note(note) if isinstance(note, reasons.ClusterNote) else _backup_note(note)
        for note in start.notes
    )


def _cluster_note(note: reasons.ClusterNote) -> str:
    match note:
        case reasons.LaunchedElsewhere(name):
            return f"warning: {_runs(name)}, and was launched elsewhere: using it. Only stop() stops it"
        case reasons.TakingOver(name, unmet):
            kept = f"; it keeps its {_flags(unmet)}" if unmet else ""
            return f"warning: taking over {name!r}, which still runs{kept}"
        case reasons.UnreadNode(node):
            return f"warning: a newer state of this cluster would not be used on {node}"
        case reasons.SettingAside(used_id, other_id, description):
            return (
                f"warning: using cluster {used_id}, and setting aside another cluster of this name: "
                f"{description}. --cluster-id {other_id} selects that one instead"
            )
        case reasons.MembersOutsideRay(survivors):
            return (
                f"warning: {survivors}. If `etcray status` on those machines still finds no quorum, restart "
                "Ray there (`ray stop`, then `ray start --address`), so that their members can rejoin"
            )
        case reasons.NewCluster(directory, neighbours):
            names = ", ".join(sorted({one.name for one in neighbours}))
            beside = f", beside the data of {names}" if names else ""
            return f"new empty cluster in {directory}{beside}"
        case reasons.SettingLine(text):
            return text
    assert_never(note)


def _backup_note(note: reasons.BackupNote) -> str:
    match note:
        case reasons.NotCompared(problem):
            why = problem or "too few members were read"
            return f"warning: cannot check that the backups are not ahead of this data: {why}"
        case reasons.RestoringWithoutNodes(nodes):
            return f"warning: restoring without the disks of {', '.join(nodes)}, which may have newer data"
        case reasons.RecoveringOutdated(lag):
            return f"warning: {_outdated_survivor(lag)}"
        case reasons.LeavingBackups(lag):
            return f"warning: {_outdated(lag)}. The cluster goes on without what only those backups have"
        case reasons.DroppedProtections(backups, losses, is_certain):
            lacks = "lacks" if is_certain else "may lack"
            return (
                f"warning: this cluster {lacks} protections that the backups in {backups.name} have: "
                f"{'; '.join(losses)}. Set up again those that you need"
            )
        case reasons.SettingsNotRecorded():
            return "this backup does not record TLS or audit settings: only those in the options apply"
        case reasons.InheritsTls():
            return "clients connect with TLS, as in the original cluster"
        case reasons.BackupsMayFail(backups):
            return f"warning: scheduled backups may fail: {backups.problem}"
        case reasons.NothingRestored(name, directory, address, backups):
            in_ray = f" --address {shell_word(address)}" if address else ""
            return (
                f"warning: nothing was restored, because {directory} has data, although of another cluster "
                f"than the backups in {backups.name}. To restore them, stop this cluster, and start again "
                "with another --data-dir, or first delete its data with "
                f"`etcray delete {_selecting(name, directory)}{in_ray}`"
            )
        case reasons.BackupsWillFail(name, backups):
            return (
                f"warning: scheduled backups will fail: {backups.name} has those of {backups.owner}. Use "
                "another --backup-dir. If this cluster replaces that one, stop that one, and run "
                f"`etcray backup --take-over --name {name}`. That one refuses writes if it returns"
            )
        case reasons.SucceedsOwner(backups):
            return f"this cluster takes over the backups in {backups.name} from {backups.owner}"
        case reasons.OverridesOwner(backups):
            return f"warning: if {backups.owner} still runs, it will refuse writes, because of --take-over"
    assert_never(note)


# --- parts of sentences -----------------------------------------------------------------------


def _runs(name: str) -> str:
    return f"a cluster named {name!r} is already running"


def _flags(names: tuple[str, ...]) -> str:
    return ", ".join(f"--{name}" for name in names)


def _selecting(name: str, directory: Path) -> str:
    return f"--name {name} --data-dir {shell_word(str(directory.parent))}"


def _how_to_serve(other: Neighbour) -> str:
    return f"To serve that data, use {_selecting(other.name, other.directory)}"


def _end_of(backups: Overview) -> str:
    assert backups.newest is not None, f"{backups.name} has no backup"
    return f"revision {backups.newest.revision:,} ({show_time(backups.newest.time_ms)})"


def _outdated(lag: reasons.Lag) -> str:
    backups, outdated = lag.backups, f"the data in {lag.directory} is out of date"
    if lag.own is None or backups.newest is None:
        return f"{outdated}: {backups.superseded}"
    return (
        f"{outdated}: it lacks {lag.own.lacks(backups.newest.recency)}. The backups in {backups.name} are "
        f"newer, and reach {_end_of(backups)}"
    )


def _outdated_survivor(lag: reasons.Lag) -> str:
    return f"{_outdated(lag)}. {_RESTORE}, unless a trial on a copy wrote them"
