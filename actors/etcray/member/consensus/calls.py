"""The calls from gateways that need consensus: proposals, reads, lease renewals and leadership transfers.

Each call is a generator that yields what it waits for: see `waiters`. While it runs, its ID is in
`Calls.working`, which the member's status reports.

A membership change is proposed in four steps:

1. ReadIndex confirms that this member leads and has applied everything committed before the call.
2. If this batch was already applied, and only its answer was lost, it is proposed unchanged and the state
   machine returns the remembered answer. Otherwise a retry of a successful removal would be refused, because
   the member is gone.
3. The leader checks its rules (`reconfiguration`). A refusal is not remembered, so a retry may succeed.
4. It is proposed as a MEMBERSHIP entry, which Raft accepts only if no other is pending. If another change was
   applied between steps 3 and 4, the state machine decides.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, cast

from etcray.member.cluster_time import ClusterTime, Standing
from etcray.member.consensus import refusals
from etcray.member.consensus.admission import LARGE_BYTES, TURN_SECONDS_MAX, BatchAdmission
from etcray.member.consensus.applier import Applier, BatchId, BatchWaiter
from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.member.consensus.group_commit import GroupCommit
from etcray.member.consensus.load import LoadMeter
from etcray.member.consensus.merging import Merged
from etcray.member.consensus.reconfiguration import LeaderView, check_change, unwrap
from etcray.member.leases.expiry import LeaseManager, Renewed
from etcray.member.leases.token_table import TokenTable
from etcray.member.reads.answers import Answers, Columns
from etcray.protocol.member import (
    SLOW_CALL_SECONDS,
    KeepAliveReply,
    KeepAliveRequest,
    Outcome,
    PieceReply,
    ProposeReply,
    ReadIndexReply,
    ReadReply,
    ReadRequest,
    Stages,
    TransferReply,
    call_of_batch,
    decode_checked_read,
    decode_keep_alive_request,
    decode_merged_batches,
    decode_piece_request,
    decode_read_index_request,
    decode_read_request,
    decode_transfer_request,
    gateway_of_call,
)
from etcray.raft.errors import NotLeaderError, ProposalDroppedError, TransferRefusedError
from etcray.raft.ready import Role
from etcray.support import timers
from etcray.support.waiters import ReadWaiter, Steps, Wait, Waiter, other_thread
from etcray_storage import errors
from etcray_storage.protocol.commands import (
    Answer,
    Batch,
    BatchAnswer,
    Payload,
    PermissionCheck,
    ReadKind,
    Right,
    decode_batch,
    encode_auth,
    encode_batch,
    encode_lead_batch,
    encode_payload,
    inner_kinds,
    is_reconfiguration,
    read_by,
)
from etcray_storage.protocol.types import NOBODY, EntryKind, Index, MemberId, Term
from etcray_storage.protocol.versions import CLOCK_LEADS

TRANSFER_BEFORE_STOP_SECONDS: Final = 1.0
"""How long a stopping leader waits for a successor."""

MEMBERS_HEALTHY_ELECTION_TIMEOUTS: Final = 2.0
"""A member counts as connected if it has responded to the leader within this many election timeouts."""

RENEWAL_ELECTION_TIMEOUTS: Final = 0.25
"""How long a confirmed round serves renewals. That is safe while clock rates differ less than fourfold."""

DISPUTE_POLL_SECONDS: Final = 0.05
"""How often a write checks whether the cluster's time is known. See `cluster_time.DISPUTE_MS_MAX`."""

ANSWER_TIMEOUT_SECONDS: Final = 10.0
"""Longer than a gateway waits (7 s). It ends abandoned calls, so that they do not pile up."""


BRIEF_READS_MAX: Final = 512
"""Up to this many single-key reads run inline. Larger batches and range reads move to a worker thread."""


_KEYS: Final = bytes([ReadKind.KEY, ReadKind.KEY_AS_USER])
_MAY: Final = bytes([ReadKind.MAY])


def _is_brief(request: ReadRequest) -> bool:
    """Whether the request has only single-key reads, or one permission check, as for creating watchers."""
    kinds = request.kinds
    if len(kinds) <= BRIEF_READS_MAX and not kinds.strip(_KEYS):
        return True
    return len(kinds) == 1 and inner_kinds(kinds, request.requests) == _MAY


