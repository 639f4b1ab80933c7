"""Lets the concurrent calls of a queue share requests.

A caller that finds no other sends its own request at once. The others join a line, and a runner in the
background sends what has gathered there, one batch at a time. No caller ever carries the work of another, so
its interruption affects nobody else.

Threads need no lock: a line is a deque, and whoever takes a `_Waiter` first, the runner or the caller that
gives up, decides about it.
"""

from __future__ import annotations

from _thread import allocate_lock
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from typing import Any, Final, Generic, TypeVar

from etcray.client.aio.background import AsyncRunner, AsyncSignal, scope, spawn
from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.object_base import run
from etcray.client.core.steps import BATCH_ITEMS_MAX, Context, Steps
from etcray.client.errors import EtcrayError, NotAnsweredError, UnavailableError
from etcray.client.objects.queue_batches import Batch, Write
from etcray.client.objects.queue_consumer import Consumer, Demand
from etcray.client.objects.queue_items import Layout
from etcray_storage.errors import Code

T = TypeVar("T")

BUSY_CALLERS: Final = 4
GATHER_SECONDS: Final = 0.002
"""After a batch of so many callers, the runner lets the next one gather for this long. They tend to come back
one by one, and the first would otherwise get a request of its own."""

Commit = Callable[[Context, Layout, Sequence[Write]], Steps[bool]]


class _Waiter(Generic[T]):
    def __init__(self) -> None:
        self.signal = AsyncSignal()
        self.is_overdue = False
        self.outcome: T | None = None
        """None tells the caller to send its own request."""
        self.error: BaseException | None = None
        self._taken = allocate_lock()

    def take(self) -> bool:
        return self._taken.acquire(blocking=False)

    def answer(self, outcome: T | None, error: BaseException | None = None) -> None:
        self.outcome = outcome
        self.error = copy(error) if isinstance(error, EtcrayError) else error  # for a traceback of its own
        self.signal.set()


async def _gather(line: _Writes | _Gets, served: int) -> None:
    if served >= BUSY_CALLERS:
        line.is_gathering = True
        try:
            await AsyncSignal().wait(GATHER_SECONDS)
        finally:
            line.is_gathering = False


async def write(
    client: AsyncCaller, layout: Layout, commit: Commit, one: Write, alone: Callable[[], Steps[T]]
) -> T | bool:
    """Returns True if the write was committed in a batch, and else the result of `alone`."""
    key = scope(), layout.prefix, commit
    writes = client._batchers.get(key) or client._batchers.setdefault(key, _Writes(client, layout, commit))
    caller, is_alone = object(), not (writes.callers or writes.is_gathering)
    try:
        writes.callers.add(caller)
        return True if not is_alone and await writes.join(one) else await run(client, alone())
    finally:
        writes.callers.discard(caller)


class _Writes:
    def __init__(self, client: AsyncCaller, layout: Layout, commit: Commit) -> None:
        self.callers: set[object] = set()
        self.is_gathering = False
        self._client, self._layout, self._commit = client, layout, commit
        self._line: deque[tuple[Write, _Waiter[bool]]] = deque()
        """Each caller has at most one entry, apart from those that were given up."""
        self._runner = AsyncRunner()

    async def join(self, one: Write) -> bool:
        waiter: _Waiter[bool] = _Waiter()
        try:
            self._line.append((one, waiter))
            self._runner.start(self._send_all)
            await waiter.signal.wait()
        finally:
            waiter.take()
        if waiter.error is not None:
            raise waiter.error
        return bool(waiter.outcome)

    async def _send_all(self) -> None:
        while self._line:
            batch, waiters = Batch(), []
            while self._line:
                one, waiter = self._line[0]
                if not batch.add(one):
                    break
                self._line.popleft()
                if waiter.take():
                    waiters.append(waiter)
                else:
                    batch.writes.pop()
            if waiters:
                await self._send(batch.writes, waiters)
                await _gather(self, len(waiters))

    async def _send(self, writes: list[Write], waiters: list[_Waiter[bool]]) -> None:
        is_done = False
        error: BaseException | None = NotAnsweredError(Code.CANCELED, "the request was cut short")
        try:
            is_done = await run(self._client, self._commit(self._client._objects, self._layout, writes))
            error = None
        except (NotAnsweredError, UnavailableError) as outage:
            error = outage
        except EtcrayError:  # nothing was changed, and the cause may be one caller's
            error = None
        except Exception as bug:
            error = bug
        finally:
            for waiter in waiters:
                waiter.answer(is_done, error)
            while error is not None and self._line:  # or they would wait out the outage batch by batch
                _, waiter = self._line.popleft()
                if waiter.take():
                    waiter.answer(None)


async def get(
    client: AsyncCaller,
    consumer: Consumer,
    claim: Callable[[Demand, float | None], Awaitable[list[T]]],
    give_back: Callable[[Sequence[T]], Any],
    timeout: float | None,
) -> T | None:
    """One message, or None. Only the callers of one handle share, because its lease holds their messages."""
    key = scope(), id(consumer)
    gets = client._batchers.get(key) or client._batchers.setdefault(key, _Gets(claim, give_back))
    caller, is_alone = object(), not (gets.callers or gets.is_gathering)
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
        claim: Callable[[Demand, float | None], Awaitable[Any]],
        give_back: Callable[[Sequence[Any]], Any],
    ) -> None:
        self.callers: set[object] = set()
        self.is_gathering = False
        self._claim, self._give_back = claim, give_back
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
            self._demand = demand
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
            served = len(messages)
            for waiter in self._line.copy():
                if messages and self._answer(waiter, messages[0]):
                    del messages[0]
            await self._give_back(messages)
            await _gather(self, served)
