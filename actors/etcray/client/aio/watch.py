"""The asyncio client's watches: one task reads the stream that all of them share, while there are any.
`sync.watch` is the blocking counterpart."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Iterator
from typing import Self, Unpack

from etcray.client.aio.channels import AsyncChannels, Stream
from etcray.client.aio.loops import PerLoop, Tasks, call_in
from etcray.client.core import known_writes, watching
from etcray.client.core.forks import PARENT, ProcessBound
from etcray.client.core.retry import EndpointRotation
from etcray.client.core.watching import ClientWatches, WatchBatch, WatchEvent, WatchOptions, WatchState
from etcray.client.errors import CallError, InvalidRequestError, Reach, UnavailableError, WatchCancelledError
from etcray.client.values import Data
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import Code


class AsyncWatchStream:
    """A client's watch streams, one for each event loop."""

    def __init__(self, channels: AsyncChannels, endpoints: EndpointRotation) -> None:
        self.loops = PerLoop(lambda: _LoopStream(channels, endpoints), _LoopStream.close)

    def request_progress(self) -> None:
        for loop, stream in self.loops.items():
            call_in(loop, stream.request_progress)

    async def close(self) -> None:
        await self.loops.close()


class _LoopStream:
    """An event loop's watch stream. It is opened for the first watch, and dropped after the last."""

    def __init__(self, channels: AsyncChannels, endpoints: EndpointRotation) -> None:
        self.hub = ClientWatches(random.Random(), has_user=channels.has_user)
        self._channels = channels
        self._endpoints = endpoints
        self._task: asyncio.Task[None] | None = None
        self._stream: Stream | None = None

    def add(self, state: WatchState) -> None:
        self.send(self.hub.add(state))
        if self._task is None:
            self._task = asyncio.create_task(self._run(), name="etcray-watch")

    def send(self, messages: list[bytes]) -> None:
        for message in messages:
            assert self._stream is not None, "a message for a stream that is not open"
            self._stream.send(message)

    def request_progress(self) -> None:
        self.send(self.hub.request_progress())

    def drop_if_idle(self) -> None:
        if self.hub.is_idle and self._task is not None:
            self._task.cancel()
            self._task = None
            self.hub.dropped()

    def close(self) -> Tasks:
        """Cancel all watches."""
        self.hub.fail(WatchCancelledError(Code.CANCELED, "the client was closed"))
        task = self._task
        self.drop_if_idle()
        return [] if task is None else [task]

    async def _run(self) -> None:
        while not self.hub.is_idle:
            endpoint = self._endpoints.current
            end = await self._read(endpoint)
            self._endpoints.after_failure(end.code, endpoint)
            pause = self.hub.disconnected(end.code, end.message, len(self._endpoints.endpoints))
            if not self.hub.is_idle:
                await asyncio.sleep(pause)
        self._task = None

    async def _read(self, endpoint: str) -> CallError:
        """Read one stream to its end, and return the error that ended it."""
        stream: Stream | None = None
        try:
            stream = await self._channels.stream(endpoint, watching.METHOD, watching.METADATA)
            self._stream = stream
            self.send(self.hub.connected())
            async for data in stream:
                self.send(self.hub.received(data))
                self.drop_if_idle()
        except CallError as error:
            if stream is not None:
                stream.failed(error)
                stream.cancel()
            return error
        return CallError(Code.UNAVAILABLE, "the server ended the stream", Reach.ANSWERED)


class AsyncWatch(ProcessBound):
    """The events of a key range, in order and exactly once, across reconnects and server restarts.

    Entering `async with` waits until the server has accepted the watch. Iterate over it, or take whole
    batches with `next_batch`. It ends after `cancel` or at the end of the block. It raises CompactedError if
    the next events were compacted. Only the event loop that has started it can read it.
    """

    def __init__(
        self,
        stream: AsyncWatchStream,
        timeout: float,
        key: Data,
        range_end: Data | None,
        **options: Unpack[WatchOptions],
    ) -> None:
        super().__init__()
        self._streams = stream
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop is None until the stream is started."""
        self._timeout = timeout
        self._state = WatchState(key, range_end, options)
        self._changed = asyncio.Event()
        self._state.changed = self._changed.set
        self._events: Iterator[WatchEvent] = iter(())

    async def started(self) -> Self:
        """Returns when the server has accepted the watch: from then on nothing is missed."""
        state = self._state
        self._check_loop()
        if self._loop is None:
            if state.error is not None:
                raise state.error
            self._loop, self._stream = asyncio.get_running_loop(), self._streams.loops.current()
            self._stream.add(state)
        try:
            async with asyncio.timeout(self._timeout):
                while not state.was_created and state.error is None:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            self.cancel()
            raise UnavailableError(*self._stream.hub.last_failure) from None
        except BaseException:
            self.cancel()
            raise
        if not state.was_created:
            assert state.error is not None, "a watch neither started nor failed"
            raise state.error
        return self

    async def next_batch(self, timeout: Seconds | None = None) -> WatchBatch | None:
        """The next batch of events, or a progress notification. None after `timeout` seconds.

        Raises WatchCancelledError after `cancel`, CompactedError or another error that ended the watch, and
        InvalidRequestError in a forked child.
        """
        self._check_loop()
        if not self._state.was_created and self._state.error is None:
            await self.started()
        try:
            async with asyncio.timeout(to_seconds(timeout)):
                while True:
                    batch = self._state.take()
                    if batch is not None:
                        self._stream.send(self._stream.hub.was_taken_from(self._state))
                        known_writes.note_events(batch)
                        return batch
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return None

    def cancel(self) -> None:
        """Stop the watch, and wake any task that waits for an event."""
        if self.is_inherited:
            return
        if self._loop is None:
            self._state.end(WatchCancelledError(Code.CANCELED, "the watch was cancelled"))
        else:
            call_in(self._loop, self._cancel)

    def _cancel(self) -> None:
        self._stream.send(self._stream.hub.cancel(self._state))
        self._events = iter(())
        self._stream.drop_if_idle()

    def _check_loop(self) -> None:
        if self.is_inherited:
            raise InvalidRequestError(Code.FAILED_PRECONDITION, f"the watch belongs to {PARENT}")
        if self._loop is not None and self._loop is not asyncio.get_running_loop():
            message = "the watch belongs to another event loop: start a new one, with a `start_revision`"
            raise InvalidRequestError(Code.FAILED_PRECONDITION, message)

    def __aiter__(self) -> AsyncIterator[WatchEvent]:
        return self

    async def __anext__(self) -> WatchEvent:
        self._check_loop()
        while True:
            for event in self._events:
                return event
            try:
                batch = await self.next_batch()
            except WatchCancelledError:
                raise StopAsyncIteration from None
            assert batch is not None, "a wait without a limit came back empty"
            self._events = iter(batch.events)

    async def __aenter__(self) -> Self:
        return await self.started()

    async def __aexit__(self, *_: object) -> None:
        self.cancel()

    def __reduce__(self) -> str:
        raise TypeError("a watch stays with its process: pass the client and a `start_revision` instead")
