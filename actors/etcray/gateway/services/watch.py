# etcray: compiled
"""etcdserverpb.Watch: one stream in both directions with many watchers.

While more responses wait than the bound allows, no further request is read: so a client that only asks
and never reads is stopped by HTTP/2 flow control.

A client that closes its side of the stream goes on receiving, as with etcd.

A watch's permission is checked when it is created, and again when users or roles have changed, before it gets
any later event. A watch that is no longer permitted is cancelled, with the reason. (In etcd it continues for
ever.)

A watch is created without a call to a member if the gateway has both the user's permissions (`auth.readers`)
and the events from its start revision on. So a watch that races an auth change through another gateway may be
created and then cancelled, and gets only recent events from before that change. A watch without a start
revision also needs the current revision. A cluster's only gateway has that; any other learns it from the read
of the permissions, so that a write that another gateway has answered is no new event.

The token is verified only at the start, because most client libraries refresh it for a new watch, but not for
a running one.
"""

from __future__ import annotations

import asyncio
from typing import Final, final

from mypy_extensions import mypyc_attr

from etcray.gateway.auth.readers import PermissionRead
from etcray.gateway.dispatch.leader_guard import LeaderGuard
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.direct_stream import Responses, StreamSession
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.grpc.streaming_call import in_a_task
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray.gateway.watch.feed import WatchFeed
from etcray.gateway.watch.stream import Watcher
from etcray_storage.errors import Code, EtcdError
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import limits
from etcray_storage.protocol.commands import By
from etcray_storage.protocol.types import NOBODY
from etcray_storage.protocol.wire import plain_watch

REVIEWED_AT_ONCE: Final = 256
"""Streams whose permissions are checked concurrently after an auth change."""
REVIEW_AGAIN_SECONDS: Final = 1.0
"""The pause before a retry, if the members could not check a permission."""


def as_go_prints(error: EtcdError) -> str:
    """Format an error as Go prints a gRPC status."""
    code = error.code.name.title().replace("_", "")
    return f"rpc error: code = {code} desc = {error.message}"


class WatchService:
    def __init__(self, context: ServiceContext, feed: WatchFeed) -> None:
        self._context = context
        self._feed = feed
        self._guard = LeaderGuard(context.dispatcher)
        self.watch = in_a_task(self._watch)
        feed.when_auth_changed = self._auth_changed
        feed.when_poll_failed = context.readers.forget
        self.open: dict[_Watching, None] = {}

    def register(self, router: Router) -> None:
        router.direct_stream("/etcdserverpb.Watch/Watch", self._watch)

    def _watch(self, call: CallInfo, responses: Responses) -> StreamSession:
        """Open a watch stream. It ends only when the client leaves, an error occurs or the gateway stops."""
        guard = self._guard if call.wants_leader else None
        return _Watching(self._feed, self._context, responses, guard, call, self)

    @property
    def _is_auth_enabled(self) -> bool:
        """Whether authentication was enabled at the last poll."""
        return self._feed.hub.auth_changes & 1 == 1

    def check(self, by: By, key: bytes, range_end: bytes, start_revision: int) -> PermissionRead | None:
        """Start the permission check for a new watcher. None means that it may be created without one."""
        dispatcher, readers = self._context.dispatcher, self._context.readers
        if start_revision:
            has_start = self._feed.hub.has_events_from(start_revision)
        else:
            has_start = dispatcher.is_only_gateway
        if has_start and readers.allows(by, key, range_end):
            return None
        # Without authentication the hub has only public events, so a stale answer does no harm.
        serializable = dispatcher.router.leader == NOBODY and not self._is_auth_enabled
        return readers.read(by, serializable=serializable)

    # --- changed permissions ----------------------------------------------------------------------

    async def _auth_changed(self) -> None:
        """Cancel the watchers that have lost their permission. Returns only when all have been checked."""
        self._context.readers.forget()
        if not self._is_auth_enabled:
            return
        streams = list(self.open)
        for start in range(0, len(streams), REVIEWED_AT_ONCE):
            unchecked = streams[start : start + REVIEWED_AT_ONCE]
            while unchecked:
                results = await asyncio.gather(*[one.review() for one in unchecked])
                unchecked = [one for one, is_done in zip(unchecked, results, strict=True) if not is_done]
                if unchecked:
                    await asyncio.sleep(REVIEW_AGAIN_SECONDS)


