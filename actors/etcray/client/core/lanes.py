"""Decides which of an endpoint's connections a call takes. The calls of one *lane* share a connection.

A signal handler can suspend the main thread at any point, for any time, and can raise an exception there. So
no other thread depends on the main thread's connection. A handler or a finalizer can also make a call while
its thread is inside another one. That call is *nested*, and takes the lane of the next depth.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from etcray.client.core.calls import KEEP_ALIVE_METHOD
from etcray_storage.protocol.limits import KIB

T = TypeVar("T")

LARGE_BYTES: Final = 64 * KIB
"""Smaller requests never queue behind one of this size."""


class Lane(NamedTuple):
    name: str
    depth: int = 0


MAIN: Final = Lane("main thread")
RENEWALS: Final = Lane("renewals")
LARGE: Final = Lane("large requests")
OTHER: Final = Lane("other calls")


class _Thread(threading.local):
    depth = 0
    renews = False
    """Whether this is a renewal thread. Its logins must not queue behind data either."""


this_thread: Final = _Thread()


def of_request(path: str, size: int) -> Lane:
    """The lane of a call in an event loop."""
    if path == KEEP_ALIVE_METHOD:
        return RENEWALS
    return LARGE if size >= LARGE_BYTES else OTHER


def of_blocking_call(path: str = "", size: int = 0) -> Lane:
    if threading.get_ident() == threading.main_thread().ident:
        lane = MAIN
    else:
        lane = RENEWALS if this_thread.renews else of_request(path, size)
    return Lane(lane.name, depth) if (depth := this_thread.depth) else lane


def must_be_fresh(lane: Lane, connections_used: int) -> bool:
    """Whether a call avoids a connection that was long unused. A client that is busy in another lane does not
    expect that a firewall has dropped this one as idle. A renewal can simply be repeated."""
    return connections_used > 1 and lane != RENEWALS


def inside(function: Callable[[], T]) -> T:
    """Call a function that uses a connection. Other calls of this thread count as nested meanwhile."""
    depth = this_thread.depth
    try:
        this_thread.depth = depth + 1
        result = function()
        this_thread.depth = depth  # a `finally` clause could itself be interrupted
    except BaseException:
        this_thread.depth = depth
        raise
    return result
