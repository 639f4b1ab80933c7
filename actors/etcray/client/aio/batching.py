"""Lets the concurrent calls of one client share requests.

A caller that finds no other sends its own request at once. The others join a line, and a runner in the
background sends what has gathered there. A request has only calls that began before it was built, so each
stays linearizable. No caller ever carries the work of another, so its interruption affects nobody else.

The runner waits for one batch at a time, and sends any further full ones beside it. Once a request of a batch
has failed, nobody waits for that batch: each caller in the line retries for itself, with its own deadline.

Threads need no lock: a line is a deque, and whoever takes a `_Waiter` first, the runner or the caller that
gives up, decides about it.
"""

from __future__ import annotations

from _thread import allocate_lock
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final, Generic, TypeVar

from etcray.client.aio.background import AsyncRunner, AsyncSignal, let_others_run, scope, spawn
from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.object_base import run
from etcray.client.core.lanes import LARGE_BYTES
from etcray.client.core.steps import BATCH_ITEMS_MAX, Steps
from etcray.client.errors import EtcrayError, NotAnsweredError, UnavailableError
from etcray.client.objects import queue_batches
from etcray.client.objects.batches import ALONE, Batch, Commit, Part, supervised
from etcray.client.objects.queue_consumer import Consumer, Demand
from etcray.client.objects.queue_items import Layout
from etcray_storage.errors import Code

T = TypeVar("T")

BUSY_CALLERS: Final = 4
GATHER_SECONDS: Final = 0.002
"""After it has handed messages to so many callers, the runner lets the next ones gather for this long. They
come back one by one, and the first would otherwise get a request of its own."""
RESUME_SECONDS_MAX: Final = 0.002
"""The runner waits at most this long for the callers of a batch to wake up."""
CALLERS_PER_STAYING: Final = 8
"""At most one of so many callers waits for the next batch because of its key. Among many callers a few keys
meet by chance, and their own requests would slow all others. Few callers are faster with their own."""


class _Waiter(Generic[T]):
    __slots__ = ("_taken", "error", "is_overdue", "outcome", "resumed", "signal")

    def __init__(self) -> None:
        self.signal = AsyncSignal()
        self.is_overdue = False
        self.outcome: T | None = None
        self.error: BaseException | None = None
        self.resumed: AsyncSignal | None = None
        """The caller sets this signal when it runs again."""
        self._taken = allocate_lock()

    def take(self) -> bool:
        return self._taken.acquire(False)

    def answer(self, outcome: T | None, error: BaseException | None = None) -> None:
        self.outcome = outcome
        self.error = copy(error) if isinstance(error, EtcrayError) else error  # for a traceback of its own
        self.signal.set()


async def share(
    client: AsyncCaller,
    name: Hashable,
    commit: Commit,
    part: Part[Any],
    alone: Callable[[], Steps[T]],
    *,
    keeps_groups: bool = False,
) -> T:
    """The part's outcome in a batch, or else the result of `alone`. Calls with one `name` may share. If it
    `keeps_groups`, the first of the tasks that were woken together stays with the others."""
    if part.size >= LARGE_BYTES:
        return await run(client, alone())
    key, lone_calls = (scope(), name), client._objects.lone_calls
    line: _Line | None = client._batchers.get(key)
    try:
        is_alone = (line is None or not line.is_busy) and lone_calls.setdefault(key, part) is part
        if is_alone and keeps_groups:
            await let_others_run()
            line = client._batchers.get(key)
            is_alone = line is None or not line.is_busy
        if not is_alone:
            line = line or client._batchers.setdefault(key, _Line(client, commit))
            outcome: T = await line.join(part)
            if outcome is not ALONE:
                return outcome
        return await run(client, alone())
    finally:
        if lone_calls.get(key) is part:
            del lone_calls[key]


async def write(
    client: AsyncCaller,
    layout: Layout,
    commit: queue_batches.Commit,
    one: queue_batches.Write,
    alone: Callable[[], Steps[T]],
) -> T | bool:
    """Returns True if a queue's write was committed in a batch, and else the result of `alone`. An item that
    is put alone is also claimed and settled alone, which takes three log entries."""
    together = partial(queue_batches.commit_parts, commit, client._objects, layout)
    part = queue_batches.part_of(one)
    return await share(client, (layout.prefix, commit), together, part, alone, keeps_groups=True)


