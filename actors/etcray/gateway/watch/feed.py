"""The asyncio shell around the watch hub: it fetches live and past events from members, and runs the timers.

Live events come from the leader, if it is known. The leader applies an entry first, and a follower learns of
the commit only with the next message, so a put's event would take one more call between members. From the
leader, the event travels the same way and at the same time as the response to the put. Polling costs the
leader one answer per consensus round and gateway.

A gateway that uses relays polls its relay instead, so that the leader's work does not grow with the number of
gateways. It leaves a member that stays behind the revisions that clients were given.

Reads of past events are expensive, so they go to followers first. The exception is a new watcher's first
read, because the leader knows of every compaction that a client was told of. A read of past events may take
long, so the gateway waits for a follower as long as it answers status polls and has not stalled.

A reply that reports an auth change may have events from after it. The feed holds that reply back until every
watcher's permission has been checked again.

If a member fails, is silent, or knows no leader, the feed switches to the next one. Each poll carries the
hub's position, so a switch neither loses nor repeats events. While attempts keep failing, the pause between
them grows, up to `RETRY_SECONDS_MAX`.
"""

from __future__ import annotations

import asyncio
import math
import random
import secrets
from collections.abc import Awaitable, Callable
from typing import Final

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.dispatch.routing import SILENCE_SECONDS
from etcray.gateway.watch.catch_up import WATCH_CATCH_UP_RANGES_MAX, CatchUp
from etcray.gateway.watch.hub import PROGRESS_SECONDS, WatchHub
from etcray.gateway.watch.responses import Identity, Piece, Variants
from etcray.gateway.watch.stream import Bucket, Watcher
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import STOPPED, error_by_number
from etcray_storage.protocol.limits import WATCH_POLL_SECONDS
from etcray_storage.protocol.types import NOBODY, ClusterId, MemberId

POLL_TIMEOUT_SECONDS: Final = WATCH_POLL_SECONDS + 1.0
FIRST_POLL_TIMEOUT_SECONDS: Final = WATCH_POLL_SECONDS + 0.5
"""The timeout while no member has failed lately. After a failure, all members may just be slow."""
HISTORY_TIMEOUT_SECONDS: Final = 10.0
HISTORY_TIMEOUT_DOUBLINGS_MAX: Final = 5
"""The timeout doubles with each read of the past that misses it, until one succeeds. A revision is read
whole, and may have a gigabyte."""
AVOID_SECONDS: Final = 5.0
"""A member that failed is not asked for so long, if another one answers."""
LAG_SECONDS_MAX: Final = 3 * WATCH_POLL_SECONDS
"""A follower that takes longer to bring a known revision counts as failed."""
RETRY_SECONDS_MIN: Final = 0.02
RETRY_SECONDS_MAX: Final = 0.5


