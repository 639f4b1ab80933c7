# etcray: compiled
"""Runs the operations of one process: closed loop or open loop, on connections that may be lost.

Closed loop: each client begins its next operation when its last one is done. Open loop: operations start on a
schedule; each takes a free client, or waits for one.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import deque
from collections.abc import Sequence
from time import perf_counter
from typing import Final

from etcray_bench.load.access import connect
from etcray_bench.load.arrivals import Alarm, Schedule
from etcray_bench.load.clients import Client, Operation, Workload
from etcray_bench.load.connection import Connection
from etcray_bench.load.errors import CheckFailedError, ConnectError, LoadError
from etcray_bench.load.messages import LEASE_KEEP_ALIVE
from etcray_bench.load.options import Load
from etcray_bench.load.recorder import Recorder

PAUSE_AFTER_FAILURE_SECONDS: Final = 0.05
RECONNECT_SECONDS: Final = 0.1
SWEEP_SECONDS: Final = 0.1
DRAIN_SECONDS_MAX: Final = 30.0
BACKLOG_MAX: Final = 1_000_000
"""Operations of an open loop that wait for a client. Further ones are never sent."""
GROUPING_SHARE: Final = 0.02
GROUPING_SECONDS_MAX: Final = 0.004
"""An open loop wakes at most once in this share of the quickest recent answer's time. Waking and writing for
each request would cost five times the CPU of a closed loop, which a cluster on the same cores then lacks."""
GROUPING_RATE_MIN: Final = 2_000
"""Below this rate of one process, there is little CPU to save."""


class LogicalClient(Client):
    """A client of a driver, with the `Link` that holds its connection."""

    __slots__ = ("_driver", "_operation", "intended", "link", "sent")

    def __init__(self, number: int, driver: Driver, link: Link) -> None:
        super().__init__(number)
        self.link = link
        self.intended = 0.0
        self.sent = 0.0
        self._driver = driver
        self._operation: Operation | None = None

    def start(self, intended: float) -> None:
        """Begin the workload's next operation; `intended` is 0 in a closed loop."""
        self._operation = operation = self._driver.workload.next(self)
        self.connection = self.link.connection
        self.sent = now = perf_counter()
        self.intended = intended or now
        self._driver.recorder.sending(now)
        operation.begin(self)

    def send(self, path: str, message: bytes) -> None:
        connection = self.link.connection
        assert connection is not None, "sent without a connection"
        if path == LEASE_KEEP_ALIVE:
            connection.begin_next(self, path, message)
        else:
            connection.begin(self, path, message)

    def answered(self, message: bytes, now: float) -> None:
        driver, operation = self._driver, self._operation
        assert operation is not None, f"client {self.number} waits for nothing"
        recorder = driver.recorder
        if recorder.since <= now < recorder.until:
            recorder.requests += 1
        try:
            is_done = operation.answered(self, message)
        except CheckFailedError as error:
            driver.abort(error)
        except (ValueError, IndexError) as error:  # a malformed or incomplete response
            driver.abort(CheckFailedError(f"invalid response to {operation.name}: {error}"))
        else:
            if is_done:
                recorder.completed(operation.name, self.intended, self.sent, now)
                driver.quickest_seconds = min(driver.quickest_seconds, now - self.sent)
                driver.free(self)

    def failed(self, error: str, now: float) -> None:
        driver, operation = self._driver, self._operation
        assert operation is not None, f"client {self.number} waits for nothing"
        self._operation = None
        operation.failed(self, error)
        driver.recorder.failure(operation.name, self.intended, self.sent, now, error)
        driver.free_after_pause(self)


class Link:
    """Holds a connection, and reconnects to the next endpoint when it is lost."""

    def __init__(self, driver: Driver, number: int) -> None:
        self._driver = driver
        self._number = number
        self.connection: Connection | None = None
        self.waiting: deque[tuple[LogicalClient, float]] = deque()
        """Clients that start an operation as soon as there is a connection again."""

    async def connect(self) -> None:
        endpoints = self._driver.load.endpoints
        connection = await connect(endpoints[self._number % len(endpoints)])
        self.connection = connection
        connection.lost.add_done_callback(self._lost)

    def _lost(self, lost: asyncio.Future[None]) -> None:
        self.connection = None
        error = lost.exception()
        if error is not None:
            self._driver.link_lost(self, error)

    async def reconnect(self) -> None:
        while True:
            self._number += 1
            try:
                await self.connect()
                break
            except ConnectError:
                await asyncio.sleep(RECONNECT_SECONDS)
        waiting, self.waiting = self.waiting, deque()
        for client, intended in waiting:
            self._driver.start(client, intended)


