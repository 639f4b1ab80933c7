"""The table of failures: how each is caused in the simulated control plane, and what an operator is told."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, NamedTuple

from msgspec.msgpack import decode
from msgspec.structs import replace

from etcray.health.supervised import with_delays
from etcray.protocol.gateway import GatewayStatus
from etcray.protocol.goals import Remove, Replace, Resize
from etcray.protocol.history import BackupStatus, CopyStatus, HistoryStatus, SourceStatus
from etcray.protocol.member import MemberStatus, encode
from etcray.protocol.spec import BackupPlan, Placement
from etcray.runtime.ray_private import MissingNameError
from etcray.supervisor.history.controller import START_SECONDS
from etcray_storage.errors import DataDirectoryError
from etcray_storage.machine.alarms import SUPERSEDED
from etcray_storage.proto.rpc_pb2 import CORRUPT, NOSPACE
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import MIB
from tests.simulation.control_plane.actors import NO_COUNTS, Directory, Disk, Gateway, History, Member
from tests.simulation.control_plane.scenario import Scenario

STATUSES = {Member: MemberStatus, History: HistoryStatus, Gateway: GatewayStatus}


class Cluster(Scenario):
    """Three hosts with a member each, two gateways, and two copies of the history that make backups."""

    def __init__(self, monkeypatch) -> None:
        super().__init__(0, 3)
        self.patch = monkeypatch.setattr
        self.delays = 0.0, 0.0
        """Those of Ray's head and of the control loop."""
        self.report(Member, cluster_version=versions.NEWEST, free_bytes=100_000 * MIB)
        self.report(History, backup=BackupStatus(1, 1_000))
        locate = Member.locate
        self.patch(Member.__base__, "locate", lambda one: (one.process_id, one.node, "", locate(one)[3]))
        self.up()
        self.heal()
        leader = next(one for one in self.world.running(Member) if one.host is self.head)
        assert leader.campaign(), "the expected conditions are those of a leader on the head"
        self.world.time += START_SECONDS
        self.run(12)
        followers = [one for one in self.world.running(Member) if one.leader != one.id]
        self.victim = next(one for one in followers if one.host is not self.head)
        self.other = next(
            one for one in self.world.running(Member) if one.host not in (self.head, self.victim.host)
        )

    def _new_spec(self):
        spec = super()._new_spec()
        plan = BackupPlan(directory="/saved", every_seconds=60)
        return replace(spec, history=replace(spec.history, backups=plan))

    def _step(self) -> None:
        super()._step()
        if self.loop is not None:
            self.loop.status()  # as the supervisor does after each turn

    def report(self, kind, only: Any = None, **fields) -> None:
        """From now on, the actors of this kind, or `only` one, have these values in their status."""
        before = kind.status

        def status(actor):
            answer = decode(before(actor), type=STATUSES[kind])
            return encode(replace(answer, **fields) if only in (None, actor) else answer)

        self.patch(kind, "status", status)

    def refuse(self, kind, method: str) -> None:
        def fail(*_):
            raise DataDirectoryError("it is refused")

        self.patch(kind, method, fail)

    def change_spec(self, **fields) -> None:
        store = self.loop.spec_store
        store.set_settings(replace(store.settings, **fields))
        self.run(3)

    def status(self):
        return with_delays(self.loop.status(), *self.delays, 1_000_000)


class Failure(NamedTuple):
    heading: str
    """The section of failures.md; empty for a job that is not being done."""
    title: str
    cause: Callable[[Cluster], object]
    seconds: int
    """How long after the cause the operator looks."""
    conditions: str
    """The names of those that need a person, the worst first."""
    fails: str = ""
    """`healing`, `backups` or both; or `serving`, for exit code 3."""
    state: str = "is ready"
    host: Callable[[Cluster], str] | None = None
    """The host of the worst condition."""
    alarm: int = 0
    """The alarm that the members have."""
    readyz: int = 200
    """The status of /readyz with that alarm."""
    info: str = ""


