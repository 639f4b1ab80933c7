"""Ctrl-C, wherever in the client it strikes."""

from __future__ import annotations

import os
import signal
import threading

import pytest

from etcray.cli.interrupts import interruptible
from etcray.client.core.retry import EndpointRotation
from etcray.client.core.watching import WatchOptions, WatchState
from etcray.client.sync.channels import Channels, Pool
from etcray.client.sync.keep_alive import LeaseRenewer
from etcray.client.sync.watch import WatchStream
from tests.this_thread import patch_in_this_thread


def test_python_finding_a_lock_released_too_early_is_no_error_of_the_command() -> None:
    with interruptible(is_endless=True):
        try:
            os.kill(os.getpid(), signal.SIGINT)
        except KeyboardInterrupt:
            threading.RLock().release()
    with pytest.raises(RuntimeError, match="un-acquired"), interruptible(is_endless=True):
        threading.RLock().release()


def test_a_signal_at_another_thread_ends_a_command_that_waits() -> None:
    def signal_this_thread() -> None:
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

    too_late = threading.Event()
    watchdog = threading.Timer(30, too_late.set)
    watchdog.start()
    with interruptible(is_endless=True):
        threading.Timer(0.1, signal_this_thread).start()
        too_late.wait()
    watchdog.cancel()
    assert not too_late.is_set()


def test_a_client_closes_though_the_start_of_its_thread_was_interrupted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: list[threading.Thread] = []
    start = threading.Thread.start

    def interrupted(thread: threading.Thread) -> None:
        started.append(thread)
        raise KeyboardInterrupt

    endpoints = EndpointRotation(("127.0.0.1:1",))
    watches = WatchStream(Channels(Pool(None)), endpoints)
    keeper = LeaseRenewer(Channels(Pool(None)), endpoints)
    patch_in_this_thread(monkeypatch, threading.Thread, "start", interrupted)
    with pytest.raises(KeyboardInterrupt), watches.lock:
        watches.add(WatchState(b"a", None, WatchOptions()))
    watches.close()
    keeper.close()
    start(started[0])
    started[0].join(10)
    assert not started[0].is_alive()
