"""Turns the state machine's results into a reply of bounded size.

Referenced values are read. A body above `PIECE_BYTES` stays on the member (`held_answers`). A batch of reads
is answered only up to `REPLY_BYTES` and `REPLY_SECONDS`, and the gateway resends the rest. Other callers,
such as the history, get one complete reply.

An unexpected error here fails only the affected request, and is logged. This module changes no state, so the
member continues.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, final

from etcray.member.consensus.applier import Applier
from etcray.member.reads.held_answers import HeldAnswers
from etcray.member.reads.range_reader import RangeReader, reader_of
from etcray.member.reads.values import BRIEF_BYTES_MAX
from etcray.protocol.member import PIECE_BYTES, Outcome, PieceReply, PieceRequest, ReadRequest
from etcray.support.waiters import Steps
from etcray_storage import errors
from etcray_storage.errors import STORAGE_FAILURES
from etcray_storage.mvcc.memory import references
from etcray_storage.mvcc.memory.listing import total_size
from etcray_storage.mvcc.memory.range import Selection, arrange
from etcray_storage.mvcc.rows import TablesClosedError
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import Answer, Batch, BatchAnswer, ReadKind, inner_kinds
from etcray_storage.protocol.limits import KIB, MIB

REPLY_BYTES: Final = 4 * MIB
REPLY_SECONDS: Final = 0.1
COMMAND_REPLY_BYTES: Final = 16 * MIB
"""Commands cannot be resent, so once a reply has this size, bodies above `HELD_BYTES_MIN` are held."""
HELD_BYTES_MIN: Final = 32 * KIB

_KEY: Final = bytes([ReadKind.KEY])
_KEYS: Final = bytes([ReadKind.KEY, ReadKind.KEY_AS_USER])


@final
class Columns:
    """Answers in the columnar form of a reply."""

    __slots__ = ("bodies", "errors", "held", "revisions")

    def __init__(self, revisions: list[int], numbers: list[int], bodies: list[bytes]) -> None:
        self.revisions = revisions
        self.errors = numbers
        self.bodies = bodies
        self.held: dict[int, int] = {}

    def append(self, answer: Answer) -> None:
        self.revisions.append(answer.revision)
        self.errors.append(answer.error)
        self.bodies.append(answer.body)

    def set_held(
        self, place: int, number: int, refusal: int = errors.REQUEST_TOO_MANY_REQUESTS.number
    ) -> None:
        """Record that the body at `place` is held under `number`. If `number` is 0, the member refused to
        hold the body, and the answer becomes the error `refusal`."""
        self.set_error(place, 0 if number else refusal)
        if number:
            self.held[place] = number

    def set_error(self, place: int, number: int) -> None:
        self.errors[place], self.bodies[place] = number, b""

    def cut(self, count: int) -> None:
        del self.revisions[count:], self.errors[count:], self.bodies[count:]


@final
class Answers:
    """Thread-safe."""

    def __init__(self, applier: Applier, on_request_failed: Callable[[Exception], None]) -> None:
        self._applier = applier
        self._on_request_failed = on_request_failed
        self.held = HeldAnswers(applier)

    def _report(self, error: Exception) -> None:
        """Log the error, or re-raise it if the storage has failed or closed."""
        if isinstance(error, (*STORAGE_FAILURES, TablesClosedError)):
            raise error
        self._on_request_failed(error)

    def fetch_ahead(self, batch: Batch) -> Steps[None]:
        """As `Values.fetch_ahead`. If it fails, the batch is proposed anyway."""
        try:
            yield from self._applier.values.fetch_ahead(batch)
        except Exception as error:
            self._report(error)

    def piece(self, request: PieceRequest) -> PieceReply:
        """As `HeldAnswers.piece`."""
        try:
            return self.held.piece(request)
        except Exception as error:
            self._report(error)
            return PieceReply(Outcome.NOT_LEADER, error=errors.INTERNAL.number)

    def of_commands(self, answer: BatchAnswer, takes_pieces: bool, used_bytes: int = 0) -> Steps[Columns]:
        """Build the reply to a batch of commands. `answer` is not modified, because the session keeps it. A
        response that cannot be completed becomes a timeout, which tells the client that the write may have
        happened. `used_bytes` is the size of other batches' bodies in the same reply."""
        try:
            return (yield from self._of_commands(answer, takes_pieces, used_bytes))
        except Exception as error:
            self._report(error)
        columns = Columns(answer.revisions, answer.errors.copy(), answer.bodies.copy())
        for place in range(len(columns.bodies)):
            if references.is_marked(columns.bodies[place]):
                columns.set_error(place, errors.TIMEOUT.number)
        return columns

    def _of_commands(self, answer: BatchAnswer, takes_pieces: bool, total: int) -> Steps[Columns]:
        columns = Columns(answer.revisions, answer.errors.copy(), answer.bodies.copy())
        for place in range(len(columns.bodies) if takes_pieces else 0):
            size = _size(columns.bodies[place])
            if size > (PIECE_BYTES if total <= COMMAND_REPLY_BYTES else HELD_BYTES_MIN):
                number = self.held.hold_body(
                    columns.bodies[place], columns.revisions[place] - 1, is_write=True
                )
                columns.set_held(place, number, errors.TIMEOUT.number)
            else:
                total += size
        columns.bodies, lost = yield from self._applier.values.complete(columns.bodies)
        for place in lost:
            columns.errors[place] = errors.TIMEOUT.number
        return columns

    def of_reads(self, request: ReadRequest) -> Steps[Columns]:
        """Answer a batch of reads. Each read sees one consistent state."""
        kinds, requests = request.kinds, request.requests
        try:
            return (yield from self._of_reads(kinds, requests, request.takes_pieces))
        except Exception as error:
            self._report(error)
        if len(requests) == 1:
            return Columns([0], [errors.INTERNAL.number], [b""])
        return (yield from self._each_alone(request))

    def _each_alone(self, request: ReadRequest) -> Steps[Columns]:
        """Retry the reads one by one: they come from many clients, and only the failing one should get the
        error."""
        columns = Columns([], [], [])
        total = 0
        for place in range(len(request.requests)):
            kind, data = request.kinds[place : place + 1], request.requests[place]
            one = yield from self.of_reads(ReadRequest(False, kind, [data], 0, request.takes_pieces))
            columns.append(Answer(one.revisions[0], one.errors[0], one.bodies[0]))
            if one.held:
                columns.set_held(place, one.held[0])
            total += len(one.bodies[0])
            if request.takes_pieces and total >= REPLY_BYTES:
                break
        return columns

    def _of_reads(self, kinds: bytes, requests: list[bytes], takes_pieces: bool) -> Steps[Columns]:
        found = None if kinds.strip(_KEY) else self._applier.read_keys(requests, True)
        if found is not None:
            columns = Columns([found[0]] * len(requests), [0] * len(requests), found[1])
        elif takes_pieces and kinds.strip(_KEYS):
            return (yield from self._one_by_one(kinds, requests))
        else:
            columns = Columns([], [], [])
            for answer in self._applier.read(kinds, requests, references=True):
                columns.append(answer)
        if takes_pieces:
            self._bound(columns)
        if _has_references(columns.bodies):
            yield from self._complete(columns, kinds, requests)
        return columns

    def _bound(self, columns: Columns) -> None:
        total = 0
        for place in range(len(columns.bodies)):
            if total >= REPLY_BYTES:
                columns.cut(place)
                return
            total += self._hold_if_large(columns, place)

    def _hold_if_large(self, columns: Columns, place: int) -> int:
        """Returns the bytes that the read adds to the reply."""
        body = columns.bodies[place]
        size = _size(body)
        if size <= PIECE_BYTES:
            return size
        columns.set_held(place, self.held.hold_body(body, columns.revisions[place], is_write=False))
        return 0

    def _complete(self, columns: Columns, kinds: bytes, requests: list[bytes]) -> Steps[None]:
        columns.bodies, lost = yield from self._applier.values.complete(columns.bodies)
        for place in lost:  # a compaction came in between
            answer = self._applier.read(kinds[place : place + 1], [requests[place]])[0]
            columns.revisions[place], columns.errors[place] = answer.revision, answer.error
            columns.bodies[place] = answer.body

    def _one_by_one(self, kinds: bytes, requests: list[bytes]) -> Steps[Columns]:
        """Run the reads separately, so that writes are applied between them."""
        columns = Columns([], [], [])
        total, end = 0, time.monotonic() + REPLY_SECONDS
        for place in range(len(requests)):
            reader = reader_of(self._applier, kinds[place], requests[place])
            if reader is not None and (yield from self._range(reader, columns)):
                total += len(columns.bodies[place])
            else:
                columns.append(
                    self._applier.read(kinds[place : place + 1], [requests[place]], references=True)[0]
                )
                kind = inner_kinds(kinds[place : place + 1], [requests[place]])[0]
                if kind != ReadKind.LEASE_TIME_TO_LIVE:  # the leader has yet to fill in the TTL
                    total += self._hold_if_large(columns, place)
            if total >= REPLY_BYTES or time.monotonic() >= end:
                break
        yield from self._complete(columns, kinds, requests)
        return columns

    def _range(self, reader: RangeReader, columns: Columns) -> Steps[bool]:
        """Append the range's answer. False leaves it to the state machine, because the range is small or
        fails."""
        first = reader.first_slice()
        if first is None:
            return False
        if reader.is_all(first):
            if reader.request.sort_target == RangeRequest.VALUE:
                if total_size(first.pairs) <= PIECE_BYTES:
                    return False
            else:
                found, more = arrange(Selection(reader.request, first.revision, first.pairs, first.count))
                if total_size(found) <= PIECE_BYTES:
                    whole = yield from self._applier.values.complete_pairs(found)
                    if whole is None:
                        return False
                    columns.append(Answer(first.revision, 0, wire.range_response(whole, more, first.count)))
                    return True
        columns.append(Answer(first.revision, 0, b""))
        columns.set_held(len(columns.bodies) - 1, self.held.hold_range(reader))
        return True


def _has_references(bodies: list[bytes]) -> bool:
    return any(map(references.is_marked, bodies))


def _size(body: bytes) -> int:
    """The body's size including referenced values. A body that is slow to measure counts as large."""
    if not references.is_marked(body):
        return len(body)
    return references.split(body).size if len(body) <= BRIEF_BYTES_MAX else max(len(body), PIECE_BYTES + 1)
