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
        """When the leader abandons the transfer and accepts proposals again. A removed leader steps down
        instead."""
        self.timeout_now_sent = False
        """Whether the target was told to campaign. Each heartbeat clears it, so that a lost `TimeoutNow` is
        repeated."""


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
        """The linearizable reads that wait for a quorum to confirm this leadership."""
        self.uncommitted: deque[tuple[Index, int, float]] = deque()
        """The index, size and time of each uncommitted proposal, oldest first. A commit removes those that it
        covers."""
        self.uncommitted_bytes = 0
        """The sum of those sizes. A proposal that would raise it above `uncommitted_bytes_max` is dropped."""
        self.elected_at = now
        """When this leadership began. It stands in for the proposal time of the no-op, in `commit_s`."""
        self.commit_s = 0.0
        """How long the last commit took, from the proposal of its oldest entry. The leader's own disk gets
        this much more time: see own_disk.py."""
        self.awaited_index = Index(0)
        """The committed entry that the leader's own disk has to write next, or has written last."""
        self.disk_deadline = inf
        """When the leader steps down unless `awaited_index` is durable here. Infinite while it is."""
        self.transfer: Transfer | None = None
        """The leadership transfer in progress, if any. Meanwhile proposals are dropped."""
        self.removed_at = Index(0)
        """The entry that removed this leader, or 0. It leads until the others know of the commit: see
        transfer.py."""
        self.active_at = now
        """When this leader last took a proposal or a checked read. Some time later it is idle, and sends
        fewer heartbeats. A ReadIndex round does not count: it has heartbeats of its own, and even an idle
        cluster runs some."""
        self.flush_due = True
        """A message may be due for some peer, so the next `Raft.ready` calls `leader.flush`."""

    def adopt(self, membership: Membership, member: MemberId, last_index: Index, now: float) -> None:
        """Keep the progress of remaining members. A new member gets one election timeout to respond."""
        peers = sorted({*membership.voters, *membership.learners} - {member})
        known = self.progress
        self.progress = {peer: known.get(peer) or Progress(last_index, now) for peer in peers}
        self.voter_progress = tuple(self.progress[peer] for peer in peers if peer in membership.voters)


class State:
    """One member's Raft state. Only `term`, `vote`, `commit` and the log are stored, and `commit` may lag."""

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
        """This member's ID."""
        self.rng = rng
        """The core's only source of randomness. It varies the times at which members campaign."""
        self.now = now
        """The latest time that the caller passed; never decreases."""
        self.log = RaftLog(log, config.log_cache_bytes)
        """The entries, and how many of them are durable."""
        self.log.find_changes(applied, config.apply_bytes_max)
        assert self.log.base_index <= applied <= self.log.last_index, (
            f"applied {applied}, but the log has {self.log.base_index + 1}..{self.log.last_index}"
        )
        assert self.log.last_term <= hard_state.term, (
            f"log ends with term {self.log.last_term}, the member's term is {hard_state.term}"
        )

        self.term = hard_state.term
        """The highest term that this member has seen. Messages of lower terms are refused."""
        self.vote = hard_state.vote
        """The candidate that this member voted for in `term`, or NOBODY. A new term clears it."""
        self.commit = Index(max(min(hard_state.commit, self.log.last_index), applied))
        """The highest index known to be committed. Decreases only if a crash loses the newest value."""
        self.applied = applied
        """The last entry that was handed to the driver to be applied; <= commit and <= the log's stable
        index."""
        self.role = Role.FOLLOWER
        """Every member starts as a follower. The role decides which responses count."""
        self.leader = NOBODY
        """The leader of `term`, which may be this member. NOBODY if none is known, or if it seems to be
        down."""
        self.cause = NO_CAUSE
        """The reason for the next ROLE event. Set by the code that changes the leader."""
        self.leader_heard_at = now
        """When this follower last heard from the leader. For `silence_s` after that it ignores vote
        requests."""
        self.votes: dict[MemberId, bool] = {}
        """Whether each voter that has responded, this member included, granted the current pre-vote or vote.
        Empty for a follower and for a leader."""
        self.leading: Leadership | None = None
        """The leader's own state. It is set exactly while the role is LEADER."""
        self.installing: SnapshotMeta | None = None
        """A snapshot that is accepted but not yet installed. Meanwhile the log does not grow and no election
        starts."""
        self.campaign_wanted_at = Index(0)
        """The last index of a `TimeoutNow` that waits for a membership change to be applied; otherwise 0."""
        self.last_read_token = 0
        """The token of the newest linearizable read. It never restarts, so no two leaderships use the same
        token."""
        self.wants_commit_until = 0.0
        """Until this time, this follower's acknowledgements ask the leader to report each commit promptly."""

        self._init_effects(hard_state)

        self.timed_out_at = -inf
        """When this member last gave up on a silent leader, or as the leader on a silent quorum. A second
        timeout soon after it starts the backoff."""
        self.backoff_until = -inf
        """Until this time, a leader or its quorum may be silent BACKOFF_FACTOR times as long."""
        self.election_timeout = 0.0
        """A random duration between one and two `election_s`. Each message from the leader restarts it."""
        self.election_deadline = 0.0
        """When this member forgets the leader and, if it may, starts a pre-vote. A leader does not use it."""
        self.draw_election_timeout()
        self.adopt(membership)

    def _init_effects(self, hard_state: HardState) -> None:
        """The fields that collect effects for the next `Ready`."""
        self.handed_hard_state = hard_state
        """The term, vote and commit index in the last record for the log. A new term or vote needs a new
        record."""
        self.messages: list[Message] = []
        """Messages that may be sent at once. `Raft.ready` hands out and empties this and the other lists
        below."""
        self.messages_after_sync: list[Message] = []
        """Messages, such as votes and acknowledgements, that may be sent only once all records so far are
        durable."""
        self.read_states: list[ReadState] = []
        """The reads that a quorum has confirmed, each with the index that must be applied before its
        answer."""
        self.reads_lost: list[int] = []
        """The tokens of the reads that were unconfirmed when this member lost its leadership."""
        self.snapshots_wanted: list[SnapshotWanted] = []
        """The peers that need a snapshot from this leader, because their next entry is compacted."""
        self.snapshot_to_hand_out: SnapshotMeta | None = None
        """The snapshot of `installing`, until a `Ready` without new entries has taken it to the driver."""
        self.events: list[RaftEvent] = []
        """Decisions such as votes and changes of role, for the event log."""
        self.reported: tuple[Role, Term, MemberId] = (self.role, self.term, self.leader)
        """The role, term and leader of the last ROLE event. A difference from them causes the next one."""

    # --- membership -----------------------------------------------------------------------

    def adopt(self, membership: Membership) -> None:
        """Use this membership, which is that of the applied state, from now on."""
        assert membership.voters, "a membership without voters can never decide anything"
        self.membership = membership
        """The voters and learners. Every quorum is counted among these voters."""
        self.members = frozenset(membership.voters) | frozenset(membership.learners)
        """The IDs of both. Responses from any other sender are ignored."""
        self.is_voter = self.member in membership.voters
        """Whether this member may campaign, and counts itself in a quorum."""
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
        """Record that a leader or a quorum was silent for too long. A repeat starts the backoff: see
        BACKOFF_FACTOR."""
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
        """Add a ROLE event if the role, term or leader has changed. Callers do this after a transition is
        complete, so its intermediate states are not reported."""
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
