"""The input of `deciding.decide` as plain data, and the actions among which it chooses."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from etcray.config.option_table import LaunchOptions
from etcray.protocol.spec import ClusterSpec, NodePin
from etcray.runtime import identity
from etcray.runtime.run_file import RunRecord
from etcray_storage.recency import Recency

if TYPE_CHECKING:
    from etcray_storage.backup.overview import Overview


class Running(NamedTuple):
    """What still runs under the cluster's name."""

    record: RunRecord | None = None
    """This machine's record of the previous launch."""
    launcher_lives: bool = False
    has_supervisor: bool = False
    spec: ClusterSpec | None = None
    """The supervisor's spec; None if it does not answer."""
    is_stopping: bool = False
    """The supervisor was told to stop, by a process that may have been killed since."""
    outside: str = ""
    """Describes the members that answer outside this Ray, if there are any."""
    outside_has_quorum: bool = False


class Neighbour(NamedTuple):
    """Another cluster in or around the data directory."""

    name: str
    directory: Path
    ports: frozenset[int] | None
    """The ports of its gateways when it last ran; None if its state file is unreadable."""
    is_running: bool = False


class Disks(NamedTuple):
    """What the cluster's directory has on all live nodes."""

    choice: identity.Open | identity.Create | identity.Refuse = identity.Create()
    stored: ClusterSpec | None = None
    """The newest spec of the chosen cluster."""
    searched: str = ""
    unread: tuple[str, ...] = ()
    """The nodes that could not be read, each with its problem."""
    descriptions: Mapping[str, str] = {}
    """A line about each cluster that a message may list, by its ID."""
    neighbours: tuple[Neighbour, ...] = ()
    recency: Recency = Recency()
    """How recent the members' data is. Their directories are read only until one is as recent as the
    backups."""
    has_majority: bool = False
    """A majority of the voters was read, so `recency` covers every committed entry."""
    heartbeat_ms: int = 0
    """The time of the last heartbeat that was sent from these disks."""
    original: Path | str | None = None
    """Where the data was copied from: a directory on this machine that still has the cluster, or the name of
    one on another machine, which may."""


class Search(NamedTuple):
    """Where the disks were searched."""

    nodes: tuple[NodePin, ...] = ()
    is_joined: bool = False
    """More nodes may join this Ray."""
    for_members: int = 0
    """How many of the nodes may run members."""
    waited_seconds: float = 0.0
    """How long this start has waited for nodes with late disks."""


class Facts(NamedTuple):
    """All that a start knows when it decides."""

    options: LaunchOptions
    directory: Path
    new: ClusterSpec
    """The identity and the members that a new cluster would have."""
    running: Running = Running()
    disks: Disks = Disks()
    backups: Overview | None = None
    """The location to which the cluster would write its backups."""
    source: Overview | None = None
    """A location that is only read: that of `--from-backup`, or the one that a stored cluster leaves."""
    now_ms: int = 0
    watched_seconds: float = 0.0
    """How long this start has watched `backups`."""
    has_seen_life: bool = False
    """Something was written there meanwhile."""
    missing_nodes: int = 0
    is_name_from_etcd: bool = False
    """The name comes from `ETCD_NAME`, which names a member, often after its host."""
    is_dry_run: bool = False
    """Whether the facts must be gathered without a write. The decision does not depend on it."""
    is_recovery: bool = False
    """Whether the decision is for `etcray recover`. `disks.recency` is then that of the surviving member."""
    is_reconfiguration: bool = False
    """Whether the decision is only about a new backup location of `new`, which already runs."""
    search: Search = Search()


class Action(Enum):
    CREATE = "create"
    REOPEN = "reopen"
    RESTORE = "restore"
    RECOVER = "recover"
    TAKE_OVER = "take over"
    CONNECT = "connect"
    """Use a running cluster, but leave stopping it to whoever launched it."""

    @property
    def was_running(self) -> bool:
        return self in (Action.TAKE_OVER, Action.CONNECT)
