"""`Relay`: takes the calls of gateways, forwards them merged, and splits the leader's answers."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.calls import Calls
from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.member.consensus.merging import GatewayCall, Merged, MergeQueue
from etcray.member.consensus.peers import Peers
from etcray.member.work import Activity, Work
from etcray.protocol import member as api
from etcray.protocol.member import KeepAliveReply, KeepAliveRequest, Outcome, ProposeReply, ReadReply
from etcray.protocol.methods import Kind
from etcray.support import timers
from etcray.support.waiters import ReadWaiter, Steps, Wait, Waiter, run
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import SESSION_EXPIRED
from etcray_storage.protocol.types import NOBODY, MemberId

WAIT_SECONDS_MIN: Final = 2.0
WAIT_ELECTION_TIMEOUTS: Final = 3.0
"""A call waits at the relay for the longer of these two times, which usually suffices for an election. Then
it is refused, and the gateway tries another member."""

THREADS_PER_KIND: Final = 2
"""The second thread calls a new leader while the first still waits for a silent one."""

Finish = Callable[[], None]
"""Passes the leader's answer on to the waiting calls."""


class _Forwarder:
    """One kind of call: its queue, and the threads that send it."""

    def __init__(self, forward: Callable[[MemberId, Merged], Finish | None], driver: Driver) -> None:
        self.forward = forward
        """Calls the leader. Returns None if it refuses; raises MemberUnreachableError."""
        self.changed = timers.Condition()
        """Guards the other attributes. No other lock is taken while it is held."""
        self.queue = MergeQueue()
        self.has_threads = False
        self.work = Work(Activity.RELAY, lambda: self.queue.has_calls and driver.soft_state.leader != NOBODY)


