# etcray: compiled
"""Counts the calls of a method by result, and times them.

The counters are plain integers, because every request updates them, always on the gateway's loop. Timing a
call costs more than counting it, so a busy method is only sampled.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from etcray_storage.errors import Code
from etcray_storage.support.histogram import Histogram

UNARY: Final = "unary"
SERVER_STREAM: Final = "server_stream"
BIDI_STREAM: Final = "bidi_stream"

OK: Final = 0
"""A plain integer, which is faster than the enum in compiled code."""
CODES: Final = len(Code)
ALL_TIMED: Final = 1_000
"""The first calls of a method are all timed; after those, one in `TIMED_EVERY`."""
TIMED_EVERY: Final = 16


@final
class Tally:
    __slots__ = ("failed", "kind", "received", "sent", "started", "succeeded", "took")

    def __init__(self, kind: str = UNARY) -> None:
        self.kind = kind
        """The call type, as gRPC's own metrics name it."""
        self.started: i64 = 0
        self.succeeded: i64 = 0
        self.failed: list[int] = [0] * CODES
        """Failed calls, by status code."""
        self.received = 0
        """Messages received on streams; `sent` counts the other direction. A unary call has one of each."""
        self.sent = 0
        self.took = Histogram(0.001, 14)

    def begin(self) -> i64:
        """Count a new call. Returns the weight of its duration; 0 if it need not be timed."""
        self.started += 1
        if self.started <= ALL_TIMED:
            return 1
        return 0 if self.started % TIMED_EVERY else TIMED_EVERY

    def end(self, code: i64) -> None:
        if code == OK:
            self.succeeded += 1
        else:
            self.failed[code] += 1
