# etcray: pure
"""The kinds of conditions. Among those of one severity, the first in this file is the worst."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from etcray.protocol.conditions import Condition, Severity

CRITICAL, WARNING, INFO = Severity
HEALING: Final = "healing"
BACKUPS: Final = "backups"
SUPERVISOR: Final = "supervisor"
"""The subject of an `Unknown` that only the supervisor could answer."""
NOT_READY: Final = "is not ready"
UNKNOWN_STATE: Final = "is in an unknown state"

KINDS: Final[dict[str, Kind]] = {}
"""All kinds of condition, by name. Each `Kind` registers itself here."""


@dataclass(frozen=True, slots=True)
class Kind:
    name: str
    severity: Severity
    meaning: str
    """The manual shows this, and so do users who may not see a condition's message."""
    advice: str = ""
    degrades: tuple[str, ...] = ()
    grace_seconds: int = 0
    """The condition is normal for a while, and has the severity `info` until it has lasted this long."""
    state: str = NOT_READY
    """What the first line of the status says about a cluster whose worst condition is this critical one."""
    is_pending: bool = False

    def __post_init__(self) -> None:
        KINDS[self.name] = self

    def found(
        self,
        message: str = "",
        subject: str = "",
        host: str = "",
        advice: str = "",
        peers: Iterable[str] = (),
    ) -> Condition:
        return Condition(
            name=self.name,
            severity=self.severity,
            subject=subject,
            host=host,
            message=message or self.meaning,
            advice=advice or self.advice,
            degrades=self.degrades,
            is_pending=self.is_pending,
            peers=tuple(peers),
        )

    def among(self, conditions: Iterable[Condition]) -> list[Condition]:
        return [one for one in conditions if one.name == self.name]


_LOGS: Final = "See `etcray logs`"
_NETWORK: Final = "Check both processes, and the network between them"
_RAISE_QUOTA: Final = (
    "Delete keys and run `etcray compact`, or raise the quota with "
    "`etcray config set quota-backend-bytes=SIZE`"
)

SUPERSEDED: Final = Kind(
    "Superseded",
    CRITICAL,
    "the cluster refuses writes, because its backups are ahead of it or another cluster has taken them over",
    "Stop this cluster. If it is the one to keep, stop the other instead, and run "
    "`etcray backup --take-over`. The other refuses writes if it returns",
    (HEALING, BACKUPS),
    state="is superseded, and refuses writes",
)
NO_QUORUM: Final = Kind(
    "NoQuorum",
    CRITICAL,
    "fewer than a majority of the voters answer",
    "Check their machines and the network: if the machine that reports this is cut off, the others may "
    "still serve. If Ray has ended a node, `ray start` on that machine may be all that is needed. Only if "
    'their disks are lost, see "Loss of quorum" in failures.md',
    (HEALING,),
    state="does not serve here, because no quorum answers",
)
NO_LEADER: Final = Kind(
    "NoLeader",
    CRITICAL,
    "there is no leader",
    "If this lasts, check the network between the members",
    (HEALING,),
    state="does not serve",
)
NO_GATEWAY: Final = Kind(
    "NoGateway",
    CRITICAL,
    "a gateway that clients depend on is down, or no gateway reaches the leader",
    "See the conditions of the gateways",
    (HEALING,),
    state="does not serve at some or all of its endpoints",
)
CORRUPT: Final = Kind(
    "Corrupt",
    CRITICAL,
    "members hold different data, so writes are refused",
    "Remove the wrong member",
    (HEALING,),
    state="refuses writes",
)
NO_SPACE: Final = Kind(
    "NoSpace",
    CRITICAL,
    "a disk or the quota is full, so puts are refused",
    "Free disk space, or delete keys and run `etcray compact`",
    (HEALING,),
    state="refuses puts",
)
CERTIFICATE_EXPIRED: Final = Kind(
    "CertificateExpired",
    CRITICAL,
    "a gateway's server certificate has expired or is not valid yet, so clients refuse new connections",
    "Replace the file, which the gateway reloads, or correct that machine's clock",
    state="has a server certificate that clients refuse",
)
HISTORY_DOWN: Final = Kind(
    "HistoryDown",
    CRITICAL,
    "the history is down, so no queries are answered and no backups are made",
    _LOGS,
    (HEALING, BACKUPS),
    state="serves keys, but SQL and backups are down",
)

