"""A signal handler or a finalizer may raise an exception, or use a client, at any line of a call."""

import _thread
import asyncio
import gc
import itertools
import logging
import signal
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from etcray.client import AsyncClient, Client, EtcrayError
from etcray.client.core import lanes
from tests.waiting import wait_for

# An interrupt can come between the creation of a socket or a coroutine and its first use.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


class Interrupt(BaseException):
    """As KeyboardInterrupt, which would end pytest if it escaped."""


def interrupt():
    raise Interrupt


@pytest.fixture
def endpoint(local_server):
    yield local_server.endpoint
    gc.collect()


def at_every_line(call, intrude, files=("etcray/client/", "header_compression")):
    """Repeat the call, each time with `intrude()` at a line that has not had it yet. Yields after each."""
    seen = set()

    def trace(frame, event, _):
        if len(seen) > count or not any(part in frame.f_code.co_filename for part in files):
            return None
        place = frame.f_code, frame.f_lasti, frame.f_back.f_code
        if event == "line" and place not in seen:
            seen.add(place)
            intrude()
        return trace

    for count in itertools.count():
        before = sys.gettrace()
        try:
            sys.settrace(trace)
            with suppress(Interrupt):
                call()
        finally:
            sys.settrace(before)
        if len(seen) == count:
            assert count > 20
            return
        yield


@pytest.mark.long(part="costly")
@pytest.mark.parametrize("is_connected", [True, False])
def test_an_interrupt_harms_no_client(endpoint, prefix, is_connected):
    with Client(endpoint, 30) as kv, Client(endpoint, 30) as other, other.watch(prefix) as watch:
        other.put(prefix + "precious", "data")
        stream = other._watches._stream
        for _ in at_every_line(lambda: kv.get(prefix), interrupt):
            assert kv.status()
            assert other.get(prefix + "precious").value == b"data"
            kv._channels.pool.discard(kv.endpoints[0], lanes.MAIN)
            if is_connected:
                other.status()  # another method, so that the next call changes the HPACK table
        other.put(prefix, "last")
        assert next(watch).value == b"last"
        assert other._watches._stream is stream
        assert lanes.this_thread.depth == 0


def test_an_interrupt_harms_no_asyncio_client(endpoint, prefix):
    async def get():
        with suppress(EtcrayError):  # the interrupt came in a callback of the loop
            await kv.get(prefix)

    async def check_and_reconnect():
        assert (await other.get(prefix)).value == b"data"
        await other.close()
        await kv.close()
        await other.status()

    kv, other = AsyncClient(endpoint, 2), AsyncClient(endpoint, 30)
    with asyncio.Runner() as runner:
        runner.get_loop().set_exception_handler(lambda *_: None)
        runner.run(other.put(prefix, "data"))
        for _ in at_every_line(lambda: runner.run(get()), interrupt, ("core/http2", "header_compression")):
            runner.run(check_and_reconnect())


def test_an_interrupt_does_not_end_the_renewals_of_another_client(endpoint, monkeypatch):
    def keep_and_close():
        lease.keep_alive()
        kv.close()

    monkeypatch.setattr("etcray.client.core.leases.RENEWALS_PER_TTL", 60_000)
    with Client(endpoint, 30) as kv, Client(endpoint, 30) as other, other.session(600) as session:
        lease = kv.lease(600)
        for _ in at_every_line(keep_and_close, interrupt, ("sync/keep_alive", "core/threads", "core/leases")):
            wait_for(lambda before=session.lease.deadline: session.lease.deadline > before, "a renewal")
        lease.revoke()


@pytest.mark.parametrize("is_main", [True, False])
def test_a_client_can_be_used_and_closed_inside_a_call(endpoint, prefix, is_main):
    def finalize():
        assert kv.get(prefix).value == b"data"
        other.close()

    def work():
        kv.put(prefix, "data")
        for _ in at_every_line(lambda: kv.get(prefix), finalize, ("client/sync/", "core/lanes")):
            other.watch(prefix)

    with Client(endpoint, 30) as kv, Client(endpoint, 30) as other, ThreadPoolExecutor(1) as pool:
        work() if is_main else pool.submit(work).result()


@pytest.mark.long(part="costly")
def test_a_suspended_call_holds_up_no_other_thread(endpoint, prefix):
    """Also while it is in a library, which may hold a lock of the whole process."""

    def first_call():
        with Client(endpoint, 30) as kv:
            kv.put(prefix, "data")

    def wait_for_a_thread():
        assert pool.submit(other.status).result(30)
        other._channels.pool.discard(other.endpoints[0], lanes.OTHER)

    with ThreadPoolExecutor(1) as pool, Client(endpoint, 30) as other:
        for _ in at_every_line(first_call, wait_for_a_thread, ("",)):
            other._channels.pool.discard(other.endpoints[0], lanes.MAIN)
            logging.root.setLevel(logging.root.level)  # each logger's next call takes the lock of `logging`


def test_a_call_logs_nothing(endpoint, prefix, caplog):
    """Headers have the token, and a program's log handler may use a client."""
    with caplog.at_level(logging.DEBUG), Client(endpoint, 30) as kv:
        kv._channels.pool.discard(kv.endpoints[0], lanes.MAIN)
        kv.put(prefix, "data")
    assert not [record for record in caplog.records if record.thread == threading.get_ident()]


WAITS = {
    "lock": lambda kv, name: kv.lock(name, 60).acquire(),
    "permit": lambda kv, name: kv.semaphore(name, 1, 60).acquire(),
    "barrier": lambda kv, name: kv.barrier(name, 2, 60).wait(),
    "watch": lambda kv, name: next(kv.watch(name)),
    "loss": lambda kv, name: kv.session(60).open().lost.wait(),
}


@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_notices_an_interrupt_that_wakes_no_thread(endpoint, prefix, wait):
    """That is how `ray.cancel` interrupts a task."""

    def stack_of_main():
        return [*traceback.walk_stack(sys._current_frames()[threading.main_thread().ident])]

    def is_waiting():
        frames = stack_of_main()
        time.sleep(0.05)
        names = {frame.f_code.co_qualname for frame, _ in frames}
        return (
            frames == stack_of_main() and "Condition.wait" in names and names & {"Watch._take", "Loss.wait"}
        )

    def cancel():
        wait_for(is_waiting)
        _thread.interrupt_main(signal.SIGUSR2)
        was_noticed = has_ended.wait(30)
        kv.close()
        return was_noticed

    has_ended, before = threading.Event(), signal.signal(signal.SIGUSR2, lambda *_: interrupt())
    with ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGUSR2, before)
        kv, holder = Client(endpoint, 30), stack.enter_context(Client(endpoint, 30))
        stack.enter_context(holder.lock(prefix, 60))
        stack.enter_context(holder.semaphore(prefix, 1, 60))
        cancelled = stack.enter_context(ThreadPoolExecutor(1)).submit(cancel)
        with pytest.raises(Interrupt):
            WAITS[wait](kv, prefix)
        has_ended.set()
        assert cancelled.result()
