# etcray: pure
"""A member's Raft state, and the transitions that all parts of the core share.

Terms and votes change only in this module, and a leadership ends only in `become_follower`. The handlers make
the decisions, and call each other in one direction only: membership -> election -> leader -> transfer ->
state, and follower -> state.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Sequence
from math import inf

from etcray.raft import quorum
from etcray.raft.config import BACKOFF_ELECTION_TIMEOUTS, BACKOFF_FACTOR, RaftConfig
from etcray.raft.events import NO_CAUSE, Cause, EventKind, RaftEvent, Role
from etcray.raft.log import LogReader, RaftLog
from etcray.raft.messages import Message
from etcray.raft.progress import Progress
from etcray.raft.quorum import Number
from etcray.raft.read_index import ReadRounds, ReadState
from etcray.raft.ready import SnapshotWanted
from etcray_storage.protocol.types import NOBODY, HardState, Index, MemberId, Membership, SnapshotMeta, Term


class Transfer:
    """A leadership transfer in progress (thesis 3.10)."""

    __slots__ = ("deadline", "target", "timeout_now_sent")

    def __init__(self, target: MemberId, deadline: float) -> None:
        self.target = target
        """A voter; or NOBODY for any voter, if this leader was removed."""
        self.deadline = deadline
        self.timeout_now_sent = False
        """Reset with each heartbeat, so that `TimeoutNow` is repeated."""


class Leadership:
    """The state that exists only while this member is the leader."""

    def __init__(self, membership: Membership, member: MemberId, last_index: Index, now: float) -> None:
        self.progress: dict[MemberId, Progress] = {}
        """The progress of every other member, voter or learner, sorted by ID."""
        self.voter_progress: tuple[Progress, ...] = ()
        """The progress of the other voters. The leader also counts towards a quorum while it is a voter."""
        self.adopt(membership, member, last_index, now)
        self.first_index = Index(last_index + 1)
        """The no-op that opened the term: this and every later entry is of the leader's term."""
        self.reads = ReadRounds()
        self.uncommitted: deque[tuple[Index, int, float]] = deque()
        """The index, size and time of this leader's uncommitted proposals."""
        self.uncommitted_bytes = 0
        self.elected_at = now
        self.commit_s = 0.0
        """How long the oldest entry of the last commit had waited for it."""
        self.awaited_index = Index(0)
        self.disk_deadline = inf
        """A committed entry, and when it has to be durable here: see own_disk.py."""
        self.transfer: Transfer | None = None
        """While it is set, proposals are dropped."""
        self.removed_at = Index(0)
        """The entry that removed this leader, or 0. It leads until the others know of the commit: see
        transfer.py."""
        self.active_at = now
        """When this leader last took a proposal or a checked read. A ReadIndex round does not count: it has
        heartbeats of its own, and even an idle cluster runs some."""
        self.flush_due = True
        """Some peer may have a message to be sent."""

    def adopt(self, membership: Membership, member: MemberId, last_index: Index, now: float) -> None:
        """Keep the progress of remaining members. A new member gets one election timeout to respond."""
        peers = sorted({*membership.voters, *membership.learners} - {member})
        known = self.progress
        self.progress = {peer: known.get(peer) or Progress(last_index, now) for peer in peers}
        self.voter_progress = tuple(self.progress[peer] for peer in peers if peer in membership.voters)


