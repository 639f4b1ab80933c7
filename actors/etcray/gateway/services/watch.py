# etcray: compiled
"""etcdserverpb.Watch: one stream in both directions with many watchers.

While more responses wait than the bound allows, no further request is read: so a client that only asks
and never reads is stopped by HTTP/2 flow control.

A client that closes its side of the stream goes on receiving, as with etcd.

A watch's permission is checked when it is created, and again when users or roles have changed. A watch that
is no longer permitted is cancelled within about a second, with the reason. (In etcd it continues for ever.)
The token is verified only at the start, because most client libraries refresh it for a new watch, but not for
a running one.
"""

from __future__ import annotations

import asyncio
from typing import Final, final

from mypy_extensions import mypyc_attr

from etcray.gateway.dispatch.leader_guard import LeaderGuard
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.grpc.calls import Call
from etcray.gateway.grpc.direct_stream import Responses, StreamSession
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.grpc.streaming_call import in_a_task
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray.gateway.watch.feed import WatchFeed
from etcray_storage.errors import Code, EtcdError
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import limits
from etcray_storage.protocol.commands import By, Right
from etcray_storage.protocol.wire import plain_watch

REVIEWED_AT_ONCE: Final = 256
"""Watchers whose permissions are checked concurrently after an auth change."""
REVIEW_AGAIN_SECONDS: Final = 1.0
"""The pause before a retry, if the members could not check a permission."""


def as_go_prints(error: EtcdError) -> str:
    """Format an error as Go prints a gRPC status."""
    code = error.code.name.title().replace("_", "")
    return f"rpc error: code = {code} desc = {error.message}"


def _retrieve_exception(answer: asyncio.Future[Reply]) -> None:
    """Retrieve the exception, or asyncio would log it."""
    if not answer.cancelled():
        answer.exception()


class WatchService:
    def __init__(self, context: ServiceContext, feed: WatchFeed) -> None:
        self._context = context
        self._feed = feed
        self._guard = LeaderGuard(context.dispatcher)
        self.watch = in_a_task(self._watch)
        feed.when_auth_changed = self.recheck_permissions
        self.open: dict[_Watching, None] = {}
        self.changes = 0
        """The number of auth changes seen."""
        self._is_rechecking = False
        self._of_anonymous: asyncio.Future[Reply] | None = None
        """The permission check that anonymous clients share."""
        self._next_batch_id = 0
        """The anonymous user's permission check is still unsent while the router's next batch has this
        number."""

    def register(self, router: Router) -> None:
        router.direct_stream("/etcdserverpb.Watch/Watch", self._watch)

    def _watch(self, call: Call, responses: Responses) -> StreamSession:
        """Open a watch stream. It ends only when the client leaves, an error occurs or the gateway stops."""
        guard = self._guard if call.wants_leader else None
        return _Watching(self._feed, self._context, responses, guard, call, self)

    def may_watch(self, by: By | None, key: bytes, range_end: bytes) -> asyncio.Future[Reply]:
        """Check the permission to watch a range. The future fails with an EtcdError if it is denied.
        Anonymous clients may watch everything or nothing, so they share a check as long as it has not been
        sent.
        """
        if by is not None:
            return self._context.may(by, Right.RANGE, key, range_end)
        router = self._context.dispatcher.router
        asked = self._of_anonymous
        if asked is None or asked.done() or self._next_batch_id != router.next_number:
            self._next_batch_id = router.next_number
            self._of_anonymous = asked = self._context.may(None, Right.SIGNED_IN)
            asked.add_done_callback(_retrieve_exception)  # they may all be gone by then
        return asked

    # --- changed permissions ----------------------------------------------------------------------

    def recheck_permissions(self) -> None:
        self.changes += 1
        if not self._is_rechecking:
            self._is_rechecking = True
            self._context.dispatcher.start(self._end_forbidden())

    async def _end_forbidden(self) -> None:
        """Check every watcher's permission again, and cancel the watchers that have lost it. Repeats until no
        check fails and no auth change occurs during a pass.
        """
        seen = -1
        while seen != self.changes:
            seen = self.changes
            running = [(one, watch_id) for one in self.open for watch_id in one.running()]
            for start in range(0, len(running), REVIEWED_AT_ONCE):
                some = running[start : start + REVIEWED_AT_ONCE]
                questions = [one.may_go_on(watch_id) for one, watch_id in some]
                answers = await asyncio.gather(*questions, return_exceptions=True)
                for (one, watch_id), answer in zip(some, answers, strict=True):
                    if isinstance(answer, EtcdError) and not one.end_for(watch_id, answer):
                        seen = -1  # nobody could say
            if seen == -1:
                await asyncio.sleep(REVIEW_AGAIN_SECONDS)
        self._is_rechecking = False


@mypyc_attr(acyclic=True)
@final
class _Request:
    """A queued request of a watch stream."""

    __slots__ = ("allowed", "key", "message", "range_end", "since")

    def __init__(self, key: bytes, range_end: bytes, message: rpc.WatchRequest | None, since: int) -> None:
        self.key = key
        """The key is empty unless the request creates a watcher."""
        self.range_end = range_end
        self.message = message
        """The message is None for a plain creation, which has only a key and a range end."""
        self.since = since
        """The number of auth changes when its permission was checked."""
        self.allowed: asyncio.Future[Reply] | None = None


