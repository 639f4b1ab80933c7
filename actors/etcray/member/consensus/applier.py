# etcray: compiled
"""Applies committed entries in order, and wakes whoever waits for what they did.

Applying is the only work of a member that grows with the number of client requests, so it has a
thread of its own: a follower's ack must not wait for it, and neither must the leader's next Append. But where
it is little and somebody waits for it, the thread that learned of the commit does it itself (`apply_here`): a
client waits for one thread less to wake up.

Where nobody waits for an entry, as on a follower, it is applied a little later, with those that come
meanwhile: that costs less than to begin for each of them anew, and an ack does not compete with it for the
interpreter. Whoever begins to wait has everything applied at once. So has a follower that has gathered
enough, when it has sent an ack: the next entry goes to another one (`raft.carriers`), so no ack waits then.

Two kinds of callers wait here. A proposal waits for the answers to its batch. A linearizable read
waits until the index that ReadIndex gave it is applied, then reads under the lock under which entries
are applied, so that it sees whole entries only.

Values that an entry needs and the cache lacks are read before the lock is taken, and only by the applier's
own thread. On the leader they are usually cached by then (`Values.fetch_ahead`).
"""

from __future__ import annotations

import heapq
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, final

from etcray.member.feeds.event_ring import EventRing
from etcray.member.reads.values import FetchedRows, Values
from etcray.support.waiters import Waiter
from etcray_storage.commands import Answer, BatchAnswer
from etcray_storage.machine.machine import INLINE_BYTES, StateMachine
from etcray_storage.mvcc.memory.range import Selection
from etcray_storage.mvcc.memory.store import WHOLE
from etcray_storage.mvcc.rows import RowsNeededError
from etcray_storage.types import Entry, EntryKind, Index, Membership

UNAWAITED_PAUSE_SECONDS: Final = 0.01
UNAWAITED_BYTES: Final = 8 * 1024
"""For how long entries gather for which nobody waits, and up to which size."""

EVENTS_FIRST_MAX: Final = 4
"""Of an entry with so few changes, watchers hear before its writers, as in etcd. Many writers are answered
first: their next entry is on its way while the events are handed out."""

HERE_BYTES_MAX: Final = 32 * 1024
"""More than this is left to the applier's thread: whoever learned of the commit has the next messages of a
peer to look after."""

_SMALL_CHANGES_BYTES_MAX: Final = 16 * HERE_BYTES_MAX

SLOW_APPLY_SECONDS: Final = 0.1
"""For one entry, with the wait for those who read; as etcd's."""

BatchId = tuple[int, int]
"""(session, sequence)"""


class BatchWaiter(Waiter[BatchAnswer]):
    """A proposal that waits for its answers."""

    __slots__ = ("committed_at",)

    def __init__(self) -> None:
        super().__init__()
        self.committed_at = 0.0
        """When this member learned that a majority has it, by `time.monotonic`. Set with the answers."""


@final
class _Committed:
    __slots__ = ("at", "bytes", "entries")

    def __init__(self, entries: Sequence[Entry], at: float) -> None:
        self.entries = entries
        self.at = at
        self.bytes: int = sum(len(entry.data) for entry in entries)


