"""Why a start is refused, waits or goes ahead, as plain data. `wording` has the sentence for each."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

from etcray.config.option_table import LaunchOptions
from etcray.launching.facts import Disks, Neighbour
from etcray.runtime import identity
from etcray.runtime.run_file import RunRecord
from etcray_storage.recency import Recency

if TYPE_CHECKING:
    from etcray_storage.backup.overview import Overview


class Lag(Struct, frozen=True):
    """The data in a directory is behind its backups, or another cluster has taken those over."""

    directory: Path
    backups: Overview
    own: Recency | None
    """How recent the data is; None if the backups are another cluster's, so that the two do not compare."""


# --- refusals because something runs ----------------------------------------------------------


class LauncherRuns(Struct, frozen=True):
    options: LaunchOptions
    record: RunRecord


class RunsOutsideRay(Struct, frozen=True):
    survivors: str


class SupervisorSilent(Struct, frozen=True):
    name: str


class RunsInRay(Struct, frozen=True):
    options: LaunchOptions
    unmet: tuple[str, ...] = ()
    """The options that differ from its settings, if nothing else prevents using it."""


class OwnerRuns(Struct, frozen=True):
    """The cluster that writes to the backup location has shown a sign of life."""

    backups: Overview
    is_recovery: bool
    is_reconfiguration: bool


class DrillPortInUse(Struct, frozen=True):
    address: str


InUse = LauncherRuns | RunsOutsideRay | SupervisorSilent | RunsInRay | OwnerRuns | DrillPortInUse


# --- refusals because of the disks ------------------------------------------------------------


class UnreadNodes(Struct, frozen=True):
    name: str
    directory: Path
    unread: tuple[str, ...]


class NoSingleCluster(Struct, frozen=True):
    options: LaunchOptions
    directory: Path
    disks: Disks
    choice: identity.Refuse


class MissingData(Struct, frozen=True):
    name: str
    directory: Path
    searched: str
    option: str
    """The option that forbids creating the cluster."""
    empty_location: str = ""


class InsideCluster(Struct, frozen=True):
    """The data directory is, or is within, the directory of a cluster."""

    data: Path
    other: Neighbour


class BesideCluster(Struct, frozen=True):
    name: str
    other: Neighbour


WrongDisks = UnreadNodes | NoSingleCluster | MissingData | InsideCluster | BesideCluster


# --- refusals because of the backups ----------------------------------------------------------


class Outdated(Struct, frozen=True):
    lag: Lag


class RevivesAccess(Struct, frozen=True):
    lag: Lag


class CopiedData(Struct, frozen=True):
    """The data was copied from a directory that may still have the cluster, and names the same backups."""

    directory: Path
    original: Path | str
    backups: Overview
    is_reconfiguration: bool


class UnreadableSource(Struct, frozen=True):
    source: Overview


class UnreadableBackups(Struct, frozen=True):
    name: str
    backups: Overview


class BackupsOfOther(Struct, frozen=True):
    name: str
    other: str
    backups: Overview


class BackupsWithoutData(Struct, frozen=True):
    """No node has the cluster's data, but its backups show that it has existed."""

    name: str
    directory: Path
    searched: str
    backups: Overview


class DisksNotSearched(Struct, frozen=True):
    nodes: tuple[str, ...]
    backups: Overview
    is_joined: bool


WrongBackups = (
    Outdated
    | DisksNotSearched
    | RevivesAccess
    | CopiedData
    | UnreadableSource
    | UnreadableBackups
    | BackupsOfOther
    | BackupsWithoutData
)


class FailedCheck(Struct, frozen=True):
    """The check of an option, a file or a port has raised this error."""

    error: Exception


Refusal = InUse | WrongDisks | WrongBackups | FailedCheck


# --- what a start waits for -------------------------------------------------------------------


class Stopping(Struct, frozen=True):
    name: str


class MissingNodes(Struct, frozen=True):
    count: int


class OwnerMayRun(Struct, frozen=True):
    backups: Overview
    seconds: float


class LateDisks(Struct, frozen=True):
    nodes: tuple[str, ...]
    seconds_left: float


Delay = Stopping | MissingNodes | OwnerMayRun | LateDisks


# --- why a start goes ahead -------------------------------------------------------------------


class AlreadyRuns(Struct, frozen=True):
    name: str
    is_taken_over: bool = False


class HasData(Struct, frozen=True):
    directory: Path


class NamedSource(Struct, frozen=True):
    directory: Path
    source: Overview | None
    """None for a snapshot."""


class OnlyBackups(Struct, frozen=True):
    backups: Overview


class NoData(Struct, frozen=True):
    pass


Basis = AlreadyRuns | HasData | NamedSource | OnlyBackups | NoData


# --- notes on the cluster that starts ---------------------------------------------------------


class LaunchedElsewhere(Struct, frozen=True):
    name: str


class TakingOver(Struct, frozen=True):
    name: str
    unmet: tuple[str, ...]


class UnreadNode(Struct, frozen=True):
    node: str


class SettingAside(Struct, frozen=True):
    used_id: str
    other_id: str
    description: str


class MembersOutsideRay(Struct, frozen=True):
    survivors: str


class NewCluster(Struct, frozen=True):
    directory: Path
    neighbours: tuple[Neighbour, ...]


class SettingLine(Struct, frozen=True):
    """A line of `etcray.config` about a setting."""

    text: str


ClusterNote = (
    LaunchedElsewhere | TakingOver | UnreadNode | SettingAside | MembersOutsideRay | NewCluster | SettingLine
)


# --- notes on its backups ---------------------------------------------------------------------


class NotCompared(Struct, frozen=True):
    problem: str = ""
    """The problem of the backups; empty if too few members were read."""


class RecoveringOutdated(Struct, frozen=True):
    lag: Lag


class LeavingBackups(Struct, frozen=True):
    lag: Lag


class DroppedProtections(Struct, frozen=True):
    """What protects the data in the backups that a start leaves, but not in the cluster that starts."""

    backups: Overview
    losses: tuple[str, ...]
    is_certain: bool
    """If not, members that were not read may still have these protections."""


class SettingsNotRecorded(Struct, frozen=True):
    pass


class InheritsTls(Struct, frozen=True):
    pass


class BackupsMayFail(Struct, frozen=True):
    backups: Overview


class NothingRestored(Struct, frozen=True):
    """`--auto-restore` found data, but the backups are of another cluster of this name."""

    name: str
    directory: Path
    address: str | None
    backups: Overview


class BackupsWillFail(Struct, frozen=True):
    name: str
    backups: Overview


class SucceedsOwner(Struct, frozen=True):
    backups: Overview


class OverridesOwner(Struct, frozen=True):
    backups: Overview


class RestoringWithoutNodes(Struct, frozen=True):
    nodes: tuple[str, ...]


BackupNote = (
    NotCompared
    | RestoringWithoutNodes
    | RecoveringOutdated
    | LeavingBackups
    | DroppedProtections
    | SettingsNotRecorded
    | InheritsTls
    | BackupsMayFail
    | NothingRestored
    | BackupsWillFail
    | SucceedsOwner
    | OverridesOwner
)
Note = ClusterNote | BackupNote
