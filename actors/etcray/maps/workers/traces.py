"""What Ray does not tell a driver about a task: whether it has started, and why its process ended.

The worker leaves both in the key-value store of Ray's head. Without them, a task counts as started, and the
end of its process as a crash. So no failure to write or read one stops a job."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any, Final, NoReturn

import msgspec

from etcray.client.core.threads import start_thread
from etcray.runtime import ray_private

WRITE_SECONDS_MAX: Final = 2.0
"""A process ends after so long even if Ray's head does not answer."""


class Lost(msgspec.Struct, frozen=True):
    """Stands for the result of a task whose worker died."""

    reason: str
    cause: bytes | None = None
    """The exception that broke the process, from `causes.pack`."""
    is_interruption: bool = False
    """The process was asked to stop."""


_INTERRUPTED: Final = Lost("SIGTERM", is_interruption=True)
_running: Final[set[bytes]] = set()
_was_asked_to_stop: Final = threading.Event()


def _key(run_id: str, task_id: str = "") -> bytes:
    return f"etcray-task/{run_id}/{task_id}".encode()


def _put(keys: Iterable[bytes], value: bytes) -> None:
    with suppress(Exception):
        if store := ray_private.head_store():
            for key in keys:
                store[0](key, value)


def _delete(key: bytes, *, is_prefix: bool = False) -> None:
    with suppress(Exception):
        if store := ray_private.head_store():
            store[3](key, del_by_prefix=is_prefix)


# --- in a worker ----------------------------------------------------------------------------------


@contextmanager
def traced(run_id: str, context: Any) -> Iterator[None]:
    """Surrounds the task of Ray's `context`. An actor's task leaves no trace of its start, because it waits
    for no resource."""
    watch_for_sigterm()
    key, is_plain = _key(run_id, context.get_task_id() or ""), context.get_actor_id() is None
    if is_plain:
        _put([key], b"")
    _running.add(key)
    try:
        yield
    finally:
        if _was_asked_to_stop.is_set():  # A failure may be that of a program which got the same signal.
            end_process(_INTERRUPTED)
        _running.discard(key)
        if is_plain:
            _delete(key)


def watch_for_sigterm() -> None:
    """Only the main thread can do this."""
    if threading.current_thread() is threading.main_thread():
        _wrap_handler()


@cache
def _wrap_handler() -> None:
    def handle(number: int, frame: Any) -> None:
        _was_asked_to_stop.set()
        _leave(_INTERRUPTED)
        before(number, frame)  # type: ignore[misc, operator]

    if callable(before := signal.getsignal(signal.SIGTERM)):
        signal.signal(signal.SIGTERM, handle)


def _leave(lost: Lost) -> None:
    keys, value = list(_running), msgspec.msgpack.encode(lost)
    start_thread(lambda: _put(keys, value), "etcray-map-trace").join(WRITE_SECONDS_MAX)


def end_process(lost: Lost) -> NoReturn:
    """End this worker before Ray can give it another task, of any job."""
    try:
        _leave(lost)
    finally:
        os._exit(1)


# --- in the driver --------------------------------------------------------------------------------


def _read(run_id: str, reference: Any) -> bytes | None:
    with suppress(Exception):
        if store := ray_private.head_store():
            trace: bytes | None = store[2](_key(run_id, reference.task_id().hex()))
            return trace
    return b""


def has_started(run_id: str, reference: Any) -> bool:
    return _read(run_id, reference) is not None


def explained(run_id: str, reference: Any, reason: str) -> Lost:
    """The worker's own account of its end, if it left one, and else Ray's `reason`."""
    trace = _read(run_id, reference)
    return msgspec.msgpack.decode(trace, type=Lost) if trace else Lost(reason)


def delete_all(run_id: str) -> None:
    _delete(_key(run_id), is_prefix=True)
