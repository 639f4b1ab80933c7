"""Commands that the leader proposes on its own, such as alarms and compactions.

No caller waits for them. A lost one is proposed again by a later poll, which finds its effect missing.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import Final

from etcray.member.consensus.driver import Driver
from etcray.raft.errors import NotLeaderError, ProposalDroppedError
from etcray.raft.ready import Role
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Batch,
    CommandKind,
    Payload,
    encode_batch,
    encode_payload,
)

REPEAT_SECONDS: Final = 2.0
"""The minimum interval before a command whose effect is missing is proposed again."""


class InternalCommands:
    """Used by the flusher, and by any thread that finds a differing state hash."""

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
        self._proposed_at: dict[Hashable, float] = {}
        """When each command was last proposed. There are only a few keys for each member."""

    @property
    def leads(self) -> bool:
        """Whether this member is the leader, and so may propose."""
        if self._driver.soft_state.role is Role.LEADER:
            return True
        self._proposed_at.clear()
        return False

    def propose(self, what: Hashable, kind: CommandKind, request: bytes) -> bool:
        """Propose a command, unless one with the same `what` was proposed within `REPEAT_SECONDS`. Returns
        whether it was proposed."""
        now = self._clock()
        last = self._proposed_at.get(what)
        if last is not None and now < last + REPEAT_SECONDS:
            return False
        self._proposed_at[what] = now
        batch = Batch(INTERNAL_SESSION, next(self._sequences), 0, bytes([kind]), [request])
        try:
            self._driver.propose(encode_payload(Payload(self._time_ms(), [encode_batch(batch)])))
        except (NotLeaderError, ProposalDroppedError):
            self._proposed_at.pop(what, None)  # another thread may have cleared it
            return False
        return True
