"""Splits replies that are too large for one Ray message into pieces.

Ray would put such a reply into its object store. If another job has filled that, the call blocks, and with it
other calls of both processes. So the actor keeps the reply and returns a `Beginning`, and the caller fetches
the other pieces from the actor's method `rest`.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable
from itertools import count
from typing import Any, Final

from etcray.runtime.actor_settings import inline_bytes
from etcray_storage.protocol.limits import KIB, MIB

MARGIN_BYTES: Final = 4 * KIB
"""Room for Ray's serialisation overhead."""
KEPT_BYTES_MAX: Final = 512 * MIB
"""The total size of the replies that one actor keeps. Above it the least recently used are dropped, and their
calls fail.
"""
KEPT_SECONDS: Final = 30.0
"""A reply is dropped when no piece of it was fetched for this long."""

Beginning = tuple[int, int, bytes]
"""The number of a kept reply, its size, and its first piece."""


def inline_piece_bytes() -> int:
    """The largest argument or reply that this process can send without the object store."""
    return max(inline_bytes() - MARGIN_BYTES, MARGIN_BYTES)


class LargeReplies:
    """Keeps an actor's large replies until they are fetched. Thread-safe."""

    def __init__(self, clock: Callable[[], float] = time.monotonic, piece_bytes: int = 0) -> None:
        self._piece_bytes = piece_bytes or inline_piece_bytes()
        self._clock = clock
        self._lock = threading.Lock()
        self._kept: dict[int, tuple[bytes, float]] = {}
        """Each reply with the time of its last use, oldest first."""
        self._numbers = count(secrets.randbits(62))

    def offer(self, reply: bytes) -> bytes | Beginning:
        """Return a small reply as it is. Keep a large one, and return its `Beginning`."""
        if len(reply) <= self._piece_bytes:
            return reply
        with self._lock:
            while self._kept and len(reply) + self._kept_bytes() > KEPT_BYTES_MAX:
                del self._kept[next(iter(self._kept))]
            number = next(self._numbers)
            self._kept[number] = reply, self._clock()
        return number, len(reply), reply[: self._piece_bytes]

    def rest(self, number: int, offset: int) -> bytes:
        """Return the piece at this offset. Fetching the last piece drops the reply. Raises LookupError."""
        end = offset + self._piece_bytes
        with self._lock:
            if number not in self._kept:
                raise LookupError("a large reply was dropped before all of it was fetched")
            reply, _ = self._kept.pop(number)
            if end < len(reply):
                self._kept[number] = reply, self._clock()
        return reply[offset:end]

    def expire(self) -> None:
        """Drop the replies whose callers have given up. Call this regularly."""
        oldest = self._clock() - KEPT_SECONDS
        with self._lock:
            self._kept = {number: kept for number, kept in self._kept.items() if kept[1] > oldest}

    def _kept_bytes(self) -> int:
        return sum(len(reply) for reply, _ in self._kept.values())


class Assembly:
    """Joins the pieces of one reply in the caller."""

    __slots__ = ("_number", "_offset", "_pieces", "_size")

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._number = self._size = self._offset = 0

    def add(self, returned: bytes | Beginning) -> bytes | None:
        """Add the result of the call or of `fetch`. Returns the whole reply, or None if more has to be
        fetched.
        """
        if not isinstance(returned, bytes):
            self._number, self._size, returned = returned
        elif not self._pieces:
            return returned
        self._pieces.append(returned)
        self._offset += len(returned)
        return b"".join(self._pieces) if self._offset >= self._size else None

    @property
    def next_piece(self) -> tuple[int, int]:
        """The arguments of `LargeReplies.rest`."""
        return self._number, self._offset

    def fetch(self, handle: Any) -> Any:
        """A reference to the next piece."""
        return handle.rest.remote(*self.next_piece)
