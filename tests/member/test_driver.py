"""The driver's order of effects: what may leave, and be answered, only after something else.

The core, the applier and the outboxes are the real ones. Records become durable and entries are applied
when the test says so.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable

import pytest

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.driver import Driver
from etcray.member.consensus.exchange import Exchange
from etcray.member.consensus.fence import Fence, SelfReport
from etcray.member.consensus.peers import LinkEvents, Peers
from etcray.raft.config import RaftConfig
from etcray.raft.messages import (
    AppendRequest,
    AppendResponse,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    VoteRequest,
    VoteResponse,
)
from etcray.raft.progress import ProgressState
from etcray.raft.raft import Raft
from etcray.raft.ready import ReadyRecord, Role
from etcray_bench.simulation.cluster import Disk
from etcray_storage.log import LogRecord
from etcray_storage.machine.machine import StateMachine
from etcray_storage.protocol.commands import Batch, Payload, encode_batch, encode_payload
from etcray_storage.protocol.types import (
    NOBODY,
    ClusterId,
    Entry,
    EntryKind,
    HardState,
    Incarnation,
    Index,
    MemberId,
    Membership,
    SnapshotMeta,
    Term,
)
from tests.storage.machine_driver import MEMBERS, MemoryTables
from tests.waiting import wait_for

ME, OTHER = MemberId(1), MemberId(2)
SESSION = 9


def no_failure(failure: BaseException) -> None:
    raise failure


class HeldWriter:
    """A `RecordWriter` whose disk waits for `sync`."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.waiting: deque[tuple[LogRecord, Callable[[], None]]] = deque()
        self.resets: list[HardState] = []
        """None of them becomes durable."""
        self.inline_writes = 0
        """How often the calling thread would have written to a disk that takes no time."""

    def submit(self, record: LogRecord, on_durable: Callable[[], None]) -> None:
        self.waiting.append((record, on_durable))

    def submit_reset(
        self, index: Index, term: Term, hard_state: HardState, on_durable: Callable[[], None]
    ) -> None:
        self.resets.append(hard_state)

    def wake(self) -> None:
        pass

    def write(self, seconds_max: float) -> None:
        self.inline_writes += bool(self.waiting) and seconds_max >= 0

    def sync(self) -> None:
        """The oldest record is durable now."""
        record, on_durable = self.waiting.popleft()
        self._disk.write(ReadyRecord(hard_state=record.hard_state, entries=record.entries))
        on_durable()


class NoLinks:
    """A transport whose links are never ready: the test looks into the outbox."""

    is_ready = False

    def introduced(self, _addresses) -> None:
        pass

    def link(self, *_) -> NoLinks:
        return self


class Bench:
    """One member's driver with everything around it, and one peer."""

    def __init__(self, *voters: MemberId, election_s: float = 1.0) -> None:
        self.now = 0.0
        self.disk = Disk()
        self.writer = HeldWriter(self.disk)
        self.applier = Applier(
            StateMachine(MemoryTables(), MEMBERS), lambda *_: None, lambda *_: None, no_failure
        )
        config = RaftConfig(member=ME, election_s=election_s, heartbeat_s=0.1)
        raft = Raft(config, self.disk, HardState(), Membership(voters), Index(0), random.Random(1), 0.0)
        fence = Fence(ClusterId(1), ME, Incarnation(1), lambda _: False, lambda: SelfReport(Index(0), 0, 0))
        self.fence = fence
        self.peers = Peers(
            NoLinks(),
            fence,
            LinkEvents(
                no_failure, no_failure, lambda member: self.driver.peer_unreachable(member), no_failure
            ),
        )
        self.peers.connect({OTHER: None})
        self.driver = Driver(
            raft,
            self.writer,
            HardState(),
            self.applier,
            lambda: self.now,
            lambda _: None,
            lambda _: None,
            no_failure,
            lambda: None,
            lambda _: None,
            self.peers,
        )
        self.driver.begin()

    def sent(self) -> list[Message]:
        """What has left since the last call."""
        peer = self.peers.peer(OTHER)
        assert peer is not None
        return peer.take_now()

    def lead_alone(self) -> None:
        """Become the leader of one, with the no-op of the term durable and applied."""
        self.driver.tick()
        while self.writer.waiting:
            self.writer.sync()
        assert self.driver.soft_state.role is Role.LEADER
        while self.applier.apply_queued():
            pass

    def win_election(self) -> None:
        """Become the leader with the vote of OTHER."""
        self.now += 10.0
        self.driver.tick()
        self.driver.step([PreVoteResponse(OTHER, ME, Term(0), True, Index(0), Term(0))])
        self.writer.sync()
        self.driver.step([VoteResponse(OTHER, ME, Term(1), True)])
        assert self.driver.soft_state.role is Role.LEADER