def victim(cluster):
    return cluster.victim.host.name


def fill_memory(cluster):
    counts = replace(NO_COUNTS, process=replace(NO_COUNTS.process, resident_bytes=800 * MIB))
    cluster.report(Member, cluster.victim, counts=counts, free_memory_bytes=200 * MIB)


def end_process(cluster, kind):
    """It cannot open again, so the operator has the time to see it."""
    cluster.refuse(kind, "open")
    actor = cluster.victim if kind is Member else cluster.world.running(kind)[0]
    actor.is_alive = False


def end_all(cluster, kind):
    for actor in cluster.world.running(kind):
        actor.is_alive = False
    cluster.refuse(kind, "open")


def hang_gateways(cluster):
    for gateway in cluster.world.running(Gateway):
        gateway.trouble = "hung"


def crash_repeatedly(cluster):
    for _ in range(3):
        cluster.world.running(Gateway)[-1].is_alive = False
        cluster.run(8)


def slow_down(cluster, field):
    cluster.report(Member, **{field: 0.001})
    cluster.report(Member, cluster.victim, **{field: 0.1})


def halt(cluster, *members):
    for member in members:
        cluster.world.halt(member.host)


def cut(cluster, members):
    cluster.world.cut = {frozenset((one.host, other.host)) for one in members for other in members}


def followers(cluster):
    return [one for one in cluster.world.running(Member) if one.leader != one.id]


def fill_disk(cluster, free_mib, *alarms):
    cluster.report(Member, cluster.victim, free_bytes=free_mib * MIB, disk_use={"members": MIB})
    cluster.report(Member, alarms=tuple((cluster.victim.id, kind) for kind in alarms))


def silence_leader_and_follower(cluster):
    for member in cluster.world.running(Member):
        member.leader = cluster.victim.id
    cluster.run(3)
    cluster.victim.host.is_paused = cluster.other.host.is_paused = True


def join_with_other_data(cluster, *, is_paused=False):
    host = cluster.world.add_host(Disk({"member1": Directory(0xABC, 7, 1)}))
    cluster.world.boot(host)
    host.is_paused = is_paused


def supersede(cluster):
    cluster.report(Member, alarms=((0, SUPERSEDED),))
    cluster.report(History, backup=BackupStatus(1, 1_000, "cluster abc has superseded this one"))


def resize_without_success(cluster):
    cluster.refuse(Member, "open")
    cluster.pursue(Resize(5), 1_000)


def lose_successor(cluster):
    """Its predecessor is removed by hand, and it never opens."""
    cluster.refuse(Member, "open")
    cluster.pursue(Replace(cluster.victim.id, "new"), 5)
    cluster.run(6)
    cluster.pursue(Remove(cluster.victim.id))


def restart_ray(cluster):
    cluster.halt_all()
    for host in cluster.world.hosts:
        cluster.world.boot(host)
    cluster.up()
    cluster.heal()


def restart_supervisor(cluster, *silent):
    for member in silent:
        member.host.is_paused = True
    cluster.crash_supervisor(cluster.head)


def lose_drains(cluster):
    def fail():
        raise MissingNameError("this Ray has no such call")

    cluster.patch(cluster.world, "draining_nodes", fail)


def without_settings(cluster):
    cluster.refuse(History, "read_settings")
    cluster.configure(None)


def fill_supervisors_disk(cluster):
    refused = Future()
    refused.set_exception(DataDirectoryError("it is refused"))
    cluster.world.save_spec = lambda *_: refused


def without_replica(cluster):
    cluster.refuse(Member, "open")
    cluster.change_spec(replicas=1)


def source(state, is_late):
    fields = {"endpoints": "old:2379", "revision": 1, "lag_revisions": 0, "lag_seconds": 9.0}
    return SourceStatus(**fields, state=state, is_late=is_late)


def serve_secrets(cluster):
    cluster.report(History, follow=replace(source("following", False), readable_secrets="/registry/secrets/"))
    cluster.report(Member, is_auth_disabled=True)


