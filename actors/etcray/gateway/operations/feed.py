"""Polls the cluster once a second for all subscribers, and not at all without one."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import islice
from typing import Any, Final, Protocol

import msgspec

from etcray.gateway.grpc.tally import Tally
from etcray.gateway.operations.overview import (
    CALLS,
    Sample,
    build_overview,
    diagnosed,
    following,
    with_answers,
)
from etcray.gateway.services.context import ServiceContext
from etcray.health.supervised import conclude
from etcray.protocol.conditions import Condition
from etcray.protocol.counts import durations
from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.status import ClusterStatus, decode_status
from etcray.support.log_files import in_order

PERIOD_SECONDS: Final = 1.0
"""The interval between polls."""
SAMPLES_MAX: Final = 11
"""Rates are averaged over the ten intervals between these samples."""
EVENTS_MAX: Final = 500
"""The newest events that are kept for new subscribers."""
FOLLOWERS_MAX: Final = 64
"""The limit on subscribers. Further ones get status 429."""
ANSWER_SECONDS: Final = 3.0
"""The timeout of the supervisor's status call."""


class SupervisorUnreachableError(Exception):
    """A call failed because the supervisor is dead or cannot be reached."""


class SupervisorChannel(Protocol):
    """The calls of a gateway to the supervisor. Every method may raise `SupervisorUnreachableError`."""

    async def status(self) -> bytes:
        """An encoded `ClusterStatus`."""

    async def reach(self, goal: bytes, seconds: float) -> str:
        """See `Supervisor.reach`."""

    async def foresee(self, goal: bytes) -> bytes:
        """An encoded `Forecast`."""


Lines = Callable[[], list[str]]
"""Returns the log lines written since the last call. It blocks on disk I/O."""


class Feed:
    """The cluster status feed of one gateway."""

    conditions: Callable[[], Awaitable[Sequence[Condition]]]
    """The source of the cluster's conditions. It must be set before the first request."""

    def __init__(
        self, context: ServiceContext, tallies: Mapping[str, Tally], counters: Callable[[], GatewayCounters]
    ) -> None:
        self.supervisor: SupervisorChannel | None = None
        """The channel is None if the gateway runs without a supervisor."""
        self.logs: Callable[[ClusterStatus, Callable[[], ClusterStatus]], Lines] | None = None
        """Takes the current status and a function that returns later ones. Returns a reader of the cluster's
        logs.
        """
        self.followers = 0
        self._context = context
        self._tallies = tallies
        self._counters = counters
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        """Set and replaced after each poll."""
        self._overviews = 0
        self._overview = b""
        self._samples: deque[Sample] = deque(maxlen=SAMPLES_MAX)
        self._status: ClusterStatus | None = None
        self._lines: Lines | None = None
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._event_count = 0
        """The number of events ever added."""

    async def follow(self, *, with_events: bool) -> AsyncGenerator[bytes, None]:
        """Yield one overview per line. Its `events` are the log events since the last line, or null without
        `with_events`.
        """
        self.followers += 1
        seen = reported = 0
        try:
            if self._task is None:
                self._task = asyncio.get_running_loop().create_task(self._run())
                self._task.add_done_callback(self._ended)
            while True:
                if self._overviews == seen:
                    await self._changed.wait()
                    if self._task.done():
                        self._task.result()
                else:
                    seen = self._overviews
                    new = self._event_count - reported
                    events = list(islice(self._events, max(0, len(self._events) - new), None))
                    shown = events if with_events else None
                    reported = self._event_count
                    yield self._overview[:-1] + b',"events":' + msgspec.json.encode(shown) + b"}\n"
        finally:
            self.followers -= 1
            if self.followers == 0:
                self._stop()

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Wake the subscribers if the task has failed, so that they raise its exception."""
        if task is self._task:
            self._changed.set()

    def _stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task, self._lines, self._overviews = None, None, 0
        self._samples.clear()
        self._events.clear()
        self._event_count = 0

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            begun = loop.time()
            await self._poll()
            self._overviews += 1
            changed, self._changed = self._changed, asyncio.Event()
            changed.set()
            # Poll again soon after the first time, because rates need two samples.
            pause = PERIOD_SECONDS if len(self._samples) > 1 else PERIOD_SECONDS / 4
            await asyncio.sleep(max(0.0, begun + pause - loop.time()))

    async def _poll(self) -> None:
        status, statuses = await asyncio.gather(self.supervised(), self._context.dispatcher.statuses())
        problem = ""
        self._status = status or self._status
        if status is None:
            problem, conditions = "the supervisor does not answer", await self.conditions()
            if self._status is None:
                shown = {"problem": problem, "conditions": conditions, **diagnosed(conditions)}
                self._overview = msgspec.json.encode(shown)
                return
            status = conclude(with_answers(self._status, statuses), conditions)
        seen = Sample(
            asyncio.get_running_loop().time(),
            {status.member: status for status in statuses},
            {path: durations(self._tallies[path].took) for path in CALLS},
        )
        now = following(self._samples[-1] if self._samples else None, seen)
        self._samples.append(now)
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        own = self._context.endpoints[self._context.place] if self._context.endpoints else ""
        self._overview = msgspec.json.encode(
            build_overview(status, self._counters(), own, time, problem, self._samples[0], now)
        )
        await self._read_logs(status)

    async def supervised(self) -> ClusterStatus | None:
        """The supervisor's status; None if it does not answer."""
        if self.supervisor is None:
            return None
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                status = decode_status(await self.supervisor.status())
        except (SupervisorUnreachableError, TimeoutError):
            return None
        # Another cluster may have taken the name.
        return status if status.cluster_id == self._context.cluster_id else None

    async def _read_logs(self, status: ClusterStatus) -> None:
        if self.logs is None:
            return
        if self._lines is None:
            self._lines = await asyncio.to_thread(self.logs, status, lambda: self._status or status)
        lines = await asyncio.to_thread(self._lines)
        # Lines begin with the time; so no more are parsed than are kept.
        found = in_order(sorted(lines)[-EVENTS_MAX:])
        self._events.extend(event.as_json for event in found)
        self._event_count += len(found)