class State:
    def __init__(
        self,
        config: RaftConfig,
        log: LogReader,
        hard_state: HardState,
        membership: Membership,
        applied: Index,
        rng: random.Random,
        now: float,
    ) -> None:
        self.config = config
        self.member = config.member
        self.rng = rng
        self.now = now
        """The latest time that the caller passed; never decreases."""
        self.log = RaftLog(log, config.log_cache_bytes)
        self.log.find_changes(applied, config.apply_bytes_max)
        assert self.log.base_index <= applied <= self.log.last_index, (
            f"applied {applied}, but the log has {self.log.base_index + 1}..{self.log.last_index}"
        )
        assert self.log.last_term <= hard_state.term, (
            f"log ends with term {self.log.last_term}, the member's term is {hard_state.term}"
        )

        self.term = hard_state.term
        self.vote = hard_state.vote
        self.commit = Index(max(min(hard_state.commit, self.log.last_index), applied))
        """The highest index known to be committed. Decreases only if a crash loses the newest value."""
        self.applied = applied
        """Handed out for apply up to here; <= commit and <= the log's stable index."""
        self.role = Role.FOLLOWER
        self.leader = NOBODY
        self.cause = NO_CAUSE
        """The reason for the next ROLE event. Set by the code that changes the leader."""
        self.leader_heard_at = now
        self.votes: dict[MemberId, bool] = {}
        """The responses to this member's current pre-vote or vote."""
        self.leading: Leadership | None = None
        """Set exactly while the role is LEADER."""
        self.installing: SnapshotMeta | None = None
        """A snapshot that is accepted but not yet installed. Meanwhile the log does not grow and no election
        starts."""
        self.campaign_wanted_at = Index(0)
        """The last index of a `TimeoutNow` that waits for a membership change to be applied; otherwise 0."""
        self.last_read_token = 0
        self.wants_commit_until = 0.0
        """Until this time, acknowledgements set `wants_commit`."""

        self.handed_hard_state = hard_state
        self.messages: list[Message] = []
        self.messages_after_sync: list[Message] = []
        self.read_states: list[ReadState] = []
        self.reads_lost: list[int] = []
        self.snapshots_wanted: list[SnapshotWanted] = []
        self.snapshot_to_hand_out: SnapshotMeta | None = None
        self.events: list[RaftEvent] = []
        self.reported: tuple[Role, Term, MemberId] = (self.role, self.term, self.leader)
        """What the last ROLE event said."""

        self.timed_out_at = -inf
        """When this member last gave up on a silent leader, or as the leader on a silent quorum."""
        self.backoff_until = -inf
        self.election_timeout = 0.0
        self.election_deadline = 0.0
        self.draw_election_timeout()
        self.adopt(membership)

    # --- membership -----------------------------------------------------------------------

    def adopt(self, membership: Membership) -> None:
        """Use this membership, which is that of the applied state, from now on."""
        assert membership.voters, "a membership without voters can never decide anything"
        self.membership = membership
        self.members = frozenset(membership.voters) | frozenset(membership.learners)
        self.is_voter = self.member in membership.voters
        if membership.voters == (self.member,) and self.leading is None:
            self.election_deadline = self.now  # A single voter campaigns immediately.

    def newest_committed_change(self) -> Index:
        """The newest MEMBERSHIP entry that is known to be committed and not known to be applied; 0 if
        there is none."""
        found = Index(0)
        for index in self.log.changes:
            if index > self.commit:
                break
            found = index
        return found

    def is_change_unsaved(self) -> bool:
        """Whether a MEMBERSHIP entry is committed, but no record stores a commit index that covers it."""
        return bool(self.log.changes) and self.handed_hard_state.commit < self.newest_committed_change()

    # --- time -----------------------------------------------------------------------------

    def advance_clock(self, now: float) -> None:
        if now > self.now:
            self.now = now

    def draw_election_timeout(self) -> None:
        """Restart the election timer with a new random timeout, so that split votes are rare (5.2)."""
        self.election_timeout = self.config.election_s * (1.0 + self.rng.random())
        self.election_deadline = self.now + self.election_timeout

    def heard_leader(self, leader: MemberId) -> None:
        """Record a message from the current term's leader, and restart the election timer."""
        self.leader = leader
        self.leader_heard_at = self.now
        self.election_deadline = self.now + self.election_timeout * self.timeout_factor()

    def note_timeout(self) -> None:
        period = BACKOFF_ELECTION_TIMEOUTS * self.config.election_s
        if self.now < self.timed_out_at + period:
            self.backoff_until = self.now + period
        self.timed_out_at = self.now

    def is_backing_off(self) -> bool:
        """Whether repeated timeouts have shown that the cluster is slower than its election timeout."""
        return self.now < self.backoff_until

    def timeout_factor(self) -> float:
        return BACKOFF_FACTOR if self.is_backing_off() else 1.0

    def silence_s(self) -> float:
        """How long a leader, or its quorum, may be silent and still count as alive."""
        return self.config.election_s * self.timeout_factor()

    def protects_leader(self) -> bool:
        """Whether to ignore vote requests because a leader is alive (end of section 6; thesis 4.2.3). A
        leader ignores them as long as a quorum responds to it."""
        if self.leading is not None:
            return self.now < self.quorum_heard_at() + self.silence_s()
        return self.leader != NOBODY and self.now < self.leader_heard_at + self.silence_s()

    def quorum_heard_at(self) -> float:
        """The latest time T such that a quorum, counting this leader, has responded at or after T."""
        assert self.leading is not None, "only a leader counts whom it hears"
        heard = [progress.heard_at for progress in self.leading.voter_progress]
        return self.reached_with_own(heard, self.now)

    def reached_with_own(self, values: Sequence[Number], own: Number) -> Number:
        """The largest number that a quorum has reached. `values` has one for each other voter; `own` counts
        if this leader is a voter."""
        counted: list[Number] = list(values)
        if self.is_voter:
            counted.append(own)
        return quorum.reached_by_majority(counted)

    # --- role, term and vote --------------------------------------------------------------

    def become_follower(self, term: Term, leader: MemberId) -> None:
        """Become a follower in `term`, which must not be below the current term."""
        assert term >= self.term, f"term would fall from {self.term} to {term}"
        if term > self.term:
            self.term = term
            self.vote = NOBODY
        if self.leading is not None:
            self.reads_lost.extend(self.leading.reads.unanswered())
            self.leading = None
        self.role = Role.FOLLOWER
        self.leader = leader
        self.votes = {}
        self.campaign_wanted_at = Index(0)
        self.draw_election_timeout()

    def grant_vote(self, candidate: MemberId) -> None:
        assert self.vote in (NOBODY, candidate), f"second vote in term {self.term}: {self.vote}, {candidate}"
        self.vote = candidate

    # --- effects --------------------------------------------------------------------------

    def commit_to(self, index: Index) -> None:
        assert self.commit <= index <= self.log.last_index, (
            f"commit {self.commit} -> {index}, log ends at {self.log.last_index}"
        )
        self.commit = index

    def report(
        self, kind: EventKind, peer: MemberId = NOBODY, reason: Cause = NO_CAUSE, index: Index | None = None
    ) -> None:
        self.report_role()
        at = self.log.last_index if index is None else index
        self.events.append(RaftEvent(kind, self.term, self.role, peer, at, reason))

    def report_role(self) -> None:
        """Report a change of role, term or leader. This is called between transitions, so that a state
        through which one of them only passes is not reported."""
        current = (self.role, self.term, self.leader)
        if current != self.reported:
            self.reported = current
            self.events.append(
                RaftEvent(EventKind.ROLE, self.term, self.role, self.leader, self.log.last_index, self.cause)
            )
            self.cause = NO_CAUSE

    def send(self, message: Message) -> None:
        """Send a message that promises nothing about this member's disk."""
        self.messages.append(message)

    def send_after_sync(self, message: Message) -> None:
        """Send a vote or an acknowledgement, which is valid only once it is durable."""
        self.messages_after_sync.append(message)
