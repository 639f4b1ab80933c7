"""The periods in which a copy ran and its clock did not jump, so that retention can trust their length.

They are saved in `uptime.json`, or a quiet history that is restarted often would never drop anything. Losing
the file only delays retention.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

import msgspec

from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.history.manifest import read_checked, write_checked
from etcray_storage.history.retention import Span
from etcray_storage.revisions.timeline import CLOCK_SKEW_MS

UPTIME: Final = "uptime.json"
SPANS_MAX: Final = 64
"""Beyond this number, the oldest spans are joined."""
SAVE_SECONDS: Final = 600.0


class _Saved(msgspec.Struct, frozen=True):
    format: Literal[1]
    spans: list[Span]


class Uptime:
    """Not thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._path: Final = directory / UPTIME
        self._spans: list[Span] = []
        with suppress(OSError, StorageCorruptError, msgspec.MsgspecError):
            self._spans = msgspec.json.decode(read_checked(self._path), type=_Saved).spans
        self._since: tuple[int, float] | None = None
        """The wall clock and the monotonic clock at the beginning of the current span."""
        self._saved_at = time.monotonic()

    def until(self, now_ms: int) -> list[Span]:
        """Note the wall clock, and return the spans in order. The last one ends now."""
        seconds = time.monotonic()
        since_ms, since_seconds = self._since or (now_ms, seconds)
        if abs(now_ms - since_ms - (seconds - since_seconds) * 1000) > CLOCK_SKEW_MS:
            since_ms, since_seconds = now_ms, seconds
        self._since = since_ms, since_seconds
        spans = [(first, min(last, since_ms)) for first, last in self._spans if first < since_ms]
        if len(spans) >= SPANS_MAX:
            spans[:2] = [(spans[0][0], spans[1][1])]
        self._spans = [*spans, (since_ms, now_ms)]
        if seconds - self._saved_at >= SAVE_SECONDS:
            self._saved_at = seconds
            with suppress(StorageFullError):
                write_checked(self._path, _Saved(1, self._spans))
        return self._spans