class Relay:
    """Thread-safe. Its threads start with the first call, so a small cluster has none."""

    def __init__(
        self,
        fence: Fence,
        applier: Applier,
        driver: Driver,
        peers: Peers,
        calls: Calls,
        clock: Callable[[], float],
        election_seconds: float,
        on_request_failed: Callable[[Exception], None],
    ) -> None:
        self._member = fence.member
        self._incarnation = fence.incarnation
        self._applier = applier
        self._driver = driver
        self._peers = peers
        self._calls = calls
        self._clock = clock
        self._on_request_failed = on_request_failed
        self._wait_seconds = max(WAIT_SECONDS_MIN, WAIT_ELECTION_TIMEOUTS * election_seconds)
        self._proposals = _Forwarder(self._forward_proposals, driver)
        self._reads = _Forwarder(self._forward_reads, driver)
        self._renewals = _Forwarder(self._forward_renewals, driver)
        self.works = self._proposals.work, self._reads.work, self._renewals.work
        self._load: api.LeaderLoad | None = None
        """From the leader's last answer for reads."""
        self._is_closed = False

    def leader_changed(self) -> None:
        """Send all unanswered calls to the new leader, once there is one. Does not block."""
        for forwarder in (self._proposals, self._reads, self._renewals):
            with forwarder.changed:
                forwarder.queue.leader_changed()
                forwarder.changed.notify_all()

    def close(self) -> None:
        """End the threads. Waiting calls time out."""
        self._is_closed = True
        self.leader_changed()

    # --- the calls of gateways ----------------------------------------------------------------

    def serve(self, encoded_request: bytes) -> Steps[ProposeReply | ReadReply | KeepAliveReply]:
        """Answer a gateway's call as the leader would. NOT_LEADER means that this member cannot relay it now.
        Raises msgspec.DecodeError for a malformed request."""
        relayed = api.decode_relay_request(encoded_request)
        self._calls.working.add(relayed.call)
        try:
            if relayed.kind is Kind.PROPOSE:
                return (yield from self._propose(relayed.request))
            if relayed.kind is Kind.READ:
                reply = yield from self._calls.read(relayed.request, self._confirm, self._wait_seconds)
                return msgspec.structs.replace(reply, load=self._load)
            if relayed.kind is Kind.KEEP_ALIVE:
                return (yield from self._renew(relayed.request))
            raise msgspec.DecodeError(f"a call of kind {relayed.kind.name} cannot be relayed")
        finally:
            self._calls.working.discard(relayed.call)

    def _propose(self, batch: bytes) -> Steps[ProposeReply]:
        waiter: Waiter[ProposeReply] = Waiter()
        outcome = self._enqueue(self._proposals, batch, len(batch), waiter)
        if outcome is None:
            yield Wait(waiter, self._wait_seconds)
        return waiter.value or ProposeReply(*self._refusal(outcome), None)

    def _confirm(self) -> ReadWaiter:
        """As `Driver.read_index`, with an index from the leader."""
        waiter = ReadWaiter()
        if self._enqueue(self._reads, None, 0, waiter) is not None:
            waiter.resolve(None)
        return waiter

    def _renew(self, encoded: bytes) -> Steps[KeepAliveReply]:
        waiter: Waiter[KeepAliveReply] = Waiter()
        outcome = self._enqueue(self._renewals, api.decode_keep_alive_request(encoded), len(encoded), waiter)
        if outcome is None:
            yield Wait(waiter, self._wait_seconds)
        return waiter.value or KeepAliveReply(*self._refusal(outcome), 0, [])

    def _refusal(self, outcome: Outcome | None) -> tuple[Outcome, MemberId, Any, MemberId]:
        """The first fields of a reply. `outcome` is None if the call has timed out."""
        state = self._driver.soft_state
        return outcome or Outcome.NOT_LEADER, state.leader, state.term, self._member

    def _enqueue(self, forwarder: _Forwarder, request: Any, size: int, waiter: Waiter[Any]) -> Outcome | None:
        """Queue a call. Returns None, or the outcome with which it is refused."""
        if self._is_closed or self._driver.is_retired:
            return Outcome.NOT_LEADER
        now = self._clock()
        with forwarder.changed:
            due_before = forwarder.queue.due_at()
            if not forwarder.queue.add(now, GatewayCall(request, size, waiter, now + self._wait_seconds)):
                return Outcome.BUSY
            if forwarder.queue.due_at() != due_before:
                forwarder.changed.notify()
            had_threads, forwarder.has_threads = forwarder.has_threads, True
        for _ in range(0 if had_threads else THREADS_PER_KIND):
            threading.Thread(target=self._run, args=(forwarder,), name="relay", daemon=True).start()
        return None

    # --- the threads --------------------------------------------------------------------------

    def _run(self, forwarder: _Forwarder) -> None:
        while (due := self._next(forwarder)) is not None:
            forwarder.work.end(self._wait_seconds)
            try:
                self._send(forwarder, *due)
            except Exception as error:  # a relay changes no state, so only these calls fail
                self._on_request_failed(error)
                with forwarder.changed:
                    forwarder.queue.answered(self._clock(), due[1])

    def _next(self, forwarder: _Forwarder) -> tuple[MemberId, Merged] | None:
        """Wait until calls are due and a leader is known. Returns None once the relay is closed."""
        while True:
            now = self._clock()
            with forwarder.changed:
                if self._is_closed:
                    return None
                leader = self._driver.soft_state.leader
                if leader != NOBODY and (merged := forwarder.queue.take(now)) is not None:
                    return leader, merged
                due_at = None if leader == NOBODY else forwarder.queue.due_at()
                forwarder.changed.wait(None if due_at is None else due_at - now)

    def _send(self, forwarder: _Forwarder, leader: MemberId, merged: Merged) -> None:
        try:
            finish = forwarder.forward(leader, merged)
        except MemberUnreachableError:
            finish = None
        now = self._clock()
        with forwarder.changed:
            if finish is None:
                forwarder.queue.failed(now, merged)
                return
            if not forwarder.queue.answered(now, merged):
                return
        finish()

    def _call(
        self, leader: MemberId, kind: Kind, request: object, own: Callable[[bytes], Steps[Any]]
    ) -> bytes:
        """Call the leader. `own` is the handler of this kind, for when this member leads."""
        if leader == self._member:
            return api.encode(run(own(api.encode(request))))
        return self._peers.call(leader, kind, api.encode(request), self._wait_seconds)

    # --- the calls to the leader --------------------------------------------------------------

    def _forward_proposals(self, leader: MemberId, merged: Merged) -> Finish | None:
        batches = [call.request for call in merged]
        replies = api.decode_merged_replies(
            self._call(leader, Kind.PROPOSE_MERGED, batches, self._calls.propose_merged)
        )
        return partial(self._answer_proposals, merged, replies) if replies else None

    def _answer_proposals(self, merged: Merged, replies: list[ProposeReply]) -> None:
        for call, reply in zip(merged, replies, strict=True):
            answer = reply.answer
            if call.attempts > 1 and answer is not None and answer.errors[:1] == [SESSION_EXPIRED.number]:
                # A gateway that sent a batch once concludes from this error that it was never applied. An
                # earlier attempt of the relay may have been, so the gateway has to send the batch again.
                call.waiter.resolve(ProposeReply(*self._refusal(Outcome.BUSY), None))
            else:
                call.waiter.resolve(reply)

    def _forward_reads(self, leader: MemberId, merged: Merged) -> Finish | None:
        request = api.ReadIndexRequest(self._member, len(merged), self._driver.term(), self._incarnation)
        reply = api.decode_read_index_reply(
            self._call(leader, Kind.READ_INDEX, request, self._calls.read_index)
        )
        return partial(self._release_reads, merged, reply) if reply.outcome is Outcome.ANSWERED else None

    def _release_reads(self, merged: Merged, reply: api.ReadIndexReply) -> None:
        self._load = reply.load
        for call in merged:
            self._applier.when_applied(reply.index, call.waiter)

    def _forward_renewals(self, leader: MemberId, merged: Merged) -> Finish | None:
        requests: list[KeepAliveRequest] = [call.request for call in merged]
        leases = [lease for request in requests for lease in request.leases]
        by = [one for request in requests for one in request.by or [None] * len(request.leases)]
        whole = KeepAliveRequest(leases, by if any(by) else [], calls=len(merged))
        reply = api.decode_keep_alive_reply(
            self._call(leader, Kind.KEEP_ALIVE, whole, self._calls.keep_alive)
        )
        return partial(_answer_renewals, merged, reply) if reply.outcome is Outcome.ANSWERED else None


def _answer_renewals(merged: Merged, reply: KeepAliveReply) -> None:
    end = 0
    for call in merged:
        begin, end = end, end + len(call.request.leases)
        own = msgspec.structs.replace(reply, ttls=reply.ttls[begin:end], errors=reply.errors[begin:end])
        call.waiter.resolve(own)
