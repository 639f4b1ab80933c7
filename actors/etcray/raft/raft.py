# etcray: pure
"""The interface of the Raft core to its driver. The logic is in election.py, follower.py and leader.py."""

from __future__ import annotations

import random
from collections.abc import Collection
from typing import Final

from etcray.raft import election, follower, leader, membership, own_disk, preferred, transfer
from etcray.raft.config import RaftConfig
from etcray.raft.errors import DropReason, NotLeaderError, ProposalDroppedError
from etcray.raft.events import Cause, EventKind, RaftEvent, Role
from etcray.raft.log import LogReader
from etcray.raft.messages import (
    AppendRequest,
    AppendResponse,
    InstallSnapshotRequest,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from etcray.raft.progress import ProgressState
from etcray.raft.ready import PeerStatus, Ready, ReadyRecord, SoftState, Status
from etcray.raft.state import Leadership, State
from etcray.raft.well_formed import is_well_formed
from etcray_storage.protocol.types import (
    NOBODY,
    Entry,
    EntryKind,
    HardState,
    Index,
    MemberId,
    Membership,
    SnapshotMeta,
    Term,
)

_FROM_MEMBERS: Final = (AppendResponse, PreVoteResponse, VoteResponse)
"""Responses, which are accepted only from current members."""


class Raft:
    """One member's consensus. Not thread-safe: the driver holds one lock around every call.

    `state` is for invariants, tests and this package; drivers use the methods.
    """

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
        """`applied` and `membership` are those stored in the tables; later entries are handed out again. A
        joining member is not in `membership` yet. Seed each member's `rng` differently, or elections may
        collide for ever."""
        self.state = State(config, log, hard_state, membership, applied, rng, now)
        self._first_term = hard_state.term
        """The term at the start. While it lasts, this member has seen no election: see `peers_found`."""
        self._handed_soft_state = self._soft_state()
        """The role, leader and term that the driver last saw. `ready` reports only a difference from them."""

    # --- inputs ---------------------------------------------------------------------------

    def step(self, message: Message, now: float) -> None:
        """Handle one message from a peer. No message makes it raise. Requests are accepted from non-members
        too (see membership.py); the driver authenticates the sender."""
        state = self.state
        state.advance_clock(now)
        if message.recipient != state.member or message.sender == state.member or not is_well_formed(message):
            return
        if isinstance(message, PreVoteRequest | VoteRequest):
            is_from_leader = message.sender == state.leader and message.term == state.term
            if is_from_leader and isinstance(message, PreVoteRequest):
                # The pre-vote that elected it had an older term.
                state.cause = Cause("leader has stepped down")
                election.leader_suspected(state, first_turn=1)  # if it can hear the replies, it wins first
            wanted_by_leader = isinstance(message, VoteRequest) and message.transfer
            if not wanted_by_leader and state.protects_leader():
                election.report_answer(state, message, Cause("the leader is alive:", state.leader))
                return  # The leader is alive, so ignore even the request's term (section 6).
        elif isinstance(message, _FROM_MEMBERS) and message.sender not in state.members:
            return  # The sender may have been removed: ignore its response and its term.
        if message.term < state.term:
            self._refuse(message)
            return
        if message.term > state.term:
            is_successor = isinstance(message, VoteRequest) and message.transfer
            state.cause = Cause("handed over to" if is_successor else "higher term of", message.sender)
            state.become_follower(message.term, NOBODY)
        self._dispatch(message)

    def _dispatch(self, message: Message) -> None:
        """Handle a message of the current term."""
        state = self.state
        if isinstance(message, AppendResponse):
            if state.leading is not None:
                leader.handle_append_response(state, state.leading, message)
        elif isinstance(message, AppendRequest):
            if self._accept_leader(message.sender):
                follower.handle_append_request(state, message)
        elif isinstance(message, InstallSnapshotRequest):
            if self._accept_leader(message.sender):
                follower.handle_install_snapshot_request(state, message)
        elif isinstance(message, TimeoutNow):
            election.handle_timeout_now(state, message)
        elif isinstance(message, PreVoteRequest):
            election.handle_pre_vote_request(state, message)
        elif isinstance(message, VoteRequest):
            election.handle_vote_request(state, message)
        elif isinstance(message, PreVoteResponse):
            election.handle_pre_vote_response(state, message)
        else:
            election.handle_vote_response(state, message)

    def _accept_leader(self, sender: MemberId) -> bool:
        """Accept the sender of an append as this term's leader. A term has only one (5.2), so a second
        claimant is faulty and is ignored."""
        state = self.state
        if state.leading is not None or state.leader not in (NOBODY, sender):
            return False
        if state.role is not Role.FOLLOWER:
            state.become_follower(state.term, sender)
        state.heard_leader(sender)
        return True

    def _refuse(self, message: Message) -> None:
        """Reject a request of an older term (5.1). The rejection carries the newer term, so a deposed leader
        steps down and a lagging candidate catches up."""
        state = self.state
        if isinstance(message, AppendRequest):
            state.send(
                AppendResponse(
                    sender=state.member,
                    recipient=message.sender,
                    term=state.term,
                    match=Index(0),
                    commit=Index(0),
                    rejected=message.previous_index,
                    hint_index=Index(0),
                    hint_term=Term(0),
                    read_sequence=0,
                )
            )
        elif isinstance(message, PreVoteRequest):
            election.report_answer(state, message, Cause(f"the candidate has the older term {message.term}"))
            election.answer_pre_vote(state, message.sender, False)
        elif isinstance(message, VoteRequest):
            election.report_answer(state, message, Cause(f"the candidate has the older term {message.term}"))
            state.send(VoteResponse(state.member, message.sender, state.term, False))

    def tick(self, now: float, may_campaign: bool = True) -> None:
        """Call at `next_deadline()` or later; earlier calls do nothing. A member whose log hangs should not
        campaign: it cannot win, and its new term would disturb those that can."""
        state = self.state
        state.advance_clock(now)
        if state.leading is not None:
            leader.tick(state, state.leading)
        else:
            election.tick(state, may_campaign)

    def next_deadline(self) -> float:
        """When to tick next, in the clock of `now`. Ask again after every other call."""
        if self.state.leading is not None:
            return leader.next_deadline(self.state, self.state.leading)
        return self.state.election_deadline

    def propose(self, data: bytes, now: float, kind: EntryKind = EntryKind.COMMANDS) -> Index:
        """Append one entry and return its index. It is committed when `Ready.committed` has an entry with
        this index and the current term; another term at that index means that it was lost.

        Raises NotLeaderError or ProposalDroppedError.
        """
        leading = self._leading(now)
        if leading.transfer is not None:
            message = f"leadership transfer to {leading.transfer.target} is in progress"
            raise ProposalDroppedError(DropReason.TRANSFER, message)
        if kind is EntryKind.MEMBERSHIP:
            membership.check_proposal(self.state, leading)
        return leader.propose(self.state, leading, data, kind)

    def read_index(self, now: float, reader: MemberId = NOBODY) -> int:
        """Begin a linearizable read; the token comes back in `Ready.read_states` or `reads_lost`. If a
        follower will answer the read, pass it as `reader`: it is sent the commit index at once.
        Raises NotLeaderError."""
        return leader.read_index(self.state, self._leading(now), reader)

    def checked_read_index(
        self, now: float, term: Term, followers: tuple[MemberId, ...], reader: MemberId = NOBODY
    ) -> Index | None:
        """The index for a linearizable read that needs no ReadIndex round, because its caller checks that
        `followers` have no term above `term`. None if that check would not confirm this leader: use
        `read_index` then. Raises NotLeaderError."""
        return leader.checked_read_index(self.state, self._leading(now), term, followers, reader)

    def nearest_quorum(self) -> tuple[MemberId, ...]:
        """The followers to check for `checked_read_index`; empty unless this member leads."""
        leading = self.state.leading
        return () if leading is None else preferred.nearest_quorum(self.state, leading)

    def want_commit(self, until: float) -> None:
        """Until this time, ask the leader to report each commit without waiting for the next heartbeat."""
        self.state.wants_commit_until = until

    def transfer_leadership(self, to: MemberId, now: float) -> None:
        """Start a leadership transfer to another voter (thesis 3.10). It has succeeded when the soft state
        shows another leader. It has failed if, after one election timeout, this member still leads and the
        status has no transfer target. Meanwhile proposals are dropped, but reads are served.

        Raises NotLeaderError or TransferRefusedError. Repeating the call with the same target changes
        nothing.
        """
        transfer.begin(self.state, self._leading(now), to)

    def give_way(self, why: str, fit: Collection[MemberId], now: float) -> bool:
        """If this member leads, begin to hand its leadership to a voter that is in `fit` and responds.
        Returns whether a handover has begun. `why` is the reason for the event log."""
        state, leading = self.state, self.state.leading
        state.advance_clock(now)
        if leading is None or leading.transfer is not None:
            return False
        successors = [
            (progress.next_index, progress.match_index, peer)
            for peer, progress in leading.progress.items()
            if peer in state.membership.voters and peer in fit
            if progress.state is ProgressState.REPLICATE
            and state.now < progress.heard_at + state.config.election_s
        ]
        if not successors:
            return False
        next_index, _, successor = max(successors)
        # A transfer needs more round trips, and waits until this member has applied a membership change.
        if next_index > state.log.last_index or state.log.changes:
            own_disk.step_down(state, leading, why, successor)
        else:
            transfer.begin(state, leading, successor)
        return True

    def _leading(self, now: float) -> Leadership:
        """The leader state, if this member accepts new work. Raises NotLeaderError."""
        state = self.state
        state.advance_clock(now)
        if state.leading is None:
            raise NotLeaderError(state.leader)
        if state.leading.removed_at:
            raise NotLeaderError(NOBODY)
        return state.leading

    def leader_suspected(self, member: MemberId, why: str, now: float, *, is_dead: bool = False) -> None:
        """`member` is probably down, for the reason `why`. Its followers stop protecting it and campaign
        after a short delay; a leader probes it. During the election timeout's backoff, calls fail for lack
        of time, so followers react only if it `is_dead`."""
        state = self.state
        state.advance_clock(now)
        if state.leading is not None:
            leader.peer_suspected(state, state.leading, member)
        elif state.leader == member and (is_dead or not state.is_backing_off()):
            state.cause = Cause(why)
            election.leader_suspected(state)

    def peers_found(self, now: float) -> None:
        """New peers have become reachable. A member that has seen no leader and no election since it started
        campaigns without waiting for its timeout. If there is a leader, the pre-vote fails harmlessly."""
        state = self.state
        state.advance_clock(now)
        if state.leader == NOBODY and state.term == self._first_term:
            election.leader_suspected(state)

    # --- reports --------------------------------------------------------------------------

    def stable_to(self, index: Index, term: Term) -> None:
        """The record that ends with this entry is durable. Call once for each record with entries, in order,
        even if its entries have since been replaced."""
        state = self.state
        if not state.log.stable_to(index, term):
            return
        if state.leading is not None:
            leader.maybe_commit(state, state.leading)
            own_disk.watch(state, state.leading)

    def membership_applied(self, index: Index, membership_now: Membership, now: float) -> None:
        """Report the membership after applying the MEMBERSHIP entry `index`; it is unchanged if the state
        machine refused the change. Call once for each such entry, in order, before the log is compacted to
        it. Ignored if a snapshot that covers the entry was installed meanwhile."""
        self.state.advance_clock(now)
        membership.applied(self.state, index, membership_now)

    def snapshot_installed(self, meta: SnapshotMeta, now: float) -> None:
        """`Ready.snapshot` has durably replaced the log and the state; `meta.membership` now applies. An
        accepted snapshot cannot be declined: if it cannot be installed, the member must stop."""
        self.state.advance_clock(now)
        follower.snapshot_installed(self.state, meta)

    def snapshot_sent(self, member: MemberId, meta_index: Index, ok: bool, now: float) -> None:
        """Report the result of a transfer from `Ready.snapshots_wanted`. The report may be late."""
        state = self.state
        state.advance_clock(now)
        state.report(EventKind.SNAPSHOT_SENT if ok else EventKind.SNAPSHOT_FAILED, member, index=meta_index)
        if state.leading is not None:
            leader.snapshot_sent(state, state.leading, member, meta_index, ok)

    def log_compacted_to(self, index: Index) -> None:
        """The durable log is dropping all entries up to `index`, which must be applied and durable. It keeps
        the term of `index`."""
        assert index <= self.state.applied, f"compaction to {index}, applied {self.state.applied}"
        self.state.log.compact_to(index)

    # --- outputs --------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Whether `ready()` may have effects. False positives are possible, false negatives are not."""
        state = self.state
        return bool(
            (state.leading is not None and state.leading.flush_due)
            or state.messages
            or state.messages_after_sync
            or state.log.handed_index < state.log.last_index
            or state.applied < self._applicable_index()
            or state.read_states
            or state.reads_lost
            or state.snapshots_wanted
            or state.events
            or state.snapshot_to_hand_out is not None
            or self._is_hard_state_due()
            or self._is_soft_state_new()
        )

    def ready(self) -> Ready:
        """Return all pending effects. Each is returned only once."""
        state = self.state
        if state.leading is not None and state.leading.flush_due:
            leader.flush(state, state.leading)
        entries = state.log.hand_out()
        snapshot = None
        if not entries:
            snapshot, state.snapshot_to_hand_out = state.snapshot_to_hand_out, None
        soft_state = None
        if self._is_soft_state_new():
            soft_state = self._handed_soft_state = self._soft_state()
        events: tuple[RaftEvent, ...] = ()
        if soft_state is not None or state.events:
            state.report_role()
            events = tuple(state.events)
            state.events.clear()
        ready = Ready(
            snapshot=snapshot,
            record=self._take_record(entries, snapshot is not None),
            messages=tuple(state.messages),
            messages_after_sync=tuple(state.messages_after_sync),
            committed=self._take_committed(),
            read_states=tuple(state.read_states),
            reads_lost=tuple(state.reads_lost),
            snapshots_wanted=tuple(state.snapshots_wanted),
            soft_state=soft_state,
            events=events,
        )
        state.messages.clear()
        state.messages_after_sync.clear()
        state.read_states.clear()
        state.reads_lost.clear()
        state.snapshots_wanted.clear()
        return ready

    def _take_record(self, entries: tuple[Entry, ...], with_snapshot: bool) -> ReadyRecord | None:
        """A new commit index alone causes no write: safety does not need it, and it is stored with the next
        record. The exception is a commit index that covers a membership change: see membership.py."""
        state = self.state
        if not entries and not with_snapshot and not self._is_hard_state_due():
            return None
        changes = state.log.changes
        assert len(changes) < 2 or changes[-2] <= state.commit, (
            f"changes of membership {list(changes)} would be stored with commit {state.commit}"
        )
        hard_state = HardState(state.term, state.vote, state.commit)
        is_new = with_snapshot or hard_state != state.handed_hard_state
        state.handed_hard_state = hard_state
        return ReadyRecord(hard_state=hard_state if is_new else None, entries=entries)

    def _is_hard_state_due(self) -> bool:
        state = self.state
        handed = state.handed_hard_state
        return handed.term != state.term or handed.vote != state.vote or state.is_change_unsaved()

    def _take_committed(self) -> tuple[Entry, ...]:
        state = self.state
        last = self._applicable_index()
        if state.applied >= last:
            return ()
        entries = state.log.entries(Index(state.applied + 1), last, state.config.apply_bytes_max)
        state.applied = entries[-1].index
        return tuple(entries)

    def _applicable_index(self) -> Index:
        """The last index that may be applied: committed and also durable here. Otherwise a single member
        could acknowledge a write and lose it in a crash, and the tables could be ahead of the log. Nothing is
        applied during a snapshot install, since the snapshot covers it all."""
        if self.state.installing is not None:
            return self.state.applied
        return min(self.state.commit, self.state.log.stable_index)

    def _soft_state(self) -> SoftState:
        state = self.state
        return SoftState(role=state.role, leader=state.leader, term=state.term)

    def _is_soft_state_new(self) -> bool:
        handed, state = self._handed_soft_state, self.state
        return handed.role is not state.role or handed.leader != state.leader or handed.term != state.term

    def status(self) -> Status:
        state = self.state
        leading = state.leading
        progress = leading.progress if leading is not None else {}
        transfer_target = leading.transfer.target if leading is not None and leading.transfer else NOBODY
        return Status(
            member=state.member,
            role=state.role,
            term=state.term,
            vote=state.vote,
            leader=state.leader,
            commit=state.commit,
            applied=state.applied,
            first_index=Index(state.log.base_index + 1),
            last_index=state.log.last_index,
            stable_index=state.log.stable_index,
            membership=state.membership,
            transfer_target=transfer_target,
            peers=tuple(
                PeerStatus(
                    member=peer,
                    is_learner=peer in state.membership.learners,
                    state=peer_progress.state,
                    match_index=peer_progress.match_index,
                    next_index=peer_progress.next_index,
                    heard_at=peer_progress.heard_at,
                )
                for peer, peer_progress in progress.items()
            ),
        )
