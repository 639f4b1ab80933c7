"""Renews the asyncio client's leases in a task, and cancels the task inside an `async with` block when its
lease is lost. `sync.keep_alive` is the blocking counterpart."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import Literal

from etcray.client.aio.channels import AsyncChannels, Stream
from etcray.client.aio.loops import call_in
from etcray.client.core import calls, losses
from etcray.client.core.forks import ProcessBound
from etcray.client.core.leases import KeepAliveSchedule, OwnedLease
from etcray.client.core.retry import EndpointRotation
from etcray.client.errors import CallError
from etcray.client.results import LeaseResult
from etcray_storage.protocol.limits import KEEP_ALIVE_LEASES_MAX


class AsyncLeaseRenewer:
    """Renews each lease in the event loop that added it. If that loop is closed, the next new one does."""

    def __init__(self, channels: AsyncChannels, endpoints: EndpointRotation) -> None:
        self._channels = channels
        self._endpoints = endpoints
        self._renewers: dict[asyncio.AbstractEventLoop, _LoopRenewer] = {}
        channels.on_new_loop = self._take_over

    def add(self, lease: OwnedLease) -> None:
        loop = asyncio.get_running_loop()
        self.remove(lease)
        if loop not in self._renewers:
            self._renewers[loop] = _LoopRenewer(self._channels, self._endpoints)
        self._renewers[loop].add(lease)

    def remove(self, lease: OwnedLease) -> None:
        for loop, renewer in self._renewers.copy().items():
            if loop.is_closed():
                renewer.schedule.remove(lease)
            else:
                call_in(loop, partial(renewer.remove, lease))

    async def close(self) -> None:
        """Stop renewing. The leases then expire."""
        renewers, self._renewers = self._renewers, {}
        own = renewers.get(asyncio.get_running_loop())
        task = None if own is None else own.task
        for loop, renewer in renewers.items():
            losses.report_closed(renewer.schedule.clear(), partial(_report, loop))
            call_in(loop, renewer.stop)
        if task is not None:
            await asyncio.wait([task])

    def _take_over(self) -> None:
        for loop in list(self._renewers):
            if loop.is_closed() and (renewer := self._renewers.pop(loop, None)) is not None:
                for lease in renewer.schedule.leases():
                    renewer.schedule.remove(lease)
                    if not lease.is_released:
                        self.add(lease)


def _report(loop: asyncio.AbstractEventLoop, leases: list[OwnedLease]) -> None:
    if loop.is_running():
        for lease in leases:
            call_in(loop, lease.set_lost)
    else:
        losses.LossReporter().report(leases)


class _LoopRenewer:
    """Renews leases in a task that runs while there are any."""

    def __init__(self, channels: AsyncChannels, endpoints: EndpointRotation) -> None:
        self._channels = channels
        self._endpoints = endpoints
        self.schedule = KeepAliveSchedule()
        self._changed = asyncio.Event()
        self.task: asyncio.Task[None] | None = None

    def add(self, lease: OwnedLease) -> None:
        self.schedule.add(lease, time.monotonic())
        self._changed.set()
        if self.task is None:
            self.task = asyncio.create_task(self._run(), name="etcray-keep-alive")
            self.task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if task is self.task:  # it was cancelled or interrupted, as at the end of `asyncio.run`
            self.task = None
            losses.report_on_expiry(self.schedule)

    def remove(self, lease: OwnedLease) -> None:
        self.schedule.remove(lease)
        self._changed.set()

    def stop(self) -> None:
        if self.task is not None:
            self.task.cancel()

    async def _run(self) -> None:
        while True:
            now = time.monotonic()
            for lease in self.schedule.take_expired(now):
                lease.set_lost()
            due = self.schedule.due(now, KEEP_ALIVE_LEASES_MAX)
            wait = self.schedule.seconds_to_next(now)
            if wait is None:
                self.task = None
                return
            if due:
                await self._renew(due, self.schedule.attempt_seconds())
                continue
            self._changed.clear()
            try:
                async with asyncio.timeout(wait):
                    await self._changed.wait()
            except TimeoutError:
                continue

    async def _renew(self, lease_ids: list[int], timeout: float) -> None:
        """Renew these leases on one stream; the server responds in order."""
        sent_at = time.monotonic()
        endpoint = self._endpoints.current
        answers: dict[int, LeaseResult] = {}
        stream: Stream | None = None
        try:
            stream = await self._channels.stream(endpoint, calls.KEEP_ALIVE_METHOD, seconds=timeout)
            for number, lease_id in enumerate(lease_ids, 1):
                stream.send(calls.keep_alive_message(lease_id), is_last=number == len(lease_ids))
            async for data in stream:
                answer = calls.keep_alive_answer(data)
                answers[answer.id] = answer
        except CallError as error:
            self._endpoints.after_failure(error.code, endpoint)
            if stream is not None:
                stream.failed(error)
        for lease in self.schedule.answered(lease_ids, answers, sent_at, time.monotonic()):
            lease.set_lost()


class Loss(asyncio.Event):
    """The event of a lost lease. It also counts as set in a forked child of the lease's process."""

    def __init__(self) -> None:
        super().__init__()
        self._origin = ProcessBound()
        self._is_set = False
        self._awaited_in: asyncio.AbstractEventLoop | None = None

    def is_set(self) -> bool:
        return self._origin.is_inherited or self._is_set

    def set(self) -> None:
        """Any thread may call this."""
        self._is_set = True
        if self._awaited_in is not None:
            call_in(self._awaited_in, super().set)

    def clear(self) -> None:
        self._is_set = False
        super().clear()

    async def wait(self) -> Literal[True]:
        self._awaited_in = asyncio.get_running_loop()
        return True if self.is_set() else await super().wait()


class Owner:
    """The task inside an `async with` block that needs a lease. If the lease is lost, the task is cancelled
    as by `asyncio.timeout`, and the block ends with an error instead of the cancellation."""

    def __init__(self, lease: OwnedLease) -> None:
        task = asyncio.current_task()
        assert task is not None, "a lease is owned by a task"
        self._task = task
        self._lease = lease
        self._requests_before = task.cancelling()
        self._has_cancelled = self._is_released = False
        lease.tell_when_lost(self._cancel)

    def _cancel(self) -> None:
        call_in(self._task.get_loop(), self._cancel_in_loop)

    def _cancel_in_loop(self) -> None:
        if not self._is_released:
            self._has_cancelled = True
            self._task.cancel()

    def release(self) -> None:
        """Call this at the end of the block. A loss then no longer cancels the task."""
        self._is_released = True
        self._lease.do_not_tell(self._cancel)
        if self._has_cancelled:
            self._task.uncancel()

    def was_interrupted(self, error: BaseException | None) -> bool:
        """Whether the loss, and nothing else, cancelled the block. Call this after `release`."""
        return (
            self._has_cancelled
            and isinstance(error, asyncio.CancelledError)
            and self._task.cancelling() <= self._requests_before
        )