HOST_DOWN: Final = Kind(
    "HostDown",
    WARNING,
    "a machine that runs actors of the cluster does not answer: it is off or cut off, or Ray has ended there",
    "Bring that machine back, and start Ray there unless it runs. If it is gone for good, add another "
    "machine to Ray, which then takes its place",
)
SUPERVISOR_DOWN: Final = Kind(
    "SupervisorDown",
    WARNING,
    "the supervisor does not answer, as when Ray's head is down or was restarted, so nothing is restarted or "
    "replaced",
    "If this lasts, bring Ray's head back at the same address. Leave the other machines running",
    (HEALING,),
)
RAY_HEAD_DOWN: Final = Kind(
    "RayHeadDown",
    WARNING,
    "Ray's head does not answer the supervisor, so nothing is restarted or replaced, and this status may be "
    "outdated",
    "Bring the head back at the same address, before Ray stops its nodes. Leave the other machines running",
    (HEALING,),
)
SUPERVISOR_STALLED: Final = Kind(
    "SupervisorStalled",
    WARNING,
    "the supervisor's control loop is blocked, so nothing is restarted or replaced, and this status is "
    "outdated",
    "Check Ray's head, and the load on the supervisor's machine",
    (HEALING, BACKUPS),
)
BACKUP_FAILING: Final = Kind(
    "BackupFailing", WARNING, "the last backup failed", "Backups resume once the cause is removed", (BACKUPS,)
)
BACKUP_OVERDUE: Final = Kind(
    "BackupOverdue",
    WARNING,
    "the newest backup is older than its schedule allows",
    "Check that the history's machine reaches --backup-dir",
    (BACKUPS,),
)
BACKUP_WARNING: Final = Kind(
    "BackupWarning",
    WARNING,
    "backups are made, but some are incomplete, damaged or lost, or old ones cannot be removed",
    "Check the permissions of --backup-dir, and what else changes or removes files there",
    (BACKUPS,),
)
NO_BACKUP_YET: Final = Kind(
    "NoBackupYet",
    WARNING,
    "no backup has been found in --backup-dir yet",
    "If this lasts, check that the history's machine reaches --backup-dir",
    (BACKUPS,),
    60,
)
MEMBER_NOT_REPLACED: Final = Kind(
    "MemberNotReplaced",
    WARNING,
    "a voter is lost, and no replacement has begun",
    "Bring its machine back, or add one. `etcray status` says what the replacement waits for",
    (HEALING,),
    15,
)
MEMBER_DOWN: Final = Kind(
    "MemberDown",
    WARNING,
    "a member does not serve, or does not answer",
    "If this lasts, check its machine, and see `etcray logs`. If Ray has ended its node, `ray start` on that "
    "machine may be all that is needed",
    (HEALING,),
)
MEMBER_STALLED: Final = Kind(
    "MemberStalled",
    WARNING,
    "a member runs, but its disk or one of its threads makes no progress",
    "Check its machine and its disk. If this lasts, the member is restarted, and then replaced",
    (HEALING,),
)
MEMBER_SLOW: Final = Kind(
    "MemberSlow",
    INFO,
    "a member's disk or CPU is ten times slower than that of most members",
    "Check what else runs on its machine. If it leads, run `etcray move-leader MEMBER`",
)
QUORUM_AT_RISK: Final = Kind(
    "QuorumAtRisk",
    WARNING,
    "one more failure would cost the quorum",
    "If this lasts, give the cluster three or more voters, each on a machine of its own",
    (HEALING,),
)
LINK_BROKEN: Final = Kind(
    "LinkBroken", WARNING, "two running actors cannot reach each other", _NETWORK, (HEALING,)
)
GATEWAY_CUT_OFF: Final = Kind(
    "GatewayCutOff",
    WARNING,
    "a gateway does not reach the leader. This is critical, unless each machine has a gateway",
    _NETWORK,
)
GATEWAY_DOWN: Final = Kind(
    "GatewayDown",
    WARNING,
    "a gateway does not serve, or does not answer",
    "If this lasts, check its machine and its port, and see `etcray logs`",
)
CRASH_LOOP: Final = Kind("CrashLoop", WARNING, "an actor dies soon after each start", _LOGS, (HEALING,))
MEMBER_BEHIND: Final = Kind(
    "MemberBehind", WARNING, "a member is far behind the log", "Check its disk and its network", (), 300
)
MEMBERSHIP_CHANGING: Final = Kind(
    "MembershipChanging",
    WARNING,
    "a replacement, move or resize is not finished",
    "If this lasts, provide what it waits for",
    (HEALING,),
    600,
)
VOTERS_MISSING: Final = Kind(
    "VotersMissing",
    WARNING,
    "there are fewer voters than intended: one was removed, and its successor does not vote yet",
    "If this lasts, provide what the replacement waits for",
    (HEALING,),
    10,
)
REPLICAS_MISSING: Final = Kind(
    "ReplicasMissing", WARNING, "fewer read replicas serve than --replicas asks for", _LOGS, (), 120
)
LEADER_MISPLACED: Final = Kind(
    "LeaderMisplaced",
    WARNING,
    "the leader's node does not match --leader-on",
    "Bring a voter to a node that matches",
    (),
    60,
)
OTHER_ALARM: Final = Kind(
    "OtherAlarm", WARNING, "an alarm is active that blocks no requests", "`etcdctl alarm disarm` clears it"
)
QUOTA_NEARLY_FULL: Final = Kind("QuotaNearlyFull", WARNING, "keys take 80 % of the quota", _RAISE_QUOTA)
DISK_NEARLY_FULL: Final = Kind(
    "DiskNearlyFull", WARNING, "the disk of a member or of the history is nearly full", "Free disk space"
)
MEMORY_NEARLY_FULL: Final = Kind(
    "MemoryNearlyFull",
    WARNING,
    "members, which keep all keys in memory, take 80 % of what their machine or container leaves them",
    "Add or free memory there, lower --cache-bytes, or delete keys and run `etcray compact`",
    (),
    30,
)
HISTORY_FILLS_DISK: Final = Kind(
    "HistoryFillsDisk",
    WARNING,
    "at its recent rate, the history will fill its disk within a week",
    "`etcray history status` shows which prefixes take the space. Limit one with `etcray config set "
    "history-retention-prefix=PREFIX=AGE`, or all with `history-retention-bytes=SIZE`, or add disk space",
)
PREFIX_NEARLY_FULL: Final = Kind(
    "PrefixQuotaNearlyFull",
    WARNING,
    "the keys below a prefix take 80 % of their quota",
    "Delete keys, or raise the quota with `etcray config set quota-prefix=PREFIX=SIZE`",
)
QUEUE_FULL: Final = Kind(
    "QueueFull",
    WARNING,
    "a queue has reached its share of the quota, and refuses new items",
    "Let workers finish its items, or free space with `etcray queue discard-all` or `delete-dead`, or raise "
    "the quota with `etcray config set quota-backend-bytes=SIZE`",
)
COMPACTION_OVERDUE: Final = Kind(
    "CompactionOverdue", WARNING, "an automatic compaction is due, and has not been applied", _LOGS, (), 60
)
CLOCK_WRONG: Final = Kind(
    "ClockWrong",
    WARNING,
    "a member's clock differs from the cluster's time by more than 5 s. The cluster follows only a majority "
    "of the clocks, after a minute",
    "Synchronize the clocks of all machines, for example with NTP",
)
HISTORY_COPIES_MISSING: Final = Kind(
    "HistoryCopiesMissing",
    WARNING,
    "fewer copies of the history are complete than --history-replicas asks for",
    "If this lasts, check the machines of the others",
    (HEALING,),
)
HISTORY_NOT_RECORDING: Final = Kind(
    "HistoryNotRecording", WARNING, "a copy of the history cannot read or store new revisions", _LOGS, (), 10
)
RETENTION_FAILING: Final = Kind(
    "RetentionFailing",
    WARNING,
    "a copy of the history cannot drop old revisions",
    "Free disk space, or run `etcray history prune`",
)
ERASURE_PENDING: Final = Kind(
    "ErasurePending",
    WARNING,
    "a member or a copy of the history still has revisions or values that were erased, redacted or pruned",
    "If this lasts, check its disk",
    (),
    60,
)
AUDIT_LOG_FAILING: Final = Kind(
    "AuditLogFailing",
    WARNING,
    "requests do not reach the audit log",
    "Check the history, and its disk",
)
FOLLOW_DIVERGED: Final = Kind(
    "FollowDiverged",
    WARNING,
    "the copy no longer matches the etcd of --follow, and has stopped following it",
    "Make a new copy",
)
FOLLOW_BEHIND: Final = Kind(
    "FollowBehind",
    WARNING,
    "the copy is behind the etcd of --follow, or does not reach it",
    "Check that etcd, and the --follow options",
    (),
    30,
)
SECRETS_EXPOSED: Final = Kind(
    "SecretsExposed",
    WARNING,
    "the copy of --follow serves Kubernetes Secrets without authentication",
    "Enable authentication, or make a new copy with --follow-drop-values",
)
TLS_FILES: Final = Kind(
    "TlsFilesNeedRenewal",
    WARNING,
    "a certificate or revocation list is unusable, has expired or expires soon",
    "Replace the file; the gateway reloads it",
)
SETTINGS_NOT_APPLIED: Final = Kind(
    "SettingsNotApplied",
    WARNING,
    "an actor has not applied the stored settings",
    "If this lasts, `etcray restart` applies them",
    (),
    30,
)
SPEC_NOT_SAVED: Final = Kind(
    "ClusterFileNotSaved", WARNING, "the supervisor cannot write cluster.json", "Check that disk"
)
DRAINS_UNDETECTED: Final = Kind(
    "DrainsUndetected",
    WARNING,
    "this version of Ray does not tell which nodes are being drained",
    "Use a supported version of Ray",
)
CLUSTER_VERSION_PENDING: Final = Kind(
    "ClusterVersionPending",
    WARNING,
    "the cluster has not reached the configured --cluster-version",
    "If this lasts, upgrade all members, and run `etcray restart`",
    (),
    60,
)
LAUNCHER_OUTDATED: Final = Kind(
    "LauncherOutdated",
    WARNING,
    "the `etcray up` process that runs the cluster's Ray has another version of etcray than the cluster; "
    "only `etcray status` on its machine reports this",
    "Run `etcray down` and then your `etcray up` command, or restart its service",
)
UNUSED_DATA: Final = Kind(
    "UnusedData",
    WARNING,
    "nodes have data of another cluster of this name, or of replaced members, with keys and secrets",
    "Remove it with `etcray delete`",
)
NODE_NOT_SCANNED: Final = Kind(
    "NodeNotScanned", WARNING, "a node could not be searched for unused data", "Check that node", (), 900
)
UNKNOWN: Final = Kind(
    "Unknown", WARNING, "part of the cluster cannot be checked", "Remove the cause, and check again"
)

