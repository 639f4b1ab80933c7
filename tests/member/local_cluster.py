"""Real members on real directories, with a switchboard where Ray would be."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import msgspec

from etcray.member.opened import OpenMember
from etcray.protocol.logged_settings import command_for
from etcray.protocol.member import Outcome, ProposeReply, ReadReply, ReadRequest, encode
from etcray.protocol.spec import (
    DEFAULT_UPKEEP,
    ClusterSpec,
    Timing,
    Transport,
    Upkeep,
    peer_url,
)
from etcray.testing.specs import make_spec, member_spec
from etcray.transport.link import MemberUnreachableError
from etcray.transport.memory import MemoryAddress
from etcray_storage.errors import LEARNER_NOT_READY
from etcray_storage.proto.rpc_pb2 import PutRequest, RangeRequest, RangeResponse
from etcray_storage.protocol.commands import (
    Batch,
    CommandKind,
    MemberAdd,
    MemberPromote,
    MemberPublish,
    MemberRemove,
    ReadKind,
    encode_batch,
    encode_member_command,
)
from etcray_storage.protocol.limits import CACHE_BYTES
from etcray_storage.protocol.types import MemberId
from etcray_storage.protocol.versions import CONTROL_RECORDS, QUEUE_SPACE
from tests.elections import LONG_ELECTION_MS, require_same_term
from tests.member.called import BlockingMember
from tests.waiting import wait_for

MemberCommand = MemberAdd | MemberPromote | MemberPublish | MemberRemove

STEADY = Timing(heartbeat_ms=30, election_ms=5_000)
"""For tests that need their leader to stay: see `tests.elections`."""
CHANGES = 0xC0
"""The session in which members are added and removed."""


class Switchboard:
    """Delivers calls between members, unless a line is cut."""

    def __init__(self) -> None:
        self.members: dict[MemberId, BlockingMember] = {}
        self.cut: set[tuple[MemberId, MemberId]] = set()
        """(from, to): calls fail before they are delivered."""
        self.deaf: set[tuple[MemberId, MemberId]] = set()
        """(from, to): calls are delivered, their return values are lost."""


@dataclass(frozen=True)
class Line:
    """One member's calls to another."""

    board: Switchboard
    sender: MemberId
    recipient: MemberId

    def __call__(self, kind: int, request: bytes) -> bytes:
        pair = self.sender, self.recipient
        member = self.board.members.get(self.recipient)
        if member is None or pair in self.board.cut:
            raise MemberUnreachableError("the line is cut")
        reply = member.answer(kind, request)
        if pair in self.board.deaf:
            raise MemberUnreachableError("the reply is lost")
        return reply


