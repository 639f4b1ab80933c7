"""The copies of prefixes that a process keeps for its cached views, blocking and asyncio alike.

A copy belongs to the process, not to a client or an event loop, because a Ray task receives a new client and
may run a new loop. So it has a thread and a connection of its own, and ends when it is no longer read.

The thread starts a watch, loads the prefix, and then applies events. Three times per `max_staleness`, and
whenever a reader asks, it confirms that the copy has everything that was committed before some moment
(`core.caching`). The staleness is the time since that moment. A write to the prefix that this process makes,
or gets from a watch before the copy has it, voids the confirmation, so the next read asks for a new one.

After any failure the thread loads the prefix again. It never resumes a watch on a new connection: a restored
etcd can have the same cluster ID and, by then, a higher revision, so nothing would show that its history
differs. A leader change breaks no connection to an etcray gateway.
"""

from __future__ import annotations

import asyncio
import math
import random
import threading
import time
from collections.abc import Callable, Generator, Hashable
from concurrent import futures
from contextlib import suppress
from copy import copy as copy_of
from typing import Final, Protocol, TypeVar

from etcray.client.core import caching, calls, forks, gateways, known_writes
from etcray.client.core.caching import CacheOptions, Mirror
from etcray.client.core.identity import Identity
from etcray.client.core.tls import TlsOptions
from etcray.client.core.watching import WatchBatch
from etcray.client.errors import AccessDeniedError, EtcrayError, StaleCacheError, UnavailableError
from etcray.client.generated.caller import Caller
from etcray.client.sync.watch import Watch
from etcray_storage.errors import Code

T = TypeVar("T")

COPIES_MAX: Final = 64
"""The most cached copies in one process. A further one replaces the least recently read."""
IDLE_SECONDS: Final = 300.0
IDLE_SECONDS_WITHOUT_STORE: Final = 10.0
"""A copy ends after IDLE_SECONDS without a read, or after the shorter time while it cannot follow the store.
It is always kept for at least the largest `max_staleness` of its views."""
CONFIRMATIONS_PER_STALENESS: Final = 3
REPEAT_SECONDS_FIRST: Final = 0.02
REPEAT_SECONDS_MAX: Final = 1.0
"""The bounds of the pauses between progress requests, which a server may ignore, and between loads."""
PROGRESS_SECONDS: Final = 0.1
"""The mirror is also compared with the store if no progress notification arrives within this time."""

_UNUSABLE: Final = (None, -math.inf)

Confirmation = futures.Future[Mirror | EtcrayError]
"""The mirror once it is confirmed, or the error of that attempt."""


class Owner(Protocol):
    """The client of a view."""

    timeout: float
    _tls_options: TlsOptions
    _identity: Identity | None
    _finder: gateways.Finder | None

    @property
    def endpoints(self) -> tuple[str, ...]: ...


class _SingleStreamWatch(Watch):
    """A watch that fails when its stream ends, and calls `changed` instead of waking `next_batch`."""

    def _start(self, timeout: float) -> None:
        self._state.is_resumable = False
        # Older releases of etcd omit the deletes of the compacted revision (etcd-io/etcd 18089). A paused
        # watch that continues one revision earlier fails instead, and the prefix is loaded again.
        self._state.resume_overlap = 1
        super()._start(timeout)

    def take(self) -> WatchBatch | None:
        """Like `next_batch(0)`, but this process's cached copies are not notified: no user has seen the
        events."""
        return self._take(0)

    def set_callback(self, changed: Callable[[], None]) -> None:
        with self._stream.lock:
            self._state.changed = changed

    def check(self) -> None:
        if self._state.error is not None:
            raise self._state.error


class _StoppableCaller(Caller):
    """A caller whose calls and watches another thread can end, so that none lasts until its timeout."""

    _is_stopped = False

    def stop(self) -> None:
        self._is_stopped = True
        self._watches.cancel_all()
        self._channels.close()

    def check(self) -> None:
        if self._is_stopped:
            raise UnavailableError(Code.CANCELED, "the cached copy was closed")

    def _repeat(
        self, attempt: Callable[[str, float], T], *, writes: bool, seconds_max: float = float("inf")
    ) -> T:
        def attempt_unless_stopped(endpoint: str, seconds: float) -> T:
            self.check()
            return attempt(endpoint, seconds)

        return super()._repeat(attempt_unless_stopped, writes=writes, seconds_max=seconds_max)