class Applier:
    """Owns the state machine. `state` is the lock under which everything on it happens."""

    def __init__(
        self,
        machine: StateMachine,
        on_applied: Callable[[Entry, StateMachine], None],
        on_membership: Callable[[Index, Membership], None],
        on_failure: Callable[[BaseException], None],
        on_slow: Callable[[float, int], None] = lambda seconds, size: None,
        throttle: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_slow` hears of entries that took longer than SLOW_APPLY_SECONDS: how long, and their bytes.
        The applier's own thread calls `throttle` before each large entry, and after one that changed much.
        It holds no lock then, and may block."""
        self.machine = machine
        self.settled_index = machine.applied_index
        """Up to here entries are applied, and their changes of members reported: the log may forget them."""
        self._on_applied = on_applied
        """Called after each entry, under `state`, before anybody learns of its answers."""
        self._on_membership = on_membership
        """Called after each entry of kind MEMBERSHIP, without any lock but the turn, before anybody learns of
        its answers; see the story in `driver`."""
        self.events = EventRing(machine.revision, machine.compact_revision)
        """What watching gateways wait at; fed under `state`, so that it never lags behind the machine."""
        self._on_failure = on_failure
        self._on_slow = on_slow
        self._throttle = throttle
        self.state = threading.Lock()
        self.values = Values(lambda: self.machine, self.state, on_failure)
        self._changing = threading.Lock()
        """Guards the queue and whoever waits."""
        self._wakeup = threading.Condition(self._changing)
        self._queue: deque[_Committed] = deque()
        """Committed, durable, not yet applied. Bounded by what the core hands out: it stops at
        UNCOMMITTED_BYTES_MAX on the leader, and a follower is sent no more than its window."""
        self._queued_bytes = 0
        self._answers: dict[BatchId, list[BatchWaiter]] = {}
        self._applied_waiters: list[tuple[Index, int, Waiter[bool]]] = []
        self._waiter_number = 0
        self._turn = threading.Lock()
        """Whoever holds it takes entries from the queue and applies them."""
        self._is_pausing = False
        """The thread lets entries gather. Woken only by somebody who waits for one, or when they are many."""
        self._closed = False
        self._runner = threading.Thread(target=self._run, name="applier", daemon=True)

    def start(self) -> None:
        self._runner.start()

    @property
    def applied_index(self) -> Index:
        return self.machine.applied_index

    def enqueue(self, entries: Sequence[Entry]) -> None:
        """Committed entries, each exactly once and in order. Called under the driver's lock. They wait for
        the next `wake` or `apply_here`."""
        committed = _Committed(entries, time.monotonic())
        with self._changing:
            self._queued_bytes += committed.bytes
            self._queue.append(committed)

    def wake(self) -> None:
        """Have the applier's thread apply what is queued."""
        if self._queue:
            with self._changing:
                if not self._is_pausing or self._queued_bytes >= UNAWAITED_BYTES:
                    self._wakeup.notify()

    def apply_here(self) -> None:
        """Apply what is queued on this thread, if somebody waits for it and it is little. Otherwise, or if
        another thread is at it, have the applier's own do it. Not under the driver's lock."""
        if not self._queue:
            return
        is_awaited = self._answers or self._applied_waiters
        if is_awaited and self._queued_bytes <= HERE_BYTES_MAX and self._turn.acquire(blocking=False):
            try:
                self._apply_all(may_read=False)
            finally:
                self._turn.release()
        self.wake()

    def expect(self, batch: BatchId) -> BatchWaiter:
        """Register for the answers to a batch, before it is proposed."""
        waiter = BatchWaiter()
        with self._changing:
            self._answers.setdefault(batch, []).append(waiter)
            self._end_pause()
        return waiter

    def forget(self, batch: BatchId, waiter: BatchWaiter) -> None:
        """The caller gave up; without this a batch that never comes would stay in the table."""
        with self._changing:
            waiting = self._answers.get(batch)
            if waiting is not None and waiter in waiting:
                waiting.remove(waiter)
                if not waiting:
                    del self._answers[batch]

    def give_up_all(self) -> None:
        """Leadership is lost: every waiting proposal must be sent to the new leader."""
        with self._changing:
            waiting = [waiter for waiters in self._answers.values() for waiter in waiters]
            self._answers.clear()
        for waiter in waiting:
            waiter.resolve(None)

    def when_applied(self, index: Index, waiter: Waiter[bool]) -> None:
        """Resolve the waiter as soon as `index` is applied, which may be at once."""
        with self._changing:
            if self.machine.applied_index < index:
                self._waiter_number += 1
                heapq.heappush(self._applied_waiters, (index, self._waiter_number, waiter))
                self._end_pause()
                return
        waiter.resolve(True)

    def read(
        self,
        kinds: bytes,
        requests: Sequence[bytes],
        references: bool = False,
    ) -> list[Answer]:
        """Answer reads in order, each from one state. One that needs rows is interrupted, its rows are loaded
        without the lock, and it is tried again: applying never waits for SQL. With `references`, bodies may
        be marked instead, for `values` to complete."""
        answers: list[Answer] = []
        loaded = FetchedRows(0)
        room = INLINE_BYTES
        while len(answers) < len(requests):
            try:
                with self.state:
                    for position in range(len(answers), len(requests)):
                        inline_bytes = room if references else WHOLE
                        answer = self.machine.read(kinds[position], requests[position], loaded, inline_bytes)
                        answers.append(answer)
                        room = max(0, room - len(answer.body))
            except RowsNeededError as needed:
                if loaded.position != len(answers):
                    loaded = FetchedRows(len(answers))
                loaded.load(needed, self.values)
        return answers

    def select(self, kind: int, request: bytes, with_count: bool = True) -> Selection | None:
        """As `StateMachine.select`; rows are loaded as by `read`."""
        loaded = FetchedRows(0)
        while True:
            try:
                with self.state:
                    return self.machine.select(kind, request, loaded, with_count)
            except RowsNeededError as needed:
                loaded.load(needed, self.values)

    def read_keys(
        self, requests: Sequence[bytes], references: bool = False
    ) -> tuple[int, list[bytes]] | None:
        """As `StateMachine.read_keys`, with the revision of which all of them are."""
        with self.state:
            bodies = self.machine.read_keys(requests, references)
            return None if bodies is None else (self.machine.revision, bodies)

    def replace(self, machine: StateMachine) -> None:
        """Go on with the state of a snapshot. The caller holds `state`. Nothing that was handed over
        before can be missing in it: the snapshot is newer than everything committed here."""
        assert machine.applied_index > self.machine.applied_index, "a snapshot that is not newer"
        self.machine = machine
        self.settled_index = machine.applied_index
        self.events.reset(machine.revision, machine.compact_revision)
        with self._changing:
            self._queue.clear()
            self._queued_bytes = 0
            waiting, self._applied_waiters = self._applied_waiters, []
        for _, _, waiter in waiting:
            waiter.resolve(None)

    def close(self) -> None:
        with self._changing:
            self._closed = True
            self._wakeup.notify()
        self.events.close()
        if self._runner.is_alive():
            self._runner.join()
        with self._turn:
            pass  # another thread may be at it
        self.give_up_all()

    def apply_queued(self, may_read: bool = True) -> bool:
        """Apply the next piece that was handed over, on the calling thread, which must be the only one
        that does: it has the turn, or there are no others. False if there was none, or if it stopped at an
        entry that may have to wait for the disk, and `may_read` is not set."""
        with self._changing:
            if not self._queue:
                return False
            committed = self._queue.popleft()
            self._queued_bytes -= committed.bytes
        for place, entry in enumerate(committed.entries):
            # A small entry can write much, with `ignore_value` or by deleting a range.
            follows_much = self.machine.changes.size > _SMALL_CHANGES_BYTES_MAX
            if may_read and (follows_much or len(entry.data) > HERE_BYTES_MAX):
                self._throttle()
            missing = self._uncached(entry)
            if (missing or follows_much) and not may_read:
                self._put_back(_Committed(committed.entries[place:], committed.at))
                return False
            self._apply(entry, committed.at, self.values.fill_or_none(missing) if missing else None)
        return True

    def _uncached(self, entry: Entry) -> list[bytes]:
        """References to the values that an entry needs from disk."""
        machine = self.machine
        ranges = machine.entry_needs(entry) if machine.uncached_values else []
        if not ranges:
            return []
        with self.state:
            return self.machine.uncached(ranges)

    def _put_back(self, committed: _Committed) -> None:
        with self._changing:
            self._queued_bytes += committed.bytes
            self._queue.appendleft(committed)

    def _run(self) -> None:
        """After a pause that brought entries comes another one: while they keep coming, nobody who brings
        some has to wake this thread."""
        is_busy = False
        try:
            while True:
                with self._changing:
                    while not is_busy and not self._queue and not self._closed:
                        self._wakeup.wait()
                    is_due = self._answers or self._applied_waiters or self._queued_bytes >= UNAWAITED_BYTES
                    if not self._closed and not is_due:
                        self._is_pausing = True
                        self._wakeup.wait(UNAWAITED_PAUSE_SECONDS)
                        self._is_pausing = False
                    if self._closed:
                        return
                with self._turn:
                    is_busy = self._apply_all()
        except BaseException as e:
            self._on_failure(e)
            raise

    def _apply_all(self, may_read: bool = True) -> bool:
        """The caller has the turn. False if there was nothing. Behind an entry that failed nobody applies
        another one: its state may be half done."""
        is_anything = False
        try:
            while not self._closed and self.apply_queued(may_read):
                is_anything = True
        except BaseException:
            self._closed = True
            raise
        return is_anything

    def _end_pause(self) -> None:
        """Somebody waits now."""
        if self._is_pausing:
            self._wakeup.notify()

    def _apply(self, entry: Entry, committed_at: float, fetched: list[bytes] | None) -> None:
        begun = time.monotonic()
        with self.state:
            if entry.index <= self.machine.applied_index:
                return  # a snapshot that was installed in between holds it
            machine = self.machine
            if fetched:
                machine.keep(fetched, for_next_entry=True)
            answers = machine.apply(entry)
            self.events.append(machine.changes, machine.revision, machine.compact_revision)
            changes = len(machine.changes)
            self._on_applied(entry, machine)
            membership = machine.membership
        seconds = time.monotonic() - begun
        if seconds > SLOW_APPLY_SECONDS:
            self._on_slow(seconds, len(entry.data))
        resolved: list[tuple[BatchWaiter, BatchAnswer]] = []
        applied: list[Waiter[bool]] = []
        with self._changing:
            for answer in answers:
                for waiter in self._answers.pop((answer.session, answer.sequence), ()):
                    waiter.committed_at = committed_at
                    resolved.append((waiter, answer))
            while self._applied_waiters and self._applied_waiters[0][0] <= entry.index:
                applied.append(heapq.heappop(self._applied_waiters)[2])
        if entry.kind is EntryKind.MEMBERSHIP:
            # The waiters are out of the table by now: a leader that removes itself gives up its
            # leadership in here, and whoever asked for that shall get the answer all the same.
            self._on_membership(entry.index, membership)
        self.settled_index = max(self.settled_index, entry.index)
        if changes <= EVENTS_FIRST_MAX:
            self.events.tell()
        for waiter, answer in resolved:
            waiter.resolve(answer)
        for read in applied:
            read.resolve(True)
        if changes > EVENTS_FIRST_MAX:
            self.events.tell()