@final
class _Watching(StreamSession):
    def __init__(
        self,
        feed: WatchFeed,
        context: ServiceContext,
        responses: Responses,
        guard: LeaderGuard | None,
        call: Call,
        service: WatchService,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._feed = feed
        self._hub = feed.hub
        self._context = context
        self._by = call.by
        self._session = call.session
        self._service = service
        service.open[self] = None
        self._waiting: list[_Request] = []
        """Creations that wait for their permission check, and the requests after them."""
        self._asked: asyncio.Future[Reply] | None = None
        """The newest of these checks, which has a callback."""
        self._responses = responses
        self._guard = guard
        self._stream = self._hub.open_stream(lambda: feed.soon(self.responses_taken))
        if guard is not None:
            guard.enter(self._leader_lost)

    def _leader_lost(self, error: EtcdError) -> None:
        self._hub.end_stream(self._stream, error)

    # --- requests ---------------------------------------------------------------------------------

    def is_busy(self) -> bool:
        if self._hub.position is None:
            self._feed.when_ready(self._responses.go_on)
            return True
        return len(self._stream.queue) + len(self._waiting) >= limits.WATCH_STREAM_RESPONSES_MAX

    def take(self, request: bytes) -> None:
        """A request of no known kind is passed over, as in etcd."""
        if self._stream.error is not None:
            return  # the client is about to hear of it
        self._context.callers.use(self._session)
        message: rpc.WatchRequest | None = None
        key, range_end = plain_watch(request)
        if not len(key):
            message = parse_message(rpc.WatchRequest, request)
            if message.HasField("create_request"):
                create = message.create_request
                key, range_end = create.key or b"\0", create.range_end
        waiting = _Request(key, range_end, message, self._service.changes)
        if len(key):
            waiting.allowed = asked = self._service.may_watch(self._by, key, range_end)
            if asked is not self._asked:
                self._asked = asked
                asked.add_done_callback(self._answered)
        self._waiting.append(waiting)
        if not len(key):
            self._go_on()

    def _answered(self, _: asyncio.Future[Reply]) -> None:
        was_busy = self.is_busy()
        self._go_on()
        if was_busy and not self.is_busy():
            self._responses.go_on()

    def _go_on(self) -> None:
        """Process the queued requests in order, up to the first unfinished permission check."""
        waiting = self._waiting
        answered: asyncio.Future[Reply] | None = None  # many in a row may share it
        refusal: BaseException | None = None
        count = 0
        while count < len(waiting):
            request = waiting[count]
            allowed = request.allowed
            if allowed is not None and allowed is not answered:
                if not allowed.done():
                    break
                answered, refusal = allowed, allowed.exception()
            count += 1
            if allowed is not None:
                self._create(request, refusal)
                if request.since != self._service.changes:
                    self._service.recheck_permissions()
            elif request.message is not None:
                self._execute(request.message)
        del waiting[:count]

    def _create(self, request: _Request, refusal: BaseException | None) -> None:
        answered = self._context.dispatcher.highest_revision
        if refusal is None:
            if request.message is None:
                self._hub.create_plain(self._stream, request.key, request.range_end, answered)
            else:
                create = request.message.create_request
                self._hub.create(self._stream, create, answered, self._loop.time())
            return
        assert isinstance(refusal, EtcdError), "as the dispatcher has it"
        if refusal.code is Code.UNAVAILABLE:
            self._hub.end_stream(self._stream, refusal)
        else:
            self._hub.refuse(self._stream, as_go_prints(refusal), answered)

    def _execute(self, message: rpc.WatchRequest) -> None:
        kind = message.WhichOneof("request_union")
        if kind == "cancel_request":
            self._hub.cancel(self._stream, message.cancel_request.watch_id)
        elif kind == "progress_request":
            self._hub.request_progress(self._stream)

    # --- changed permissions ----------------------------------------------------------------------

    def running(self) -> list[int]:
        return list(self._stream.watchers)

    async def may_go_on(self, watch_id: int) -> None:
        """Raises EtcdError if the watch is no longer permitted, or the check fails."""
        watcher = self._stream.watchers.get(watch_id)
        if watcher is not None:
            user, _, _, refusal = self._by or ANYBODY
            by = (user, 0, 0, refusal)  # ignore the age of the token
            await self._context.may(by, Right.RANGE, watcher.bucket.key, watcher.bucket.range_end)

    def end_for(self, watch_id: int, refusal: EtcdError) -> bool:
        """Cancel a watch that was denied. Returns False if the check itself failed."""
        if refusal.code in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
            return False
        self._hub.cancel(self._stream, watch_id, as_go_prints(refusal))
        return True

    # --- responses --------------------------------------------------------------------------------

    def responses_taken(self) -> None:
        """Send the queued responses, as far as the client's flow control allows."""
        stream, responses = self._stream, self._responses
        was_busy = bool(stream.queue) and self.is_busy()
        while stream.queue and not responses.is_behind():
            large = self._hub.take_large(stream)
            if large is None:
                responses.send(self._hub.take(stream))
            else:
                responses.send_large(*large)
        if stream.error is not None:
            responses.fail(stream.error)
        elif was_busy and not self.is_busy():
            responses.go_on()

    def over(self) -> None:
        self._service.open.pop(self, None)
        if self._guard is not None:
            self._guard.leave(self._leader_lost)
        for request in self._waiting:
            if request.allowed is not None:
                request.allowed.remove_done_callback(self._answered)
                if self._by is not None:  # anonymous clients share theirs
                    request.allowed.cancel()
        self._waiting.clear()
        self._hub.close_stream(self._stream)
