"""A signal ends the load, wherever in the event loop it arrives."""

import asyncio
import signal
import socket

import pytest

from etcray_bench.load.loops import SIGNALS, run_loop


@pytest.mark.parametrize("number", SIGNALS)
@pytest.mark.parametrize("callback", ["connection_made", "data_received", "eof_received"])
def test_a_signal_in_a_callback_cancels_the_coroutine(number, callback):
    protocol = type("Signalled", (asyncio.Protocol,), {callback: lambda *_: signal.raise_signal(number)})
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.send(b"x")
    endings = []

    async def load():
        try:
            await asyncio.get_running_loop().create_unix_connection(protocol, sock=ours)
            await asyncio.sleep(10)
        except asyncio.CancelledError:
            endings.append("cancelled")
            await asyncio.sleep(0.01)

    before = signal.signal(number, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            run_loop(load())
        assert signal.getsignal(number) is signal.default_int_handler
    finally:
        signal.signal(number, before)
    assert endings == ["cancelled"]