@mypyc_attr(acyclic=True)
@final
class _Request:
    """A queued request of a watch stream."""

    __slots__ = ("check", "key", "message", "range_end")

    def __init__(self, key: bytes, range_end: bytes, message: rpc.WatchRequest | None) -> None:
        self.key = key
        """The key is empty unless the request creates a watcher."""
        self.range_end = range_end
        self.message = message
        """The message is None for a plain creation, which has only a key and a range end."""
        self.check: PermissionRead | None = None
        """None if the request creates no watcher, or is known to be permitted."""


@final
class _Watching(StreamSession):
    def __init__(
        self,
        feed: WatchFeed,
        context: ServiceContext,
        responses: Responses,
        guard: LeaderGuard | None,
        call: CallInfo,
        service: WatchService,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._feed = feed
        self._hub = feed.hub
        self._context = context
        self._by = call.by or ANYBODY
        self._session = call.session
        self._service = service
        service.open[self] = None
        self._waiting: list[_Request] = []
        """Creations that wait for their permission check, and the requests after them."""
        self._asked: PermissionRead | None = None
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
        start_revision = 0
        if not len(key):
            message = parse_message(rpc.WatchRequest, request)
            if message.HasField("create_request"):
                create = message.create_request
                key, range_end, start_revision = create.key or b"\0", create.range_end, create.start_revision
        waiting = _Request(key, range_end, message)
        if len(key):
            check = self._service.check(self._by, key, range_end, start_revision)
            if check is not None:
                self._await(waiting, check)
        self._waiting.append(waiting)
        if len(self._waiting) == 1:
            self._go_on()

    def _await(self, request: _Request, check: PermissionRead) -> None:
        request.check = check
        if check is not self._asked:
            self._asked = check
            check.reply.add_done_callback(self._answered)

    def _answered(self, _: asyncio.Future[Reply]) -> None:
        was_busy = self.is_busy()
        self._go_on()
        if was_busy and not self.is_busy():
            self._responses.go_on()

    def _go_on(self) -> None:
        """Process the queued requests in order, up to the first unfinished permission check."""
        waiting = self._waiting
        count = 0
        while count < len(waiting):
            request = waiting[count]
            check = request.check
            if check is not None and not check.reply.done():
                break
            count += 1
            if len(request.key):
                self._create(
                    request, None if check is None else check.refusal(request.key, request.range_end)
                )
            elif request.message is not None:
                self._execute(request.message)
        del waiting[:count]

    def _create(self, request: _Request, refusal: EtcdError | None) -> None:
        if self._stream.error is not None:
            return  # the stream has ended meanwhile
        answered = self._context.dispatcher.highest_revision
        if refusal is None:
            if request.message is None:
                self._hub.create_plain(self._stream, request.key, request.range_end, answered)
            else:
                create = request.message.create_request
                self._hub.create(self._stream, create, answered, self._loop.time())
            return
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

    async def review(self) -> bool:
        """Cancel the watchers that are no longer permitted. Creations that still wait get a new check,
        because theirs may predate the change. Returns False if the members could not be asked.
        """
        readers = self._context.readers
        watchers: list[Watcher] = list(self._stream.watchers.values())
        user, _, _, token_error = self._by
        try:
            for request in self._waiting:
                if len(request.key):
                    self._await(request, readers.read(self._by))
            if not watchers:
                return True
            check = readers.read((user, 0, 0, token_error))  # ignore the age of the token
        except EtcdError:
            return False
        await asyncio.wait((check.reply,))
        error = check.error()
        if error is not None and error.code in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
            return False
        for watcher in watchers:
            if self._stream.watchers.get(watcher.watch_id) is watcher:
                refusal = check.refusal(watcher.bucket.key, watcher.bucket.range_end)
                if refusal is not None:
                    self._hub.cancel(self._stream, watcher.watch_id, as_go_prints(refusal))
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
            if request.check is not None:
                request.check.reply.remove_done_callback(self._answered)
        self._waiting.clear()
        self._hub.close_stream(self._stream)