def opening() -> bytes:
    batch = Batch(SESSION, 0, 0, b"", [])
    return encode_payload(Payload(1, [encode_batch(batch)]))


def append(term: int, index: int) -> AppendRequest:
    """One entry behind the first `index - 1`, which have the same term."""
    previous_term = Term(term if index > 1 else 0)
    entry = Entry(Index(index), Term(term), EntryKind.COMMANDS, opening())
    return AppendRequest(OTHER, ME, Term(term), Index(index - 1), previous_term, Index(0), 0, (entry,))


def test_a_deadline_that_comes_closer_wakes_the_timer() -> None:
    bench = Bench(ME, OTHER, MemberId(3), election_s=3_600.0)
    driver = bench.driver
    driver.step([append(1, 1)])
    driver.start_timer(pause_max=3_600.0, on_pause=lambda seconds: None)
    try:
        wait_for(lambda: driver._timer_due > 0 or None, "a sleeping timer")
        driver.peer_unreachable(OTHER)
        bench.now += 1.0
        wait_for(lambda: driver.soft_state.role is Role.PRE_CANDIDATE or None, "a campaign")
    finally:
        driver.close()


@pytest.mark.parametrize(("is_late", "leader"), [(True, OTHER), (False, NOBODY)])
def test_a_follower_suspects_its_leader_for_a_failed_call_but_not_for_a_late_one(is_late, leader) -> None:
    bench = Bench(ME, OTHER, MemberId(3))
    bench.driver.step([append(1, 1)])
    bench.driver._peers.peer(OTHER).lost(is_late)
    assert bench.driver.soft_state.leader == leader


def test_a_leader_sends_entries_again_after_a_failed_call_but_not_after_a_late_one() -> None:
    bench = Bench(ME, OTHER)
    bench.win_election()
    bench.driver.step(
        [AppendResponse(OTHER, ME, Term(1), Index(1), Index(0), Index(0), Index(0), Term(0), 0)]
    )
    bench.driver._peers.peer(OTHER).lost(is_late=True)
    assert bench.driver.status().peers[0].state is ProgressState.REPLICATE
    bench.driver._peers.peer(OTHER).lost()
    assert bench.driver.status().peers[0].state is ProgressState.PROBE


def test_appends_do_not_travel_in_the_reply_to_a_call_of_a_peer() -> None:
    bench = Bench(ME, OTHER)
    bench.win_election()
    exchange = Exchange(bench.fence, bench.driver, bench.peers, lambda _: None, no_failure)
    other = Fence(ClusterId(1), OTHER, Incarnation(1), lambda _: False, lambda: SelfReport(Index(0), 0, 0))
    envelope = other.envelope(ME, [PreVoteRequest(OTHER, ME, Term(1), Index(0), Term(0))])
    assert exchange.receive([envelope], reply_to=OTHER) == (b"", False)
    assert exchange.received_bytes == {OTHER: len(envelope)}
    assert any(isinstance(message, AppendRequest) and message.entries for message in bench.sent())


def test_only_a_follower_writes_on_the_thread_that_delivers_messages() -> None:
    roles, writing_roles = set(), set()
    for seed in range(50):
        bench, rng = Bench(ME, OTHER), random.Random(seed)
        exchange = Exchange(bench.fence, bench.driver, bench.peers, lambda _: None, no_failure)
        other = Fence(
            ClusterId(1), OTHER, Incarnation(1), lambda _: False, lambda: SelfReport(Index(0), 0, 0)
        )
        for _ in range(40):
            bench.now += rng.choice([0.0, 0.0, 3.0])
            bench.driver.tick()
            while bench.writer.waiting and rng.random() < 0.7:
                bench.writer.sync()
            status = bench.driver.status()
            term, last, none = status.term, status.last_index, Index(0)
            messages = [
                PreVoteResponse(OTHER, ME, term, True, none, Term(0)),
                VoteResponse(OTHER, ME, term, True),
                AppendResponse(OTHER, ME, term, last, none, none, none, Term(0), 0),
                VoteRequest(OTHER, ME, Term(term + 1), last, term, True),
            ]
            writes = bench.writer.inline_writes
            exchange.receive([other.envelope(ME, rng.choices(messages, [3, 3, 3, 1], k=rng.randint(1, 2)))])
            roles.add(role := bench.driver.soft_state.role)
            if bench.writer.inline_writes > writes:
                writing_roles.add(role)
    assert (roles, writing_roles) == (set(Role), {Role.FOLLOWER})