STARTING: Final = Kind(
    "Starting",
    INFO,
    "the supervisor has just started, and has not seen the cluster serve yet",
    degrades=(HEALING,),
    is_pending=True,
)
LEADER_CHANGING: Final = Kind(
    "LeaderChanging", INFO, "the voters are changing their leader, or connecting again after a network cut"
)
ACTOR_STARTING: Final = Kind(
    "ActorStarting",
    INFO,
    "a member or a gateway has neither opened nor failed yet",
    degrades=(HEALING,),
    is_pending=True,
)
HISTORY_STARTING: Final = Kind(
    "HistoryStarting", INFO, "a copy of the history does not answer queries yet", is_pending=True
)
VERSIONS_DIFFER: Final = Kind(
    "VersionsDiffer",
    INFO,
    "the cluster's processes run different versions of etcray",
    "`etcray restart` starts the installed version",
)
NO_BACKUPS_SCHEDULED: Final = Kind(
    "NoBackupsScheduled", INFO, "no backups are scheduled", "See --backup-dir", (BACKUPS,)
)

STOPS_SERVING: Final = (NO_QUORUM.name, NO_LEADER.name, NO_GATEWAY.name, STARTING.name)
"""These conditions mean that linearizable reads fail, or may fail, at an endpoint that clients depend on."""

