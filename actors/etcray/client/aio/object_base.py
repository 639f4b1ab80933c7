"""Runs the steps of protocols with the asyncio client."""

from __future__ import annotations

import asyncio
import pickle
import time
from typing import Any, TypeVar

from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.lease import AsyncGrantedLease
from etcray.client.aio.watch import AsyncWatch
from etcray.client.core import calls, standby
from etcray.client.core.steps import Alarm, Context, Keep, Pause, Steps, Wait
from etcray.client.core.watching import WatchEvent
from etcray.client.errors import CompactedError, UnavailableError, WatchCancelledError

T = TypeVar("T")


async def run(client: AsyncCaller, protocol: Steps[T]) -> T:
    """An error of a step is raised inside the protocol. Cancellation closes it."""
    try:
        step = next(protocol)
        while True:
            try:
                result = await _perform(client, step)
            except Exception as error:
                step = protocol.throw(error)
            else:
                step = protocol.send(result)
    except StopIteration as end:
        answer: T = end.value
        return answer
    finally:
        protocol.close()


async def _perform(client: AsyncCaller, step: calls.PreparedCall[Any] | Pause | Wait | Keep) -> Any:
    match step:
        case calls.PreparedCall():
            return await client._call(step)
        case Pause():
            return await asyncio.sleep(step.seconds)
        case Wait():
            return await _wait(client, step)
        case Keep():
            lease = AsyncGrantedLease(client, step.granted.id, step.granted.ttl, step.deadline)
            lease.granted, lease.has_standby = step.granted, step.has_standby
            await lease.keep_alive()
            if step.has_standby:
                access = client.endpoints, client.timeout, client._tls_options, client._identity
                standby.guard(pickle.dumps(access), lease, lambda: not (lease.is_abandoned or lease._is_lost))
            return lease


async def _wait(client: AsyncCaller, step: Wait) -> list[WatchEvent]:
    deadline, start = time.monotonic() + step.seconds, step.after_revision + 1
    alarm = step.alarm or Alarm()

    def seconds_left() -> float:
        return min(deadline - time.monotonic(), step.seconds_left())

    try:
        async with AsyncWatch(
            client._watches,
            client.timeout,
            step.key,
            step.range_end,
            start_revision=start,
            no_put=step.deletes_only,
        ) as watch:
            if step.lease is not None:
                step.lease.tell_when_lost(watch.cancel)
            try:
                alarm.listener = watch.cancel
                if alarm.has_rung:
                    return []
                while (left := seconds_left()) > 0 and (batch := await watch.next_batch(left)):
                    if events := [event for event in batch.events if step.is_relevant(event)]:
                        return events
            finally:
                alarm.listener = None
                if step.lease is not None:
                    step.lease.do_not_tell(watch.cancel)
    except (CompactedError, UnavailableError):
        pass  # the protocol reads again, and that read reports a lasting outage
    except WatchCancelledError:
        if not alarm.has_rung and (step.lease is None or not step.lease._is_lost):
            raise
    return []


class AsyncHandle:
    """Names an object in the store. It pickles as its client and its arguments."""

    def __init__(self, client: AsyncCaller, *arguments: Any) -> None:
        self._client = client
        self._arguments = arguments

    @property
    def _context(self) -> Context:
        return self._client._objects

    async def _run(self, protocol: Steps[T]) -> T:
        return await run(self._client, protocol)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._client, *self._arguments)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._arguments[0]!r})"
