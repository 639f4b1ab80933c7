"""Large answers that a member holds while gateways fetch them in pieces.

Work is done only inside a gateway's call, and a bounded amount in each. So an abandoned answer costs no CPU,
and a cancelled read stops. A held range is only its request until it fits into `HELD_BYTES_MAX`; then it is a
list of references, and values are read for one piece at a time.
"""

from __future__ import annotations

import secrets
import threading
import time
from itertools import count
from typing import Final

from etcray.member.consensus.applier import Applier
from etcray.member.feeds.event_ring import NO_EVENTS, Columns
from etcray.member.reads.range_reader import RangeChangedError, RangeReader
from etcray.member.reads.values import Pin
from etcray.protocol.member import (
    HELD_SECONDS,
    PIECE_BYTES,
    EventPiece,
    Outcome,
    PieceReply,
    PieceRequest,
    encode,
)
from etcray_storage.errors import EtcdError
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.listing import Listing
from etcray_storage.protocol.limits import MIB

HELD_BYTES_MAX: Final = 128 * MIB
"""Memory of all answers that one member holds. Further ranges wait, but one range is always admitted."""
WRITES_HELD_BYTES_MAX: Final = 8 * HELD_BYTES_MAX
"""The higher limit for write responses, which cannot be retried."""
HELD_ANSWERS_MAX: Final = 4_096
"""Further large reads are refused with "too many requests"."""
WORKERS_MAX: Final = 2
"""The most calls that build pieces at once. Each competes with consensus for the GIL."""
STEP_SECONDS: Final = 0.1
"""A call that has not computed the size in this time returns, and the gateway calls again."""
QUEUED_SECONDS: Final = 5.0
"""How long an answer that waits for memory keeps its place in the queue after its last request."""
BODY_COPIES: Final = 3
"""A body that is split into pieces uses about this multiple of its length."""
EVENT_BYTES: Final = 256
"""The approximate overhead of one held event."""

_GONE: Final = PieceReply(Outcome.NOT_LEADER)


def event_sizes(events: Columns) -> list[int]:
    """The size of each event, including its key and its whole previous pair."""
    previous = events.previous or [b""] * len(events.keys)
    together = zip(events.keys, events.events, previous, strict=True)
    return [len(key) + len(event) + pairs.size(pair) for key, event, pair in together]


class _Held:
    def __init__(self, reader: RangeReader | None, body: bytes, pin: Pin | None) -> None:
        self.reader = reader
        self.body = body
        """Used if there is no reader."""
        self.events = NO_EVENTS
        self.event_starts: list[int] = []
        """For held events: the start of each piece, and the end of the last."""
        self.pin = pin
        self.listing: Listing | None = None
        """Set once the listing is complete."""
        self.admitted_bytes = BODY_COPIES * len(body)
        self.named_at = time.monotonic()
        self.refused_at = float("-inf")
        """When it was last told to wait for memory."""
        self.turn = threading.Lock()
        """Serializes a resent call with the original."""


