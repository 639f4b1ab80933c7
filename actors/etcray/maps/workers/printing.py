"""Shows what functions print, for a driver to which Ray sends no logs: one that etcray has connected.

Workers pass their lines through the key-value store of Ray's head, and the driver takes them from there.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

import msgspec

from etcray.runtime import ray_private

SEND_SECONDS: Final = 0.5
TASK_CHARACTERS_MAX: Final = 1 << 20
"""The most output that one task forwards. The rest is only in the worker's log file."""
_STREAMS: Final = ("stdout", "stderr")


class _Capture:
    """The output of one task, or of several that overlap in a worker."""

    def __init__(self, put: Callable[..., Any], run_id: str) -> None:
        self._put = put
        self._run_id = run_id
        self._lock = threading.RLock()
        self._texts: dict[str, list[str]] = {stream: [] for stream in _STREAMS}
        self._left = 0
        self._tasks = 0
        self._ended = threading.Event()
        self._sender = threading.Thread(target=self._keep_sending, name="etcray-output", daemon=True)
        self._sender.start()

    def _keep_sending(self) -> None:
        while not self._ended.wait(SEND_SECONDS):
            self.send(is_last=False)

    def enter(self) -> None:
        with self._lock:
            self._tasks, self._left = self._tasks + 1, TASK_CHARACTERS_MAX

    def leave(self) -> bool:
        """Returns whether that was the last task."""
        self._tasks -= 1
        if self._tasks:
            return False
        self._ended.set()
        self._sender.join()
        return True

    def add(self, stream: str, text: str) -> None:
        with self._lock:
            if self._left > 0:
                self._texts[stream].append(text[: self._left])
                self._left -= len(text)
                if self._left <= 0:
                    self._texts[stream].append("\n(further output of this task is in Ray's log files)\n")

    def send(self, *, is_last: bool) -> None:
        ready = {}
        with self._lock:
            for stream, texts in self._texts.items():
                text = "".join(texts)
                end = len(text) if is_last else max(text.rfind("\n"), text.rfind("\r")) + 1
                texts[:] = [text[end:]]
                if end:
                    ready[stream] = text[:end].encode(errors="replace")
        if ready:
            key = _prefix(self._run_id) + b"%020d-%d" % (time.time_ns(), os.getpid())
            self._put(key, msgspec.msgpack.encode((os.getpid(), ready)))


_capture: _Capture | None = None
_capture_lock: Final = threading.Lock()


class _Tee:
    """Stays in place for the life of the worker, because logging handlers keep the stream that they saw."""

    def __init__(self, name: str, stream: TextIO) -> None:
        self._name = name
        self._stream = stream

    def write(self, text: str) -> int:
        written = self._stream.write(text)
        if (capture := _capture) is not None:
            capture.add(self._name, text)
        return written

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def _prefix(run_id: str) -> bytes:
    return f"etcray-output/{run_id}/".encode()


@contextmanager
def forwarded(run_id: str) -> Iterator[None]:
    """Forward a worker's output within the block to the driver."""
    global _capture
    if (store := ray_private.head_store()) is None:  # the output stays in Ray's log files
        yield
        return
    with _capture_lock:
        for name in _STREAMS:
            if not isinstance(getattr(sys, name), _Tee):
                setattr(sys, name, _Tee(name, getattr(sys, name)))
        capture = _capture = _capture or _Capture(store[0], run_id)
        capture.enter()
    try:
        yield
    finally:
        with _capture_lock:
            if capture.leave():
                _capture = None
                capture.send(is_last=True)


def show(run_id: str, label: str) -> None:
    """Print, in the driver, the output that has arrived."""
    if (store := ray_private.head_store()) is None:
        return
    _, list_keys, get, delete = store
    for key in sorted(list_keys(_prefix(run_id))):
        pid, texts = msgspec.msgpack.decode(get(key))
        delete(key)
        for name, text in texts.items():
            stream = getattr(sys, name)
            start = "\r\x1b[K" if stream.isatty() else ""  # over the progress bar
            stream.write(
                "".join(f"{start}({label} pid={pid}) {line}\n" for line in text.decode().splitlines())
            )
            stream.flush()
