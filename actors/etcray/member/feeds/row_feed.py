"""All revisions, for the copies of them that the history actors keep.

A copy that is far behind gets pieces from the tables; one that is close gets what is staged for them, from
memory, and waits here for the next revision. No queue is kept for a copy: its position comes with each
request, it asks for the next piece when it has stored the last one, and so it cannot be overrun. What a
put costs hardly changes: the tables are given the very same Arrow rows.

A compaction forbids reads of the past at once, but its rows go when the tables are rewritten, later. A
rewrite leaves what a copy has not read (`CopyProgress`), within limits: so it does not lose what clients
compact behind it. `complete_from` says from where on nothing has gone. It is read after the rows, and moves
before rows go, so that a rewrite in between cannot take rows unnoticed. A copy that was away for too long
begins anew with a *base*: what the compaction at `complete_from` left of all revisions up to it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

import pyarrow as pa

from etcray.member.consensus.driver import Driver
from etcray.member.feeds.history import ATTEMPTS
from etcray.member.feeds.watching import WAIT_SECONDS_MAX
from etcray.member.owner import Owner
from etcray.protocol.member import HistoryRowsReply, HistoryRowsRequest, Outcome, decode_history_rows_request
from etcray.support.waiters import run
from etcray_storage.limits import HISTORY_FEED_BYTES, HISTORY_UNREAD_SECONDS_MAX
from etcray_storage.mvcc.tables.feed import FeedRows
from etcray_storage.mvcc.tables.schema import REVISIONS_ARROW
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD
from etcray_storage.types import NOBODY, MemberId

HISTORY_FEEDS_MAX: Final = 8
"""Requests for rows that one member serves at once: of the copies, and of their processes that just ended."""

ONE_BATCH_BYTES_MAX: Final = 2**31 - 1
"""What an Arrow array holds. A larger revision is sent as a stream, on whose schema a history of an earlier
version fails instead of losing rows."""

COPY_LIVE_SECONDS: Final = 30.0
"""A copy that is silent for this long while another one is heard no longer holds rows back."""


NOTHING: Final = FeedRows(REVISIONS_ARROW.empty_table(), 0)


class CopyProgress:
    """How far each copy has read, by its requests, which go to all members now and then. Thread-safe.

    Rows are kept for the live copies: one that returns later catches up from another. If all are silent, rows
    are kept for those that were live last."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._started_at = clock()
        self._told: dict[int, tuple[int, float]] = {}
        """By copy: its position, and when it was told."""
        self._lock = threading.Lock()

    def tell(self, through: int, copy: int = 0) -> None:
        """It may go back: the copy was lost, and begins anew."""
        with self._lock:
            now = self._clock()
            live = {other: told for other, told in self._told.items() if told[1] >= now - COPY_LIVE_SECONDS}
            self._told = live | {copy: (through, now)}

    @property
    def read_through(self) -> int:
        """For `Tables.maintain`."""
        positions, times = zip(*self._told.values() or [(0, self._started_at)], strict=True)
        return (
            NOTHING_UNREAD if self._clock() > max(times) + HISTORY_UNREAD_SECONDS_MAX else int(min(positions))
        )


class RowFeed:
    """Bounds how many calls are served at once; each of them holds a thread of the member."""

    def __init__(self, member: MemberId, owner: Owner, driver: Driver, clock: Callable[[], float]) -> None:
        self._member = member
        self._owner = owner
        self._driver = driver
        self.progress = CopyProgress(clock)
        self._calls = threading.BoundedSemaphore(HISTORY_FEEDS_MAX)

    def rows(self, encoded_request: bytes) -> HistoryRowsReply:
        """Wait for rows above a position. Raises msgspec.DecodeError for bytes that are no request.

        A member without a leader sends the asker elsewhere: it may be cut off, and not learn of new
        revisions for as long as that lasts."""
        request = decode_history_rows_request(encoded_request)
        self.progress.tell(request.base_revision or request.after_revision, request.copy)
        if not request.bytes_max:
            return self._none(Outcome.ANSWERED)
        if not self._calls.acquire(blocking=False):
            return self._none(Outcome.BUSY)
        try:
            if self._driver.soft_state.leader == NOBODY:
                return self._none(Outcome.NOT_LEADER)
            wait_seconds = min(request.wait_seconds, WAIT_SECONDS_MAX)
            run(self._owner.applier.events.wait_beyond(request.after_revision, wait_seconds))
            if self._driver.soft_state.leader == NOBODY:
                return self._none(Outcome.NOT_LEADER)
            return self._read(request)
        finally:
            self._calls.release()

    def _read(self, request: HistoryRowsRequest) -> HistoryRowsReply:
        after, base = request.after_revision, request.base_revision
        bytes_max = min(request.bytes_max, HISTORY_FEED_BYTES)
        for _ in range(ATTEMPTS):
            with self._owner.applier.state:
                machine, tables = self._owner.applier.machine, self._owner.tables
                if machine.revision < max(after, base):
                    return self._none(Outcome.NOT_LEADER)
                flush = machine.take_flush()
                if flush is not None:
                    tables.stage(flush)
                revision = machine.revision
                is_open = machine.is_open
            last = base or revision
            found = tables.feed(after, last, bytes_max) if after < last else NOTHING
            if found is None:
                continue
            rows = _encode(found.rows)
            complete_from = tables.complete_from
            with self._owner.applier.state:
                compact_revision = machine.compact_revision
            state = self._driver.soft_state
            return HistoryRowsReply(
                Outcome.ANSWERED, self._member, state.term, state.leader, revision,
                max(found.through, after), compact_revision, complete_from, rows, is_open,
            )  # fmt: skip
        return self._none(Outcome.BUSY)

    def _none(self, outcome: Outcome) -> HistoryRowsReply:
        state = self._driver.soft_state
        return HistoryRowsReply(outcome, self._member, state.term, state.leader, 0, 0, -1, 0, b"")


def _encode(rows: pa.Table) -> bytes:
    if not rows.num_rows:
        return b""
    if rows.nbytes > ONE_BATCH_BYTES_MAX:
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, rows.schema) as stream:
            stream.write_table(rows)
        return bytes(sink.getvalue())
    (batch,) = rows.combine_chunks().to_batches()
    encoded: bytes = batch.serialize().to_pybytes()
    return encoded