class HeldAnswers:
    """Thread-safe."""

    def __init__(self, applier: Applier) -> None:
        self._applier = applier
        self._lock = threading.Lock()
        self._held: dict[int, _Held] = {}
        """By number, oldest first."""
        self._numbers = count(secrets.randbits(62) + 1)  # random, so that no earlier process's number matches
        self._workers = threading.BoundedSemaphore(WORKERS_MAX)
        self.admitted_bytes = 0

    @property
    def count(self) -> int:
        return len(self._held)

    def hold_range(self, reader: RangeReader) -> int:
        """Returns its number, or 0 if there are too many."""
        return self._hold(_Held(reader, b"", None)) if len(self._held) < HELD_ANSWERS_MAX else 0

    def hold_body(self, body: bytes, revision: int, *, is_write: bool) -> int:
        """Hold a body whose values were current at this revision or later. Returns its number, or 0 if it is
        refused: the body already exists, so it cannot wait for memory."""
        if self.admitted_bytes >= WRITES_HELD_BYTES_MAX if is_write else self._is_full():
            return 0
        oldest = min(revision, self._applier.machine.compact_revision)  # it may read earlier revisions
        return self._hold(_Held(None, body, self._applier.values.pin(max(oldest, 0))))

    def hold_events(self, events: Columns, sizes: list[int]) -> int:
        """As `hold_body`. `sizes`: from `event_sizes`."""
        if self._is_full():
            return 0
        held = _Held(None, b"", self._applier.values.pin(events.revisions[0] - 1))
        held.events, held.event_starts = events, [0]
        held.admitted_bytes = sum(map(len, events.events)) + EVENT_BYTES * len(sizes)
        total = 0
        for place, size in enumerate(sizes):
            if total and total + size > PIECE_BYTES:
                held.event_starts.append(place)
                total = 0
            total += size
        held.event_starts.append(len(sizes))
        return self._hold(held)

    def _is_full(self) -> bool:
        return len(self._held) >= HELD_ANSWERS_MAX or self.admitted_bytes >= 2 * HELD_BYTES_MAX

    def _hold(self, held: _Held) -> int:
        with self._lock:
            number = next(self._numbers)
            self._held[number] = held
            self.admitted_bytes += held.admitted_bytes
        return number

    def expire(self) -> None:
        """Drop the answers whose gateway has gone silent. Call often."""
        if self._held:
            oldest = time.monotonic() - HELD_SECONDS
            self._drop([number for number, held in self._held.copy().items() if held.named_at < oldest])

    def _drop(self, numbers: list[int]) -> None:
        with self._lock:
            for number in numbers:
                held = self._held.pop(number, None)
                if held is not None:
                    self.admitted_bytes -= held.admitted_bytes
                    if held.pin is not None:
                        held.pin.release()

    def piece(self, request: PieceRequest) -> PieceReply:
        """May wait for the disk."""
        self._drop(request.drop)
        for number in (request.number, *request.keep):
            if (named := self._held.get(number)) is not None:
                named.named_at = time.monotonic()
        held = self._held.get(request.number)
        if held is None:
            return _GONE
        with held.turn, self._workers:
            try:
                if held.event_starts:
                    return self._event_piece(held, request.offset)
                return self._work(request.number, held, request.offset)
            except (RangeChangedError, EtcdError):  # compacted
                self._drop([request.number])
                return _GONE

    def _event_piece(self, held: _Held, place: int) -> PieceReply:
        some = slice(held.event_starts[place], held.event_starts[place + 1])
        revisions, keys, events, previous = held.events
        piece = EventPiece(
            revisions[some], keys[some], events[some], self._applier.values.fill(previous[some])
        )
        return PieceReply(Outcome.ANSWERED, len(held.event_starts) - 1, encode(piece))

    def _work(self, number: int, held: _Held, offset: int) -> PieceReply:
        reader, end = held.reader, time.monotonic() + STEP_SECONDS
        while held.listing is None:
            if reader is None:
                listing = Listing(PIECE_BYTES)
                listing.add_body(held.body)
                held.listing, held.body = listing, b""
            elif not self._admit(number, held, reader):
                return PieceReply(Outcome.BUSY)
            elif reader.step():
                held.listing = reader.listing
            elif time.monotonic() >= end:
                return PieceReply(Outcome.ANSWERED)
        data = b""
        if offset >= 0:
            piece = held.listing.piece_at(offset)
            data = piece.with_values(self._applier.values.fill(piece.references()))[offset - piece.offset :]
        return PieceReply(Outcome.ANSWERED, held.listing.size, data, 0 if reader is None else reader.revision)

    def _admit(self, number: int, held: _Held, reader: RangeReader) -> bool:
        """Reserve the memory that the reader needs now. Returns False if it must wait: the memory is in use,
        or an older answer is waiting for memory too."""
        wanted, now = reader.memory_bytes, time.monotonic()
        with self._lock:
            if number not in self._held:
                raise RangeChangedError
            if held.pin is not None and wanted == held.admitted_bytes:
                return True
            self.admitted_bytes -= held.admitted_bytes  # two growing readers must not wait for each other
            held.admitted_bytes = 0
            is_behind = any(
                other < number and now - one.refused_at < QUEUED_SECONDS for other, one in self._held.items()
            )
            # Only ranges are waited for: bodies and events are held at once, so there may always be some.
            has_range = any(one.reader is not None and one.admitted_bytes for one in self._held.values())
            if is_behind or (has_range and self.admitted_bytes + wanted > HELD_BYTES_MAX):
                held.refused_at = now
                return False
            held.admitted_bytes, held.refused_at = wanted, float("-inf")
            self.admitted_bytes += wanted
            if held.pin is None:
                revision = reader.request.revision
                held.pin = self._applier.values.pin(
                    revision if revision > 0 else self._applier.machine.revision
                )
            return True
