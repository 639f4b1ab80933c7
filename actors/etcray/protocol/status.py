"""The cluster status that the supervisor reports."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from etcray.protocol.conditions import Condition, is_healthy
from etcray.protocol.history import BackupStatus, SourceStatus
from etcray.protocol.spec import ClientTls
from etcray.protocol.tuning import Tuning
from etcray.support.older_pickles import UpdatesKeywords
from etcray_storage.protocol.types import NOBODY, ClusterId, Index, MemberId, Term
from etcray_storage.support.progress import Progress

SILENT_SECONDS: Final = 5.0
"""An actor that leaves a poll unanswered for this long counts as down."""


class ActorReport(msgspec.Struct, frozen=True, kw_only=True):
    """The fields that all supervised actors have."""

    name: str
    phase: str
    """waiting, opening, serving or refused; see `supervision.Phase`"""
    problem: str
    """The actor's current or most recent problem; empty if it had none."""
    restarts: int
    """How often it was created again since the supervisor started."""
    silent_seconds: float
    """How long ago it last answered."""
    process_id: int
    """0 while it has none."""
    ray_node: str
    node: str = ""
    """The Ray node's name, or else its address."""
    unreachable: str = ""
    """The running members that the actor cannot reach, with advice. With the transport `direct`, also
    their addresses."""
    unreached: tuple[str, ...] = ()
    """The names of those members."""
    version: str = ""
    """The etcray version of the actor's process; empty while unknown."""

    @property
    def is_silent(self) -> bool:
        """It has opened, but no longer answers. What it last reported may be outdated."""
        return self.phase == "serving" and self.silent_seconds >= SILENT_SECONDS

    @property
    def doing(self) -> str:
        """The actor's current start-up step; empty if unknown."""
        return "Ray is starting its process" if self.phase == "opening" and not self.process_id else ""

    @property
    def explanation(self) -> str:
        """The actor's start-up step and problem, or for a serving actor the members that it cannot reach."""
        if self.phase == "serving":
            return "" if self.is_silent else self.unreachable
        return (
            f"{self.doing} (before: {self.problem})"
            if self.doing and self.problem
            else self.doing or self.problem
        )


class MemberReport(ActorReport, frozen=True, kw_only=True):
    """One member; the consensus fields are from its last answer."""

    id: MemberId
    role: str = "unknown"
    """leader, candidate, pre-candidate or follower; unknown while the member does not answer, and for a
    leader that was replaced, or that no majority follows"""
    learner: bool = False
    """The member does not vote, according to the replicated list."""
    replica: bool = False
    """The member is a read replica, and is never promoted."""
    lag: int = 0
    """Committed entries that this member has not applied."""
    term: Term = Term(0)
    leader: MemberId = NOBODY
    commit_index: Index = Index(0)
    applied_index: Index = Index(0)
    revision: int = 0
    ready: bool = False
    opening: Progress | None = None
    """The progress of the member's start; None once it is ready, or while unknown."""
    data_directory: str
    size_bytes: int = 0
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    """Both URL fields come from the replicated list, and are empty while the member is not in it."""
    quarantined: bool = False
    """The member's disk is damaged or lacks acknowledged data, so it will not open again."""
    match_index: int | None = None
    """The leader knows that this member has its log up to here. None for the leader, and while unknown."""
    match_lag: int | None = None
    """How many entries the leader's log has after `match_index`."""

    @property
    def doing(self) -> str:
        return (self.opening.doing if self.opening is not None else "") or super().doing


class GatewayReport(ActorReport, frozen=True, kw_only=True):
    index: int
    endpoint: str
    """The advertised HOST:PORT."""
    address: str = ""
    """HOST:PORT at which the machines of its Ray reach it."""
    is_cut_off: bool = False
    """The members have a leader, and it has not answered this gateway for several seconds."""
    is_guarded: bool = False
    """Until authentication is enabled, it admits only the machines of its Ray."""