def nothing(_cluster):
    """The cluster's actors do not notice this failure."""


def reports(kind, **fields):
    return lambda cluster: cluster.report(kind, **fields)


def delays(head_seconds, loop_seconds):
    return lambda cluster: setattr(cluster, "delays", (head_seconds, loop_seconds))


NO_QUORUM = "does not serve here, because no quorum answers"
NO_GATEWAY = "does not serve at some or all of its endpoints"
DOWN = "MemberDown QuorumAtRisk"
CHANGING = "MembershipChanging"
NO_SQL = "serves keys, but SQL and backups are down"

# fmt: off
FAILURES = (
    Failure("", "all is well", nothing, 0, ""),
    Failure("A process dies", "member", lambda c: end_process(c, Member), 4, DOWN, "healing", host=victim),
    Failure("A process dies", "restarted", lambda c: setattr(c.victim, "is_alive", False), 8, ""),
    Failure("A process dies", "gateway", lambda c: end_process(c, Gateway), 4, "GatewayDown"),
    Failure("A process dies", "all gateways", lambda c: end_all(c, Gateway), 4, "NoGateway GatewayDown",
            "serving", NO_GATEWAY),
    Failure("A machine is sick", "hung gateways", hang_gateways, 8, "NoGateway GatewayDown", "serving",
            NO_GATEWAY),
    Failure("Out of memory", "killed again and again", crash_repeatedly, 0, "CrashLoop", "healing"),
    Failure("A machine fails", "silent", lambda c: setattr(c.victim.host, "is_paused", True), 12,
            f"{DOWN} GatewayDown", "healing", host=victim),
    Failure("A machine is sick", "hung disk",
            lambda c: c.report(Member, c.victim, stall="a write to its log", stalled_seconds=3.0), 3,
            "MemberStalled", "healing", host=victim),
    Failure("A machine is sick", "slow disk", lambda c: slow_down(c, "write_seconds"), 3, "",
            info="MemberSlow"),
    Failure("A machine is sick", "little CPU", lambda c: slow_down(c, "cpu_delay_seconds"), 3, "",
            info="MemberSlow"),
    Failure("A machine fails", "no node for a successor",
            lambda c: (c.change_spec(placement=Placement(members_on=("none",))), halt(c, c.victim)), 45,
            f"HostDown MemberNotReplaced {DOWN}", "healing", host=victim),
    Failure("The network is cut", "one host", lambda c: c.world.partition(c.other.host, c.world.hosts, 99),
            15, f"HostDown {DOWN} HistoryCopiesMissing", "healing"),
    Failure("Loss of quorum", "machines end", lambda c: halt(c, c.victim, c.other), 4,
            "NoQuorum HostDown MemberDown HistoryCopiesMissing", "serving", NO_QUORUM),
    Failure("Loss of quorum", "machines are silent",
            lambda c: [setattr(one.host, "is_paused", True) for one in (c.victim, c.other)], 14,
            "NoQuorum MemberDown GatewayDown HistoryCopiesMissing", "serving", NO_QUORUM),
    Failure("Loss of quorum", "the leader is among the silent", silence_leader_and_follower, 14,
            "NoQuorum MemberDown GatewayDown HistoryCopiesMissing", "serving", NO_QUORUM),
    Failure("The Ray head fails", "silent head", delays(6, 0), 0, "RayHeadDown", "healing"),
    Failure("The Ray head fails", "blocked supervisor", delays(40, 40), 0, "RayHeadDown SupervisorStalled",
            "healing backups", "is in an unknown state"),
    Failure("Loss of the Ray cluster", "started again", restart_ray, 15, ""),
    Failure("Two clusters have the same name", "found", join_with_other_data, 15, "UnusedData",
            host=lambda c: c.world.hosts[-1].name),
    Failure("Two clusters have the same name", "superseded", supersede, 3, "Superseded BackupFailing",
            "healing backups", "is superseded, and refuses writes", alarm=SUPERSEDED, readyz=503),
    Failure("A KubeRay pod is deleted", "drained", lambda c: c.world.draining.add(c.victim.node), 5,
            "QuorumAtRisk", "healing", info=CHANGING),
    Failure("The history fails", "one copy", lambda c: end_process(c, History), 4, "HistoryCopiesMissing",
            "healing"),
    Failure("The history fails", "all copies", lambda c: end_all(c, History), 4, "HistoryDown",
            "healing backups", NO_SQL),
    Failure("Dropped connections", "one link", lambda c: cut(c, followers(c)), 9, "LinkBroken", "healing"),
    Failure("Dropped connections", "all links", lambda c: cut(c, c.world.running(Member)), 9,
            "NoLeader LinkBroken", "serving", "does not serve"),
    Failure("A gateway cannot reach the leader", "one",
            lambda c: c.report(Gateway, c.world.running(Gateway)[0], leader_silence_seconds=9), 3,
            "GatewayCutOff"),
    Failure("A gateway cannot reach the leader", "all", reports(Gateway, leader_silence_seconds=9), 3,
            "NoGateway GatewayCutOff", "serving", "does not serve at gateway"),
    Failure("A disk is full", "nearly", lambda c: fill_disk(c, 300), 3, "DiskNearlyFull", host=victim),
    Failure("A disk is full", "alarm", lambda c: fill_disk(c, 99, NOSPACE), 3, "NoSpace", "healing",
            "refuses puts", victim, NOSPACE),
    Failure("A disk is full", "the history's", reports(History, free_bytes=MIB), 3, "DiskNearlyFull"),
    Failure("A disk is full", "the supervisor's", fill_supervisors_disk, 35, "ClusterFileNotSaved"),
    Failure("A disk is full", "quota", reports(Member, quota_bytes=10 * MIB, size_in_use_bytes=9 * MIB), 3,
            "QuotaNearlyFull"),
    Failure("A disk is full", "prefix", reports(Member, prefix_quotas=((b"/a", 9, 10),)), 3,
            "PrefixQuotaNearlyFull"),
    Failure("A disk is full", "queue", reports(Member, full_queues=(b"/etcray/queues/a/",)), 3, "QueueFull"),
    Failure("A member cannot open its files", "damaged",
            lambda c: (c.change_spec(replace_after_seconds=0), c.damage_log(c.victim.host)), 8, DOWN,
            "healing", host=victim),
    Failure("Members have diverged", "alarm", lambda c: c.report(Member, alarms=((c.victim.id, CORRUPT),)), 3,
            "Corrupt", "healing", "refuses writes", victim, CORRUPT, 503),
    Failure("The root password is lost", "no effect", nothing, 0, ""),

    Failure("", "failing backup", reports(History, backup=BackupStatus(1, 1, "403")), 3, "BackupFailing",
            "backups"),
    Failure("", "overdue backup", reports(History, backup=BackupStatus(1, 1, is_overdue=True)), 3,
            "BackupOverdue", "backups"),
    Failure("", "damaged backup", reports(History, backup=BackupStatus(1, 1, warning="damage")), 3,
            "BackupWarning", "backups"),
    Failure("", "first backup", reports(History, backup=BackupStatus()), 3, "", "backups",
            info="NoBackupYet"),
    Failure("", "no first backup", reports(History, backup=BackupStatus()), 63, "NoBackupYet", "backups"),
    Failure("", "history", reports(History, problem="no space"), 13, "HistoryNotRecording"),
    Failure("", "retention", reports(History, problem="no space", retention_problem="no space"), 13,
            "RetentionFailing"),
    Failure("", "missed erasure", reports(History, problem="no space", sync_problem="no space"), 63,
            "ErasurePending"),
    Failure("", "erasure", reports(History, copy=CopyStatus(is_erasing=True)), 3, "", info="ErasurePending"),
    Failure("", "audit log's disk", reports(History, audit_problem="no space"), 3, "AuditLogFailing"),
    Failure("", "audit records", reports(Gateway, audit_problem="has dropped 3"), 3, "AuditLogFailing"),
    Failure("", "source is away", reports(History, follow=source("retrying", True)), 33, "FollowBehind"),
    Failure("", "source differs", reports(History, follow=source("diverged", True)), 3, "FollowDiverged"),
    Failure("", "Secrets", serve_secrets, 3, "SecretsExposed"),
    Failure("", "growing history", reports(History, free_bytes=9_000 * MIB, week_growth_bytes=9_001 * MIB), 3,
            "HistoryFillsDisk"),
    Failure("", "memory", fill_memory, 33, "MemoryNearlyFull", host=victim),
    Failure("", "compaction", reports(Member, compaction_due=9), 63, "CompactionOverdue"),
    Failure("", "certificate", reports(Gateway, tls_warnings=("it expires",)), 3, "TlsFilesNeedRenewal"),
    Failure("", "expired certificate", reports(Gateway, certificate_problem="it expired"), 3,
            "CertificateExpired", state="has a server certificate that clients refuse"),
    Failure("", "supervisor without answers", lambda c: restart_supervisor(c, c.victim, c.other), 20, "",
            "serving", "is starting", info="Starting ActorStarting HistoryStarting"),
    Failure("", "hand-over", reports(Member, role="follower", leader=0), 2, "",
            state="is changing its leader", info="LeaderChanging"),
    Failure("", "settings", without_settings, 35, "SettingsNotApplied"),
    Failure("", "cluster version", reports(Member, cluster_version=1), 63, "ClusterVersionPending"),
    Failure("", "resize", resize_without_success, 610, f"MemberDown {CHANGING}", "healing"),
    Failure("", "vacancy", lose_successor, 18, f"{DOWN} VotersMissing UnusedData", "healing",
            info=CHANGING),
    Failure("", "replica", without_replica, 125, "MemberDown ReplicasMissing", "healing"),
    Failure("", "leader", lambda c: c.change_spec(placement=Placement(leader_on=("none",))), 63,
            "LeaderMisplaced"),
    Failure("", "slow member", lambda c: c.report(Member, c.other, commit_index=10**6), 305, "MemberBehind"),
    Failure("", "clock", lambda c: c.report(Member, c.victim, clock_error_ms=10**6), 3, "ClockWrong",
            host=victim),
    Failure("", "drains", lose_drains, 2, "DrainsUndetected"),
    Failure("", "scan", lambda c: join_with_other_data(c, is_paused=True), 1_100, "NodeNotScanned"),
    Failure("", "unknown alarm", reports(Member, alarms=((7, 55),)), 3, "OtherAlarm"),
)
# fmt: on