class _CacheLoader:
    """One load of a prefix, and the watch that keeps it current, on one endpoint. Every method raises
    EtcrayError when that has failed; the loader is of no further use then."""

    def __init__(
        self, caller: Caller, watch: _SingleStreamWatch, mirror: Mirror, wake: threading.Event
    ) -> None:
        self._caller, self._watch, self._mirror, self._wake = caller, watch, mirror, wake
        self._endpoint = caller._rotation.current
        self._has_ordered_progress = False
        self._is_progress_late = False
        """Whether a request is still unanswered after `PROGRESS_SECONDS`, as behind etcd's gRPC proxy."""
        watch.set_callback(wake.set)
        with suppress(AccessDeniedError):  # some releases of etcd tell only root their status
            self._has_ordered_progress = caching.has_ordered_progress(self._call(calls.status()).version)
        mirror.load(self._call)

    def advance(self, until: float) -> None:
        """Apply one batch. If there is none, wait until the thread is woken or that time has come."""
        if not self._apply_batch():
            self._wait(until)

    def catch_up(self) -> None:
        """Return when the mirror has everything that was committed before this call."""
        mirror = self._mirror
        answer = self._call(mirror.probe())
        mirror.check_history(answer)
        ask_at, pause = time.monotonic(), REPEAT_SECONDS_FIRST
        late_at, deadline = ask_at + PROGRESS_SECONDS, ask_at + self._caller.timeout
        while mirror.revision < answer.revision:
            now = time.monotonic()
            if now >= deadline:
                message = f"the watch is at revision {mirror.revision}, and the store at {answer.revision}"
                raise UnavailableError(Code.DEADLINE_EXCEEDED, message)
            if self._apply_batch():
                continue
            if now < ask_at:
                self._wait(min(ask_at, deadline))
                continue
            if self._has_ordered_progress:
                self._caller._watches.request_progress()
            self._is_progress_late |= now >= late_at
            if self._is_progress_late or not self._has_ordered_progress:
                mirror.compared(self._call(mirror.comparison()))
            ask_at, pause = time.monotonic() + pause, min(2 * pause, REPEAT_SECONDS_MAX)

    def _apply_batch(self) -> bool:
        batch = self._watch.take()
        if batch is not None:
            self._mirror.apply(batch)
            self._is_progress_late &= bool(batch.events)
        return batch is not None

    def _wait(self, until: float) -> None:
        self._wake.wait(until - time.monotonic())
        self._wake.clear()

    def _call(self, call: calls.PreparedCall[T]) -> T:
        """An answer counts only if it comes from the server that sends the events."""
        answer = self._caller._call(call)
        self._watch.check()
        if self._caller._rotation.current != self._endpoint:
            raise UnavailableError(Code.UNAVAILABLE, f"the client has left the endpoint {self._endpoint}")
        return answer


