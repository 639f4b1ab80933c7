"""File operations for a loop that has to go on while its disk hangs or is full."""

from __future__ import annotations

import errno
import io
import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, TextIO, TypeVar

from etcray.support import timers

T = TypeVar("T")

PATIENCE_SECONDS: Final = 0.5
WAITING_MAX: Final = 1_000
"""Further operations fail at once."""


class DiskThread:
    """Runs operations in order, on a thread that exists while there are any."""

    def __init__(self) -> None:
        self._changed = timers.Condition()
        self._waiting: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        """The first of these is running."""

    def submit(self, operation: Callable[[], T], patience: float = PATIENCE_SECONDS) -> Future[T]:
        """The result is normally done. The caller waits for at most `patience` seconds, and not at all behind
        an earlier operation. So a disk that hangs delays it only once."""
        result: Future[T] = Future()
        with self._changed:
            if len(self._waiting) >= WAITING_MAX:
                result.set_exception(OSError(errno.EIO, "the disk does not respond"))
                return result
            self._waiting.append((operation, result))
            if len(self._waiting) == 1:
                threading.Thread(target=self._run, name="disk", daemon=True).start()
                self._changed.wait(patience)
        return result

    def finish(self, seconds: float) -> None:
        """Wait for all operations, for at most this long."""
        with self._changed:
            if self._waiting:
                self._changed.wait(seconds)

    def _run(self) -> None:
        while True:
            operation, result = self._waiting[0]
            try:
                result.set_result(operation())
            except Exception as error:
                result.set_exception(error)
            with self._changed:
                self._waiting.popleft()
                if not self._waiting:
                    self._changed.notify_all()
                    return


class LossyOutput(io.TextIOBase):
    """Writes to a file's descriptor through a `DiskThread`. Text that cannot be written is lost."""

    def __init__(self, file: TextIO, disk: DiskThread) -> None:
        self._file, self._disk = file, disk

    def write(self, text: str) -> int:
        self._disk.submit(partial(self._write, text.encode(errors="backslashreplace")))
        return len(text)

    def _write(self, data: bytes) -> None:
        os.write(self._file.fileno(), data)  # the file's own buffer would fail again when the process ends

    def fileno(self) -> int:
        return self._file.fileno()