def test_a_vote_leaves_when_its_record_is_durable() -> None:
    bench = Bench(ME, OTHER, MemberId(3))
    bench.driver.step([VoteRequest(OTHER, ME, Term(1), Index(0), Term(0), False)])
    assert bench.sent() == []
    bench.writer.sync()
    assert [(type(message), message.term) for message in bench.sent()] == [(VoteResponse, Term(1))]


def test_an_acknowledgement_leaves_when_its_own_record_is_durable() -> None:
    bench = Bench(ME, OTHER, MemberId(3))
    bench.driver.step([append(1, 1)])
    bench.driver.step([append(1, 2)])
    assert bench.sent() == []
    matches = []
    for _ in range(2):
        bench.writer.sync()
        matches.append([message.match for message in bench.sent() if isinstance(message, AppendResponse)])
    assert matches == [[1], [2]]


def test_a_promise_without_a_record_waits_for_the_record_under_way() -> None:
    """1. An append is on its way to the disk. 2. The leader sends it again. 3. The second acknowledgement
    must not leave before what it speaks of is durable, although there is nothing more to write."""
    bench = Bench(ME, OTHER, MemberId(3))
    bench.driver.step([append(1, 1)])
    bench.driver.step([append(1, 1)])
    assert len(bench.writer.waiting) == 1
    assert bench.sent() == []
    bench.writer.sync()
    assert len(bench.sent()) == 2


def test_the_written_commit_does_not_go_back_while_the_log_is_reset_to_a_snapshot() -> None:
    """1. A snapshot's state is in place, and the log's reset is on its way to the disk. 2. The term changes.
    3. The core, which learns of the reset when it is durable, still goes by its old commit."""
    voters = (ME, OTHER, MemberId(3))
    bench = Bench(*voters)
    bench.driver.reset_log(SnapshotMeta(Index(7), Term(1), Membership(voters)))
    bench.driver.step([VoteRequest(OTHER, ME, Term(2), Index(9), Term(1), False)])
    ((record, _),) = bench.writer.waiting
    assert [hard_state.commit for hard_state in bench.writer.resets] == [7]
    assert (record.hard_state.term, record.hard_state.vote, record.hard_state.commit) == (2, OTHER, 7)


def test_a_read_waits_until_what_it_must_see_is_applied() -> None:
    bench = Bench(ME)
    bench.lead_alone()
    bench.driver.propose(opening())
    bench.writer.sync()
    read = bench.driver.read_index()
    assert not read.is_resolved
    assert bench.applier.apply_queued()
    assert read.wait(0) is True


def test_a_proposal_is_not_applied_before_it_is_durable() -> None:
    bench = Bench(ME)
    bench.lead_alone()
    bench.driver.propose(opening())
    assert not bench.applier.apply_queued()
    bench.writer.sync()
    assert bench.applier.apply_queued()


def test_proposals_are_given_up_with_the_leadership_and_not_before() -> None:
    bench = Bench(ME)
    bench.lead_alone()
    answer = bench.applier.expect((SESSION, 0))
    bench.driver.propose(opening())
    bench.driver.step([append(5, 1)])
    assert bench.driver.soft_state.role is Role.FOLLOWER
    assert answer.is_resolved
    assert answer.wait(0) is None


def test_a_member_that_takes_no_part_any_more_says_nothing() -> None:
    bench = Bench(ME, OTHER, MemberId(3))
    bench.driver.step([append(1, 1)])
    bench.driver.retire()
    bench.writer.sync()
    bench.driver.step([VoteRequest(OTHER, ME, Term(9), Index(9), Term(8), False)])
    assert bench.sent() == []
    assert not bench.writer.waiting