class _Copy:
    """One prefix of one store, as one user may read it, and the thread that keeps it current."""

    def __init__(self, owner: Owner, prefix: bytes, options: CacheOptions) -> None:
        self.prefix = prefix
        self.read_at = time.monotonic()
        self.is_stopped = False
        self.failure = "the store has not answered in time"
        """Why the copy is not confirmed."""
        self._caller = _StoppableCaller(owner.endpoints, owner.timeout, *owner._tls_options)
        self._caller._identity = copy_of(owner._identity)
        self._caller._follow(owner._finder)
        self._jitter = random.Random()
        self._wake = threading.Event()
        self._failures = 0
        self._lock = threading.RLock()
        """Guards changes of the attributes below."""
        self._usable: tuple[Mirror | None, float] = _UNUSABLE
        """The mirror, and the time before which it has every write. Replaced as a whole, for `current`."""
        self._followed: Mirror | None = None
        """The mirror while its watch lasts, confirmed or not."""
        self._confirmed_at = self._written_at = -math.inf
        self._max_bytes = options.max_bytes
        self._staleness_least = self._staleness_most = options.max_staleness
        self._staleness_kept = math.inf
        """The least `max_staleness` that the thread knew of at the last confirmation."""
        self._requested: Confirmation | None = None
        self._in_progress: Confirmation | None = None

    # --- for readers ------------------------------------------------------------------------------

    def current(self, max_staleness: float) -> Mirror | None:
        """The mirror, if it is recent enough and has this process's writes."""
        now = self.read_at = time.monotonic()
        mirror, confirmed_at = self._usable
        return mirror if now - confirmed_at <= max_staleness else None

    def is_overdue(self, max_staleness: float) -> bool:
        """Whether the thread should have kept the copy this recent, and has failed to."""
        with self._lock:
            return self._staleness_kept <= max_staleness < time.monotonic() - self._confirmed_at

    def meet(self, options: CacheOptions) -> None:
        """Register another view that reads from this copy."""
        with self._lock:
            self.read_at = time.monotonic()
            self._max_bytes = max(self._max_bytes, options.max_bytes)
            self._staleness_most = max(self._staleness_most, options.max_staleness)
            if options.max_staleness < self._staleness_least:
                self._staleness_least = options.max_staleness
                self.request()

    def request(self) -> Confirmation:
        """Ask for a confirmation that begins after this call. Concurrent readers share one."""
        with self._lock:
            confirmation = self._requested
            if confirmation is None:
                confirmation = self._requested = Confirmation()
                confirmation.set_running_or_notify_cancel()  # so that one reader cannot cancel it for all
            if self.is_stopped:
                self.stop()
        self._wake.set()
        return confirmation

    def note_write(self, revision: int | None) -> None:
        with self._lock:
            if revision is None or self._followed is None or self._followed.revision < revision:
                self._written_at, self._usable = time.monotonic(), _UNUSABLE

    def stop(self, error: EtcrayError | None = None) -> None:
        """Drop the data, and let the thread end. Without an `error`, waiting readers start a new copy."""
        with self._lock:
            self.abandon()
            self._fail(error or UnavailableError(Code.CANCELED, "the cached copy was closed"))
        self._caller.stop()
        self._wake.set()

    def abandon(self) -> None:
        """Make the copy unusable. Takes no lock, since a forked child calls it."""
        self.is_stopped, self._usable = True, _UNUSABLE

    # --- the thread -------------------------------------------------------------------------------

    def run(self) -> None:
        try:
            while not self._has_ended(IDLE_SECONDS_WITHOUT_STORE):
                try:
                    self._follow()
                except EtcrayError as error:
                    if caching.is_final(error):
                        self.stop(error)
                        return
                    self._fail(error)
                self._failures += 1
                longest = min(REPEAT_SECONDS_FIRST * 2.0 ** min(self._failures, 10), REPEAT_SECONDS_MAX)
                time.sleep(0 if self.is_stopped else self._jitter.uniform(longest / 2, longest))
        except Exception as error:
            self.stop(UnavailableError(Code.INTERNAL, f"the cache has failed: {error!r}", is_passing=False))
            raise
        finally:
            self._caller._watches.close()
            self._caller._channels.close()

    def _follow(self) -> None:
        """Load the prefix, and keep it current until the copy ends or that fails."""
        caller = self._caller
        with caller._watches.lock:  # `stop` comes before the check, or finds the watch
            caller.check()
            watch = _SingleStreamWatch(caller._watches, caller.timeout, self.prefix, None, prefix=True)
        with watch:
            mirror = Mirror(self.prefix, lambda: self._max_bytes, threading.RLock())
            began_at = self._begin()
            loader = _CacheLoader(caller, watch, mirror, self._wake)
            due_at = self._confirm(mirror, began_at)
            while not self._has_ended(IDLE_SECONDS):
                if self._requested is None and time.monotonic() < due_at:
                    loader.advance(due_at)
                    continue
                began_at = self._begin()
                loader.catch_up()
                due_at, self._failures = self._confirm(mirror, began_at), 0

    def _has_ended(self, idle_seconds: float) -> bool:
        with self._lock:
            is_unread = time.monotonic() - self.read_at > max(idle_seconds, self._staleness_most)
            if is_unread and self._requested is None:
                self.stop()
            return self.is_stopped

    def _begin(self) -> float:
        with self._lock:
            self._in_progress, self._requested = self._requested, None
            return time.monotonic()

    def _confirm(self, mirror: Mirror, began_at: float) -> float:
        """Publish the mirror. Returns the time of the next confirmation."""
        with self._lock:
            self._followed = None if self.is_stopped else mirror
            self._confirmed_at, self._staleness_kept = began_at, self._staleness_least
            self.failure = "the store has not answered in time"
            if began_at > self._written_at and not self.is_stopped:
                self._usable = mirror, began_at
            if self._in_progress is not None:
                self._in_progress.set_result(mirror)
                self._in_progress = None
            return began_at + self._staleness_least / CONFIRMATIONS_PER_STALENESS * self._jitter.uniform(
                0.8, 1
            )

    def _fail(self, error: EtcrayError) -> None:
        with self._lock:
            self.failure, self._followed = error.message, None
            for confirmation in (self._in_progress, self._requested):
                if confirmation is not None:
                    confirmation.set_result(error)
            self._in_progress = self._requested = None


