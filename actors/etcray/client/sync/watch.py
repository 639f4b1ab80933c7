"""The blocking client's watches: one thread reads the stream that all of them share.

The thread runs while there are watches. One lock guards the hub and the watches' queues, and each consumer
waits on its own condition of that lock.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator
from copy import copy
from functools import partial
from typing import Self, Unpack

from etcray.client.core import known_writes, lanes, task_ends, watching
from etcray.client.core.forks import PARENT, ProcessBound
from etcray.client.core.retry import EndpointRotation
from etcray.client.core.threads import next_sleep, wait_interruptibly
from etcray.client.core.watching import ClientWatches, WatchBatch, WatchEvent, WatchOptions, WatchState
from etcray.client.errors import CallError, InvalidRequestError, Reach, UnavailableError, WatchCancelledError
from etcray.client.sync.channels import Channels, Stream
from etcray.client.values import Data
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.errors import Code


class WatchStream:
    """A client's watch stream. It is opened for the first watch, and dropped after the last."""

    def __init__(self, channels: Channels, endpoints: EndpointRotation) -> None:
        self.lock = threading.RLock()
        self.hub = ClientWatches(random.Random(), has_user=channels.has_user)
        self._channels = channels
        self._endpoints = endpoints
        self._wake = threading.Condition(self.lock)
        self._thread: threading.Thread | None = None
        self._stream: Stream | None = None

    def add(self, state: WatchState) -> None:
        """Start a watch. The caller holds the lock, as for `send` and `drop_if_idle`."""
        self.send(self.hub.add(state))
        if self._thread is None:
            thread = threading.Thread(target=self._run, name="etcray-watch", daemon=True)
            thread.start()
            self._thread = thread  # not before: Ctrl-C may come while it starts, and `close` joins it

    def send(self, messages: list[bytes]) -> None:
        for message in messages:
            assert self._stream is not None, "a message for a stream that is not open"
            self._stream.send(message)

    def drop_if_idle(self) -> None:
        if not self.hub.is_idle:
            return
        if self._stream is not None:
            self._stream.cancel()
            self._stream = None
            self.hub.dropped()
        self._wake.notify_all()

    def request_progress(self) -> None:
        with self.lock:
            self.send(self.hub.request_progress())

    def cancel(self, state: WatchState) -> None:
        with self.lock:
            self.send(self.hub.cancel(state))
            self.drop_if_idle()

    def cancel_all(self) -> None:
        with self.lock:
            self.hub.fail(WatchCancelledError(Code.CANCELED, "the client was closed"))
            self.drop_if_idle()

    def close(self) -> None:
        """Cancels all watches, and returns when the thread has ended."""
        with self.lock:
            self.cancel_all()
            thread = self._thread
        # The thread may need the connection that a finalizer has interrupted.
        if thread is not None and thread is not threading.current_thread() and not lanes.this_thread.depth:
            thread.join()

    def _run(self) -> None:
        while True:
            with self.lock:
                if self._thread is not threading.current_thread():
                    return  # the thread that started this one was interrupted
                if self.hub.is_idle:
                    self._thread = None
                    return
                endpoint = self._endpoints.current
            end = self._read(endpoint)
            with self.lock:
                if end is None:
                    continue  # a watch may have come since
                self._stream = None
                self._endpoints.after_failure(end.code, endpoint)
                pause = self.hub.disconnected(end.code, end.message, len(self._endpoints.endpoints))
                if pause > 0.0:
                    self._wake.wait_for(lambda: self.hub.is_idle, pause)

    def _read(self, endpoint: str) -> CallError | None:
        """Read one stream to its end, and return the error that ended it; None if it was dropped."""
        stream: Stream | None = None
        try:
            stream = self._channels.stream(endpoint, watching.METHOD, watching.METADATA)
            with self.lock:
                self._stream = stream
                self.send(self.hub.connected())
                self.drop_if_idle()
            for data in stream:
                with self.lock:
                    if self._stream is stream:
                        self.send(self.hub.received(data))
                        self.drop_if_idle()
            end = CallError(Code.UNAVAILABLE, "the server ended the stream", Reach.ANSWERED)
        except CallError as error:
            end = error
            if stream is not None:
                stream.failed(error)
                stream.cancel()
        with self.lock:
            return end if self._stream is stream else None


class Watch(ProcessBound):
    """The events of a key range, in order and exactly once, across reconnects and server restarts.

    Either iterate over it or take whole batches with `next_batch`, in one thread. It ends after `cancel` or
    at the end of its `with` block. It raises CompactedError if the next events were compacted.
    """

    def __init__(
        self,
        stream: WatchStream,
        timeout: float,
        key: Data,
        range_end: Data | None,
        **options: Unpack[WatchOptions],
    ) -> None:
        super().__init__()
        self._stream = stream
        self._state = WatchState(key, range_end, options)
        self._changed = threading.Condition(stream.lock)
        self._state.changed = self._changed.notify_all
        self._events: Iterator[WatchEvent] = iter(())
        self._start(timeout)
        task_ends.hold(self, partial(stream.cancel, self._state))

    def _is_over(self) -> bool:
        return self._state.error is not None

    def _start(self, timeout: float) -> None:
        try:
            with self._stream.lock:
                state = self._state
                self._stream.add(state)
                wait = partial(self._changed.wait_for, lambda: state.was_created or state.error is not None)
                wait_interruptibly(wait, timeout)
                failure = self._stream.hub.last_failure
                if not state.was_created:
                    raise copy(state.error) or UnavailableError(*failure)
        except BaseException:
            self.cancel()
            raise

    def next_batch(self, timeout: Seconds | None = None) -> WatchBatch | None:
        """The next batch of events, or a progress notification. None after `timeout` seconds.

        Raises WatchCancelledError after `cancel`, CompactedError or another error that ended the watch, and
        InvalidRequestError in a forked child.
        """
        batch = self._take(to_seconds(timeout))
        if batch is not None:
            known_writes.note_events(batch)
        return batch

    def _take(self, timeout: float | None) -> WatchBatch | None:
        self._check_process()
        deadline = None if timeout is None else time.monotonic() + timeout
        with self._stream.lock:
            while True:
                batch = self._state.take()
                if batch is not None:
                    self._stream.send(self._stream.hub.was_taken_from(self._state))
                    return batch
                left = None if deadline is None else deadline - time.monotonic()
                if left is not None and left <= 0:
                    return None
                self._changed.wait(next_sleep(left))

    def cancel(self) -> None:
        """Stop the watch, and wake any thread that waits for an event. Any thread may call it."""
        if self.is_inherited:
            return
        with self._stream.lock:
            self._events = iter(())
            self._stream.cancel(self._state)

    def _check_process(self) -> None:
        if self.is_inherited:
            raise InvalidRequestError(Code.FAILED_PRECONDITION, f"the watch belongs to {PARENT}")

    def __iter__(self) -> Iterator[WatchEvent]:
        return self

    def __next__(self) -> WatchEvent:
        self._check_process()
        while True:
            for event in self._events:
                return event
            try:
                batch = self.next_batch()
            except WatchCancelledError:
                raise StopIteration from None
            assert batch is not None, "a wait without a limit came back empty"
            self._events = iter(batch.events)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.cancel()

    def __reduce__(self) -> str:
        raise TypeError("a watch stays with its process: pass the client and a `start_revision` instead")