@dataclass(slots=True)
class _Proposal:
    """One batch, from its call to its reply."""

    id: BatchId
    encoded: bytes
    refused: dict[int, int]
    """See `refusals.refused`. These commands are blank in `encoded`."""
    takes_pieces: bool
    waiter: BatchWaiter = field(init=False)
    error: NotLeaderError | ProposalDroppedError | None = None
    """Why Raft has not taken it."""
    begun: float = 0.0
    logged: float = 0.0


def _stages(begun: float, logged: float, waiter: BatchWaiter) -> Stages | None:
    """Where a proposal has spent its time; None unless it was slow."""
    now = time.monotonic()
    if now - begun <= SLOW_CALL_SECONDS:
        return None
    committed = max(logged, waiter.committed_at)
    return {"log": logged - begun, "sync": committed - logged, "apply": now - committed}


def _confirmed(confirm: Callable[[], ReadWaiter], seconds: float, is_brief_then: bool) -> Steps[bool]:
    try:
        waiter = confirm()
    except NotLeaderError:
        return False
    yield Wait(waiter, seconds, is_brief_then=is_brief_then)
    return waiter.value is not None


def renewal_errors(
    request: KeepAliveRequest, read: Callable[[bytes, Sequence[bytes]], list[Answer]]
) -> list[int]:
    """Check the permissions of renewals, which bypass the state machine. Returns 0 or an error number for
    each lease. Without credentials, one check covers all."""
    leases = request.leases
    if not leases:
        return []
    if not request.by:
        anybody = read_by(("", 0, 0, 0), ReadKind.MAY, encode_auth(PermissionCheck(Right.SIGNED_IN)))
        return [read(bytes([anybody[0]]), [anybody[1]])[0].error] * len(leases)
    questions = [
        read_by(by or ("", 0, 0, 0), ReadKind.MAY, encode_auth(PermissionCheck(Right.RENEW, lease=lease)))
        for by, lease in zip(request.by, leases, strict=True)
    ]
    answers = read(bytes([kind for kind, _ in questions]), [question for _, question in questions])
    return [answer.error for answer in answers]