class _Copies:
    """The running copies of this process."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._running: dict[Hashable, _Copy] = {}
        forks.register_client(self)

    def attach(self, owner: Owner, prefix: bytes, options: CacheOptions) -> _Copy:
        """The copy for a view; it is started if there is none."""
        key = _key_of(owner, prefix)
        with self._lock:
            copy = self._running.get(key)
            if copy is not None and not copy.is_stopped:
                copy.meet(options)
                return copy
            copy = _Copy(owner, prefix, options)
            if key not in self._running and len(self._running) >= COPIES_MAX:
                self._remove(min(self._running, key=lambda other: self._running[other].read_at))
            self._running[key] = copy
            self._publish()
            try:
                threading.Thread(target=self._run, args=(key, copy), name="etcray-cache", daemon=True).start()
            except BaseException:
                self._remove(key)
                raise
            return copy

    def close(self, owner: Owner, prefix: bytes) -> None:
        with self._lock:
            self._remove(_key_of(owner, prefix))

    def _run(self, key: Hashable, copy: _Copy) -> None:
        try:
            copy.run()
        finally:
            with self._lock:
                if self._running.get(key) is copy:
                    self._remove(key)

    def _remove(self, key: Hashable) -> None:
        if key in self._running:
            self._running.pop(key).stop()
            self._publish()

    def _publish(self) -> None:
        known_writes.listeners = tuple((copy.prefix, copy.note_write) for copy in self._running.values())

    def _reset_state(self) -> None:
        for copy in self._running.values():
            copy.abandon()
        self._lock, self._running = threading.RLock(), {}
        self._publish()


def _key_of(owner: Owner, prefix: bytes) -> Hashable:
    """Views share a copy only if they have the same credentials."""
    credentials = owner._identity and owner._identity.fingerprint()
    return owner._finder or frozenset(owner.endpoints), owner._tls_options, credentials, prefix


_copies: Final = _Copies()


class Reader:
    """A view's access to the copy of its prefix."""

    def __init__(self, owner: Owner, prefix: bytes, options: CacheOptions) -> None:
        self._owner, self._prefix, self._options = owner, prefix, options
        self._copy: _Copy | None = None

    def hit(self) -> Mirror | None:
        """The mirror, if it may be read without waiting."""
        copy = self._copy
        return None if copy is None else copy.current(self._options.max_staleness)

    def wait(self, *, is_linearizable: bool = False) -> Mirror:
        """Wait until the mirror may be read. Raises StaleCacheError, or an error that retries cannot fix."""
        attempts = self._attempts(is_linearizable)
        while not isinstance(step := next(attempts), Mirror):
            confirmation, seconds = step
            with suppress(TimeoutError):
                confirmation.result(seconds)
        return step

    async def wait_async(self, *, is_linearizable: bool = False) -> Mirror:
        attempts = self._attempts(is_linearizable)
        while not isinstance(step := next(attempts), Mirror):
            confirmation, seconds = step
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.wrap_future(confirmation), seconds)
        return step

    def close(self) -> None:
        _copies.close(self._owner, self._prefix)

    def _attempts(self, is_linearizable: bool) -> Generator[tuple[Confirmation, float] | Mirror, None, None]:
        """Yields what to wait for and for how long, and at last the mirror."""
        options, deadline = self._options, time.monotonic() + self._owner.timeout
        while True:
            copy = self._copy = _copies.attach(self._owner, self._prefix, options)
            if not is_linearizable:
                if (mirror := copy.current(options.max_staleness)) is not None:
                    yield mirror
                if options.when_stale == "raise" and copy.is_overdue(options.max_staleness):
                    raise self._stale(f"is older than {options.max_staleness:g} s", copy)
            confirmation = copy.request()
            yield confirmation, deadline - time.monotonic()
            result = confirmation.result() if confirmation.done() else None
            if isinstance(result, Mirror):
                yield result
            elif result is not None and caching.is_final(result):
                raise copy_of(result)  # each reader adds its own traceback
            if time.monotonic() >= deadline:
                raise self._stale(f"was not brought up to date in {self._owner.timeout:g} s", copy)

    def _stale(self, problem: str, copy: _Copy) -> StaleCacheError:
        prefix = self._prefix.decode(errors="replace")
        return StaleCacheError(Code.UNAVAILABLE, f"the cached copy of {prefix!r} {problem}: {copy.failure}")