class WatchFeed:
    """Polls the members for events. It runs as long as the gateway, and is idle without watchers."""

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
        self._poll_leader = NOBODY
        """The leader when the poll in flight began."""
        dispatcher.router.on_new_leader = self._follow_leader
        self._deadline_timer: asyncio.TimerHandle
        """The timer that checks the poll in flight."""
        self._poll_timeout: asyncio.Timeout | None = None
        """Ends the poll in flight."""
        self._id = secrets.randbits(62) + 1
        self._goal = (NOBODY, 0, 0.0)
        """The polled member, a revision that it has yet to bring, and since when that is known."""
        self._failed_at: dict[MemberId, float] = {}
        """When each member last failed a poll or was silent."""
        self._awaiting: dict[Callable[[], None], None] = {}
        """Callbacks that wait for the hub to have a position."""
        self._soon: dict[Callable[[], None], None] = {}
        """Callbacks of streams that have responses to send."""
        self._history_timeouts = 0
        """The number of timeouts since the last successful read of past events."""
        self._stopped = False
        self.when_auth_changed: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(0)
        """Awaited after the first poll, and when users, roles or the auth setting have changed. The hub gets
        no events meanwhile."""
        self.when_poll_failed: Callable[[], None] = lambda: None
        """Called when such a change may have gone unnoticed."""

    def when_ready(self, call: Callable[[], None]) -> None:
        """Call `call` once, when the hub knows its position and watchers may be created. The caller has an
        open stream, and the hub keeps its position as long as any stream is open.
        """
        self._awaiting[call] = None
        self._schedule()

    def soon(self, send: Callable[[], None]) -> None:
        """Call `send` once, after everything that arrives together has been queued: the events of one answer,
        or whatever else happens in this loop iteration.
        """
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
            if self.hub.subscription.is_poll_obsolete:
                self._end_poll()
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
        while (poll := self._next_poll()) is not None:
            encoded = api.encode(poll)
            self._poll_member = self._choose()
            reply = await self._call_watch(self._poll_member, encoded)
            if reply is not None:
                self._dispatcher.observe_relay(reply.member, reply.leader, reply.term)
            if reply is not None and reply.outcome is api.Outcome.ANSWERED:
                pause = 0.0
                if poll.gateway and self._is_lagging(reply):
                    self._failed_at[self._poll_member] = self._loop.time()
                if reply.auth_changes > self.hub.auth_changes:
                    self.hub.auth_changes = reply.auth_changes
                    await self.when_auth_changed()
                self.hub.polled(reply)
                self._dispatcher.router.returned(reply.revision)
                self._send()
                self._announce_position()
                self._schedule()
                await asyncio.sleep(0)  # the events leave first: a poll keeps a core busy, which clients need
                if not reply.could_wait:
                    await asyncio.sleep(self._dispatcher.router.relays.pause_seconds)
            elif reply is not None or not self._is_replaced():
                self._failed_at[self._poll_member] = self._loop.time()
                self.when_poll_failed()
                pause = min(max(2 * pause, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)
                await asyncio.sleep(pause + random.random() * self._dispatcher.router.relays.pause_seconds)
        self._polling = False

    def _next_poll(self) -> api.WatchPoll | None:
        self.hub.subscription.gateway = self._id if self._dispatcher.router.relays.is_used else 0
        return self.hub.poll(self._loop.time())

    def _is_replaced(self) -> bool:
        """Whether the poll has ended because a newer one is due, and not because its member failed. A member
        that stays silent while polls keep being replaced has failed, too.
        """
        member, _, since = self._goal
        if member != self._poll_member:
            self._goal = (self._poll_member, 0, self._loop.time())
        elif self._loop.time() > since + LAG_SECONDS_MAX:
            self._goal = (NOBODY, 0, 0.0)
            return False
        return self.hub.subscription.is_poll_obsolete

    def _is_lagging(self, reply: api.WatchEvents) -> bool:
        member, revision, since = self._goal
        if member != reply.member or reply.revision >= revision:
            self._goal = (reply.member, self._dispatcher.highest_revision, self._loop.time())
            return False
        return self._loop.time() > since + LAG_SECONDS_MAX

    def _announce_position(self) -> None:
        awaiting, self._awaiting = self._awaiting, {}
        for call in awaiting:
            call()

    def _choose(self) -> MemberId:
        """Choose the member to poll: the relay or the leader, else the same member again, else the next one.
        A member that has recently failed is skipped, unless all have. With relays, the leader comes last.
        """
        members = self._dispatcher.members
        if not members:
            return NOBODY
        good = [member for member in members if not self._is_avoided(member)]
        router = self._dispatcher.router
        if router.relays.is_used:
            good = [member for member in good if member != router.leader] or good
        for member in (router.relay(), router.leader, self._poll_member):
            if member in good:
                return member
        return min(good or members, key=lambda member: self._failed_at.get(member, -math.inf))

    def _is_avoided(self, member: MemberId) -> bool:
        return self._loop.time() <= self._failed_at.get(member, -math.inf) + AVOID_SECONDS

    async def _call_watch(self, member: MemberId, poll: bytes) -> api.WatchEvents | None:
        """Poll a member for events. Returns None if it does not answer, or if another member becomes the
        leader meanwhile, because the polled one may then be cut off.
        """
        link = self._dispatcher.link(member)
        if link is None:
            return None
        try:
            async with asyncio.timeout(None) as self._poll_timeout:
                has_failures = any(map(self._is_avoided, self._failed_at))
                seconds = POLL_TIMEOUT_SECONDS if has_failures else FIRST_POLL_TIMEOUT_SECONDS
                self._poll_leader = self._dispatcher.router.leader
                self._check_deadline(self._dispatcher.clock() + seconds)
                return api.decode_watch_events(await link.call(Kind.WATCH, poll))
        except (MemberUnreachableError, TimeoutError):
            return None
        finally:
            self._poll_timeout = None
            self._deadline_timer.cancel()

    def _end_poll(self) -> None:
        timeout, self._poll_timeout = self._poll_timeout, None
        if timeout is not None:
            timeout.reschedule(self._loop.time())

    def _follow_leader(self) -> None:
        router = self._dispatcher.router
        if router.leader not in (self._poll_leader, self._poll_member) and not router.relays.is_used:
            self._end_poll()

    def _check_deadline(self, deadline: float) -> None:
        """The deadline is on the dispatcher's clock, which may fall behind the loop's."""
        if (left := deadline - self._dispatcher.clock()) > 0:
            self._deadline_timer = self._loop.call_later(left, self._check_deadline, deadline)
        else:
            self._end_poll()

    # --- the past -----------------------------------------------------------------------------

    async def _read(self, catch_up: CatchUp) -> None:
        """Read past events, trying each member once. New watchers try the leader first, even if a follower
        supplies the live events. For the others, the member that has certainly applied the requested
        revisions comes after the rest, but before any that have recently failed. That is the member that
        supplies live events, or with relays the leader.
        """
        encoded = api.encode(catch_up.request)
        members = self._dispatcher.members
        router = self._dispatcher.router
        needs_leader = catch_up.unchecked or router.relays.is_used
        newest = (needs_leader and router.leader) or self._poll_member
        members.sort(key=lambda member: (member == newest) != catch_up.unchecked)
        members.sort(key=lambda member: member != newest and self._is_avoided(member))
        for member in members:
            reply = await self._call_history(member, encoded)
            if reply is not None and reply.held:
                reply = await self._dispatcher.large_answers.events_of(reply)
            if reply is not None and reply.outcome is api.Outcome.ANSWERED:
                self._history_timeouts = 0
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
        call = asyncio.ensure_future(link.call(Kind.PAST_EVENTS, request))
        doublings = min(self._history_timeouts, HISTORY_TIMEOUT_DOUBLINGS_MAX)
        deadline = dispatcher.clock() + HISTORY_TIMEOUT_SECONDS * 2**doublings
        try:
            while not call.done():
                if dispatcher.clock() >= deadline:
                    self._history_timeouts += 1
                    break
                await asyncio.wait((call,), timeout=SILENCE_SECONDS)
                if not call.done() and member != self._poll_member:
                    status = await dispatcher.status_of(member)
                    if status is None or status.stall:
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
    """Encode the responses to a large reply, off the event loop. This covers at most
    `WATCH_CATCH_UP_RANGES_MAX` key ranges; after a read of all keys, the hub encodes the rest.
    """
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
    """Raise the error in a task of the dispatcher, which stops the dispatcher."""
    raise error
