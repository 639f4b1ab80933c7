"""Fills the store, reports its position to the members, and applies its retention.

It requests the next rows once the last are stored, so the disk limits its speed, and its memory is bounded.
On a full disk it reports the problem and retries. Stale queries still run.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

import pyarrow as pa

from etcray.history.fetch_plan import FetchPlan, Step
from etcray.history.links import MemberLinks
from etcray.history.replication.copying import Copying
from etcray.history.replication.peers import Peers
from etcray.history.threads import Threads
from etcray.protocol.member import (
    HistoryRowsReply,
    HistoryRowsRequest,
    Outcome,
    decode_history_rows_reply,
    encode,
)
from etcray.protocol.methods import Kind
from etcray.support import timers
from etcray.support.tick_clock import wall_ms
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.history.base import BaseBuilder
from etcray_storage.history.erasing import due, erase_due
from etcray_storage.history.erasures import redacted
from etcray_storage.history.rows import Compaction, HistoryBatch
from etcray_storage.history.store import HistoryStore
from etcray_storage.mvcc.tables.schema import REVISIONS_ARROW
from etcray_storage.protocol.limits import WATCH_POLL_SECONDS
from etcray_storage.protocol.types import NOBODY, MemberId

CALL_TIMEOUT_SECONDS: Final = WATCH_POLL_SECONDS + 2.0
CALL_TIMEOUT_SECONDS_MAX: Final = 300.0
"""The upper bound of the call timeout. A revision is sent in one reply, which takes long if it deletes
gigabytes of keys. So the timeout doubles while requests for rows time out at a member that still answers
small calls."""
REPORT_SECONDS: Final = 2.0
"""How often the position is reported to the members. They consider rewriting their tables at the same
interval."""
FORGET_SECONDS: Final = 10.0
"""The interval between retention checks."""
FORGET_REST_FACTOR: Final = 10
FORGET_SECONDS_MAX: Final = 300.0
"""After a long step, retention rests this many times as long, up to this limit. So a short retention of many
keys does not rewrite them all the time."""
STORAGE_SECONDS: Final = 5.0
"""The pause between two attempts to write to a full disk."""


class Fetcher:
    """Owns the appending side of the store from `start` to `close`."""

    def __init__(
        self,
        store: HistoryStore,
        links: MemberLinks,
        on_failure: Callable[[BaseException], None],
        copying: Copying | None = None,
        number: int = 0,
        require_control: Callable[[int], str] = lambda version: "",
    ) -> None:
        """`number` identifies this copy to the members. `require_control` is `ControlCache.require`."""
        self._require_control = require_control
        self._store = store
        self._copying = copying or Copying(store, Peers())
        self._links = links
        self._threads = Threads(on_failure)
        self._plan = FetchPlan(store.position, number)
        self._base: BaseBuilder | None = None
        """The stored part of the base that is being fetched."""
        self._compacted = -1
        """The newest compaction passed to the store, which ignores those that it already has."""
        self._moved = timers.Condition(threading.Lock())
        """Guards the plan and the fields below. Notified whenever the position changes."""
        self._wanted = 0
        """The highest revision that a query waits for."""
        self._is_closed = self._threads.is_stopping
        self.problem = ""
        """Why fetching fails; empty if it works."""
        self.forget_problem = ""
        """Why retention fails; empty if it works."""
        self.open_through = 0
        """The revision through which authentication was off, as a member last reported; 0 if it was on."""
        self.source = NOBODY
        self._time_offset_ms: float | None = None
        """The cluster's time at this machine's boot, once a member has told it."""
        self._is_damaged = False
        """A part could not be read, so the fetcher thread has to verify the store."""
        self._storage_failures = 0
        self._call_seconds = CALL_TIMEOUT_SECONDS
        self._clearings: list[tuple[Future[None], Callable[[], None]]] = []
        """Pending requests to drop all revisions, one for each waiting caller. Only the fetcher thread may
        execute them."""

    def start(self) -> None:
        self._threads.start("fetcher", self._step)
        self._threads.start("reporter", self._report)
        self._threads.start("retention", self._forget)

    def close(self) -> None:
        """Returns once nothing appends any more. Waiting queries fail."""
        self._threads.stop(self.wake)
        for clearing, _ in self._clearings:
            clearing.set_result(None)
        self._drop_base()

    # --- for other threads ------------------------------------------------------------------------

    def time_ms(self) -> int:
        """The cluster's time, by which retention goes. This machine's until a member has answered."""
        offset_ms = self._time_offset_ms
        return wall_ms() if offset_ms is None else int(offset_ms + timers.since_boot() * 1000)

    def set_members(self, members: list[MemberId]) -> None:
        with self._moved:
            self._plan.set_members(members)
        self.wake()

    def member_died(self, member: MemberId) -> None:
        with self._moved:
            self._plan.member_died(member)

    @property
    def position(self) -> int:
        with self._moved:
            return self._plan.position

    @property
    def lag_revisions(self) -> int:
        with self._moved:
            return self._plan.lag_revisions

    def wait_for(self, revision: int, deadline: float, is_cancelled: Callable[[], bool]) -> bool:
        """Wait until the store has a revision and no pending erasure. Returns False at the deadline, on
        close, or when cancelled. A thread that cancels must call `wake`.
        """
        with self._moved:
            while self._plan.position < revision or self._store.is_erasing:
                remaining = deadline - time.monotonic()
                if remaining <= 0 or self._is_closed() or is_cancelled():
                    return False
                if revision > self._wanted:
                    self._wanted = revision
                    if not self.problem:
                        self._threads.wake("fetcher")
                self._moved.wait(remaining)
            return True

    def why_not_at(self, revision: int) -> str:
        """Explain why `wait_for` has failed."""
        if self._store.is_erasing:
            return f"the history is erasing values{': ' if self.problem else ''}{self.problem}"
        position = self.position
        reason = self.problem or "it is catching up"
        return f"the history is at revision {position}, the cluster at {revision}: {reason}"

    def wait_until_erased(self) -> str:
        """Returns why the recorded erasures cannot be finished now; empty once they are."""
        with self._moved:
            self._threads.wake("fetcher")
            failures = self._storage_failures
            while self._store.is_erasing and not self._is_closed() and self._storage_failures == failures:
                if self.problem and not due(self._store):
                    break  # it needs rows that no member sends
                self._moved.wait(WATCH_POLL_SECONDS)
        if not self._store.is_erasing:
            return ""
        return "the history is stopping" if self._is_closed() else self.problem

    def report_position(self, skipped: MemberId = NOBODY) -> None:
        """Tell the members which rows they need not keep for the history any more."""
        for member in self._links.members:
            if member != skipped:
                self._report_to(member)

    def position_report(self) -> HistoryRowsRequest:
        with self._moved:
            return self._plan.position_report()

    def _report_to(self, member: MemberId) -> bool:
        """Returns False if the member does not answer."""
        try:
            self._links.call(member, Kind.HISTORY_ROWS, encode(self.position_report()), CALL_TIMEOUT_SECONDS)
        except MemberUnreachableError:
            return False
        return True

    def suspect_damage(self) -> None:
        """Report that a query could not read a part. Damaged parts are dropped and fetched again."""
        self._is_damaged = True
        self.wake()

    def clear(self, then: Callable[[], None] = lambda: None) -> None:
        """Drop all revisions, call `then`, and fetch again. Returns once that is done, or the fetcher is
        closed. Raises StorageFullError."""
        clearing: Future[None] = Future()
        with self._moved:
            if self._is_closed():
                return
            self._clearings.append((clearing, then))
        clearing.result()

    def wake(self) -> None:
        """End the fetcher's pause, and make waiting queries check whether they are cancelled."""
        self._threads.wake("fetcher")
        with self._moved:
            self._moved.notify_all()

    # --- the threads ------------------------------------------------------------------------------

    def _report(self) -> float:
        self.report_position(skipped=self.source)
        return REPORT_SECONDS

    def _forget(self) -> float:
        has_more, started = False, time.monotonic()
        try:
            has_more = self._store.forget(self._is_closed)
            self.forget_problem = ""
        except StorageFullError as error:
            self.forget_problem = f"retention needs free space for the keys that it keeps: {error}"
        except StorageCorruptError:
            self._is_damaged = True
        rest = min(FORGET_REST_FACTOR * (time.monotonic() - started), FORGET_SECONDS_MAX)
        return 0.0 if has_more else max(FORGET_SECONDS, rest)

    def _step(self) -> float:
        """Run one step. A step that fails halfway changes nothing, except that an unfinished base starts
        again.
        """
        try:
            if self._clearings:
                self._clear()
            if self._is_damaged:
                self._copying.drop()
                self._store.verify()
                self._is_damaged = False
                self._advance()
            if due(self._store):
                self._erase()
            if self._base is not None or (pause := self._copying.step()) is None:
                return self._fetch()
            self.problem = ""
            self._advance()
            return pause
        except (StorageFullError, StorageCorruptError) as error:
            self._is_damaged = isinstance(error, StorageCorruptError)
            self._abandon_base()
            advice = "" if self._is_damaged else "; `etcray history prune` frees space"
            self.problem = f"the history cannot be written: {error}{advice}"
            with self._moved:
                self._storage_failures += 1
                self._moved.notify_all()
            return STORAGE_SECONDS

    def _erase(self) -> None:
        self._abandon_base()  # its files may hold values that are redacted now
        erase_due(self._store, self._is_closed)
        self.wake()

    def _clear(self) -> None:
        self._abandon_base()
        with self._moved:
            clearing, then = self._clearings.pop()
        try:
            self._store.clear()
            then()
        except BaseException as error:
            clearing.set_exception(error)
            raise
        self._copying.emptied()
        self._advance()
        clearing.set_result(None)

    def _fetch(self) -> float:
        """Request rows from a member. Returns the seconds until the next request."""
        started = time.monotonic()
        with self._moved:
            member = self._plan.choose(self._links.leader, started)
            request = self._plan.request()
        if self._base is not None and not request.base_revision:
            self._drop_base()
        if member == NOBODY:
            self.problem = "no member is known yet"
            return WATCH_POLL_SECONDS
        try:
            reply = self._links.ask(
                member, Kind.HISTORY_ROWS, encode(request), decode_history_rows_reply, self._call_seconds
            )
        except MemberUnreachableError as error:
            if time.monotonic() - started >= 0.9 * self._call_seconds and self._report_to(member):
                self._call_seconds = min(2 * self._call_seconds, CALL_TIMEOUT_SECONDS_MAX)
            return self._failed(member, f"does not answer: {error}")
        if reply.outcome is not Outcome.ANSWERED:
            return self._failed(member, f"cannot serve: {reply.outcome.name}")
        self._call_seconds = CALL_TIMEOUT_SECONDS
        if reply.time_ms:
            self._time_offset_ms = reply.time_ms - timers.since_boot() * 1000
        if problem := self._require_control(reply.control_version):
            self.problem = f"new rows may be redacted, and the erasures cannot be read: {problem}"
            return WATCH_POLL_SECONDS
        self._take(member, reply)
        self.problem = ""
        with self._moved:
            return 0.0 if self._wanted > self._plan.position else self._plan.pause(started, time.monotonic())

    def _take(self, member: MemberId, reply: HistoryRowsReply) -> None:
        with self._moved:
            step = self._plan.answered(member, reply, time.monotonic())
            base_revision = self._plan.base_revision
        self.source = member
        if step is Step.APPEND:
            self._append(reply)
            self.open_through = self._store.position if reply.is_open else 0
        elif step is Step.BEGIN_BASE:
            self._drop_base()
            if self._copying.catch_up():
                with self._moved:
                    self._plan.base_revision = 0
            else:
                self._base = self._store.begin_base(base_revision)
        elif step in (Step.ADD_TO_BASE, Step.FINISH_BASE):
            assert self._base is not None, "rows of a base that was not begun"
            rows = _table(reply.rows)
            if rows.num_rows:
                self._base.add(redacted(rows, self._store.manifest.erasures))
            if step is Step.FINISH_BASE:
                self._base.finish()
                self._base = None
                self._advance()

    def _append(self, reply: HistoryRowsReply) -> None:
        compactions = []
        if reply.compact_revision > self._compacted:
            compactions.append(Compaction(reply.compact_revision, self.time_ms()))
        after = self._store.position
        if reply.through_revision > after or compactions:
            self._store.append(HistoryBatch(after, reply.through_revision, _table(reply.rows), compactions))
            self._compacted = max(self._compacted, reply.compact_revision)
            self._advance()

    def _advance(self) -> None:
        with self._moved:
            self._plan.position = self._store.position
            self._moved.notify_all()

    def _abandon_base(self) -> None:
        self._drop_base()
        with self._moved:
            self._plan.base_revision = 0

    def _drop_base(self) -> None:
        """Discard an unfinished base, and any files received from another copy."""
        base, self._base = self._base, None
        if base is not None:
            base.abort()
        self._copying.drop()

    def _failed(self, member: MemberId, problem: str) -> float:
        self.problem = f"member {member:x} {problem}"
        with self._moved:
            return self._plan.failed(member, time.monotonic())


def _table(rows: bytes) -> pa.Table:
    """Decode the rows. A large revision spans several record batches."""
    messages = (one for one in pa.ipc.MessageReader.open_stream(rows) if one.type != "schema")
    return pa.Table.from_batches(
        [pa.ipc.read_record_batch(one, REVISIONS_ARROW) for one in messages], REVISIONS_ARROW
    )
