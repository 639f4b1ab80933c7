"""Commands that a leader gives by itself: alarms, compactions.

Nobody waits for them. One that is lost is given again at a later look, because its effect is not there then.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import Final

from etcray.member.consensus.driver import Driver
from etcray.raft.errors import NotLeaderError, ProposalDroppedError
from etcray.raft.ready import Role
from etcray_storage.commands import (
    INTERNAL_SESSION,
    Batch,
    CommandKind,
    Payload,
    encode_batch,
    encode_payload,
)

REPEAT_SECONDS: Final = 2.0
"""A command whose effect is not seen yet is not given again for so long."""


class OwnCommands:
    """Used by the thread that looks regularly, and by others at once when a state differs."""

    def __init__(
        self,
        driver: Driver,
        clock: Callable[[], float],
        time_ms: Callable[[], int],
        sequences: Iterator[int],
    ) -> None:
        self._driver = driver
        self._clock = clock
        self._time_ms = time_ms
        self._sequences = sequences
        self._given_at: dict[Hashable, float] = {}
        """When each was given last. Bounded by what can be commanded of each member."""

    @property
    def leads(self) -> bool:
        """Whether this member may command anything."""
        if self._driver.soft_state.role is Role.LEADER:
            return True
        self._given_at.clear()
        return False

    def give(self, what: Hashable, kind: CommandKind, request: bytes) -> None:
        """`what` tells it from others."""
        now = self._clock()
        last = self._given_at.get(what)
        if last is not None and now < last + REPEAT_SECONDS:
            return
        self._given_at[what] = now
        batch = Batch(INTERNAL_SESSION, next(self._sequences), 0, bytes([kind]), [request])
        try:
            self._driver.propose(encode_payload(Payload(self._time_ms(), [encode_batch(batch)])))
        except (NotLeaderError, ProposalDroppedError):
            self._given_at.pop(what, None)  # another thread may have cleared it
