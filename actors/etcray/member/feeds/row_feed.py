"""Serves all revisions to the copies of the history.

A copy that is far behind gets rows from the tables. One that is close gets the staged rows from memory, and
waits here for the next revision. There is no queue for a copy: each request carries its position, and it asks
again only after storing the last reply, so it cannot be overrun. Puts cost almost nothing extra, since the
tables use the same Arrow rows.

A compaction forbids reads of old revisions at once, but their rows stay until the tables are rewritten.
Within limits, a rewrite keeps the rows that a copy has not read (`CopyProgress`), so clients' compactions do
not make it miss any. `complete_from` is the revision from which no row is missing. It is read after the rows,
and advances before rows are dropped, so a concurrent rewrite is always noticed. A copy that was away for too
long restarts from a *base*: the rows that a compaction at `complete_from` leaves.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

import msgspec
import pyarrow as pa

from etcray.member.cluster_time import ClusterTime, Standing
from etcray.member.consensus.applier import Applier
from etcray.member.consensus.driver import Driver
from etcray.member.feeds.lease_grants import LeaseGrants
from etcray.member.feeds.past_events import ATTEMPTS
from etcray.member.feeds.watching import WAIT_SECONDS_MAX
from etcray.member.storage import MemberStorage
from etcray.protocol.active_lease import ActiveClaim, Rank, Verdict
from etcray.protocol.member import HistoryRowsReply, HistoryRowsRequest, Outcome, decode_history_rows_request
from etcray.raft.errors import NotLeaderError
from etcray.support.waiters import run
from etcray_storage.mvcc.tables.feed import FeedRows
from etcray_storage.mvcc.tables.schema import REVISIONS_ARROW
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD
from etcray_storage.protocol.limits import HISTORY_FEED_BYTES, HISTORY_UNREAD_SECONDS_MAX
from etcray_storage.protocol.types import NOBODY, MemberId

HISTORY_FEEDS_MAX: Final = 8
"""The most row requests that a member serves at once, including those of copies that have just died."""

ONE_BATCH_BYTES_MAX: Final = 2**31 - 1
"""The size limit of an Arrow array. A larger revision is sent as an IPC stream."""

COPY_LIVE_SECONDS: Final = 30.0
"""A copy that is silent for this long while another one is heard no longer holds rows back."""

CONFIRM_SECONDS: Final = 2.0
"""How long a claim of the active copy's lease waits for the leadership to be confirmed."""


NOTHING: Final = FeedRows(pa.Table.from_batches([], REVISIONS_ARROW), 0)  # `empty_table` imports pandas


class CopyProgress:
    """The read position of each copy, which it reports to all members periodically. Thread-safe.

    Rows are kept for the live copies: one that returns later catches up from another. If all are silent, rows
    are kept for those that were live last.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._started_at = clock()
        self._positions: dict[int, tuple[int, float]] = {}
        """For each copy, its position and the time of that report."""
        self._lock = threading.Lock()

    def report(self, through: int, copy: int = 0) -> None:
        """Record a copy's position. It may decrease if the copy was lost and starts over."""
        with self._lock:
            now = self._clock()
            live = {
                other: position
                for other, position in self._positions.items()
                if position[1] >= now - COPY_LIVE_SECONDS
            }
            self._positions = live | {copy: (through, now)}

    @property
    def position(self) -> int:
        """The revision that all live copies have read; 0 before the first report."""
        return min((through for through, _ in self._positions.values()), default=0)

    @property
    def read_through(self) -> int:
        """The position for `Tables.maintain`, which keeps no rows for copies that have long been silent."""
        heard_at = max((at for _, at in self._positions.values()), default=self._started_at)
        return NOTHING_UNREAD if self._clock() > heard_at + HISTORY_UNREAD_SECONDS_MAX else self.position


class RowFeed:
    """Serves the copies' requests for rows. Each blocks a thread, so their number is limited."""

    def __init__(
        self,
        member: MemberId,
        storage: MemberStorage,
        applier: Applier,
        driver: Driver,
        clock: Callable[[], float],
        cluster_time: ClusterTime,
    ) -> None:
        self._member = member
        self._time = cluster_time
        self._storage = storage
        self._applier = applier
        self._driver = driver
        self.progress = CopyProgress(clock)
        self._calls = threading.BoundedSemaphore(HISTORY_FEEDS_MAX)
        self._clock = clock
        self._grants: LeaseGrants | None = None
        """The grants of the last term in which this member led."""
        self._granting = threading.Lock()

    def rows(self, encoded_request: bytes) -> HistoryRowsReply:
        """Wait for rows above a position. Raises msgspec.DecodeError for a malformed request.

        A member without a leader replies NOT_LEADER: it may be partitioned, and miss new revisions.
        """
        request = decode_history_rows_request(encoded_request)
        self.progress.report(request.base_revision or request.after_revision, request.copy)
        if request.claim is not None:
            verdict = self._decide(request.copy, request.claim)
            return msgspec.structs.replace(self._none(Outcome.ANSWERED), verdict=verdict)
        with self._granting:
            if (grants := self._current_grants()) is not None:
                grants.record(request.copy, self._clock())
        if not request.bytes_max:
            return self._none(Outcome.ANSWERED)
        if not self._calls.acquire(blocking=False):
            return self._none(Outcome.BUSY)
        try:
            if self._driver.soft_state.leader == NOBODY:
                return self._none(Outcome.NOT_LEADER)
            wait_seconds = min(request.wait_seconds, WAIT_SECONDS_MAX)
            run(self._applier.events.wait_beyond(request.after_revision, wait_seconds))
            if self._driver.soft_state.leader == NOBODY:
                return self._none(Outcome.NOT_LEADER)
            return self._read(request)
        finally:
            self._calls.release()

    def _current_grants(self) -> LeaseGrants | None:
        """None unless this member leads. The caller holds `_granting`."""
        state = self._driver.soft_state
        if state.leader != self._member:
            return None
        if self._grants is None or self._grants.term != state.term:
            self._grants = LeaseGrants(state.term, self._clock())
        return self._grants

    def _decide(self, copy: int, claim: ActiveClaim) -> Verdict:
        term = self._driver.soft_state.term
        if claim.rank is not Rank.NONE:
            try:
                confirmed = self._driver.read_index()
            except NotLeaderError:
                return Verdict.UNDECIDED
            confirmed.wait(CONFIRM_SECONDS)
            if confirmed.value is None:
                return Verdict.UNDECIDED
        with self._granting:
            grants = self._current_grants()
            if grants is None or grants.term != term:
                return Verdict.UNDECIDED
            return grants.decide(copy, claim, self._clock())

    def _read(self, request: HistoryRowsRequest) -> HistoryRowsReply:
        after, base = request.after_revision, request.base_revision
        bytes_max = min(request.bytes_max, HISTORY_FEED_BYTES)
        for _ in range(ATTEMPTS):
            with self._applier.state:
                machine, tables = self._applier.machine, self._storage.tables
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
            with self._applier.state:
                compact_revision = machine.compact_revision
            state = self._driver.soft_state
            return HistoryRowsReply(
                Outcome.ANSWERED, self._member, state.term, state.leader, revision,
                max(found.through, after), compact_revision, complete_from, rows, is_open,
                control_version=machine.control.version,
                time_ms=self._time() if self._time.standing is Standing.SETTLED else 0,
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