class LocalCluster:
    """A cluster in one process. `stop` closes a member cleanly; `start` opens it on its directory."""

    transport = Transport.RAY
    """Its calls are function calls here."""

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        timing: Timing | None = None,
        spec: ClusterSpec | None = None,
        upkeep: Upkeep = DEFAULT_UPKEEP,
        cache_bytes: int = CACHE_BYTES,
    ) -> None:
        """`spec`: of a cluster that is there already."""
        self.directory = directory
        is_new = spec is None or not any(Path(member.data_directory).exists() for member in spec.members)
        spec = spec or make_spec(directory, nodes, timing or Timing(heartbeat_ms=30, election_ms=200))
        self.spec = msgspec.structs.replace(
            spec, upkeep=upkeep, transport=self.transport, cache_bytes=cache_bytes
        )
        self.board = Switchboard()
        self.room: dict[MemberId, int] = {}
        """How many bytes a member may still write; as many as it likes if it is not in here."""
        self._changes = 0
        self._lasting_term: int | None = None
        """The term in which the cluster must end; None if it may have elections."""
        for member in self.spec.members:
            self.start(member.id)
        for member in self.spec.members[:1]:  # nobody has to wait for a time-out
            if self._leader() is None:
                self.campaign(member.id)
        if is_new and self.spec.members:
            self.wait_for_version(upkeep.cluster_version)
            if upkeep.cluster_version >= QUEUE_SPACE:
                self._wait_for_quota(upkeep.quota_bytes)
            if self.spec.timing.election_ms >= LONG_ELECTION_MS:
                self._lasting_term = self.leader().status().term

    def wait_for_version(self, version: int) -> None:
        """Every cluster begins at the first version, and its leader raises it. What is written before that
        has the old formats."""

        def is_reached() -> bool | None:
            reached = {member.status().cluster_version for member in self.board.members.values()}
            return reached == {version} or None

        wait_for(is_reached, f"cluster version {version}")

    def _wait_for_quota(self, quota_bytes: int) -> None:
        """The leader puts the quota into the log by itself. That entry must not come between a test's own."""
        duties = self.leader()._require_open().duties
        duties._limit_prefixes(duties.applier.machine)
        machines = [member._require_open().duties.applier.machine for member in self.board.members.values()]
        wait_for(lambda: all(one.quota_limits.store_bytes == quota_bytes for one in machines) or None)

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        lasting = self._lasting_term if kind is None else None
        terms = [member.status().term for member in self.board.members.values()] if lasting else []
        self.stop_all()
        if lasting:
            require_same_term(
                lasting, max(terms, default=lasting), (member.data_directory for member in self.spec.members)
            )

    def expect_elections(self) -> None:
        """From now on, an election does not fail the test."""
        self._lasting_term = None

    def start(self, member_id: MemberId) -> None:
        name = next(member.name for member in self.spec.members if member.id == member_id)
        member = BlockingMember(self.spec, name, measure_free=lambda _: self.room.get(member_id, 1 << 40))
        member.open()
        self.board.members[member_id] = member
        self.introduce()

    def introduce(self) -> None:
        """What the supervisor does whenever a member was started: all learn how to call all."""
        for member_id, member in self.board.members.items():
            lines = [Line(self.board, member_id, peer.id) for peer in self.spec.members]
            member.connect({line.recipient: MemoryAddress(line) for line in lines})

    def stop(self, member_id: MemberId) -> None:
        self.expect_elections()
        self.board.members[member_id].close()  # its peers are still answered: a leader hands over
        del self.board.members[member_id]

    def stop_all(self) -> None:
        for member_id, member in list(self.board.members.items()):
            member._require_open().hand_over = lambda: None  # nobody will be left for whom that is of use
            self.stop(member_id)

    def isolate(self, member_id: MemberId) -> None:
        self.expect_elections()
        for peer in self.spec.members:
            self.board.cut |= {(member_id, peer.id), (peer.id, member_id)}

    def change_leader(self) -> None:
        """Cut the leader off; the others hear of its end, and need not wait for its next heartbeat."""
        deposed = self.leader().spec.id
        self.isolate(deposed)
        for member in self.board.members.values():
            member.member_died(deposed)
        self.leader()
        self.heal()

    def heal(self) -> None:
        self.board.cut.clear()
        self.board.deaf.clear()

    def leader(self) -> BlockingMember:
        """Wait for a leader that knows of no newer one."""
        return wait_for(self._leader, "a leader")

    def _leader(self) -> BlockingMember | None:
        reachable = [m for m in self.board.members.values() if not self._is_isolated(m.spec.id)]
        statuses = [(member.status(), member) for member in reachable]
        leaders = [(status.term, member) for status, member in statuses if status.role == "leader"]
        if not leaders:
            return None
        term, member = max(leaders, key=lambda found: found[0])
        return member if term == max(status.term for status, _ in statuses) else None

    def trim_logs(self) -> None:
        """Whoever can be reached has let go of its log, but for LOG_CATCH_UP_ENTRIES: the others need a
        snapshot, because what was on its way to them is gone, too."""

        def reachable() -> list[OpenMember]:
            members = self.board.members.items()
            return [member._require_open() for id, member in members if not self._is_isolated(id)]

        def are_trimmed() -> bool | None:
            for opened in reachable():
                opened.storage.flush()
            return all(opened.storage.log.base_index > 20 for opened in reachable()) or None

        wait_for(are_trimmed, "trimmed logs")
        away = [m.id for m in self.spec.members if m.id not in self.board.members or self._is_isolated(m.id)]
        for opened in reachable():
            for peer in filter(None, map(opened.peers.peer, away)):
                peer.take_now()

    def _is_isolated(self, member: MemberId) -> bool:
        return all((member, peer.id) in self.board.cut for peer in self.spec.members)

    # --- a supervisor's part ------------------------------------------------------------------

    def add(self, name: str, *, learner: bool = True, start: bool = True) -> MemberId:
        """Add a member, and start it on an empty directory."""
        member = member_spec(self.directory, name, joining=True)
        assert self.add_error(name, learner=learner) == 0
        self.spec = msgspec.structs.replace(self.spec, members=(*self.spec.members, member), formed=True)
        if start:
            self.start(member.id)
            self.publish(member.id)
        return member.id

    def add_error(self, name: str, *, learner: bool) -> int:
        """Ask for a member to be added: the number of the error, or 0. Nothing is started."""
        add = MemberAdd(member_spec(self.directory, name).id, "", (peer_url("test", name),), learner)
        return self.change(CommandKind.MEMBER_ADD, add)

    def publish(self, member_id: MemberId) -> None:
        name = next(member.name for member in self.spec.members if member.id == member_id)
        assert self.change(CommandKind.MEMBER_PUBLISH, MemberPublish(member_id, name, ())) == 0

    def promote(self, member_id: MemberId) -> None:
        """Promote as soon as the leader finds that the learner is ready."""

        def attempt() -> bool | None:
            error = self.change(CommandKind.MEMBER_PROMOTE, MemberPromote(member_id))
            assert error in (0, LEARNER_NOT_READY.number), f"error {error}"
            return error == 0 or None

        wait_for(attempt, "a learner that is ready")

    def remove(self, member_id: MemberId) -> int:
        return self.change(CommandKind.MEMBER_REMOVE, MemberRemove(member_id))

    def grow(self, name: str) -> MemberId:
        """Add a voter in the safe order: as a learner first."""
        member_id = self.add(name)
        self.promote(member_id)
        return member_id

    def campaign(self, member_id: MemberId) -> None:
        """Have a member's time-out be over."""
        self.expect_elections()
        opened = self.board.members[member_id]._opened
        assert opened is not None
        opened.driver._raft.state.election_deadline = 0.0
        opened.driver._wake_timer.set()

    def wait_until_removed(self, member_id: MemberId) -> None:
        """Wait until the member itself knows it, and another one leads. Whoever stops it earlier may stop
        the cluster: of two members, the other one may know the removal's entry, and not yet that it is
        committed, and would then need the vote of the one that is gone."""
        member = self.board.members[member_id]
        wait_for(lambda: member.status().removed or None, "word of its own removal")
        wait_for(lambda: self.leader() is not member or None, "another leader")

    def change_batch(self, kind: CommandKind, command: MemberCommand) -> Batch:
        if self._changes == 0:
            self.open_session(CHANGES)
        self._changes += 1
        request = encode_member_command(command)
        return Batch(CHANGES, self._changes, self._changes - 1, bytes([kind]), [request])

    def change(self, kind: CommandKind, command: MemberCommand) -> int:
        """Propose a change of members until it is answered; the number of the error, or 0."""
        answer = self.propose(self.change_batch(kind, command)).answer
        assert answer is not None
        return answer.errors[0]

    # --- a gateway's part ---------------------------------------------------------------------

    def open_session(self, session: int) -> None:
        self.propose(Batch(session, 0, 0, b"", []))

    def propose(self, batch: Batch) -> ProposeReply:
        """Send a batch until it is answered, to whoever leads, as a gateway does."""
        encoded = encode_batch(batch)

        def attempt() -> ProposeReply | None:
            try:
                reply = self.leader().propose(encoded)
            except RuntimeError:
                return None
            return reply if reply.outcome is Outcome.ANSWERED else None

        return wait_for(attempt, f"an answer to batch {batch.sequence}")

    def store_settings(self, spec: ClusterSpec) -> ClusterSpec:
        """Commit the spec's settings, as the supervisor does. Returns the spec with their version."""
        wait_for(lambda: self.leader().status().cluster_version >= CONTROL_RECORDS or None, "the version")
        base = self.leader().status().settings_version
        command = command_for(msgspec.structs.replace(spec, settings_version=base), writer=1)
        assert self.propose(Batch(0, base, 0, bytes([CommandKind.CONTROL]), [command])).answer.errors == [0]
        return msgspec.structs.replace(spec, settings_version=base + 1)

    def put(self, session: int, sequence: int, key: bytes, value: bytes) -> ProposeReply:
        return self.propose(put_batch(session, sequence, {key: value}))

    def get(self, key: bytes) -> bytes | None:
        """A linearizable read."""

        def attempt() -> ReadReply | None:
            try:
                reply = self.leader().read(range_request(key, linearizable=True))
            except RuntimeError:
                return None
            return reply if reply.outcome is Outcome.ANSWERED else None

        return value_of(wait_for(attempt, "an answer to a read"))

    def dump(self, member_id: MemberId) -> dict[bytes, bytes]:
        """All pairs of one member, as far as it has applied."""
        request = ReadRequest(
            False, bytes([ReadKind.RANGE]), [RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()]
        )
        reply = self.board.members[member_id].read(encode(request))
        return {pair.key: pair.value for pair in RangeResponse.FromString(reply.bodies[0]).kvs}

    def wait_until_equal(self) -> dict[bytes, bytes]:
        """Wait until all members have applied the same, and return what it is."""

        def settled() -> list[dict[bytes, bytes]] | None:
            statuses = [member.status() for member in self.board.members.values()]
            if len({status.applied_index for status in statuses}) > 1:
                return None
            if any(status.applied_index < status.commit_index for status in statuses):
                return None
            dumps = [self.dump(member) for member in self.board.members]
            return dumps if all(dump == dumps[0] for dump in dumps) else None

        return wait_for(settled, "equal members")[0]


def put_batch(session: int, sequence: int, pairs: dict[bytes, bytes], acknowledged: int = 0) -> Batch:
    return Batch(
        session,
        sequence,
        acknowledged,
        bytes([CommandKind.PUT]) * len(pairs),
        [PutRequest(key=key, value=value).SerializeToString() for key, value in pairs.items()],
    )


def range_request(key: bytes, *, linearizable: bool) -> bytes:
    request = RangeRequest(key=key).SerializeToString()
    return encode(ReadRequest(linearizable, bytes([ReadKind.RANGE]), [request]))


def value_of(reply: ReadReply) -> bytes | None:
    assert reply.errors == [0], f"the read failed: {reply.errors}"
    pairs = RangeResponse.FromString(reply.bodies[0]).kvs
    return pairs[0].value if pairs else None