_UNCERTAIN_STATES: Final = {
    SUPERVISOR_STALLED.name: UNKNOWN_STATE,
    STARTING.name: "is starting",
    LEADER_CHANGING.name: "is changing its leader",
}
"""With one of these conditions, the cluster has not failed, but is not known to be ready."""

_RANKS: Final = {name: rank for rank, name in enumerate(KINDS)}
_SEVERITIES: Final = tuple(Severity)


def worst_first(conditions: Iterable[Condition]) -> tuple[Condition, ...]:
    """Sort conditions by severity. Of several with the same name and subject, the first is kept."""
    unique: dict[tuple[str, str], Condition] = {}
    for one in conditions:
        unique.setdefault((one.name, one.subject), one)
    return tuple(
        sorted(
            unique.values(),
            key=lambda one: (_SEVERITIES.index(one.severity), _RANKS.get(one.name, len(_RANKS))),
        )
    )


def serves(conditions: Iterable[Condition]) -> bool:
    return not any(one.name in STOPS_SERVING for one in conditions)


def is_ready(conditions: Iterable[Condition]) -> bool:
    return not any(one.severity is CRITICAL or one.name in _UNCERTAIN_STATES for one in conditions)


def state_of(conditions: Sequence[Condition]) -> str:
    """Return the state that is shown after the cluster's name. `conditions` must be sorted worst first."""
    if is_ready(conditions):
        return "is ready"
    if conditions[0].severity is not CRITICAL:
        return next(_UNCERTAIN_STATES[one.name] for one in conditions if one.name in _UNCERTAIN_STATES)
    worst = KINDS.get(conditions[0].name)
    cut_off = ", ".join(one.subject for one in GATEWAY_CUT_OFF.among(conditions) if one.subject)
    if cut_off and worst in (GATEWAY_CUT_OFF, NO_GATEWAY):
        return f"does not serve at {cut_off}, which cannot reach the leader"
    return NOT_READY if worst is None else worst.state


def for_anybody(condition: Condition) -> Condition:
    """The condition without its own texts, which may have paths, URLs and the names of users."""
    kind = KINDS.get(condition.name)
    return replace(condition, message=kind.meaning if kind else "", advice=kind.advice if kind else "")