class Driver:
    """Drives a number of clients. Create it in a running loop."""

    workload: Workload
    """Must be set before `begin`."""

    def __init__(self, load: Load, clients: Sequence[int], part: int, parts: int) -> None:
        self.load = load
        self.recorder = Recorder(is_open=load.rate is not None, timeout=load.request_seconds_max)
        self.connections_lost = 0
        self.quickest_seconds = math.inf
        """The shortest duration of the operations that have ended since the last arrivals."""
        self._grouping_seconds = 0.0
        wanted = min(len(clients), max(math.ceil(len(load.endpoints) / parts), load.connections // parts))
        self._links = [Link(self, part + parts * number) for number in range(wanted)]
        self.clients = [
            LogicalClient(number, self, self._links[place % wanted]) for place, number in enumerate(clients)
        ]
        self._rate = None if load.rate is None else load.rate / parts
        self._generator = random.Random(f"arrivals/{load.seed}/{part}/{parts}")
        self._loop = asyncio.get_running_loop()
        self._idle = deque(self.clients)
        """They take turns, so that an open loop does not prefer the endpoints that answer first."""
        self._backlog: deque[float] = deque()
        self._schedule: Schedule | None = None
        self._alarm: Alarm | None = None
        self._stopping = False
        self._sweeper: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.broken: asyncio.Future[None] = self._loop.create_future()
        """Gets the exception that aborts the run."""
        self.drained: asyncio.Future[None] = self._loop.create_future()

    async def connect(self) -> None:
        for link in self._links:
            await link.connect()

    # --- operations ---------------------------------------------------------------------------------

    def begin(self, start: float) -> None:
        """Start the load. An open loop's schedule begins at `start`, by perf_counter."""
        self._sweep()
        if self._rate is None:
            clients, self._idle = self._idle, deque()
            for client in clients:
                self.start(client, 0.0)
            return
        self._schedule = Schedule(self._rate, self.load.arrivals, start, self._generator)
        self._alarm = Alarm(self._loop, self._arrive)
        self._alarm.set(self._schedule.next)

    def measure_from(self, since: float) -> None:
        """Operations that became due during the sampling before are skipped: they would arrive as a burst."""
        self.recorder.begin(since, self.load.seconds)
        while self._schedule is not None and self._schedule.next < since:
            self._schedule.step()

    def start(self, client: LogicalClient, intended: float) -> None:
        """Begin its next operation, as soon as there is a connection."""
        if self._stopping:
            self.free(client)
            return
        connection = client.link.connection
        if connection is None or connection.is_lost:
            client.link.waiting.append((client, intended))
            return
        try:
            client.start(intended)
        except (CheckFailedError, ValueError) as error:
            self.abort(error)

    def _arrive(self) -> None:
        """Start all operations that are due."""
        schedule, alarm = self._schedule, self._alarm
        assert schedule is not None, "an arrival without a schedule"
        assert alarm is not None, "an arrival without an alarm"
        now = perf_counter()
        while schedule.next <= now and not self._stopping:
            self.recorder.offer(schedule.next, now)
            if self._idle:
                self.start(self._idle.popleft(), schedule.next)
            elif len(self._backlog) < BACKLOG_MAX:
                self._backlog.append(schedule.next)
            else:
                self.recorder.never_began(schedule.next)
            schedule.step()
        if self.quickest_seconds < math.inf and (self._rate or 0) >= GROUPING_RATE_MIN:
            self._grouping_seconds = min(GROUPING_SHARE * self.quickest_seconds, GROUPING_SECONDS_MAX)
            self.quickest_seconds = math.inf
        if not self._stopping:
            alarm.set(max(schedule.next, now + self._grouping_seconds))

    def free(self, client: LogicalClient) -> None:
        """Handle a client whose operation has ended."""
        if self._stopping:
            self._idle.append(client)
            self._check_drained()
        elif self._rate is None:
            self.start(client, 0.0)
        elif self._backlog:
            self.start(client, self._backlog.popleft())
        else:
            self._idle.append(client)

    def free_after_pause(self, client: LogicalClient) -> None:
        """Free the client after a pause, so that a failing store is not flooded with requests."""
        self._loop.call_later(PAUSE_AFTER_FAILURE_SECONDS, self.free, client)

    # --- faults -------------------------------------------------------------------------------------

    def link_lost(self, link: Link, error: BaseException) -> None:
        self.connections_lost += 1
        if not self.load.tolerate_failures:
            self.abort(
                error if isinstance(error, LoadError) else LoadError(f"a connection was lost: {error}")
            )
            return
        task = self._loop.create_task(link.reconnect())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def abort(self, error: BaseException) -> None:
        if not self.broken.done():
            self.broken.set_exception(error)

    def _sweep(self) -> None:
        """Time out the requests that have exceeded their limit."""
        limit = self.load.request_seconds_max
        error = f"no answer within {limit:g} s"
        now = perf_counter()
        for link in self._links:
            if link.connection is not None:
                link.connection.expire(now - limit, error)
        self._sweeper = self._loop.call_later(SWEEP_SECONDS, self._sweep)

    # --- the end ------------------------------------------------------------------------------------

    def stop(self) -> None:
        """Start no more operations. `drained` is done when those in flight have ended."""
        if self._schedule is not None:
            self._arrive()  # operations that became due while this process was descheduled still count
        self._stopping = True
        for intended in self._backlog:
            self.recorder.never_began(intended)
        self._backlog.clear()
        for link in self._links:
            for client, intended in link.waiting:
                if self._rate is not None:
                    self.recorder.never_began(intended)
                self._idle.append(client)
            link.waiting.clear()
        self._check_drained()

    def _check_drained(self) -> None:
        if len(self._idle) == len(self.clients) and not self.drained.done():
            self.drained.set_result(None)

    def close(self) -> None:
        if self._alarm is not None:
            self._alarm.close()
        if self._sweeper is not None:
            self._sweeper.cancel()
        for task in self._tasks:
            task.cancel()
        for link in self._links:
            if link.connection is not None:
                link.connection.close()