class HistoryReport(ActorReport, frozen=True, kw_only=True):
    """One copy of the history, as of its last status reply."""

    directory: str
    role: str = "active"
    """`active` serves SQL and makes the backups, a `standby` can take over, and a `lost` one was replaced."""
    is_usable: bool = False
    """It is built, has caught up to within seconds, and answers."""
    building: str = ""
    """The copy's current build step; empty once it follows the members."""
    revision: int = 0
    """Complete through this revision."""
    first_revision: int = 0
    """The oldest revision that can be queried."""
    lag_revisions: int = 0
    is_following: bool = False
    source: str = ""
    """The member that it follows."""
    rows: int = 0
    size_bytes: int = 0
    note: str = ""
    """Why the copy cannot replicate or apply its retention; empty if it can."""
    gaps: tuple[tuple[int, int], ...] = ()
    """The missing revisions, as sorted inclusive ranges."""
    retention_seconds: int | None = None
    """The retention limits of `HistorySpec`; None means unlimited."""
    retention_revisions: int | None = None
    retention_bytes: int | None = None
    retention_prefixes: tuple[tuple[str, int | None], ...] = ()
    backup_directory: str = ""
    """Where scheduled backups go; empty without a schedule."""
    backup_is_continuous: bool = False
    backup_revision: int = 0
    """The revision of the newest backup."""
    backup_time_ms: int = 0
    """The time of the newest backup; 0 if there is none."""
    backup_warning: str = ""
    """Damage that the newest scheduled backup found in its directory."""
    backup_problem: str = ""
    """Why the last backup attempt failed."""
    backup_is_overdue: bool = False
    redact: tuple[str, ...] = ()
    """Prefixes whose values it does not store."""
    imports: Sequence[tuple[int, int]] = ()
    """Revisions that were copied from another cluster without their states, as ranges like `gaps`."""
    follow: SourceStatus | None = None
    """How far the cluster is behind its source. Set only with `--follow`, and only for the active copy."""

    @property
    def backup(self) -> BackupStatus | None:
        """The fields about scheduled backups; None without a schedule."""
        fields = {name: getattr(self, f"backup_{name}") for name in BackupStatus.__struct_fields__}
        return BackupStatus(**fields) if self.backup_directory else None


class SupervisorReport(msgspec.Struct, frozen=True, kw_only=True):
    process_id: int
    ray_node: str
    node: str = ""
    version: str = ""
    takes_restart_plans: bool = False
    """Whether it has the method `plan_restart`. A call of a method that an actor lacks kills it."""


class Death(msgspec.Struct, frozen=True, kw_only=True):
    """An end of an actor's process that etcray did not ask for, with the cause that Ray gives."""

    name: str
    node: str
    process_id: int
    time_ms: int
    cause: str

    @property
    def process(self) -> tuple[str, str, int]:
        return self.name, self.node, self.process_id


class AlarmReport(msgspec.Struct, frozen=True, kw_only=True):
    """An active alarm. It is also a condition."""

    kind: str
    """NOSPACE, CORRUPT or SUPERSEDED; a number for any other."""
    member: MemberId
    name: str
    """The member's name; empty if no member has that ID."""
    refuses: str
    """What the alarm blocks: `puts` or `writes`; empty if nothing."""
    advice: str
    """The cause and the remedy, in one line."""


