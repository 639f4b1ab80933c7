"""What a cluster reports about itself, for people and programs. The supervisor makes it."""

from __future__ import annotations

import random
from typing import Any

import msgspec

from etcray.protocol.spec import ClientTls
from etcray.protocol.tuning import Tuning
from etcray_storage.progress import Progress
from etcray_storage.types import NOBODY, ClusterId, Index, MemberId, Term


class ActorReport(msgspec.Struct, frozen=True, kw_only=True):
    """What the supervisor knows of any actor that it keeps alive."""

    name: str
    phase: str
    """waiting, opening, serving or refused; see `supervision.Phase`"""
    problem: str
    """Why it does not serve, or did not before; empty if nothing ever went wrong."""
    restarts: int
    """How often it was created again since the supervisor started."""
    silent_seconds: float
    """How long ago it last answered."""
    process_id: int
    """0 while it has none."""
    ray_node: str
    node: str = ""
    """That Ray node as people know it: by the name that it was given, or by its address."""
    unreachable: str = ""
    """Which members it cannot reach, and what to do. With sockets, also at which address and port."""
    version: str = ""
    """Of the etcray that its process runs; empty while that is not known."""

    @property
    def doing(self) -> str:
        """What is under way before it serves; empty if that is not known."""
        return "Ray is starting its process" if self.phase == "opening" and not self.process_id else ""

    @property
    def explanation(self) -> str:
        """What it is doing before it serves, and why it does not yet; empty if there is nothing to say."""
        if self.phase == "serving":
            return self.unreachable
        return (
            f"{self.doing} (before: {self.problem})"
            if self.doing and self.problem
            else self.doing or self.problem
        )


class MemberReport(ActorReport, frozen=True, kw_only=True):
    """One member; the consensus fields are from its last answer."""

    id: MemberId
    role: str = "unknown"
    """leader, candidate, pre-candidate or follower; unknown before the first answer"""
    learner: bool = False
    """It has no vote, by the replicated list."""
    replica: bool = False
    """And never will: it is there for reads."""
    lag: int = 0
    """Entries that the leader has committed, and this member has not applied, as last heard of both."""
    term: Term = Term(0)
    leader: MemberId = NOBODY
    commit_index: Index = Index(0)
    applied_index: Index = Index(0)
    revision: int = 0
    ready: bool = False
    opening: Progress | None = None
    """How far it is with its start; None once it is ready, or if nothing is heard of it."""
    data_directory: str
    size_bytes: int = 0
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    """As in the replicated list; both empty while the member is not in it."""
    quarantined: bool = False
    """Its disk is damaged, or lost what it had promised: it will not open again."""

    @property
    def doing(self) -> str:
        return (self.opening.doing if self.opening is not None else "") or super().doing


class GatewayReport(ActorReport, frozen=True, kw_only=True):
    """One gateway."""

    index: int
    endpoint: str
    """HOST:PORT as clients are told."""
    address: str = ""
    """HOST:PORT at which the machines of its Ray reach it."""
    is_cut_off: bool = False
    """The members have a leader, and it has not answered this gateway for several seconds."""


class HistoryReport(ActorReport, frozen=True, kw_only=True):
    """One copy of the history; what it holds is from its last answer."""

    directory: str
    role: str = "active"
    """`active` serves SQL and makes the backups, a `standby` can take over, and a `lost` one was replaced."""
    is_usable: bool = False
    """It is built, has caught up to within seconds, and answers."""
    building: str = ""
    """What it does before it can follow the members; empty once it does."""
    revision: int = 0
    """Complete through this revision."""
    first_revision: int = 0
    """The oldest revision whose state can be asked for."""
    lag_revisions: int = 0
    is_following: bool = False
    source: str = ""
    """The member that it follows."""
    rows: int = 0
    size_bytes: int = 0
    note: str = ""
    """What keeps it from following, or from forgetting; empty if nothing does."""
    gaps: tuple[tuple[int, int], ...] = ()
    """The first and the last of revisions that it lacks, in order."""
    retention_seconds: int | None = None
    """What it keeps; None is everything. As in `HistorySpec`."""
    retention_revisions: int | None = None
    retention_bytes: int | None = None
    backup_directory: str = ""
    """Of scheduled backups; empty: there are none."""
    backup_revision: int = 0
    """Of the newest,"""
    backup_time_ms: int = 0
    """and its time; 0: there is none yet."""
    backup_warning: str = ""
    """Damage that the newest scheduled backup found in its directory."""
    backup_problem: str = ""
    """Why there is no newer one."""
    redact: tuple[str, ...] = ()
    """Prefixes whose values it does not store."""


class SupervisorReport(msgspec.Struct, frozen=True, kw_only=True):
    """The supervisor itself."""

    process_id: int
    ray_node: str
    node: str = ""
    version: str = ""
    """Both as an actor's."""


class AlarmReport(msgspec.Struct, frozen=True, kw_only=True):
    """One alarm that is raised; see `alarm_reports`."""

    kind: str
    """NOSPACE or CORRUPT; a number if it is one that etcd does not know."""
    member: MemberId
    name: str
    """The member's; empty if there is none of that id."""
    refuses: str
    """What clients cannot do meanwhile: puts, or all writes; empty if it has no effect."""
    advice: str
    """What is the matter, and what to do, in one line."""


class ClusterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster, as its supervisor last saw it (at most about a second ago)."""

    name: str
    cluster_id: ClusterId
    serving: bool
    """A leader is known to a majority of the members, and every gateway serves; in a joined Ray with one on
    each machine, all that it began with have tried to, and one does."""
    ready: bool
    """It serves, the gateways that `serving` needs reach the leader, no alarm refuses what clients write, and
    the history is not down."""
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
    """What will need somebody soon, in one line; empty if nothing will."""
    quorum_warning: str = ""
    """Which single failure of a member, node or zone would cost the quorum; empty if none would."""
    membership: str = ""
    """What is being done about the membership, in words; empty when nothing is."""
    next_name: str = ""
    """For a member that is to be added: one that no member has or had."""
    transport: str = "direct"
    """What carries messages between the actors: `ray` or `direct`."""
    cluster_version: int = 1
    """Which commands and file formats are in use; see `etcray_storage.versions`."""
    supported_version: int = 1
    """The highest that all members support."""
    configured_version: int = 1
    """The cluster version that the leader will set once all members support it."""
    tuning: Tuning = Tuning()
    client_tls: ClientTls | None = None
    """None: clients speak without."""
    authority: str = ""
    """The certificate of who issues the gateways' certificates, in PEM, if the cluster does that itself."""
    history_standbys: tuple[HistoryReport, ...] = ()
    lost_histories: tuple[HistoryReport, ...] = ()
    """Copies that were replaced, and whose directories may still exist."""
    is_history_down: bool = False
    """No copy can answer queries or make backups. The first seconds of a start do not count."""
    history_warning: str = ""
    """That fewer copies are complete than could be; empty otherwise."""

    @property
    def histories(self) -> list[HistoryReport]:
        """The active copy first."""
        return [] if self.history is None else [self.history, *self.history_standbys]

    @property
    def actors(self) -> list[ActorReport]:
        """All that are kept alive."""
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
    """For programs: ids in hexadecimal, as etcd's tools print them; the numbers of JavaScript do not hold
    them."""
    content: dict[str, Any] = msgspec.to_builtins(status)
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


def nearest_first(status: ClusterStatus, host: str) -> list[str]:
    """Endpoints of all gateways, for who runs in the same Ray: the one on this host first, unless it is cut
    off. Others are taken in any order, so that not all clients meet at one of them."""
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