WITHOUT_SUPERVISOR = "After a restart of the head"
"""The section that the tests of a gateway's own view cover, with real members."""

JOBS = {
    "backup-dir backup-every backup-keep backup-continuous": "BackupFailing",
    "history": "HistoryNotRecording",
    "history-replicas": "HistoryCopiesMissing",
    "history-retention-age history-retention-revisions history-retention-bytes": "RetentionFailing",
    "history-retention-prefix": "RetentionFailing",
    "history-redact": "ErasurePending",
    "audit": "AuditLogFailing",
    "follow": "FollowBehind",
    "nodes": "MembershipChanging",
    "replace-after members-on": "MemberNotReplaced",
    "replicas": "ReplicasMissing",
    "leader-on": "LeaderMisplaced",
    "zone-label": "QuorumAtRisk",
    "gateways listen listen-sql": "GatewayDown",
    "auto-compaction-mode auto-compaction-retention": "CompactionOverdue",
    "quota-backend-bytes": "QuotaNearlyFull",
    "quota-prefix": "PrefixQuotaNearlyFull",
    "cluster-version hold-cluster-version": "ClusterVersionPending",
    "cert-file trusted-ca-file client-crl-file": "TlsFilesNeedRenewal",
}
"""The options that give a cluster a lasting job, and the condition that says that it is not being done."""
