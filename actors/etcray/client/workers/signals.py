"""SIGTERM as a request to the running workers to stop."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_stops: Final[list[Callable[[], object]]] = []


def _stop_all(*_: object) -> None:
    for stop in _stops.copy():
        stop()


@contextmanager
def stopping_on_sigterm(stop: Callable[[], object]) -> Iterator[None]:
    """A handler of the program's own stays in place, and so does one of a framework."""
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGTERM) not in (signal.SIG_DFL, _stop_all):
        yield
        return
    _stops.append(stop)
    signal.signal(signal.SIGTERM, _stop_all)
    try:
        yield
    finally:
        _stops.remove(stop)
        if not _stops and signal.getsignal(signal.SIGTERM) is _stop_all:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
