"""Admits large batches to the log no faster than the members finish them.

Heartbeats, small writes and the rounds of reads all travel behind the entries in flight. So the bytes between
proposal and answer are limited to those that were answered within the last election timeout. A cluster that
keeps up doubles this limit with each round. One batch, or `ADMITTED_BYTES_MIN`, is always admitted.

The other batches wait in their calls, in order of arrival. Refusing them would cost more, because their
gateways would send the bytes again. A gateway limits its own batches in flight, and so this queue.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Final

from etcray.support.waiters import Waiter
from etcray_storage.protocol.limits import KIB, MIB

LARGE_BYTES: Final = 128 * KIB
"""A smaller batch needs no admission."""
ADMITTED_BYTES_MIN: Final = 1 * MIB
FINISHED_KEPT: Final = 1_024
TURN_SECONDS_MAX: Final = 30.0
"""How long a batch waits for its turn. Its gateway has given up its commands by then."""


class BatchAdmission:
    """Thread-safe."""

    def __init__(self, clock: Callable[[], float], election_seconds: float) -> None:
        self._clock = clock
        self._election_seconds = election_seconds
        self._lock = threading.Lock()
        """Guards the attributes below. No other lock is taken while it is held."""
        self._waiting: dict[Waiter[bool], int] = {}
        self._admitted: dict[Waiter[bool], int] = {}
        self._finished: deque[tuple[float, int]] = deque(maxlen=FINISHED_KEPT)
        """The time and size of recently answered batches."""

    def enter(self, size: int) -> Waiter[bool]:
        """Return the batch's turn, which is resolved once it may be proposed. The caller has to `leave`."""
        turn: Waiter[bool] = Waiter()
        with self._lock:
            self._waiting[turn] = size
        self._admit(self._clock())
        return turn

    def leave(self, turn: Waiter[bool], *, is_answered: bool) -> None:
        now = self._clock()
        with self._lock:
            self._waiting.pop(turn, None)
            size = self._admitted.pop(turn, 0)
            if is_answered:
                self._finished.append((now, size))
        self._admit(now)

    def _admit(self, now: float) -> None:
        turns = []
        with self._lock:
            while self._finished and self._finished[0][0] < now - self._election_seconds:
                self._finished.popleft()
            limit = max(ADMITTED_BYTES_MIN, sum(size for _, size in self._finished))
            room = limit - sum(self._admitted.values())
            for turn, size in list(self._waiting.items()):
                if self._admitted and size > room:
                    break
                self._admitted[turn] = self._waiting.pop(turn)
                room -= size
                turns.append(turn)
        for turn in turns:
            turn.resolve(True)
