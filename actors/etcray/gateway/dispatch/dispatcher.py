# etcray: compiled
"""The asyncio shell of the dispatch logic: it makes the calls and runs the timers.

One `Dispatcher` serves one gateway, on one event loop. A submission takes a ticket, which is completed later,
or returns a future. All submissions of one loop iteration go into the same batch. `BatchRouter` decides what
is sent.

An exception in a background task is a bug, after which it is unknown which clients still wait. It therefore
stops the dispatcher: `failed` gets the exception, and all waiting and later requests get an error.
"""

from __future__ import annotations

import asyncio
import random
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from etcray.gateway.dispatch.keep_alives import KeepAlives
from etcray.gateway.dispatch.large_answers import LargeAnswers
from etcray.gateway.dispatch.proposals import Proposals, Reply, Result
from etcray.gateway.dispatch.reads import Reads
from etcray.gateway.dispatch.routing import (
    REQUEST_SECONDS,
    RESEND_SECONDS,
    BatchRouter,
    BatchType,
    Send,
    pause_after_poll,
)
from etcray.gateway.dispatch.slow_requests import OldestRequest, log_if_slow
from etcray.gateway.dispatch.tickets import FutureTicket, Ticket, is_over
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.protocol.spec import DEFAULT_TIMING, Timing
from etcray.protocol.tuning import DEFAULT_TUNING, Tuning
from etcray.support.tick_clock import TICK_SECONDS, TickClock
from etcray.transport.link import AsyncLink, MemberUnreachableError
from etcray_storage.errors import READ_ONLY, STOPPED, EtcdError, error_by_number
from etcray_storage.protocol.commands import OWN, By, CommandKind, ReadKind, command_by, read_by
from etcray_storage.protocol.types import NOBODY, MemberId, Term

OWN_PARTS: Final[By] = (OWN, 0, 0, 0)
"""The identity of the gateway's own requests."""
PROBE_SECONDS_MAX: Final = 0.3
"""The timeout of a status poll."""
SLOW_PROBE_SECONDS: Final = 1.5
"""The timeout of a status poll to a relay, which serves many gateways. It also applies when no member has
answered within the shorter timeout."""
LEADER_CONFIRMED_SECONDS = 1.0
"""For how long an answer of the leader proves that there is one. Not final, because tests shorten it."""
LINKS_SECONDS: Final = 5.0
"""How long `has_leader` waits for the members' addresses in a gateway that has just started."""
IDLE_AFTER_SECONDS: Final = 5.0
IDLE_TICK_SECONDS: Final = 0.5
"""The clock's tick once no request has waited for IDLE_AFTER_SECONDS."""

_WRITES: Final = frozenset(
    (
        CommandKind.PUT,
        CommandKind.DELETE_RANGE,
        CommandKind.TXN,
        CommandKind.ADD,
        CommandKind.ADD_WITH_TTL,
        CommandKind.ADMIT,
        CommandKind.LEASE_GRANT,
        CommandKind.LEASE_REVOKE,
    )
)
_KEY: Final = ReadKind.KEY
_KEYS: Final = 0
_RANGES: Final = 1
_OTHERS: Final = 2


