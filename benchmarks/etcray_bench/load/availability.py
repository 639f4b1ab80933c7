"""The instrument for pauses: a light load of probes, which finds out when each endpoint serves.

Probes are sent on a schedule, whatever became of the earlier ones, so no client timeout is part of a pause.
A pause runs from one answer to the next, so it can be up to two ticks longer than the outage. All times come
from perf_counter.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import count, pairwise
from threading import Event
from time import perf_counter
from typing import Final, NamedTuple

from etcray_bench.load.access import connect
from etcray_bench.load.connection import Connection, LoadCall
from etcray_bench.load.errors import ConnectError, LoadError
from etcray_bench.load.loops import run_loop
from etcray_bench.results.records import AT_LEAST
from etcray_storage.proto import rpc_pb2 as rpc

TICK_SECONDS: Final = 0.1
"""The interval between probes of one kind, and so the shortest pause."""
WRITE_TICK_SECONDS: Final = 0.02
"""Beside a load, the endpoints take turns at this interval. More probes would slow the load down."""
POLL_SECONDS: Final = 0.02
RESUME_SECONDS_MAX: Final = 30.0
"""How long a pause may outlast the measured time."""
REQUEST_SECONDS_MAX: Final = 60.0
LEASE_SECONDS: Final = 5
RENEW_TICKS: Final = 5
"""Like etcd's Go client, the prober checks twice a second for leases that have used a third of their TTL."""
KINDS: Final = ("put", "get", "watch")
WRITE: Final = "write"
"""This probe deletes a key that does not exist. It needs a commit as a put does, but leaves no key, revision
or event that a workload could notice."""


class Answers:
    """The answers to one kind of probe at one endpoint."""

    def __init__(self) -> None:
        self.times: list[float] = []
        self.newest_sent = 0.0
        """When the newest of the answered probes was sent."""

    def add(self, sent: float, now: float) -> None:
        self.times.append(now)
        self.newest_sent = max(self.newest_sent, sent)


class _Probe(LoadCall):
    def __init__(self, answers: Answers) -> None:
        super().__init__()
        self._answers = answers

    def answered(self, message: bytes, now: float) -> None:
        self._answers.add(self.started, now)

    def failed(self, error: str, now: float) -> None:
        """The next probe is sent in any case."""


class Prober:
    """The client of one endpoint."""

    def __init__(
        self,
        endpoint: str,
        leases: Sequence[int] = (),
        kinds: Sequence[str] = KINDS,
        tick_seconds: float = TICK_SECONDS,
    ) -> None:
        self._endpoint, self.tick_seconds = endpoint, tick_seconds
        self._key = f"availability/{endpoint}".encode()
        self.served = {kind: Answers() for kind in kinds}
        self._renewed = {lease: Answers() for lease in leases}
        # The leases are out of step, so that a fault meets them at different ages.
        for place, answers in enumerate(self._renewed.values()):
            answers.times.append(perf_counter() - place * LEASE_SECONDS / 3 / len(leases))

    async def run(self, phase: float = 0.0) -> None:
        """Sends at this share of every tick, until it is cancelled. It reconnects by itself."""
        while True:
            with suppress(ConnectError), closing(await connect(self._endpoint)) as connection:
                await self._probe(connection, phase)
            await self._next_tick(phase)

    async def _next_tick(self, phase: float) -> None:
        ticks = perf_counter() / self.tick_seconds - phase
        await asyncio.sleep((round(ticks) + 1 - ticks) * self.tick_seconds)  # a timer may fire early

    async def _probe(self, connection: Connection, phase: float) -> None:
        requests = {
            "put": ("Put", rpc.PutRequest(key=self._key, value=bytes(256)).SerializeToString()),
            "get": ("Range", rpc.RangeRequest(key=self._key).SerializeToString()),
            WRITE: ("DeleteRange", rpc.DeleteRangeRequest(key=self._key).SerializeToString()),
        }
        if "watch" in self.served:
            watch = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=self._key))
            connection.open("/etcdserverpb.Watch/Watch", self).send(watch.SerializeToString())
        for tick in count():
            if connection.is_lost:
                return
            connection.expire(perf_counter() - REQUEST_SECONDS_MAX, "timed out")
            for kind, (method, request) in requests.items():
                if kind in self.served:
                    connection.begin(_Probe(self.served[kind]), f"/etcdserverpb.KV/{method}", request)
            for lease, answers in self._renewed.items():
                if tick % RENEW_TICKS == 0 and perf_counter() >= answers.times[-1] + LEASE_SECONDS / 3:
                    renewal = rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString()
                    connection.begin(_Probe(answers), "/etcdserverpb.Lease/LeaseKeepAlive", renewal)
            await self._next_tick(phase)

    def received(self, message: bytes, now: float) -> None:
        if rpc.WatchResponse.FromString(message).events:
            self.served["watch"].add(now, now)


def write_probers(endpoints: Sequence[str]) -> list[Prober]:
    """The probers that run beside a load."""
    tick = WRITE_TICK_SECONDS * len(endpoints)
    return [Prober(endpoint, kinds=[WRITE], tick_seconds=tick) for endpoint in endpoints]


@contextmanager
def probing(probers: Sequence[Prober]) -> Iterator[None]:
    """Run the probers on another thread. The block begins when all of them are served. Raises LoadError."""
    is_over = Event()

    async def run() -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(one.run(place / len(probers))) for place, one in enumerate(probers)]
            await asyncio.to_thread(is_over.wait)
            for task in tasks:
                task.cancel()

    with ThreadPoolExecutor(1, "probers") as thread:
        running = thread.submit(run_loop, run())
        try:
            each = [[answers] for one in probers for answers in one.served.values()]
            if not all(pause.has_ended for pause in await_pauses(each, perf_counter())):
                raise LoadError(f"before any fault, a probe got no answer for {RESUME_SECONDS_MAX:.0f} s")
            yield
        finally:
            is_over.set()
            running.result()


class Pause(NamedTuple):
    seconds: float
    has_ended: bool
    """If service has not resumed, `seconds` is only a lower bound."""
    start: float
    """By perf_counter()."""

    def as_figure(self, name: str) -> dict[str, float]:
        return {name if self.has_ended else name + AT_LEAST: 1e3 * self.seconds}


def await_pauses(
    services: Sequence[Sequence[Answers]], begin: float, wait: Callable[[float], object] = time.sleep
) -> list[Pause]:
    """Wait until each service has answered a probe that was sent after this call, and return its longest
    pause since `begin`. A service is available if any of its endpoints answers.

    It gives up after RESUME_SECONDS_MAX, or when `wait` returns true."""
    called = perf_counter()
    while True:
        resumed = [any(one.newest_sent >= called for one in service) for service in services]
        end = perf_counter()
        if all(resumed) or end >= called + RESUME_SECONDS_MAX or wait(POLL_SECONDS):
            break
    longest = [longest_pause(sorted(at for one in each for at in one.times), begin, end) for each in services]
    return [
        Pause(until - start, has_ended, start)
        for (start, until), has_ended in zip(longest, resumed, strict=True)
    ]


def longest_pause(times: Sequence[float], begin: float, end: float) -> tuple[float, float]:
    """The longest interval from `begin` to `end` that has none of these ascending times."""
    edges = [begin, *(one for one in times if begin < one < end), end]
    return max(pairwise(edges), key=lambda pair: pair[1] - pair[0])