class Calls:
    """The calls that need consensus. Any thread may make any of them."""

    def __init__(
        self,
        fence: Fence,
        applier: Applier,
        driver: Driver,
        leases: LeaseManager,
        clock: Callable[[], float],
        cluster_time: ClusterTime,
        election_seconds: float,
        write_seconds_max: float,
        has_group_commit: bool,
        on_request_failed: Callable[[Exception], None],
    ) -> None:
        """A proposal's own thread writes the log while a write takes at most `write_seconds_max`.
        `has_group_commit` needs a transport that ends waits on time."""
        self._fence = fence
        self._member = fence.member
        self._write_seconds_max = write_seconds_max
        self._has_group_commit = has_group_commit
        self._proposals = GroupCommit(clock, lambda group: self._append([call.request for call in group]))
        self._rounds = GroupCommit(clock, self._confirm_group)
        self._admission = BatchAdmission(clock, election_seconds)
        self._applier = applier
        self._driver = driver
        self._leases = leases
        self._clock = clock
        self._time = cluster_time
        self._election_seconds = election_seconds
        self._renews_until = Term(0), 0.0
        """In which term, and until when, renewals need no new round."""
        self._tokens = TokenTable()
        self._answers = Answers(applier, on_request_failed)
        self.held = self._answers.held
        self.working: set[int] = set()
        """See `MemberStatus.working_on`. Single operations on a set are atomic."""
        self.meter = LoadMeter(election_seconds)
        self.failed_proposals = 0
        """Proposals that were dropped because of overload, or lost their leader."""

    # --- proposals ----------------------------------------------------------------------------

    def propose(self, encoded_batch: bytes) -> Steps[ProposeReply]:
        """Replicate a batch and return its answers once it is applied here.

        Raises msgspec.DecodeError for a malformed batch, which does not enter the log.
        """
        batch = decode_batch(encoded_batch)
        call, requests = call_of_batch(batch.session, batch.sequence), len(batch.kinds)
        self.working.add(call)
        try:
            proposal = yield from self._prepare(batch, encoded_batch)
            is_change = requests == 1 and not proposal.refused and is_reconfiguration(batch)
            if is_change and (refusal := (yield from self._examine(batch))) is not None:
                return refusal
            del batch  # freeing it is cheapest while its requests are in the CPU cache
            self._expect(proposal)
            if not is_change and self._is_grouped(self._proposals, call, requests, len(encoded_batch)):
                yield from self._proposals.join(
                    proposal, len(encoded_batch), proposal.waiter, ANSWER_TIMEOUT_SECONDS
                )
            elif not is_change and len(encoded_batch) >= LARGE_BYTES and not proposal.waiter.is_in_log:
                yield from self._append_in_turn(proposal)
            else:
                self._append([proposal], EntryKind.MEMBERSHIP if is_change else EntryKind.COMMANDS)
                yield Wait(proposal.waiter, ANSWER_TIMEOUT_SECONDS)
            return (yield from self._reply(proposal))
        finally:
            self.working.discard(call)

    def propose_merged(self, encoded_batches: bytes) -> Steps[list[ProposeReply]]:
        """As `propose`, for a relay's batches, which share one entry. A relay repeats its call as a whole, so
        it gets no replies unless all are answered. Gateways send no membership change this way."""
        proposals = []
        for encoded in decode_merged_batches(encoded_batches):
            proposal = yield from self._prepare(decode_batch(encoded), encoded)
            proposals.append(proposal)
        for proposal in proposals:
            self._expect(proposal)
        self._append(proposals)
        for proposal in reversed(proposals):  # the last is resolved last, so one wait usually suffices
            if not proposal.waiter.is_resolved:
                yield Wait(proposal.waiter, ANSWER_TIMEOUT_SECONDS)
            if proposal.waiter.value is None:
                break
        replies, used_bytes = [], 0
        for proposal in proposals:
            reply = yield from self._reply(proposal, used_bytes)
            if reply.answer is not None:
                used_bytes += sum(map(len, reply.answer.bodies))
                replies.append(reply)
        return replies if len(replies) == len(proposals) else []

    def _is_grouped(self, groups: GroupCommit, call: int, requests: int, size: int) -> bool:
        if not self._has_group_commit or len(self._applier.machine.membership.voters) == 1:
            return False
        return groups.admits(gateway_of_call(call), requests, size)

    def _prepare(self, batch: Batch, encoded: bytes) -> Steps[_Proposal]:
        self.meter.calls += 1
        while self._time.standing is Standing.DISPUTED and not self._driver.is_retired:
            if self._driver.soft_state.role is not Role.LEADER:
                break
            yield Wait(Waiter(), DISPUTE_POLL_SECONDS)
        machine = self._applier.machine
        if refused := refusals.refused(batch, machine.cluster_version, machine.is_superseded):
            encoded = encode_batch(refusals.without(batch, refused))
        else:
            yield from self._answers.fetch_ahead(batch)
        return _Proposal((batch.session, batch.sequence), encoded, refused, batch.takes_pieces)

    def _expect(self, proposal: _Proposal) -> None:
        proposal.begun = proposal.logged = time.monotonic()
        proposal.waiter = self._applier.expect(proposal.id)

    def _append(self, proposals: list[_Proposal], kind: EntryKind = EntryKind.COMMANDS) -> None:
        """Propose one entry, or end the proposals' waits if Raft does not take it. A resent batch that is
        still on its way is left out, so that a slow cluster does not get more work."""
        new = [proposal for proposal in proposals if not proposal.waiter.is_in_log]
        if not new:
            return
        batches, lead_ms = [proposal.encoded for proposal in new], self._time.lead_ms()
        if lead_ms and kind == EntryKind.COMMANDS and self._applier.machine.cluster_version >= CLOCK_LEADS:
            batches.insert(0, encode_lead_batch(lead_ms))
        payload = encode_payload(Payload(self._time(), batches))
        try:
            self._driver.propose(payload, kind=kind, inline=True)
        except (NotLeaderError, ProposalDroppedError) as error:
            for proposal in new:
                proposal.error = error.with_traceback(None)  # its frames would keep the batch in a cycle
                self._applier.forget(proposal.id, proposal.waiter)
            return
        logged = time.monotonic()
        for proposal in new:
            proposal.waiter.is_in_log, proposal.logged = True, logged
        self._driver.write_and_apply(self._write_seconds_max)

    def _append_in_turn(self, proposal: _Proposal) -> Steps[None]:
        turn, is_answered = self._admission.enter(len(proposal.encoded)), False
        try:
            if not turn.is_resolved:
                yield Wait(turn, TURN_SECONDS_MAX)
                yield other_thread()  # the one that gave the turn may deliver acks, or hold the mutex
            # Meanwhile the leadership may have ended, or an earlier attempt may have been answered.
            if turn.is_resolved and not proposal.waiter.is_resolved:
                self._append([proposal])
                yield Wait(proposal.waiter, ANSWER_TIMEOUT_SECONDS)
                is_answered = proposal.waiter.value is not None
        finally:
            self._admission.leave(turn, is_answered=is_answered)

    def _reply(self, proposal: _Proposal, used_bytes: int = 0) -> Steps[ProposeReply]:
        """`used_bytes` is the size of the other batches' bodies in the same reply."""
        answer, held = proposal.waiter.value, None
        if answer is None:
            if isinstance(proposal.error, NotLeaderError):
                return self._propose_reply(Outcome.NOT_LEADER, leader=proposal.error.leader)
            self.failed_proposals += 1
            self._applier.forget(proposal.id, proposal.waiter)
            return self._propose_reply(Outcome.NOT_LEADER if proposal.error is None else Outcome.BUSY)
        stages = _stages(proposal.begun, proposal.logged, proposal.waiter)
        if proposal.refused:
            answer = refusals.refusing(answer, proposal.refused)
        if any(answer.bodies):
            columns = yield from self._answers.of_commands(answer, proposal.takes_pieces, used_bytes)
            answer = BatchAnswer(*proposal.id, columns.revisions, columns.errors, columns.bodies)
            held = columns.held or None
        return self._propose_reply(Outcome.ANSWERED, answer=answer, stages=stages, held=held)

    def _examine(self, batch: Batch) -> Steps[ProposeReply | None]:
        """Check a membership change. Returns the reply that refuses it, or None to propose it."""
        try:
            waiter = self._driver.read_index()
        except NotLeaderError as e:
            return self._propose_reply(Outcome.NOT_LEADER, leader=e.leader)
        yield Wait(waiter, ANSWER_TIMEOUT_SECONDS)
        if waiter.value is None:
            return self._propose_reply(Outcome.NOT_LEADER)
        change = unwrap(batch)
        with self._applier.state:
            machine = self._applier.machine
            if change is None or machine.remembers(batch.session, batch.sequence):
                return None
            if machine.read(ReadKind.AS_USER, change.may).error:
                return None  # the state machine will deny it
            members, revision = machine.members, machine.revision
        status = self._driver.status()
        lately = self._clock() - MEMBERS_HEALTHY_ELECTION_TIMEOUTS * self._election_seconds
        view = LeaderView(
            self._member,
            members,
            status.last_index,
            {peer.member: peer.match_index for peer in status.peers},
            frozenset({self._member, *(peer.member for peer in status.peers if peer.heard_at >= lately)}),
        )
        refused = check_change(change.kind, change.request, view)
        if refused is None:
            return None
        answer = BatchAnswer(batch.session, batch.sequence, [revision], [refused.number], [b""])
        return self._propose_reply(Outcome.ANSWERED, answer=answer)

    def _propose_reply(
        self,
        outcome: Outcome,
        *,
        leader: MemberId | None = None,
        answer: BatchAnswer | None = None,
        stages: Stages | None = None,
        held: dict[int, int] | None = None,
    ) -> ProposeReply:
        state = self._driver.soft_state
        known = state.leader if leader is None else leader
        return ProposeReply(outcome, known, state.term, self._member, answer, stages, held, self.meter.load)

    # --- reads --------------------------------------------------------------------------------

    def read(
        self,
        encoded_request: bytes,
        confirm: Callable[[], ReadWaiter] | None = None,
        confirm_seconds: float = ANSWER_TIMEOUT_SECONDS,
    ) -> Steps[ReadReply]:
        """Answer reads from the state machine, after a ReadIndex round if they ask for it. A relay passes
        `confirm`, which replaces this member's own round."""
        begun = time.monotonic()
        request = decode_read_request(encoded_request)
        is_brief = _is_brief(request)
        self.working.add(request.call)
        try:
            if request.linearizable:
                if confirm is None:
                    self.meter.calls += 1
                    is_confirmed = yield from self._confirm(request.call, len(request.kinds), is_brief)
                else:
                    is_confirmed = yield from _confirmed(confirm, confirm_seconds, is_brief)
                if not is_confirmed:
                    return self._no_reads(self._driver.soft_state.leader)
            if self._applier.state.locked() if is_brief else not request.linearizable:
                yield other_thread()  # this one has other messages to handle
            confirmed = time.monotonic()
            columns = yield from self._answers.of_reads(request)
            if request.linearizable and not self._fill_in_remaining(request, columns):
                return self._no_reads(self._driver.soft_state.leader)
            return self._read_reply(columns, begun, confirmed, request.linearizable)
        finally:
            self.working.discard(request.call)

    def _confirm(self, call: int, requests: int, is_brief_then: bool) -> Steps[bool]:
        """Wait for a ReadIndex round that begins after this call. Returns False if this member does not lead.
        A relay's call has no ID, and is already a group."""
        if not call or not self._is_grouped(self._rounds, call, requests, 0):
            return (yield from _confirmed(self._driver.read_index, ANSWER_TIMEOUT_SECONDS, is_brief_then))
        waiter = ReadWaiter()
        yield from self._rounds.join(None, 0, waiter, ANSWER_TIMEOUT_SECONDS)
        return waiter.value is not None

    def _confirm_group(self, group: Merged) -> None:
        waiters = [cast(ReadWaiter, call.waiter) for call in group]
        try:
            self._driver.read_index_for(waiters)
        except NotLeaderError:
            for waiter in waiters:
                waiter.resolve(None)

    def checked_read(self, encoded_read: bytes) -> Steps[ReadReply]:
        """As `read`, for a `CheckedRead`."""
        read = decode_checked_read(encoded_read)
        self.meter.calls += 1
        return self.read(read.request, lambda: self._driver.checked_read_index(read.term, read.followers))

    def read_index(self, encoded_request: bytes) -> Steps[ReadIndexReply]:
        """Confirm the leadership for a relay, and return the index at which it may answer its reads."""
        request = decode_read_index_request(encoded_request)
        self.meter.calls += request.calls
        # An outdated incarnation of a member does not know how its successor has voted.
        checked = (request.member,) if self._fence.is_current(request.member, request.incarnation) else ()
        try:
            waiter = self._driver.checked_read_index(request.term, checked, request.member)
        except NotLeaderError:
            return ReadIndexReply(Outcome.NOT_LEADER)
        yield Wait(waiter, ANSWER_TIMEOUT_SECONDS, is_brief_then=True)
        if waiter.value is None:
            return ReadIndexReply(Outcome.NOT_LEADER)
        return ReadIndexReply(Outcome.ANSWERED, Index(waiter.index), self.meter.load)

    def piece(self, encoded_request: bytes) -> PieceReply:
        """A piece of a held answer. May wait for the disk."""
        request = decode_piece_request(encoded_request)
        self.working.add(request.number)
        try:
            return self._answers.piece(request)
        finally:
            self.working.discard(request.number)

    def _fill_in_remaining(self, request: ReadRequest, columns: Columns) -> bool:
        """Put the leader's remaining seconds into answers about leases. False if it no longer leads."""
        if not request.kinds.strip(_KEYS):
            return True
        kinds = inner_kinds(request.kinds, request.requests)[: len(columns.bodies)]
        if ReadKind.LEASE_TIME_TO_LIVE not in kinds:
            return True
        answers = [
            Answer(*one) for one in zip(columns.revisions, columns.errors, columns.bodies, strict=True)
        ]
        filled = self._leases.fill_in_remaining(kinds, answers)
        if filled is not None:
            columns.errors = [answer.error for answer in filled]
            columns.bodies = [answer.body for answer in filled]
        return filled is not None

    def _read_reply(self, columns: Columns, begun: float, confirmed: float, linearizable: bool) -> ReadReply:
        now = time.monotonic()
        stages: Stages | None = None
        if now - begun > SLOW_CALL_SECONDS:
            stages = {"confirm": confirmed - begun, "read": now - confirmed}
        state = self._driver.soft_state
        quorum = self._driver.nearest_quorum() if linearizable else ()
        return ReadReply(
            Outcome.ANSWERED, state.leader, state.term, self._member, columns.revisions, columns.errors,
            columns.bodies, stages, columns.held or None, quorum, self.meter.load,
        )  # fmt: skip

    def _no_reads(self, leader: MemberId) -> ReadReply:
        return ReadReply(Outcome.NOT_LEADER, leader, self._driver.soft_state.term, self._member, [], [], [])

    # --- leases -------------------------------------------------------------------------------

    def keep_alive(self, encoded_request: bytes) -> Steps[KeepAliveReply]:
        """Renew leases, by the rules in `leases.expiry`. Auth tokens need no leader."""
        request = decode_keep_alive_request(encoded_request)
        self.working.add(request.call)
        try:
            return (yield from self._keep_alive(request))
        finally:
            self.working.discard(request.call)

    def _keep_alive(self, request: KeepAliveRequest) -> Steps[KeepAliveReply]:
        if request.tokens:
            state = self._driver.soft_state
            valid = self._tokens.exchange(request.tokens, time.monotonic())
            return KeepAliveReply(Outcome.ANSWERED, state.leader, state.term, self._member, 0, [], [], valid)
        self.meter.calls += request.calls
        # This clock counts pauses and suspends, during which a successor may have been elected.
        term, now = self._driver.soft_state.term, timers.since_boot()
        errors, is_recent = None, (term, now) <= self._renews_until
        if is_recent and self._leases.holds_all(request.leases):
            errors = renewal_errors(request, self._applier.read)
        if errors is None or any(errors):
            call = request.call if is_recent else 0  # the periodic round waits for no group
            if not (yield from self._confirm(call, len(request.leases), True)):
                return self._keep_alive_reply(self._driver.soft_state.leader)
            self._renews_until = term, now + RENEWAL_ELECTION_TIMEOUTS * self._election_seconds
            errors = renewal_errors(request, self._applier.read)
        leases = [0 if error else lease for lease, error in zip(request.leases, errors, strict=True)]
        renewed = yield from self._leases.renew(
            leases if any(errors) else request.leases, ANSWER_TIMEOUT_SECONDS
        )
        if renewed is not None and renewed.errors:
            errors = [renewed.errors.get(lease, error) for lease, error in zip(leases, errors, strict=True)]
        return self._keep_alive_reply(self._driver.soft_state.leader, renewed, errors if any(errors) else [])

    def _keep_alive_reply(
        self, leader: MemberId, renewed: Renewed | None = None, errors: Sequence[int] = ()
    ) -> KeepAliveReply:
        term = self._driver.soft_state.term
        if renewed is None:
            return KeepAliveReply(Outcome.NOT_LEADER, leader, term, self._member, 0, [])
        answer = (Outcome.ANSWERED, leader, term, self._member, renewed.revision, renewed.ttls, list(errors))
        return KeepAliveReply(*answer, load=self.meter.load)

    # --- leadership ---------------------------------------------------------------------------

    def transfer_leadership(self, encoded_request: bytes) -> Steps[TransferReply]:
        """Transfer the leadership to another voter. Returns once this member has seen another leader."""
        target = decode_transfer_request(encoded_request).target
        return (yield from self._hand_to(target, 2 * self._election_seconds))

    def _hand_to(self, target: MemberId, seconds: float) -> Steps[TransferReply]:
        if target == self._member and self._driver.soft_state.role is Role.LEADER:
            return self._transfer_reply(Outcome.ANSWERED)
        try:
            waiter = self._driver.transfer_leadership(target)
        except NotLeaderError as e:
            return self._transfer_reply(Outcome.NOT_LEADER, leader=e.leader)
        except TransferRefusedError as e:
            if e.is_passing:
                return self._transfer_reply(Outcome.BUSY)
            return self._transfer_reply(Outcome.ANSWERED, error=errors.BAD_LEADER_TRANSFEREE.number)
        end = self._clock() + seconds
        while (now := self._clock()) < end:
            yield Wait(waiter, end - now)
            state = self._driver.soft_state
            if state.leader not in (NOBODY, self._member):
                return self._transfer_reply(Outcome.ANSWERED)
            if self._driver.is_retired:
                break
            if waiter.value is not None:
                waiter = self._driver.next_transition(state)
        self._driver.forget_transition(waiter)
        return self._transfer_reply(Outcome.ANSWERED, error=errors.TIMEOUT.number)

    def hand_over(self) -> Steps[bool]:
        """Before stopping, transfer any leadership to the connected voter with the longest log."""
        status = self._driver.status()
        lately = self._clock() - self._election_seconds
        ready = [
            (peer.match_index, peer.member)
            for peer in status.peers
            if not peer.is_learner and peer.heard_at >= lately
        ]
        if status.role is not Role.LEADER or not ready:
            return False
        # Raft aborts a transfer after one election timeout. If all members stop at once, none takes over.
        seconds = min(TRANSFER_BEFORE_STOP_SECONDS, self._election_seconds)
        reply = yield from self._hand_to(max(ready)[1], seconds)
        return reply.outcome is Outcome.ANSWERED and reply.error == 0

    def _transfer_reply(
        self, outcome: Outcome, *, leader: MemberId | None = None, error: int = 0
    ) -> TransferReply:
        state = self._driver.soft_state
        known = state.leader if leader is None else leader
        return TransferReply(outcome, known, state.term, self._member, error)
