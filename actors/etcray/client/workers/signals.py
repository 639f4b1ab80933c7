"""SIGTERM as a request to the running workers to stop."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

_stops: Final[list[Callable[[], object]]] = []
_replaced: Final[list[Any]] = []
"""The handler that was there before the first worker."""


def _stop_all(*_: object) -> None:
    for stop in _stops.copy():
        stop()


def _only_exits(handler: Any) -> bool:
    """Connecting to Ray installs such a handler: its own, or that of `Cluster.connect`."""
    return handler == signal.SIG_DFL or getattr(handler, "__module__", "").startswith(("ray.", "etcray."))


def _restore() -> None:
    _stops.clear()
    if _replaced and signal.getsignal(signal.SIGTERM) is _stop_all:
        signal.signal(signal.SIGTERM, _replaced[0])
    _replaced.clear()


os.register_at_fork(after_in_child=_restore)


@contextmanager
def stopping_on_sigterm(stop: Callable[[], object]) -> Iterator[None]:
    """A handler of the program's own stays in place, and so does one of a web server."""
    handler = signal.getsignal(signal.SIGTERM)
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or not (handler is _stop_all or _only_exits(handler)):
        yield
        return
    if handler is not _stop_all:
        _replaced[:] = [signal.signal(signal.SIGTERM, _stop_all)]
    _stops.append(stop)
    try:
        yield
    finally:
        if stop in _stops:
            _stops.remove(stop)
        if not _stops:
            _restore()
