"""The calls of an asyncio client share one timer, and each keeps its own deadline, outcome and reach."""

import asyncio
import random
import socket
import time
from contextlib import contextmanager

import pytest

from etcray.client import AsyncClient
from etcray.client.aio.channels import Connection
from etcray.client.core.http2 import Http2Call
from etcray.client.errors import CallError, Reach
from etcray.protocol import http2_frames as frames
from etcray_storage.errors import Code
from tests.suites import seeds

NEVER = 3_600


@contextmanager
def unanswered(streams=1_000):
    """A connection to a server that sends only its preface."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.sendall(frames.settings({frames.MAX_CONCURRENT_STREAMS: streams}))
        connection = Connection("127.0.0.1:1", ours)
        connection.enter_loop(set())
        try:
            yield connection
        finally:
            connection.close()


async def failure_of(connection, until):
    """The code, the reach, and whether the deadline had come."""
    call = Http2Call("/path")
    connection.begin(call, b"request")
    with pytest.raises(CallError) as raised:
        await connection.answer(call, until)
    return raised.value.code, raised.value.reach, time.monotonic() >= until


@pytest.mark.parametrize("seed", seeds(3, long=100))
def test_each_call_ends_by_its_own_deadline_or_cancellation_or_with_the_connection(seed):
    chance = random.Random(seed)

    async def run():
        with unanswered() as connection:
            tasks = {"short": [], "long": [], "cancelled": []}
            for kind in chance.choices(list(tasks), k=60):
                seconds = NEVER if kind == "long" else chance.uniform(-0.01, 0.05)
                tasks[kind].append(asyncio.create_task(failure_of(connection, time.monotonic() + seconds)))
                await asyncio.sleep(0)
                if kind == "cancelled":
                    tasks[kind][-1].cancel()
            timed_out = await asyncio.wait_for(asyncio.gather(*tasks["short"]), 30)
            assert set(timed_out) == {(Code.DEADLINE_EXCEEDED, Reach.UNKNOWN, True)}
            await asyncio.wait(tasks["cancelled"])
            assert all(task.cancelled() for task in tasks["cancelled"])
            assert len(connection._http2._calls) == len(connection._waiters._deadlines) == len(tasks["long"])
        assert set(await asyncio.gather(*tasks["long"])) == {(Code.UNAVAILABLE, Reach.UNKNOWN, False)}

    asyncio.run(run())


def test_calls_that_time_out_without_a_stream_are_not_sent():
    async def run():
        with unanswered(streams=1) as connection:
            until = time.monotonic() + 0.01
            return await asyncio.gather(*(failure_of(connection, until) for _ in range(3)))

    reaches = [reach for _, reach, _ in asyncio.run(run())]
    assert reaches == [Reach.UNKNOWN, Reach.NOT_RECEIVED, Reach.NOT_RECEIVED]


def test_a_timer_that_the_loop_has_dropped_is_set_again():
    async def run():
        with unanswered() as connection:
            first = asyncio.create_task(failure_of(connection, time.monotonic()))
            await asyncio.sleep(0)
            connection._waiters._timer.cancel()
            second = asyncio.create_task(failure_of(connection, time.monotonic() + NEVER))
            assert await asyncio.wait_for(first, 30) == (Code.DEADLINE_EXCEEDED, Reach.UNKNOWN, True)
        await second

    asyncio.run(run())


def test_a_call_makes_no_timer(local_server, prefix):
    class CountingLoop(asyncio.SelectorEventLoop):
        timers = 0

        def call_at(self, *arguments, **options):
            self.timers += 1
            return super().call_at(*arguments, **options)

    async def run():
        async with AsyncClient(local_server.endpoint, NEVER) as client:
            await client.get(prefix)
            before = asyncio.get_running_loop().timers
            await asyncio.gather(*(client.get(prefix) for _ in range(200)))
            return asyncio.get_running_loop().timers - before

    with asyncio.Runner(loop_factory=CountingLoop) as runner:
        assert runner.run(run()) <= 1  # the keepalive's
