"""The asyncio shell around the watch hub: it asks members for events and for the past, and keeps time.

From whom the events come: the leader, if it is known. It applies first, and a follower learns that an
entry is committed only with the next message, so a put's event would take one more call between members;
and the leader's answer to the put takes the same way at the same time. A poll costs the leader one answer
per round of consensus and gateway. Reads of the past cost a member real work, so they go to followers first;
except a new watcher's first, because the leader knows of every compaction that a client was told of. Such a
read may take long, so a follower is waited for as long as it answers for its status.

A member that fails, is silent, or knows no leader is left for the next one at once. The hub's position
goes along, so nothing is lost or repeated by a change. Then the pause between attempts grows, up to
`RETRY_SECONDS_MAX`.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable
from typing import Final

from etcray.gateway.dispatch.delivery import SILENCE_SECONDS
from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.watch.catch_up import WATCH_CATCH_UP_RANGES_MAX, CatchUp
from etcray.gateway.watch.hub import PROGRESS_SECONDS, WatchHub
from etcray.gateway.watch.responses import Identity, Piece, Variants
from etcray.gateway.watch.stream import Bucket, Watcher
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import STOPPED, error_by_number
from etcray_storage.limits import WATCH_POLL_SECONDS
from etcray_storage.types import NOBODY, ClusterId, MemberId

POLL_TIMEOUT_SECONDS: Final = WATCH_POLL_SECONDS + 1.0
HISTORY_TIMEOUT_SECONDS: Final = 10.0
LEADER_CHECK_SECONDS: Final = 0.25
AVOID_SECONDS: Final = 5.0
"""A member that failed is not asked for so long, if another one answers."""
RETRY_SECONDS_MIN: Final = 0.02
RETRY_SECONDS_MAX: Final = 0.5


class WatchFeed:
    """Runs for as long as the gateway does, and sleeps while nobody watches."""

    def __init__(
        self,
        cluster_id: ClusterId,
        dispatcher: Dispatcher,
        rng: random.Random,
        progress_seconds: float = PROGRESS_SECONDS,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._dispatcher = dispatcher
        self.hub = WatchHub(cluster_id, rng, self._schedule, progress_seconds)
        self.hub.highest_revision = lambda: dispatcher.highest_revision
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._polling = False
        self._poll_member = NOBODY
        self._looking: asyncio.TimerHandle
        """The timer that checks the poll in flight."""
        self._failed_at: dict[MemberId, float] = {}
        """When a poll last failed there, or it was silent."""
        self._awaiting: dict[Callable[[], None], None] = {}
        """Callbacks that wait for the hub to have a position."""
        self._soon: dict[Callable[[], None], None] = {}
        """Callbacks of streams that have responses to send."""
        self._stopped = False
        self._auth_changes = 0
        self.when_auth_changed: Callable[[], None] = lambda: None
        """Called when users, roles or the auth setting have changed, while there are watchers."""

    def when_ready(self, call: Callable[[], None]) -> None:
        """Call this once, when the hub knows its position and watchers may be created. It stays so while a
        stream is open, and there is one."""
        self._awaiting[call] = None
        self._schedule()

    def soon(self, send: Callable[[], None]) -> None:
        """Call this once, when all that comes together is in the queues: the events of one answer, or what
        else happens in this turn of the loop."""
        if not self._soon:
            self._loop.call_soon(self._send)
        self._soon[send] = None

    def _send(self) -> None:
        soon, self._soon = self._soon, {}
        for send in soon:
            send()

    def stop(self) -> None:
        """End every stream; the dispatcher ends the background tasks."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for stream in list(self.hub.streams):
            self.hub.end_stream(stream, error_by_number(STOPPED.number))
        self._awaiting.clear()

    # --- the loop -----------------------------------------------------------------------------

    def _schedule(self) -> None:
        if not self._scheduled and not self._stopped:
            self._scheduled = True
            self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        self._scheduled = False
        if self._stopped:
            return
        try:
            self.hub.tick(self._loop.time())
            if not self._polling and self.hub.streams:
                self._polling = True
                self._dispatcher.start(self._poll_while_watched())
            for catch_up in self.hub.catch_ups.next_reads():
                self._dispatcher.start(self._read(catch_up))
            self._set_timer()
        except Exception as error:  # a callback's exception would only be logged by the loop
            self._dispatcher.start(_fail(error))

    def _set_timer(self) -> None:
        wakeup = self.hub.next_wakeup()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if wakeup is not None:
            self._timer = self._loop.call_at(wakeup, self._advance)

    # --- events -------------------------------------------------------------------------------

    async def _poll_while_watched(self) -> None:
        pause = 0.0
        while (poll := self.hub.poll()) is not None:
            encoded = api.encode(poll)
            self._poll_member = self._choose()
            reply = await self._call_watch(self._poll_member, encoded)
            if reply is not None and reply.outcome is api.Outcome.ANSWERED:
                pause = 0.0
                self.hub.polled(reply)
                self._dispatcher.delivery.returned(reply.revision)
                if reply.auth_changes != self._auth_changes:
                    self._auth_changes = reply.auth_changes
                    self.when_auth_changed()
                self._send()
                self._announce_position()
                self._schedule()
                await asyncio.sleep(0)  # the events leave first: a poll keeps a core busy, which clients need
            else:
                self._failed_at[self._poll_member] = self._loop.time()
                pause = min(max(2 * pause, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)
                await asyncio.sleep(pause)
        self._polling = False

    def _announce_position(self) -> None:
        awaiting, self._awaiting = self._awaiting, {}
        for call in awaiting:
            call()

    def _choose(self) -> MemberId:
        """The leader, else the same member again, else the next one; but not one that has just failed, unless
        all have."""
        members = self._dispatcher.members
        if not members:
            return NOBODY
        good = [member for member in members if not self._is_avoided(member)]
        delivery = self._dispatcher.delivery
        for member in (delivery.leader, self._poll_member):
            if member in good:
                return member
        return min(good or members, key=lambda member: self._failed_at.get(member, -math.inf))

    def _is_avoided(self, member: MemberId) -> bool:
        return self._loop.time() <= self._failed_at.get(member, -math.inf) + AVOID_SECONDS

    async def _call_watch(self, member: MemberId, poll: bytes) -> api.WatchEvents | None:
        """The answer; None if there is none, or if another member leads by now: this one may be cut off."""
        link = self._dispatcher.link(member)
        if link is None:
            return None
        try:
            async with asyncio.timeout(None) as timeout:
                deadline = self._dispatcher.clock() + POLL_TIMEOUT_SECONDS
                self._check_leader(timeout, member, self._dispatcher.delivery.leader, deadline)
                return api.decode_watch_events(await link.call(Kind.WATCH, poll))
        except (MemberUnreachableError, TimeoutError):
            return None
        finally:
            self._looking.cancel()

    def _check_leader(
        self, timeout: asyncio.Timeout, member: MemberId, leader: MemberId, deadline: float
    ) -> None:
        """End the poll if it has timed out or another member leads. Otherwise check again later."""
        delivery = self._dispatcher.delivery
        is_elsewhere = delivery.leader not in (NOBODY, leader, member)
        if is_elsewhere or self._dispatcher.clock() >= deadline:
            timeout.reschedule(self._loop.time())
            return
        self._looking = self._loop.call_later(
            LEADER_CHECK_SECONDS, self._check_leader, timeout, member, leader, deadline
        )

    # --- the past -----------------------------------------------------------------------------

    async def _read(self, catch_up: CatchUp) -> None:
        """Ask each member once. The one that sends the events has surely applied as far as is asked; it
        comes first for new watchers, else last but for those that have just failed."""
        encoded = api.encode(catch_up.request)
        members = self._dispatcher.members
        members.sort(key=lambda member: (member == self._poll_member) != catch_up.unchecked)
        members.sort(key=lambda member: member != self._poll_member and self._is_avoided(member))
        for member in members:
            reply = await self._call_history(member, encoded)
            if reply is not None and reply.held:
                reply = await self._dispatcher.large_answers.events_of(reply)
            if reply is not None and reply.outcome is api.Outcome.ANSWERED:
                responses = None
                if reply.held:
                    watchers = [(watcher, watcher.bucket) for watcher in catch_up.watchers]
                    cluster = self.hub.identity.cluster
                    responses = await asyncio.to_thread(_encode, cluster, catch_up, watchers, reply)
                self.hub.catch_ups.answered(catch_up, reply, responses)
                self._advance()
                return
        await asyncio.sleep(RETRY_SECONDS_MAX)
        self.hub.catch_ups.failed(catch_up)
        self._schedule()

    async def _call_history(self, member: MemberId, request: bytes) -> api.HistoryReply | None:
        """Returns None if the call failed or timed out; it may still run. The member that supplies live
        events gets the full timeout, so that one answers even if all are slow.
        """
        dispatcher = self._dispatcher
        link = dispatcher.link(member)
        if link is None:
            return None
        call = asyncio.ensure_future(link.call(Kind.HISTORY, request))
        deadline = dispatcher.clock() + HISTORY_TIMEOUT_SECONDS
        try:
            while not call.done() and dispatcher.clock() < deadline:
                await asyncio.wait((call,), timeout=SILENCE_SECONDS)
                if not call.done() and member != self._poll_member and not await dispatcher.status_of(member):
                    self._failed_at[member] = self._loop.time()
                    break
            return api.decode_history_reply(call.result()) if call.done() else None
        except MemberUnreachableError:
            return None
        finally:
            call.cancel()


def _encode(
    cluster: int, catch_up: CatchUp, watchers: list[tuple[Watcher, Bucket]], reply: api.HistoryReply
) -> dict[Bucket, Variants]:
    """The responses to a large reply, off the event loop. Those to a read of all keys are left to the hub,
    unless their watchers have few ranges."""
    identity = Identity(cluster, reply.member, reply.term)
    piece = Piece(catch_up.request.from_revision, reply.through_revision, reply, identity)
    hits: dict[Bucket, list[int]] = {}
    responses: dict[Bucket, Variants] = {}
    for watcher, bucket in watchers:
        if bucket not in hits and len(hits) < WATCH_CATCH_UP_RANGES_MAX:
            hits[bucket] = [place for place, key in enumerate(piece.keys) if bucket.holds(key)]
        if bucket in hits:
            piece.variant(hits[bucket], watcher, responses.setdefault(bucket, {}))
    return responses


async def _fail(error: Exception) -> None:
    """Run by the dispatcher, which ends with it."""
    raise error
