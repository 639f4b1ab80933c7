"""The worker for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Final, Self, TypeVar

from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.client import AsyncClient
from etcray.client.aio.message import AsyncMessage
from etcray.client.aio.queue import AsyncQueue
from etcray.client.core import expiry, steps
from etcray.client.core.leases import logger
from etcray.client.core.requests import Range
from etcray.client.errors import AccessDeniedError, EtcrayError, ExhaustedError, InvalidRequestError
from etcray.client.generated.caller import Caller
from etcray.client.generated.client import Client
from etcray.client.generated.message import Message
from etcray.client.generated.queue import Queue
from etcray.client.objects import rate_limits
from etcray.client.objects.errors import FencedError, RateLimitedError
from etcray.client.objects.queue_items import FAILED_ACK, new_item, text_of
from etcray.client.objects.queue_settlement import (
    Done,
    Ending,
    failure_of,
)
from etcray.client.objects.queue_states import (
    ATTEMPTED,
    FINISHED,
    Event,
    State,
)
from etcray.client.workers import calls
from etcray.client.workers.calls import Call, Outcome, SlotThread
from etcray.client.workers.signals import stopping_on_sigterm

T = TypeVar("T")
AClient = TypeVar("AClient", AsyncClient, Client)

CONCURRENCY_MAX: Final = 10_000
OUTAGE_PAUSE_SECONDS: Final = 1.0
OUTAGE_REPORT_SECONDS: Final = 30.0
CHECK_SECONDS: Final = 0.5
"""How often the worker asks whether its running items are still its own."""
TURN_SECONDS_MAX: Final = 0.25
"""An item whose turn at the rate is further away returns to the queue."""
OVERRUN_SECONDS: Final = 2.0
"""A function that was told to stop at its time limit keeps its slot for this long."""
ABANDONED_MAX: Final = 32
"""With more such functions than this, or than its concurrency, the worker ends, so that it is replaced."""
CLOSE_SECONDS: Final = 5.0
"""How long a stopping worker waits for the store, to settle its items and again to release the others."""


def _twin(kind: type[AClient], client: AsyncCaller | Caller) -> AClient:
    """A client of its own, with the same endpoints and credentials."""
    _, arguments, state = client.__reduce__()
    twin = kind(*arguments)  # type: ignore[misc]
    twin.__setstate__(state)  # type: ignore[arg-type]
    return twin


class AsyncWorker:
    """Calls `function(message)` for each item of a queue, and stores what it returns as the item's result,
    unless `store_results` is False. An exception is a failure, and the item is retried after a pause.

    A plain function runs in a thread, and an async one on the event loop. At most `concurrency` run at once,
    each for at most `time_limit` seconds. All workers of the queue together start at most `rate` items in any
    `per` seconds. A stopping worker gives its running items `grace` seconds, and then releases them."""

    def __init__(
        self,
        queue: AsyncQueue[Any] | Queue[Any],
        function: Callable[[Any], Any],
        *,
        concurrency: int = 1,
        time_limit: float | None = None,
        rate: int | None = None,
        per: float = 1.0,
        grace: float = 10.0,
        store_results: bool = True,
    ) -> None:
        if not isinstance(queue, AsyncQueue | Queue):
            raise TypeError(f"queue must come from a client's queue(), not be a {type(queue).__name__}")
        is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
        if (
            not callable(function)
            or hasattr(function, "remote")
            or is_generator
            or isinstance(function, type)
        ):
            raise TypeError(
                f"function must be a plain or async function that takes a message, not {function!r}"
            )
        if steps.positive("concurrency", concurrency) > CONCURRENCY_MAX:
            raise ValueError(f"concurrency must be at most {CONCURRENCY_MAX:,}, not {concurrency:,}")
        if not grace >= 0:
            raise ValueError(f"grace must be at least 0 seconds, not {grace!r}")
        if rate is None and per != 1.0:
            raise ValueError("per is the period of a rate: give rate= too")
        self._given, self._function, self._is_async = queue, function, calls.is_async(function)
        self._concurrency, self._grace, self._store_results = concurrency, grace, store_results
        self._time_limit = expiry.ttl_ms(time_limit, "time_limit") / 1000 or None
        self._limit = None if rate is None else rate_limits.Limit(queue._layout.throttle, rate, per)
        self._work: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Work until `stop`, SIGTERM or a cancellation, each of which stops the worker in order. An outage of
        the store is waited out. Raises AccessDeniedError, and RuntimeError if too many functions hang."""
        work, loop = self._start(), asyncio.get_running_loop()
        with stopping_on_sigterm(partial(loop.call_soon_threadsafe, self._stopping.set)):
            try:
                await asyncio.wait([work])
            finally:
                await self.stop()

    def start(self) -> None:
        """Work in the background of the running event loop, until `stop`."""
        self._start()

    def check(self) -> None:
        """Raise the error that has ended the worker, if any."""
        if self._work is not None and self._work.done():
            self._work.result()

    async def stop(self, grace: float | None = None) -> None:
        """Take no further item, and wait until the running ones are finished or released. A `grace` replaces
        the worker's own."""
        self._grace = self._grace if grace is None else grace
        if (work := self._work) is not None:
            self._stopping.set()
            await asyncio.shield(work)

    async def __aenter__(self) -> Self:
        """Work in the background, until the end of the block."""
        self._start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def _start(self) -> asyncio.Task[None]:
        if self._work is not None and not self._work.done():
            raise RuntimeError("this worker is running already")
        client, arguments = self._given._client, self._given._arguments
        self._clients = _twin(AsyncClient, client), _twin(Client, client)
        self._queue: AsyncQueue[Any] = AsyncQueue(self._clients[0], *arguments)
        self._queue._layout.on_last_failure = self._given._layout.on_last_failure
        self._blocking_queue: Queue[Any] = Queue(self._clients[1], *arguments)
        self._stopping = asyncio.Event()
        self._running: dict[asyncio.Task[Any], Call] = {}
        """By slot."""
        self._settling: set[asyncio.Task[None]] = set()
        self._abandoned: set[asyncio.Task[Outcome]] = set()
        self._one_at_a_time, self._admissions_owed = asyncio.Lock(), 0
        """After a refusal by the rate, the slots take turns until so many items were admitted."""
        self._reported_at = -math.inf
        self._work = asyncio.create_task(self._do_work())
        return self._work

    async def _do_work(self) -> None:
        slots = [asyncio.create_task(self._slot()) for _ in range(self._concurrency)]
        others = [asyncio.create_task(self._stopping.wait()), asyncio.create_task(self._check_running())]
        try:
            done, _ = await asyncio.wait([*slots, *others], return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        except Exception as error:
            logger.error("the worker of the queue %r stops: %s", self._queue.name, error)
            raise
        finally:
            self._stopping.set()
            await self._wind_down(slots, others)

    async def _wind_down(self, slots: list[asyncio.Task[None]], others: list[asyncio.Task[Any]]) -> None:
        for slot in slots:
            if slot not in self._running:
                slot.cancel()
        await asyncio.wait(slots, timeout=self._grace if self._grace < math.inf else None)
        for task in (*slots, *others):
            task.cancel()
        await asyncio.gather(*slots, *others, return_exceptions=True)
        if self._settling:
            for task in (await asyncio.wait(self._settling, timeout=CLOSE_SECONDS))[1]:
                task.cancel()
        try:
            async with asyncio.timeout(CLOSE_SECONDS):
                await self._queue.close()
        except (EtcrayError, TimeoutError) as error:
            logger.warning(
                "the worker's items return to the queue when its lease expires: %s", text_of(error)
            )
        finally:
            await self._clients[0].close()
            self._clients[1].close()

    # --- one slot ---------------------------------------------------------------------------------

    async def _slot(self) -> None:
        """An item is settled while the slot takes and runs the next."""
        slot, thread = asyncio.current_task(), SlotThread()
        assert slot is not None, "a slot is a task"
        settling: asyncio.Task[None] | None = None
        try:
            while not self._stopping.is_set():
                message = await self._next_message()
                if self._stopping.is_set():
                    return  # `close` releases it
                if self._is_async:
                    call = Call(self._function, message, None)
                else:
                    blocking: Message[Any] = Message(self._blocking_queue, message.hold.delivery)
                    blocking.hold = message.hold
                    call = Call(self._function, blocking, thread)
                self._running[slot] = call
                try:
                    await asyncio.wait([call.task], timeout=self._time_limit)
                    earlier, settling = settling, self._end(call)
                    if not call.task.done() and not await self._outlast(call):
                        thread.close()
                        thread = SlotThread()
                finally:
                    if not call.task.done():
                        call.stop()
                    del self._running[slot]
                if earlier is not None:
                    await asyncio.shield(earlier)
        finally:
            thread.close()

    def _end(self, call: Call) -> asyncio.Task[None]:
        """Begin to settle the item, unless the function has done that, or the item was taken away."""
        message, is_gone = call.message, call.is_stopped
        if not call.task.done() or call.seconds > (self._time_limit or math.inf):
            outcome = Outcome(error=TimeoutError(f"it ran for longer than {self._time_limit:g} s"))
            call.stop()
        elif (outcome := call.outcome()).error is None and message.hold.state in ATTEMPTED:
            outcome = Outcome(error=RuntimeError(FAILED_ACK))
        elif isinstance(outcome.result, GeneratorType | AsyncGeneratorType):
            outcome = Outcome(error=TypeError("the function returned a generator, which does not run it"))
        if outcome.error is not None and not is_gone:
            calls.report(message.id, message.attempt, outcome.error)
        task = asyncio.create_task(self._settle(message, outcome))
        self._settling.add(task)
        task.add_done_callback(self._settling.discard)
        return task

    async def _outlast(self, call: Call) -> bool:
        """Whether a function ends soon after its time limit."""
        await asyncio.wait([call.task], timeout=OVERRUN_SECONDS)
        if call.task.done():
            return True
        logger.warning(
            "the function goes on with %s beyond its time limit, outside its slot", call.message.id
        )
        self._abandoned.add(call.task)
        call.task.add_done_callback(self._abandoned.discard)
        if len(self._abandoned) > max(ABANDONED_MAX, self._concurrency):
            raise RuntimeError(
                f"{len(self._abandoned)} calls hang beyond their time limit: restart the process"
            )
        return False

    async def _settle(self, message: AsyncMessage[Any] | Message[Any], outcome: Outcome) -> None:
        """A function of etcray's own may return an `Ending`."""
        if message.hold.state in FINISHED:
            return
        end, (result, error) = partial(self._queue._end, message.hold), outcome
        try:
            if error is None:
                try:
                    if not isinstance(result, Ending):
                        result = Done(new_item(result, self._queue._codec) if self._store_results else None)
                    # Waiting for room for a result would stop the work that frees room.
                    has_result = isinstance(result, Done) and result.result is not None
                    await self._despite_outages(partial(end, result), needs_room=has_result)
                except (InvalidRequestError, ExhaustedError) as refusal:
                    calls.report(message.id, message.attempt, error := refusal)
            if error is not None:
                await self._despite_outages(partial(end, failure_of(error)))
        except FencedError:
            logger.info("attempt %d of %s was cancelled or taken over", message.attempt, message.id)

    # --- taking items -----------------------------------------------------------------------------

    async def _next_message(self) -> AsyncMessage[Any]:
        while True:
            if self._admissions_owed:
                async with self._one_at_a_time:
                    message = await self._admitted_message()
            else:
                message = await self._admitted_message()
            if message is not None:
                return message

    async def _admitted_message(self) -> AsyncMessage[Any] | None:
        """The item comes first, because turns that were saved up in an empty queue would start together."""
        queue, limit = self._queue, self._limit
        message = await self._despite_outages(queue.get)
        if message is None or limit is None:
            return message
        try:
            await self._despite_outages(
                lambda: queue._run(rate_limits.acquire(queue._context, limit, "", 1, TURN_SECONDS_MAX))
            )
        except RateLimitedError as refusal:
            self._admissions_owed, seconds = self._concurrency, refusal.retry_after
        else:
            self._admissions_owed = max(0, self._admissions_owed - 1)
            return message
        with suppress(FencedError):
            await self._despite_outages(message.release)
        await asyncio.sleep(seconds - TURN_SECONDS_MAX / 2)
        return None

    async def _despite_outages(self, ask: Callable[[], Awaitable[T]], *, needs_room: bool = False) -> T:
        """Repeats for as long as the worker runs, unless the request `needs_room` and the store has none."""
        while True:
            try:
                return await ask()
            except (AccessDeniedError, InvalidRequestError, FencedError, RateLimitedError):
                raise
            except EtcrayError as error:
                if needs_room and isinstance(error, ExhaustedError) and "too many" not in error.message:
                    raise
                now = asyncio.get_running_loop().time()
                if now >= self._reported_at + OUTAGE_REPORT_SECONDS:
                    self._reported_at = now
                    logger.warning(
                        "the worker of the queue %r waits for the store: %s", self._queue.name, error
                    )
            await asyncio.sleep(OUTAGE_PAUSE_SECONDS)

    async def _check_running(self) -> None:
        """Stop the functions whose items were cancelled, or have returned to the queue."""
        queue = self._queue
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            older = [
                call for call in self._running.values() if call.began < time.monotonic() - CHECK_SECONDS / 2
            ]
            for some in steps.batches(older, lambda call: len(call.message.hold.delivery.key)):
                ranges = [Range(call.message.hold.delivery.key, keys_only=True) for call in some]
                with suppress(EtcrayError):  # the slots report it
                    for call, found in zip(
                        some, await queue._run(steps.read(queue._context, *ranges)), strict=True
                    ):
                        hold = call.message.hold
                        if not found.kvs and hold.state in (State.HELD, State.LENT) and not call.task.done():
                            hold.note(Event.LOSE)
                            call.stop()