class _Line:
    def __init__(self, client: AsyncCaller, commit: Commit) -> None:
        self._client, self._commit = client, commit
        self._line: deque[tuple[Part[Any], _Waiter[Any]]] = deque()
        """Each caller has at most one entry, apart from those that were given up."""
        self._callers: set[_Waiter[Any]] = set()
        self._sending: set[Batch] = set()
        self._failing: set[Batch] = set()
        self._runner = AsyncRunner()

    @property
    def is_busy(self) -> bool:
        return bool(self._callers or self._sending)

    async def join(self, part: Part[Any]) -> Any:
        if self._failing:
            return ALONE
        waiter: _Waiter[Any] = _Waiter()
        try:
            self._callers.add(waiter)
            self._line.append((part, waiter))
            # In another thread, a batch may have failed since the first check.
            if (self._failing or not self._start()) and waiter.take():
                return ALONE
            await waiter.signal.wait()
            if waiter.error is not None:
                raise waiter.error
            return waiter.outcome
        finally:
            part.has_left, waiter.error = True, None  # the error refers to this frame
            waiter.take()
            self._callers.discard(waiter)
            if waiter.resumed is not None:
                waiter.resumed.set()

    def _start(self) -> bool:
        try:
            self._runner.start(self._send_all)
        except RuntimeError:  # no thread can start
            return False
        return True

    async def _send_all(self) -> None:
        while batches := self._take_batches():
            for batch, waiters in batches[1:]:
                try:
                    spawn(partial(self._send, batch, waiters))
                except RuntimeError:  # no thread can start
                    await self._send(batch, waiters)
            batch, waiters = batches[0]
            # Many callers call again at once. The next batch would miss them if it left before they woke up.
            waiters[-1].resumed = resumed = AsyncSignal()
            await self._send(batch, waiters)
            if not batch.parts[-1].has_left:
                await resumed.wait(RESUME_SECONDS_MAX)

    def _empty_line(self) -> list[tuple[Part[Any], _Waiter[Any]]]:
        entries = []
        with suppress(IndexError):  # a failing batch has emptied it
            for _ in range(len(self._line)):
                entries.append(self._line.popleft())
        return entries

    def _take_batches(self) -> list[tuple[Batch, list[_Waiter[Any]]]]:
        """Of the further writers of a key, one may stay in the line for the next batch. The others go alone,
        because batch after batch they would take a round trip each."""
        batches: list[tuple[Batch, list[_Waiter[Any]]]] = [(Batch(), [])]
        staying: dict[bytes | None, tuple[Part[Any], _Waiter[Any]]] = {}
        entries = self._empty_line()
        for part, waiter in entries:
            if not batches[-1][0].has_room(part):
                batches.append((Batch(), []))
            batch, waiters = batches[-1]
            if not batch.has_key_of(part):
                if waiter.take():
                    batch.add(part)
                    waiters.append(waiter)
            elif part.key not in staying and len(staying) < len(entries) // CALLERS_PER_STAYING:
                staying[part.key] = part, waiter
            elif waiter.take():
                waiter.answer(ALONE)
        self._line.extendleft(reversed(staying.values()))
        return [(batch, waiters) for batch, waiters in batches if waiters]

    def _note_failure(self, batch: Batch) -> None:
        self._failing.add(batch)
        for _, waiter in self._empty_line():
            if waiter.take():
                waiter.answer(ALONE)

    async def _send(self, batch: Batch, waiters: list[_Waiter[Any]]) -> None:
        outcomes: Sequence[Any] = [ALONE] * len(waiters)
        error: BaseException | None = NotAnsweredError(Code.CANCELED, "the request was cut short")
        self._sending.add(batch)
        try:
            protocol = supervised(self._commit, batch.parts, partial(self._note_failure, batch))
            outcomes, error = await run(self._client, protocol), None
        except (NotAnsweredError, UnavailableError) as outage:
            error = outage
        except EtcrayError:  # nothing was changed, and the cause may be one caller's
            error = None
        except Exception as bug:
            error = bug
        finally:
            for waiter, outcome in zip(waiters, outcomes, strict=True):
                waiter.answer(outcome, error)
            if error is not None:  # the runner may have been cancelled
                self._note_failure(batch)
            self._failing.discard(batch)
            self._sending.discard(batch)


