"""A server with a given capacity, service time and pause, and the real load generator, on a virtual clock."""

import asyncio
import heapq
import selectors
from dataclasses import dataclass, field
from types import SimpleNamespace

import hpack
import pytest

from etcray.protocol import http2_frames as frames
from etcray_bench.load import Checked, ConnectError, Load, arrivals, connection, driver, run
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.result import together
from etcray_storage.proto import rpc_pb2

START = 1_000.0
TRAILERS = hpack.Encoder().encode([("grpc-status", "0", True)])
REFUSAL = hpack.Encoder().encode([("grpc-status", "14", True)])


class Clock(selectors.SelectSelector):
    now = START

    def select(self, timeout=None):
        assert timeout is not None, "the generator waits for ever"
        self.now += timeout + 1e-9
        return []


class Loop(asyncio.SelectorEventLoop):
    def __init__(self):
        self.clock = Clock()
        super().__init__(self.clock)

    def time(self):
        return self.clock.now

    def run_in_executor(self, executor, function):
        return asyncio.sleep(0, function())


class Alarm(arrivals.Alarm):
    """A subclass, because a compiled driver checks the type."""

    def __init__(self, loop, call):
        self._loop, self._call = loop, call

    def set(self, moment):
        self._loop.call_at(moment, self._call)

    def close(self):
        pass


@dataclass
class Server:
    """Its capacity is `workers` / `service_seconds`. Times count from the start of the warm-up."""

    workers: int
    service_seconds: float
    pause: tuple[float, float] = (0, 0)
    """No request begins to be served in this interval."""
    manner: str = "holds"
    """In the pause, the server holds, drops or refuses requests, or it disconnects and does not listen."""
    cuts: tuple[float, ...] = ()
    """When all connections are lost."""
    generator_seconds: float = 0.0
    """The time that the generator takes to send a request."""
    revision: int = 0
    socket_reads: int = 0
    _free_at: list[float] = field(default_factory=list)

    async def connect(self, endpoint):
        made, loop = connection.Connection(endpoint), asyncio.get_running_loop()
        if self.manner == "disconnects" and self._is_paused(loop.time()):
            raise ConnectError("nothing is listening")
        made.connection_made(SimpleNamespace(write=lambda data: self._read(made, data), close=lambda: None))
        made.data_received(frames.settings({}) + frames.frame(frames.WINDOW_UPDATE, 0, 0, b"\x7f\0\0\0"))
        if later := [START + at for at in self.cuts if START + at > loop.time()]:
            loop.call_at(min(later), made.connection_lost, None)
        return made

    def _read(self, made, data):
        data, loop, at = data.removeprefix(frames.PREFACE), asyncio.get_running_loop(), 0
        self.socket_reads += 1
        while at < len(data):
            if data[at + 3] == frames.DATA:
                loop.clock.now += self.generator_seconds
                stream = int.from_bytes(data[at + 5 : at + 9])
                if self.manner == "holds" or not self._is_paused(loop.time()):
                    loop.call_at(self._done_at(loop.time()), self._answer, made, stream)
                elif self.manner == "refuses":
                    flags = frames.END_HEADERS | frames.END_STREAM
                    loop.call_soon(made.data_received, frames.frame(frames.HEADERS, flags, stream, REFUSAL))
            at += 9 + int.from_bytes(data[at : at + 3])

    def _is_paused(self, now):
        return self.pause[0] <= now - START < self.pause[1]

    def _done_at(self, now):
        begin = max(now, heapq.heappop(self._free_at)) if len(self._free_at) == self.workers else now
        if self._is_paused(begin):
            begin = START + self.pause[1]
        heapq.heappush(self._free_at, begin + self.service_seconds)
        return begin + self.service_seconds

    def _answer(self, made, stream):
        self.revision += 1
        message = rpc_pb2.PutResponse(header={"revision": self.revision}).SerializeToString()
        data = frames.frame(frames.DATA, 0, stream, len(message).to_bytes(5) + message)
        end = frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, stream, TRAILERS)
        if not made.is_lost:
            made.data_received(data + end)


def measured(server, **options):
    """Two seconds of puts, after one of warm-up."""
    load = Load(endpoints=("127.0.0.1:1",), seconds=2, warmup_seconds=1, arrivals="fixed", keys=9, **options)
    prepared = run.Prepared(ledger=Ledger(load.keys).state(), revision=0)

    async def part():
        return await run.PartRun(load, prepared, 0, 1, lambda _: None).run(lambda: None, lambda: None)

    with asyncio.Runner(loop_factory=Loop) as runner, pytest.MonkeyPatch.context() as patch:
        now = runner.get_loop().time
        patch.setattr(run, "time", SimpleNamespace(perf_counter=now, time=now, process_time=float))
        patch.setattr(connection, "perf_counter", now)
        patch.setattr(driver, "perf_counter", now)
        patch.setattr(driver, "Alarm", Alarm)
        patch.setattr(driver, "connect", server.connect)
        return together(load, [runner.run(part())], Checked(), 0, load.default_clients)
