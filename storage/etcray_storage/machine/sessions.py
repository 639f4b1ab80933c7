# etcray: pure
"""Sessions deduplicate batches, so that a resent one is applied once.

A gateway opens a session and numbers its batches. After a leader change it resends a batch, and both copies
may enter the log. The first one applied leaves its answer here; the second gets that answer and changes
nothing. Answers are kept until the gateway acknowledges them.

A stale copy: 1. Batch 7 is delayed at an old leader. 2. The gateway resends it to the new one, gets the
answer, and acknowledges 7 with batch 8. 3. The old copy is committed after all. Its answer is gone, but 7 is
at or below the floor, so it is refused; no client waits for that refusal.

An evicted session: 1. A gateway is silent while 4,096 other sessions are opened. 2. Its session is evicted as
the least recently used. 3. Its next batch is refused with SESSION_EXPIRED, because it may have been applied
before. The gateway opens a new session.

Everything here is replicated state, including the order of use.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import msgspec

from etcray_storage.errors import SESSION_EXPIRED, TIMEOUT_DUE_TO_CONNECTION_LOST
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol.commands import BatchAnswer
from etcray_storage.protocol.limits import MIB, SESSION_ANSWERS_MAX
from etcray_storage.protocol.versions import MANY_GATEWAYS

SESSIONS_MAX: Final = 4_096
"""Gateway sessions that the state machine remembers; the longest unused one is forgotten first. It leaves
room for the sessions of ended gateways beside `GATEWAYS_MAX` running ones."""
FORMER_SESSIONS_MAX: Final = 1_024
"""The same below the cluster version `MANY_GATEWAYS`."""

REMEMBERED_BYTES_MAX: Final = 16 * MIB
"""The most response bytes kept for one batch. A session is stored as one row, and outlives its gateway."""

PART = "session"


class Session(msgspec.Struct, array_like=True):
    used_index: int
    """The index of the entry that last used the session. With `used_place`, the batch's position in that
    entry, it gives the order of use."""
    used_place: int
    floor: int = 0
    """Batches up to this sequence are no longer applied: they were acknowledged, or their answers were
    evicted."""
    answers: dict[int, BatchAnswer] = {}
    """The answers by sequence number, in the order in which they were applied. All numbers are above
    `floor`."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Session).decode


class Sessions:
    """All sessions, the least recently used first."""

    def __init__(self) -> None:
        self._sessions: OrderedDict[int, Session] = OrderedDict()
        self._dirty: set[int] = set()

    def open_session(self, session: int, index: int, place: int, version: int) -> None:
        """Start a session; one that exists already goes on as it is (the opening came twice)."""
        known = self._sessions.get(session)
        if known is not None:
            self._use(session, known, index, place)
            return
        if len(self._sessions) >= (SESSIONS_MAX if version >= MANY_GATEWAYS else FORMER_SESSIONS_MAX):
            forgotten, _ = self._sessions.popitem(last=False)
            self._dirty.add(forgotten)
        self._sessions[session] = Session(index, place)
        self._dirty.add(session)

    def admit(
        self, session: int, sequence: int, acknowledged: int, index: int, place: int
    ) -> BatchAnswer | bool:
        """Return True if the batch is to be applied and its answer passed to `remember`, False if it is
        refused, or the earlier answer if it is a retry."""
        known = self._sessions.get(session)
        if known is None:
            return False
        self._use(session, known, index, place)
        if acknowledged > known.floor:
            known.floor = acknowledged
            for done in [s for s in known.answers if s <= acknowledged]:
                del known.answers[done]
        answer = known.answers.get(sequence)
        if answer is not None:
            return answer
        return sequence > known.floor

    def remembers(self, session: int, sequence: int) -> bool:
        """Whether this batch was already applied, or may have been, and so would not be applied now."""
        known = self._sessions.get(session)
        return known is not None and (sequence <= known.floor or sequence in known.answers)

    def remember(self, answer: BatchAnswer) -> None:
        """Keep the answer of a batch that was just admitted and applied."""
        session = self._sessions[answer.session]
        assert answer.sequence > session.floor, f"batch {answer.sequence} is below {session.floor}"
        session.answers[answer.sequence] = answer
        if len(session.answers) > SESSION_ANSWERS_MAX:
            # A gateway never has this many in flight. Without its answer, a copy of the evicted batch could
            # not be recognized, so the floor rises to it.
            session.floor = min(session.answers)
            del session.answers[session.floor]

    def take_items(self) -> list[StateItem]:
        """What changed since the last call, sorted for determinism."""
        items = []
        for session in sorted(self._dirty):
            known = self._sessions.get(session)
            items.append(StateItem(PART, _key(session), None if known is None else _encode(known)))
        self._dirty.clear()
        return items

    def restore(self, items: list[StateItem]) -> None:
        """Load all sessions from the tables."""
        assert not self._sessions, f"restore into {len(self._sessions)} sessions"
        loaded = [(int.from_bytes(i.key, "big"), _decode(i.value)) for i in items if i.value is not None]
        loaded.sort(key=lambda pair: (pair[1].used_index, pair[1].used_place))
        self._sessions.update(loaded)

    def _use(self, session: int, known: Session, index: int, place: int) -> None:
        known.used_index, known.used_place = index, place
        self._sessions.move_to_end(session)
        self._dirty.add(session)


def bounded(answer: BatchAnswer) -> BatchAnswer:
    """The answer, with its largest responses dropped to fit REMEMBERED_BYTES_MAX. In place of a dropped
    response, a retry gets TIMEOUT_DUE_TO_CONNECTION_LOST, etcd's error for a write whose response was
    lost."""
    excess = sum(map(len, answer.bodies)) - REMEMBERED_BYTES_MAX
    if excess <= 0:
        return answer
    numbers, bodies = answer.errors.copy(), answer.bodies.copy()
    for place in sorted(range(len(bodies)), key=lambda place: -len(bodies[place])):
        excess -= len(bodies[place])
        numbers[place], bodies[place] = TIMEOUT_DUE_TO_CONNECTION_LOST.number, b""
        if excess <= 0:
            break
    return BatchAnswer(answer.session, answer.sequence, answer.revisions, numbers, bodies)


def refusal(session: int, sequence: int, commands: int, revision: int) -> BatchAnswer:
    """The answer to a batch that is not applied."""
    return BatchAnswer(
        session, sequence, [revision] * commands, [SESSION_EXPIRED.number] * commands, [b""] * commands
    )


def _key(session: int) -> bytes:
    return session.to_bytes(8, "big")