class Dispatcher:
    """Carries commands and reads of one gateway to the cluster and the answers back."""

    def __init__(
        self,
        links: Mapping[MemberId, AsyncLink],
        rng: random.Random,
        tuning: Tuning = DEFAULT_TUNING,
        timing: Timing = DEFAULT_TIMING,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.clock = TickClock(self._loop.time)
        """The clock of all timeouts. It skips pauses of this process."""
        self._links = dict(links)
        self._has_links = asyncio.Event()
        self.is_read_only = False
        """The cluster follows a source: clients may change neither keys nor leases."""
        self.is_only_gateway = True
        """The cluster has no other gateway, so `highest_revision` covers every write that any client knows
        of."""
        self._relay_above = tuning.relay_above_gateways
        self.election_seconds = timing.election_seconds
        self.router = BatchRouter(links, secrets.randbits(62))
        """Decides to which member each batch goes, and when it is resent."""
        self.router.request_seconds = max(REQUEST_SECONDS, 5.0 + 2 * self.election_seconds)
        self.proposals = Proposals(self.router, rng, tuning)
        self.reads = {
            (queue, serializable): Reads(self.router, linearizable=not serializable, tuning=tuning)
            for queue in (_KEYS, _RANGES, _OTHERS)
            for serializable in (True, False)
        }
        """The queues of reads. Reads of one key, and of leases, members and permissions, have queues of their
        own, so that they do not wait behind large ranges."""
        self.keep_alives = KeepAlives(self.router)
        self._sources: tuple[Proposals | Reads | KeepAlives, ...] = (
            self.proposals,
            *self.reads.values(),
            self.keep_alives,
        )
        for source in self._sources:
            source.is_over = is_over
        self.large_answers = LargeAnswers(self)
        self._advance_scheduled = False
        """`_advance` will run after the current loop iteration, and send what was submitted in it."""
        self._submitted_at = 0.0
        """The time of the first submission in this loop iteration, which saves reading the clock for each."""
        self._hold_timer: asyncio.TimerHandle | None = None
        """Fires when a batch has waited long enough for more requests."""
        self._timer: asyncio.TimerHandle | None = None
        """Runs `_tick`, which resends batches and times out requests. It is set while a batch is
        unanswered."""
        self._clock_timer: asyncio.TimerHandle | None = None
        """Runs `_keep_time`."""
        self._busy_at = self.clock()
        """When a request last waited. The clock ticks less often once that is IDLE_AFTER_SECONDS ago."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._calls: set[asyncio.Future[bytes]] = set()
        """The calls in flight."""
        self._probed: set[MemberId] = set()
        """Members with a status poll in flight."""
        self._leader_confirmed_at = float("-inf")
        """When the leader last answered, or this gateway's relay named one."""
        self.note: Callable[..., None] = lambda event, **fields: None
        """Writes to the event log."""
        self._stopped = False
        self.failed: asyncio.Future[None] = self._loop.create_future()
        """Gets the exception that ended the dispatcher."""
        self._keep_time()

    # --- what the services call -------------------------------------------------------------------

    def submit(self, kind: CommandKind, request: bytes, ticket: Ticket, by: By | None = None) -> None:
        """Submit a validated command, which is applied exactly once. `by` is the user: None if anonymous,
        which is enough while authentication is off, and `OWN_PARTS` for the gateway itself.
        """
        self._check_running()
        if self.is_read_only and kind in _WRITES:
            raise error_by_number(READ_ONLY.number)
        if by is not None:
            kind, request = command_by(by, kind, request)
        self._schedule_advance()
        self.proposals.submit(self._submitted_at, kind, request, ticket)

    def submit_read(
        self, kind: ReadKind, request: bytes, ticket: Ticket, by: By | None = None, *, serializable: bool
    ) -> None:
        """Submit a validated read."""
        self._check_running()
        queue = _KEYS if kind is _KEY else _RANGES if kind in (ReadKind.RANGE, ReadKind.TXN) else _OTHERS
        reads = self.reads[queue, serializable]
        if by is not None:
            kind, request = read_by(by, kind, request)
        self._schedule_advance()
        reads.submit(self._submitted_at, kind, request, ticket)

    def propose(self, kind: CommandKind, request: bytes, by: By | None = None) -> asyncio.Future[Reply]:
        """This works like `submit`, but returns a future for the reply. The future fails with `EtcdError`."""
        future: asyncio.Future[Reply] = self._loop.create_future()
        self.submit(kind, request, FutureTicket(future), by)
        return future

    def read(
        self, kind: ReadKind, request: bytes, by: By | None = None, *, serializable: bool
    ) -> asyncio.Future[Reply]:
        """This works like `submit_read`, but returns a future for the reply. The future fails with
        `EtcdError`."""
        future: asyncio.Future[Reply] = self._loop.create_future()
        self.submit_read(kind, request, FutureTicket(future), by, serializable=serializable)
        return future

    def submit_keep_alive(self, lease: int, ticket: Ticket, by: By | None = None) -> None:
        """Submit a lease renewal."""
        self._check_running()
        self._schedule_advance()
        self.keep_alives.submit(self._submitted_at, lease, ticket, by)

    def _check_running(self) -> None:
        if self._stopped:
            raise error_by_number(STOPPED.number)

    def link(self, member: MemberId) -> AsyncLink | None:
        """Return the link to a member, for calls outside batches."""
        return self._links.get(member)

    def returned(self, revision: int) -> None:
        """Record that a client was given this revision."""
        self.router.returned(revision)

    @property
    def highest_revision(self) -> int:
        """The highest revision that this gateway has returned to any client. A new watch starts after it."""
        return self.router.highest_revision

    @property
    def members(self) -> list[MemberId]:
        return list(self._links)

    @property
    def pending_count(self) -> int:
        """Requests that wait for the cluster."""
        return sum(source.pending_count for source in self._sources) + self.large_answers.count

    @property
    def leader_silence(self) -> float:
        """Seconds since a leader last answered this gateway, or its relay had one; infinite if never."""
        return self.clock() - self._leader_confirmed_at

    async def has_leader(self) -> bool:
        """Whether there is a leader. Polls the members if the leader has not answered recently. Members that
        are merely slow must not count as leaderless: their clients would all reconnect."""
        if self.leader_silence <= LEADER_CONFIRMED_SECONDS:
            return True
        if not self._links:  # a gateway opens its port before it gets the members' addresses
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_links.wait(), LINKS_SECONDS)
        status = await self.status_of(self.router.relay(), SLOW_PROBE_SECONDS)
        if status is not None and status.leader != NOBODY:
            return True
        statuses = await self.statuses() or await self.statuses(SLOW_PROBE_SECONDS)
        return self.leader_silence <= LEADER_CONFIRMED_SECONDS or any(one.leader for one in statuses)

    async def statuses(self, seconds: float = PROBE_SECONDS_MAX) -> list[api.MemberStatus]:
        """The status of every member that answers in time, the leader's first."""
        answers = await asyncio.gather(*[self.status_of(member, seconds) for member in self._links])
        statuses = [status for status in answers if status is not None]
        statuses.sort(key=lambda status: (-status.term, status.role != "leader", status.member))
        return statuses

    def silent_hosts(self, answered: Iterable[api.MemberStatus]) -> dict[MemberId, str]:
        """The address of each member's machine, for the members that have not `answered` and whose whole
        machine is silent."""
        others = self._links.keys() - {status.member for status in answered}
        return {member: host for member in others if (host := self._links[member].silent_host)}

    def set_links(self, links: Mapping[MemberId, AsyncLink]) -> None:
        """Set the links after members changed or restarted. Calls to a former process are treated like calls
        to a silent member.
        """
        self._links = dict(links)
        if links:
            self._has_links.set()
        self._probed.clear()
        self.router.set_members(list(links))
        self._schedule_advance()

    def set_gateways(self, count: int, index: int) -> None:
        """Set the number of gateways in the cluster and the index of this one, which decide on its relay."""
        self.is_only_gateway = count == 1
        self.router.relays.set_gateways(count, index, self._relay_above)

    def member_died(self, member: MemberId) -> None:
        """Look for the next leader at once, without waiting for the calls to this member to fail."""
        self.router.member_died(member, self.clock())
        self._schedule_advance()

    async def stop(self) -> None:
        """Answer everything that waits with an error and end the background tasks."""
        self._end(error_by_number(STOPPED.number))
        under_way: list[asyncio.Future[Any]] = [*self._tasks, *self._calls]
        for future in under_way:
            future.cancel()
        await asyncio.gather(*under_way, return_exceptions=True)

    # --- the loop ---------------------------------------------------------------------------------

    def _keep_time(self) -> None:
        """Read the clock regularly, so that it can tell idle time from a pause of the process. Also poll
        the relays that have failed.
        """
        now = self.clock()
        if self._clock_timer is not None:
            self._clock_timer.cancel()
        if not self._stopped:
            self._poll(self.router.due_checks(now))
            is_idle = now >= self._busy_at + IDLE_AFTER_SECONDS
            self.clock.tick_seconds = IDLE_TICK_SECONDS if is_idle else TICK_SECONDS
            self._clock_timer = self._loop.call_later(self.clock.tick_seconds / 2, self._keep_time)

    def _schedule_advance(self) -> None:
        if not self._advance_scheduled:
            self._advance_scheduled = True
            self._submitted_at = self.clock()
            self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        """Send the batches that are due, poll the members if one is stuck, and set the timer."""
        self._advance_scheduled = False
        if self._stopped:
            return
        try:
            self._send_what_is_due()
        except Exception as error:  # a callback's exception would only be logged by the loop
            self._end(error)

    def _send_what_is_due(self) -> None:
        now = self.clock()
        for source in self._sources:
            source.advance(now)
            if source.unsent_count and now < source.policy.hold_until:
                self._hold(source.policy.hold_until - now)
        for send in self.router.sends(now):
            self._perform(send)
        if self.router.should_probe(now):
            self._poll(self.router.probe_targets(now))
        wakeup = self.router.next_wakeup(now)
        if wakeup is not None and self._timer is None:
            self._timer, self._busy_at = self._loop.call_later(wakeup - now, self._tick), now
            if self.clock.tick_seconds != TICK_SECONDS:
                self._keep_time()

    def _hold(self, seconds: float) -> None:
        """Run `_advance` after this time. An earlier timer is kept: `_advance` then sets the next one."""
        if self._hold_timer is None:
            self._hold_timer = self._loop.call_later(seconds, self._end_hold)

    def _end_hold(self) -> None:
        self._hold_timer = None
        self._advance()

    def _tick(self) -> None:
        """Handle the timeouts of batches, and fail the requests that are overdue."""
        self._timer = None
        now = self.clock()
        try:
            self.router.tick(now)
            for source in self._sources:
                overdue = source.tick(now)
                if overdue:
                    leader = f"{self.router.leader:x}" if self.router.leader != NOBODY else "unknown"
                    self.note("timed_out", requests=len(overdue), leader=leader)
                self._complete(overdue)
        except Exception as error:
            self._end(error)
        self._advance()

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run this in the background. An exception in it ends the dispatcher."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_done)
        return task

    def _task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._end(error)

    def _end(self, error: BaseException) -> None:
        """Stop, and fail all waiting requests. Any error but an `EtcdError` is a bug, and goes to
        `failed`."""
        if self._stopped:
            return
        self._stopped = True
        for timer in (self._timer, self._hold_timer):
            if timer is not None:
                timer.cancel()
        if not isinstance(error, EtcdError) and not self.failed.done():
            self.failed.set_exception(error)
        for source in self._sources:
            self._complete(source.tick(float("inf")))
        self.large_answers.stop()

    def _perform(self, send: Send) -> None:
        """Start the call; `_answered` gets its result."""
        try:
            answer = asyncio.ensure_future(self._call(send))
        except MemberUnreachableError:
            self._unreachable(send)
            return
        self._calls.add(answer)
        answer.add_done_callback(lambda answer: self._answered(send, answer))

    def _call(self, send: Send) -> Awaitable[bytes]:
        link = self._links.get(send.member)
        if link is None:
            raise MemberUnreachableError(f"member {send.member:x} is not known")
        return link.call(send.kind, send.data)

    def _answered(self, send: Send, answer: asyncio.Future[bytes]) -> None:
        self._calls.discard(answer)
        if answer.cancelled():
            return
        try:
            self._on_reply(send, answer.result())
        except MemberUnreachableError:
            self._unreachable(send)
        except Exception as error:  # a callback's exception would only be logged by the loop
            self._end(error)

    def _on_reply(self, send: Send, data: bytes) -> None:
        """Decode a member's reply and pass it on. The answer to a checked read is passed on only when both
        the leader's reply and the followers' terms have arrived."""
        if send.type is BatchType.PROPOSE:
            self._on_propose_reply(send, api.decode_propose_reply(data))
        elif send.type is BatchType.KEEP_ALIVE:
            self._on_keep_alive_reply(send, api.decode_keep_alive_reply(data))
        elif send.kind is Kind.TERM:
            if checked := self.router.checked_term(self.clock(), send, api.decode_term(data)):
                self._on_read_reply(*checked)
        else:
            reply = api.decode_read_reply(data)
            if (
                send.kind is not Kind.CHECKED_READ
                or reply.outcome is not api.Outcome.ANSWERED
                or self.router.checked_reply(self.clock(), send, reply)
            ):
                self._on_read_reply(send, reply)
        self._schedule_advance()

    def _unreachable(self, send: Send) -> None:
        self.router.unreachable(self.clock(), send)
        self._schedule_advance()

    def _on_propose_reply(self, send: Send, reply: api.ProposeReply) -> None:
        if reply.outcome is api.Outcome.ANSWERED:
            assert reply.answer is not None, "ANSWERED without an answer"
            self._leader_answered(send, reply.load)
            self._log_if_slow(send, self.proposals.oldest(send.batch_id), reply.stages)
            about = (reply.member, reply.leader, reply.term, reply.held)
            self._complete(self.proposals.answered(self.clock(), send.batch_id, reply.answer, *about))
        else:
            self._not_answered(send, reply)

    def _on_read_reply(self, send: Send, reply: api.ReadReply) -> None:
        if reply.outcome is api.Outcome.ANSWERED:
            if send.type is BatchType.READ_LINEARIZABLE:
                self._leader_answered(send, reply.load)
            elif self.router.behind(self.clock(), send, min(filter(None, reply.revisions), default=0)):
                return
            reads = next((queue for queue in self.reads.values() if queue.is_asking(send.batch_id)), None)
            if reads is None:
                return
            self._log_if_slow(send, reads.oldest(send.batch_id), reply.stages)
            self._complete(reads.answered(self.clock(), send.batch_id, reply))
        else:
            self._not_answered(send, reply)

    def _on_keep_alive_reply(self, send: Send, reply: api.KeepAliveReply) -> None:
        if reply.outcome is api.Outcome.ANSWERED:
            self._leader_answered(send, reply.load)
            self._complete(self.keep_alives.answered(self.clock(), send.batch_id, reply))
        else:
            self._not_answered(send, reply)

    def _not_answered(self, send: Send, reply: api.ProposeReply | api.ReadReply | api.KeepAliveReply) -> None:
        now = self.clock()
        if reply.outcome is api.Outcome.BUSY:
            self.router.busy(now, send)
        else:
            self.router.refused(now, send, reply.leader, reply.term)

    def _log_if_slow(self, send: Send, oldest: OldestRequest | None, stages: api.Stages | None) -> None:
        """Log the batch's oldest request if it was slow. Call this before the batch is completed."""
        if oldest is not None:
            batch_id = send.batch_id
            sent_at, attempts = self.router.sent_at(batch_id), self.router.attempts(batch_id)
            log_if_slow(self.note, self.clock(), oldest, sent_at, attempts, stages)

    def _leader_answered(self, send: Send, load: api.LeaderLoad | None) -> None:
        self._confirm_leader()
        self.router.observe_answer(self._leader_confirmed_at, send, load)

    def _confirm_leader(self) -> None:
        self._leader_confirmed_at = self.clock()

    def _complete(self, results: list[Result]) -> None:
        """Give each result to its ticket. If the member still holds the answer because it is large, fetch it
        first."""
        for result in results:
            self.router.returned(result.revision)
            ticket: Ticket = result.ticket
            result.ticket = None  # the ticket may keep the reply, which would make a cycle
            if result.held is not None:
                self.large_answers.fetch(ticket, result, result.held)
            elif ticket.is_over():
                continue  # its client left
            elif result.error is None:
                ticket.answered(result)
            else:
                ticket.failed(result.error)

    # --- status polls -----------------------------------------------------------------------------

    def _poll(self, members: Sequence[MemberId]) -> None:
        """Poll the status of these members, without waiting for their answers."""
        for member in members:
            if member not in self._probed:
                self._probed.add(member)
                self.start(self._probe(member))

    async def _probe(self, member: MemberId) -> None:
        """Poll one member's status. It gets no second poll before it has answered and `pause_after_poll` is
        over."""
        began = self.clock()
        if await self.status_of(member, RESEND_SECONDS, self.router.probe_request(began)) is not None:
            self._schedule_advance()
            await asyncio.sleep(pause_after_poll(self.clock() - began))
        self._probed.discard(member)
        self._schedule_advance()

    async def status_of(
        self, member: MemberId, seconds: float = PROBE_SECONDS_MAX, request: bytes = b""
    ) -> api.MemberStatus | None:
        """Return a member's status, or None if it does not answer in time."""
        link = self._links.get(member)
        try:
            if link is None:
                return None
            status = api.decode_status(await self.clock.within(seconds, link.call(Kind.STATUS, request)))
        except (MemberUnreachableError, TimeoutError):
            return None
        self.router.polled(self.clock(), status)
        if status.role == "leader":
            self._confirm_leader()
        self.observe_relay(member, status.leader, status.term)
        return status

    def observe_relay(self, member: MemberId, leader: MemberId, term: Term) -> None:
        """Record the leader that a member has named. If that member is this gateway's relay, this counts as
        contact with the leader, which could not answer the polls of all gateways itself.
        """
        if self.router.relays.is_used and leader != NOBODY:
            is_relay = member == self.router.relay()
            self.router.observe_leader(member, leader, term)
            if is_relay:
                self._confirm_leader()
