# etcray: pure
"""ReadIndex: linearizable reads without a log entry (thesis 6.4).

A read may be served from a state that has applied everything that was committed when the read began. The
leader's commit index is that point only

1. after it has committed an entry of its own term: until then, entries that an earlier leader committed may
   look uncommitted here; and
2. after a quorum has confirmed, by responding to a request sent *after* the read began, that no other leader
   has been elected.

Confirmation rounds are numbered. Every append carries the number of the newest round, and its response echoes
it. Reads that begin before a round's first request is sent share that round; later reads start a new one. So
a stale, duplicated or reordered response can never confirm a read that began after it.
"""

from __future__ import annotations

from collections import deque

import msgspec

from etcray_storage.protocol.types import Index


class ReadState(msgspec.Struct, frozen=True):
    """The read with this token may be answered once `index` is applied."""

    token: int
    index: Index


class ReadRounds:
    """The pending reads of one leadership. They are lost when it ends: see `unanswered`."""

    def __init__(self) -> None:
        self.sequence = 0
        """The newest round; 0 before the first. Never decreases within a term."""
        self._sequence_is_open = False
        """No request with `sequence` has been sent yet, so a new read may still join the round."""
        self._early: list[int] = []
        """Tokens of reads that began before an entry of the term was committed."""
        self._waiting: deque[tuple[int, int, Index]] = deque()
        """(sequence, token, index) of the reads that await confirmation, oldest first."""

    def begin(self, token: int, index: Index) -> None:
        if not self._sequence_is_open:
            self.sequence += 1
            self._sequence_is_open = True
        self._waiting.append((self.sequence, token, index))

    def begin_early(self, token: int) -> None:
        """Hold the read back until `begin_held` says that the leader knows its commit index."""
        self._early.append(token)

    def begin_held(self, index: Index) -> bool:
        """Begin the reads that were held back. Returns whether there were any."""
        held, self._early = self._early, []
        for token in held:
            self.begin(token, index)
        return bool(held)

    def close_round(self) -> None:
        """Admit no more reads to the newest round, whose requests are about to be sent."""
        self._sequence_is_open = False

    def confirm(self, sequence: int) -> list[ReadState]:
        """A quorum has echoed `sequence`. Returns the reads that this confirms, in order."""
        assert sequence <= self.sequence, f"round {sequence} confirmed, newest is {self.sequence}"
        confirmed: list[ReadState] = []
        while self._waiting and self._waiting[0][0] <= sequence:
            _, token, index = self._waiting.popleft()
            confirmed.append(ReadState(token, index))
        return confirmed

    def unanswered(self) -> list[int]:
        """The tokens of all unconfirmed reads, which fail when the leadership is lost."""
        return [token for _, token, _ in self._waiting] + self._early

    @property
    def is_idle(self) -> bool:
        return not self._waiting
