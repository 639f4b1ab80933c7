"""The worker for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import math
import time
from collections import deque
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
from etcray.client.objects import queue_calls, rate_limits
from etcray.client.objects.errors import BrokenProcessError, FencedError, RateLimitedError
from etcray.client.objects.queue_items import FAILED_ACK, new_item, text_of
from etcray.client.objects.queue_settlement import (
    INTERRUPTIONS_MAX,
    Crashed,
    Done,
    Ending,
    Failed,
    Interrupted,
    failure_of,
    unstorable,
)
from etcray.client.objects.queue_states import (
    ATTEMPTED,
    FINISHED,
    Event,
    Hold,
    State,
)
from etcray.client.workers import calls
from etcray.client.workers.calls import FunctionCall, FunctionOutcome, SlotThread
from etcray.client.workers.cohorts import Cohort
from etcray.client.workers.failures import breaks_process, free_frames
from etcray.client.workers.signals import stopping_on_sigterm
from etcray.support.durations import Seconds, to_seconds

T = TypeVar("T")
AClient = TypeVar("AClient", AsyncClient, Client)

CONCURRENCY_MAX: Final = 10_000
OUTAGE_PAUSE_SECONDS: Final = 1.0
OUTAGE_REPORT_SECONDS: Final = 30.0
CHECK_SECONDS: Final = 0.5
"""How often the worker asks whether its running items are still its own."""
TURN_SECONDS_MAX: Final = 0.25
"""An item whose turn at the rate is further away returns to the queue."""
RATE_REPORT_SECONDS: Final = 300.0
"""A worker logs a wait for its rate that is at least so long."""
HANG_SECONDS: Final = 300.0
"""A worker ends if it can start nothing because of calls that are this far beyond their time limit."""
STOP_NOTICE_SECONDS: Final = 0.25
"""A failure waits so long for a stop, because a signal to the group may reach a child process first."""
FEW_SLOTS_MAX: Final = 8
"""A worker with more slots runs an item alone only after a second crash. Most crashes have an outside cause,
and running so many items one by one would stall the worker."""
SETTLING_MAX: Final = 32
"""The items of one slot that have ended, and are not settled yet."""
CLOSE_SECONDS: Final = 5.0
"""How long a stopping worker waits for the store, to settle its items and again to release the others."""


def _twin(kind: type[AClient], client: AsyncCaller | Caller) -> AClient:
    """A client of its own, with the same endpoints and credentials."""
    _, arguments, state = client.__reduce__()
    twin = kind(*arguments)  # type: ignore[misc]
    twin.__setstate__(state)  # type: ignore[arg-type]
    return twin


async def _first_of(*futures: asyncio.Future[Any], timeout: float | None = None) -> None:
    await asyncio.wait(futures, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)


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
        time_limit: Seconds | None = None,
        rate: int | None = None,
        per: Seconds = 1.0,
        grace: Seconds = 10.0,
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
        time_limit, per, grace = to_seconds(time_limit), to_seconds(per), to_seconds(grace)
        if not grace >= 0:
            raise ValueError(f"grace must be at least 0 seconds, not {grace!r}")
        if rate is None and per != 1.0:
            raise ValueError("per is the period of a rate: give rate= too")
        self._given, self._function, self._is_async = queue, function, calls.is_async(function)
        self._concurrency, self._grace, self._store_results = concurrency, grace, store_results
        self._time_limit = expiry.ttl_ms(time_limit, "time_limit") / 1000 or None
        self._limit = None if rate is None else rate_limits.Limit(queue._layout.throttle, rate, per)
        self._work: asyncio.Task[None] | None = None
        self._hang_seconds = HANG_SECONDS
        self._threads: list[SlotThread] = []
        """For the first slots, in the place of new ones."""

    async def run(self) -> None:
        """Work until `stop`, SIGTERM or a cancellation, each of which stops the worker in order. An outage of
        the store is waited out. Raises AccessDeniedError, and BrokenProcessError if the process must be
        replaced."""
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

    async def stop(self, grace: Seconds | None = None) -> None:
        """Take no further item, and wait until the running ones are finished or released. A `grace` replaces
        the worker's own."""
        self._grace = self._grace if grace is None else to_seconds(grace)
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
        self._queue._consumer.share_process()
        self._blocking_queue: Queue[Any] = Queue(self._clients[1], *arguments)
        self._stopping = asyncio.Event()
        self._running: dict[asyncio.Task[Any], FunctionCall] = {}
        """By slot."""
        self._settling: set[asyncio.Task[None]] = set()
        self._cohort = Cohort()
        self._stop_seen = asyncio.create_task(self._stopping.wait())
        self._broken: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Why the process must be replaced."""
        self._no_suspect = asyncio.Event()
        self._no_suspect.set()
        self._one_at_a_time, self._admissions_owed = asyncio.Lock(), 0
        """After a refusal by the rate, the slots take turns until so many items were admitted."""
        self._reported_at = -math.inf
        self._work = asyncio.create_task(self._do_work())
        return self._work

    async def _do_work(self) -> None:
        slots = [asyncio.create_task(self._slot()) for _ in range(self._concurrency)]
        others = [self._stop_seen, asyncio.create_task(self._check_running())]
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
        if self._broken.done():
            raise BrokenProcessError(f"restart this worker's process: {self._broken.result()}")

    def _break(self, reason: str) -> None:
        if not self._broken.done():
            logger.error("the worker of the queue %r needs a new process: %s", self._queue.name, reason)
            self._broken.set_result(reason)
            self._stopping.set()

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
        """An item is settled while the slot takes and runs the next, unless it is a suspect."""
        thread = self._threads.pop() if self._threads else SlotThread()
        settling: deque[asyncio.Task[None]] = deque()
        try:
            while not self._stopping.is_set():
                message = await self._next_message()
                if self._stopping.is_set():
                    return  # `close` releases it
                settling.append(await self._attempt(message, thread))
                if self._is_suspect(message):
                    await asyncio.shield(settling.pop())
                    self._no_suspect.set()
                while settling and (settling[0].done() or len(settling) >= SETTLING_MAX):
                    await asyncio.shield(settling.popleft())
        finally:
            thread.close()

    async def _attempt(self, message: AsyncMessage[Any], thread: SlotThread) -> asyncio.Task[None]:
        """Returns the task that settles the item, once the function has ended or the worker stops."""
        slot, hold = asyncio.current_task(), message.hold
        assert slot is not None, "a slot is a task"
        hold.errors = []
        if self._is_async:
            call = FunctionCall(self._function, message, None)
        else:
            blocking: Message[Any] = Message(self._blocking_queue, hold.delivery)
            blocking.hold = hold
            call = FunctionCall(self._function, blocking, thread)
        self._running[slot] = call
        self._cohort = cohort = self._cohort.join()
        try:
            await _first_of(call.task, self._broken, timeout=self._time_limit)
            has_ended = call.task.done()
            settling = asyncio.create_task(self._settle(message, cohort, *self._ending(call)))
            self._settling.add(settling)
            settling.add_done_callback(self._settling.discard)
            if not has_ended:
                await self._outlast(call)
            return settling
        finally:
            if not call.task.done():
                call.stop()
            del self._running[slot]

    async def _outlast(self, call: FunctionCall) -> None:
        """A call beyond its time limit keeps its slot, because it keeps its memory."""
        await _first_of(call.task, self._stop_seen, timeout=CHECK_SECONDS)
        if not (call.task.done() or self._stopping.is_set()):
            logger.warning("%s runs on beyond its time limit, and keeps its slot", call.message.id)
            await _first_of(call.task, self._stop_seen)
        if call.task.done() and (error := call.outcome().error) is not None:
            self._failure(error)

    def _failure(self, error: BaseException) -> Failed | Crashed:
        """Frees what the error holds, so that the next call has that memory."""
        failure, is_broken = failure_of(error), breaks_process(error)
        free_frames(error)
        if is_broken:
            self._break(failure.error)
        return Crashed(failure.error, failure.traceback) if is_broken else failure

    def _ending(self, call: FunctionCall) -> tuple[Ending, bool]:
        """How the attempt has ended, and whether a stop may be the cause. A function of etcray's own may
        return an `Ending`."""
        message, is_gone = call.message, call.is_stopped
        result, raised = call.outcome() if call.task.done() else FunctionOutcome()
        noted, message.hold.errors = message.hold.errors or [], None
        noted = [] if message.hold.state in FINISHED else noted
        errors = [one for one in (*noted, raised) if one is not None]
        may_be_stop = bool(errors)
        if not call.task.done() and self._broken.done():
            call.stop()
            return Crashed(self._broken.result()), False
        if not call.task.done() or call.seconds > (self._time_limit or math.inf):
            errors.insert(0, TimeoutError(f"it ran for longer than {self._time_limit:g} s"))
            may_be_stop = False
            call.stop()
        elif not errors:
            if message.hold.state in ATTEMPTED:
                errors.append(RuntimeError(FAILED_ACK))
            elif isinstance(result, GeneratorType | AsyncGeneratorType):
                errors.append(TypeError("the function returned a generator, which does not run it"))
            elif isinstance(result, Ending):
                return result, False
            elif not self._store_results or message.hold.state in FINISHED:
                return Done(), False
            else:
                try:
                    return Done(new_item(result, self._queue._codec)), False
                except KeyboardInterrupt:
                    raise
                except BaseException as error:
                    errors.append(unstorable(error))
        if not is_gone:
            calls.report(message.id, message.attempt, errors[0])
        ends = [self._failure(one) for one in errors]
        return next((one for one in ends if isinstance(one, Crashed)), ends[0]), may_be_stop

    async def _settle(
        self, message: AsyncMessage[Any], cohort: Cohort, end: Ending, may_be_stop: bool
    ) -> None:
        """Unless the function has done that, or the item was taken away."""
        await cohort.leave()
        if may_be_stop and isinstance(end, Failed):
            await _first_of(self._stop_seen, timeout=STOP_NOTICE_SECONDS)
            if self._broken.done():
                end = Crashed(end.error, end.traceback)
            elif self._stopping.is_set():
                end = Interrupted(end, INTERRUPTIONS_MAX)
        if message.hold.state in FINISHED:
            return
        finish = partial(self._queue._end, message.hold)
        # Waiting for room for a result would stop the work that frees room.
        has_result = isinstance(end, Done) and end.result is not None
        try:
            try:
                await self._despite_outages(partial(finish, end), needs_room=has_result)
            except (InvalidRequestError, ExhaustedError) as refusal:
                calls.report(message.id, message.attempt, refusal)
                error = refusal if isinstance(refusal, ExhaustedError) else unstorable(refusal)
                await self._despite_outages(partial(finish, failure_of(error)))
        except FencedError:
            logger.info("attempt %d of %s was cancelled or taken over", message.attempt, message.id)

    # --- taking items -----------------------------------------------------------------------------

    async def _next_message(self) -> AsyncMessage[Any]:
        while True:
            await self._no_suspect.wait()
            if self._admissions_owed:
                async with self._one_at_a_time:
                    message = await self._admitted_message()
            else:
                message = await self._admitted_message()
            if message is not None:
                return message

    async def _admitted_message(self) -> AsyncMessage[Any] | None:
        """The item comes first, because turns that were saved up in an empty queue would start together. The
        slot that gets a suspect must set `_no_suspect` again."""
        message = await self._despite_outages(self._queue.get)
        if message is None:
            return None
        pause = None
        if self._no_suspect.is_set() and self._is_suspect(message):
            self._no_suspect.clear()
            if await self._isolate(message.hold) and (pause := await self._pause_for_rate()) is None:
                return message
            self._no_suspect.set()
        elif self._no_suspect.is_set():
            pause = await self._pause_for_rate()
            if pause is None and self._no_suspect.is_set():
                return message
        with suppress(FencedError):
            await self._despite_outages(message.release)
        await asyncio.sleep(pause or 0)
        return None

    def _is_suspect(self, message: AsyncMessage[Any]) -> bool:
        item = message.hold.delivery.item
        return item.is_suspect and (self._concurrency <= FEW_SLOTS_MAX or item.interruptions > 1)

    async def _isolate(self, hold: Hold) -> bool:
        """Wait until the worker's other items are settled. Returns whether the suspect is still its own."""
        while others := [*(call.task for call in self._running.values()), *self._settling]:
            await asyncio.wait(others)
        queue, holder = self._queue, hold.holder
        assert holder is not None, "this process has claimed the item"
        mark = partial(queue_calls.mark_alone, queue._context, queue._layout, holder.name, hold.delivery)
        alone = await self._despite_outages(lambda: queue._run(mark()))
        hold.delivery = alone or hold.delivery
        return alone is not None

    async def _pause_for_rate(self) -> float | None:
        """None if an item may start now."""
        queue, limit = self._queue, self._limit
        if limit is None:
            return None
        try:
            await self._despite_outages(
                lambda: queue._run(rate_limits.acquire(queue._context, limit, "", 1, TURN_SECONDS_MAX))
            )
        except RateLimitedError as refusal:
            self._admissions_owed = self._concurrency
            pause = refusal.retry_after - TURN_SECONDS_MAX / 2
            if pause >= RATE_REPORT_SECONDS:
                logger.warning(
                    "the worker of the queue %r starts nothing for %d s: its rate of %d in %g s is used up",
                    *(queue.name, pause, limit.rate, limit.period_ms / 1000),
                )
            return pause
        self._admissions_owed = max(0, self._admissions_owed - 1)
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

    def _check_hanging(self) -> None:
        overdue = time.monotonic() - (self._time_limit or math.inf) - self._hang_seconds
        is_blocked = len(self._running) == self._concurrency or not self._no_suspect.is_set()
        if is_blocked and self._running and all(call.began < overdue for call in self._running.values()):
            self._break("calls hang beyond their time limit, and no other item can start")

    async def _check_running(self) -> None:
        """Stop the functions whose items were cancelled, or have returned to the queue."""
        queue = self._queue
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._check_hanging()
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