class ClusterStatus(msgspec.Struct, metaclass=UpdatesKeywords, frozen=True, kw_only=True):
    """The cluster, as its supervisor last saw it (at most about a second ago)."""

    name: str
    cluster_id: ClusterId
    serving: bool
    """A majority knows a leader, and all gateways serve. With one gateway on each machine, one must serve,
    and each initial gateway must have opened or failed."""
    ready: bool
    """No condition is critical: the cluster is `serving`, the gateways that `serving` requires reach the
    leader, no alarm blocks client writes, and the history is not down."""
    leader: MemberId
    """0 if there is none."""
    endpoints: tuple[str, ...]
    members: tuple[MemberReport, ...]
    gateways: tuple[GatewayReport, ...]
    history: HistoryReport | None
    """The active copy, or the first if none runs. None for a cluster without a history."""
    supervisor: SupervisorReport
    alarms: tuple[AlarmReport, ...] = ()
    warning: str = ""
    """A problem that will soon need an operator, in one line; empty if there is none."""
    quorum_warning: str = ""
    """Which single failure of a member, node or zone would cost the quorum; empty if none would."""
    membership: str = ""
    """The membership change in progress; empty if there is none."""
    next_name: str = ""
    """An unused name for a new member."""
    transport: str = "direct"
    """What carries messages between the actors: `ray` or `direct`."""
    cluster_version: int = 1
    """Which commands and file formats are in use; see `etcray_storage.protocol.versions`."""
    supported_version: int = 1
    """The highest cluster version that all members support."""
    configured_version: int = 1
    """The cluster version that the leader will set once all members support it."""
    tuning: Tuning = Tuning()
    client_tls: ClientTls | None = None
    """None if clients connect without TLS."""
    authority: str = ""
    """The PEM certificate of the cluster's own CA, if that issues the gateways' certificates."""
    history_standbys: tuple[HistoryReport, ...] = ()
    lost_histories: tuple[HistoryReport, ...] = ()
    """Copies that were replaced, and whose directories may still exist."""
    is_history_down: bool = False
    """No copy can answer queries or make backups. The first seconds of a start do not count."""
    history_warning: str = ""
    """Set if fewer history copies are complete than wanted."""
    ray_warning: str = ""
    """Set while Ray's head does not answer the supervisor, which then cannot restart or replace actors."""
    leftovers: tuple[str, ...] = ()
    """Data on the nodes that the cluster does not use, each with the command that deals with it."""
    deaths: tuple[Death, ...] = ()
    """The last death of up to ten actors within the last day, oldest first."""
    follows: str = ""
    """The endpoints of `--follow`. If set, the cluster is a read-only copy."""
    conditions: tuple[Condition, ...] = ()
    """Everything that is wrong or cannot be checked, the worst first. `ready`, `is_history_down`, `leftovers`
    and the warnings above repeat some of them."""
    is_version_held: bool = False
    """The cluster version is not raised after an upgrade."""
    launch_changes: tuple[str, ...] = ()
    """One line for each setting that the last start changed. The lines are final once the cluster serves."""
    launch_refusal: str = ""
    """Why that start's options do not fit the settings in the log. No gateway opens then."""
    autoscaled_members: tuple[str, ...] = ()
    """The members on nodes that Ray's autoscaler may remove once the cluster is stopped."""

    @staticmethod
    def _update(keywords: dict[str, Any]) -> None:
        keywords.setdefault("serving", keywords.get("ready"))  # 8399d82 had one field for both
        keywords.pop("is_assessed", None)

    @property
    def healthy(self) -> bool:
        """No condition needs a person."""
        return is_healthy(self.conditions)

    @property
    def warnings(self) -> list[str]:
        """The fields with warnings, the most urgent first. `conditions` has more."""
        own = self.ray_warning, self.quorum_warning, self.history_warning, self.warning
        return [warning for warning in (*own, *self.leftovers) if warning]

    @property
    def histories(self) -> list[HistoryReport]:
        """The active copy first."""
        return [] if self.history is None else [self.history, *self.history_standbys]

    @property
    def actors(self) -> list[ActorReport]:
        """All supervised actors."""
        return [*self.members, *self.gateways, *self.histories]

    @property
    def versions(self) -> dict[str, list[str]]:
        """The names of the actors, by the version of etcray that they run."""
        found: dict[str, list[str]] = {}
        known = [(actor.name, actor.version) for actor in self.actors]
        for name, version in (*known, ("supervisor", self.supervisor.version)):
            if version:
                found.setdefault(version, []).append(name)
        return found


def as_json(status: ClusterStatus) -> dict[str, Any]:
    """The status as JSON values. IDs are hexadecimal strings, as in etcd's tools, because JavaScript numbers
    cannot hold them."""
    content: dict[str, Any] = msgspec.to_builtins(status)
    content["healthy"] = status.healthy
    content["cluster_id"] = f"{status.cluster_id:x}"
    content["leader"] = f"{status.leader:x}" if status.leader else None
    for member in content["members"]:
        member["id"] = f"{member['id']:x}"
        member["leader"] = f"{member['leader']:x}" if member["leader"] else None
    for alarm in content["alarms"]:
        alarm["member"] = f"{alarm['member']:x}"
    shown = [*content["members"], *content["gateways"], content["history"], *content["history_standbys"]]
    for actor, report in zip(shown, status.actors, strict=False):
        actor["explanation"] = report.explanation
    return content


def from_json(content: Mapping[str, Any]) -> ClusterStatus:
    """The inverse of `as_json`."""

    def with_numbers(fields: Mapping[str, Any], *names: str) -> dict[str, Any]:
        return {**fields, **{name: int(fields[name] or "0", 16) for name in names}}

    plain = with_numbers(content, "cluster_id", "leader")
    plain["members"] = [with_numbers(member, "id", "leader") for member in content["members"]]
    plain["alarms"] = [with_numbers(alarm, "member") for alarm in content["alarms"]]
    return msgspec.convert(plain, ClusterStatus)


def nearest_first(status: ClusterStatus, host: str) -> list[str]:
    """All gateway endpoints for a client in the same Ray cluster. The one on this host comes first, unless it
    is cut off. The others are shuffled to spread the clients."""
    able = [gateway for gateway in status.gateways if gateway.phase != "refused"] or list(status.gateways)

    def distance(gateway: GatewayReport) -> tuple[bool, bool, bool, float]:
        is_here = gateway.address.rpartition(":")[0].strip("[]") == host
        return (
            gateway.is_cut_off,
            not is_here,
            gateway.phase != "serving",
            0.0 if is_here else random.random(),
        )

    scheme = "" if status.client_tls is None else "https://"
    return [scheme + gateway.address for gateway in sorted(able, key=distance)]


encode_status = msgspec.msgpack.Encoder().encode
decode_status = msgspec.msgpack.Decoder(ClusterStatus).decode