async def get(
    client: AsyncCaller,
    consumer: Consumer,
    claim: Callable[[Demand, float | None], Awaitable[list[T]]],
    give_back: Callable[[Sequence[T]], Any],
    timeout: float | None,
) -> T | None:
    """One message, or None. Only the callers of one handle share, because its lease holds their messages."""
    key = scope(), id(consumer)
    gets = client._batchers.get(key) or client._batchers.setdefault(key, _Gets(consumer, claim, give_back))
    caller, is_alone = object(), not (gets.callers or consumer.expects_callers)
    try:
        gets.callers.add(caller)
        message: T | None = None if is_alone else await gets.join(timeout)
        if message is not None:
            return message
        # After a timeout in the line, this read makes sure that the queue is empty.
        messages = await claim(Demand(lambda: 1), timeout if is_alone else 0)
        return messages[0] if messages else None
    finally:
        gets.callers.discard(caller)


class _Gets:
    def __init__(
        self,
        consumer: Consumer,
        claim: Callable[[Demand, float | None], Awaitable[Any]],
        give_back: Callable[[Sequence[Any]], Any],
    ) -> None:
        self.callers: set[object] = set()
        self._consumer, self._claim, self._give_back = consumer, claim, give_back
        self._line: deque[_Waiter[Any]] = deque()
        self._demand: Demand | None = None
        self._runner = AsyncRunner()

    def _is_waiting(self) -> bool:
        return (demand := self._demand) is not None and demand.is_waiting

    async def join(self, timeout: float | None) -> Any:
        """A caller whose time is up stays until the runner has found the queue empty."""
        waiter: _Waiter[Any] = _Waiter()
        try:
            self._line.append(waiter)
            self._runner.start(self._serve)
            await waiter.signal.wait(timeout)
            waiter.is_overdue = True
            if not (self._is_waiting() and waiter.take()):
                await waiter.signal.wait()
        except BaseException:
            if not waiter.take() and (message := waiter.outcome) is not None:
                spawn(lambda: self._give_back([message]))
            raise
        finally:
            self._leave(waiter)
            if not self._line and self._is_waiting() and self._runner.cancel():
                self._demand = None
        if waiter.error is not None:
            raise waiter.error
        message, waiter.outcome = waiter.outcome, None  # one that is dropped has to return to the queue
        return message

    def _leave(self, waiter: _Waiter[Any]) -> None:
        with suppress(ValueError):
            self._line.remove(waiter)

    def _answer(self, waiter: _Waiter[Any], message: Any, error: BaseException | None = None) -> bool:
        self._leave(waiter)
        if is_taken := waiter.take():
            waiter.answer(message, error)
        return is_taken

    def _send_back_overdue(self) -> None:
        for waiter in self._line.copy():
            if waiter.is_overdue:
                self._answer(waiter, None)

    async def _serve(self) -> None:
        while self._line:
            demand = Demand(lambda: min(len(self._line), BATCH_ITEMS_MAX), True, self._send_back_overdue)
            self._demand, self._consumer.expects_callers = demand, False
            try:
                messages = await self._claim(demand, None)
            except BaseException as error:
                is_error = isinstance(error, Exception)
                failure = error if is_error else UnavailableError(Code.CANCELED, "the request was cut short")
                for waiter in self._line.copy() if is_error or self._demand is demand else ():
                    self._answer(waiter, None, failure)
                if not is_error:
                    raise
                continue
            finally:
                if self._demand is demand:
                    self._demand = None
            self._consumer.expects_callers = len(messages) >= BUSY_CALLERS
            for waiter in self._line.copy():
                if messages and self._answer(waiter, messages[0]):
                    del messages[0]
            await self._give_back(messages)
            if self._consumer.expects_callers:
                await AsyncSignal().wait(GATHER_SECONDS)
