# etcray: compiled
"""Applies committed entries in order, and wakes the calls that wait for them.

Applying is the only work of a member that grows with the number of client requests, so it has its own thread:
neither a follower's ack nor the leader's next append waits for it. If there is little to apply and a caller
is waiting, the thread that learned of the commit applies it inline (`apply_here`), which saves one thread
wake-up.

Entries that no caller waits for, as on a follower, are applied in batches after a short pause. That costs
less, and keeps the GIL free for the ack. The pause ends when a caller starts waiting, or when enough has been
queued by the time an ack is sent: the next entry goes to another follower (`raft.preferred`), so applying
delays no ack then.

Two kinds of callers wait here. A proposal waits for the answers to its batch. A linearizable read waits until
its read index is applied, then reads under the state lock, so that it sees only whole entries.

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
from etcray.member.work import Activity, Work
from etcray.support import timers
from etcray.support.waiters import Waiter
from etcray_storage.machine.machine import INLINE_BYTES, StateMachine
from etcray_storage.mvcc.memory.range import Selection
from etcray_storage.mvcc.memory.store import WHOLE
from etcray_storage.mvcc.rows import RowsNeededError
from etcray_storage.protocol.commands import Answer, BatchAnswer
from etcray_storage.protocol.types import Entry, EntryKind, Index, Membership

UNAWAITED_PAUSE_SECONDS: Final = 0.01
UNAWAITED_BYTES: Final = 8 * 1024
"""Entries that no caller waits for are batched for this time, or up to this size."""

EVENTS_FIRST_MAX: Final = 4
"""For an entry with at most this many changes, watchers are notified before writers, as in etcd. Otherwise
the writers come first, so that their next entry is under way while the events are delivered. The
history is always last."""

HERE_BYTES_MAX: Final = 32 * 1024
"""The most that is applied inline: the calling thread also has a peer's next messages to handle."""

_SMALL_CHANGES_BYTES_MAX: Final = 16 * HERE_BYTES_MAX

SLOW_APPLY_SECONDS: Final = 0.1
"""The threshold for logging a slow entry, as in etcd. It includes the wait for readers."""

BatchId = tuple[int, int]
"""(session, sequence)"""


class BatchWaiter(Waiter[BatchAnswer]):
    """A proposal that waits for its answers."""

    __slots__ = ("committed_at", "is_in_log")

    def __init__(self) -> None:
        super().__init__()
        self.is_in_log = False
        """This leader has appended the batch, for this call or an earlier one."""
        self.committed_at = 0.0
        """When this member learned of the commit, by `time.monotonic`. Set with the answers."""


@final
class _Committed:
    """The committed entries of one `Ready`, with their total size and the time at which they were queued."""

    __slots__ = ("at", "bytes", "entries")

    def __init__(self, entries: Sequence[Entry], at: float) -> None:
        self.entries = entries
        self.at = at
        self.bytes: int = sum(len(entry.data) for entry in entries)


class Applier:
    """Owns the state machine. Every access to it takes the lock `state`."""

    def __init__(
        self,
        machine: StateMachine,
        on_applied: Callable[[Entry, StateMachine], None],
        on_membership: Callable[[Index, Membership], None],
        on_failure: Callable[[BaseException], None],
        on_slow: Callable[[float, int], None] = lambda seconds, size: None,
        throttle: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_slow` gets the duration and size of each entry that exceeds SLOW_APPLY_SECONDS. The applier's
        own thread calls `throttle` before a large entry and after one that changed much; it holds no lock
        then, and may block."""
        self.machine = machine
        self.compactable_index = machine.applied_index
        """Entries up to here are applied and their membership changes reported, so the log may drop them."""
        self._on_applied = on_applied
        """Called after each entry, under `state`, before its answers are delivered."""
        self._on_membership = on_membership
        """Called after each MEMBERSHIP entry, holding only `_apply_lock`, before its answers are delivered;
        see `driver`."""
        self.events = EventRing(machine.revision, machine.compact_revision)
        """The events for watching gateways. Appended under `state`, so they never lag the machine."""
        self._on_failure = on_failure
        self._on_slow = on_slow
        self._throttle = throttle
        self.state = threading.Lock()
        """Guards the state machine. It is held for one whole entry, or for a batch of reads."""
        self.values = Values(lambda: self.machine, self.state, on_failure)
        self._queue_lock = threading.Lock()
        """Guards the queue and the waiters."""
        self._wakeup = timers.Condition(self._queue_lock)
        self._queue: deque[_Committed] = deque()
        """Entries that are committed and durable, but not yet applied. The core bounds them: by
        UNCOMMITTED_BYTES_MAX on the leader, and by the append window on a follower."""
        self._queued_bytes = 0
        """The size of the queued entries. It decides whether to apply inline, and whether to pause for
        more."""
        self._answers: dict[BatchId, list[BatchWaiter]] = {}
        """The calls that wait for each batch's answers. A batch that was resent may have several."""
        self._applied_waiters: list[tuple[Index, int, Waiter[bool]]] = []
        """A heap of the callers that wait for an index to be applied: (index, waiter number, waiter)."""
        self._waiter_number = 0
        """Orders the heap's waiters that have the same index."""
        self._apply_lock = threading.Lock()
        """The one thread that takes entries from the queue and applies them holds this lock."""
        self.work = Work(Activity.APPLY, lambda: bool(self._queue) or self._apply_lock.locked())
        """Shows the watchdog whether applying makes progress."""
        self._is_pausing = False
        """The thread is batching entries, and is woken only by a waiter or a large queue."""
        self._closed = False
        self._runner = threading.Thread(target=self._run, name="applier", daemon=True)

    def start(self) -> None:
        self._runner.start()

    @property
    def applied_index(self) -> Index:
        return self.machine.applied_index

    def enqueue(self, entries: Sequence[Entry]) -> None:
        """Queue committed entries, each exactly once and in order, until the next `wake` or `apply_here`.
        Called under the driver's mutex."""
        committed = _Committed(entries, time.monotonic())
        with self._queue_lock:
            self._queued_bytes += committed.bytes
            self._queue.append(committed)

    def wake(self) -> None:
        """Have the applier's thread apply what is queued."""
        if self._queue:
            with self._queue_lock:
                if not self._is_pausing or self._queued_bytes >= UNAWAITED_BYTES:
                    self._wakeup.notify()

    def apply_here(self) -> None:
        """Apply the queue on this thread if it is small, a caller is waiting and no other thread is applying.
        Otherwise wake the applier's thread. Must not be called under the driver's mutex."""
        if not self._queue:
            return
        is_awaited = self._answers or self._applied_waiters
        if is_awaited and self._queued_bytes <= HERE_BYTES_MAX and self._apply_lock.acquire(blocking=False):
            try:
                self._apply_all(may_read=False)
            finally:
                self._apply_lock.release()
        self.wake()

    def expect(self, batch: BatchId) -> BatchWaiter:
        """Register for the answers to a batch, before it is proposed."""
        waiter = BatchWaiter()
        with self._queue_lock:
            waiting = self._answers.setdefault(batch, [])
            waiter.is_in_log = any(earlier.is_in_log for earlier in waiting)
            waiting.append(waiter)
            self._end_pause()
        return waiter

    def forget(self, batch: BatchId, waiter: BatchWaiter) -> None:
        """Give up a waiter whose batch may never be applied. Does nothing if the waiter already has its
        answer."""
        with self._queue_lock:
            waiting = self._answers.get(batch)
            if waiting is None or waiter not in waiting:
                return
            waiting.remove(waiter)
            if not waiting:
                del self._answers[batch]
        waiter.resolve(None)

    def give_up_all(self) -> None:
        """Leadership is lost: every waiting proposal must be sent to the new leader."""
        with self._queue_lock:
            waiting = [waiter for waiters in self._answers.values() for waiter in waiters]
            self._answers.clear()
        for waiter in waiting:
            waiter.resolve(None)

    def when_applied(self, index: Index, waiter: Waiter[bool]) -> None:
        """Resolve the waiter as soon as `index` is applied, which may be at once."""
        with self._queue_lock:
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
        """Answer reads in order, each from one consistent state. A read that needs rows from the tables is
        interrupted, its rows are loaded without the lock, and it is tried again: applying never waits for
        SQL. With `references`, a body may hold references in place of values, which `values` fills in
        later."""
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
        """Call `StateMachine.select`. Rows from the tables are loaded without the lock, as in `read`."""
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
        """Call `StateMachine.read_keys`, and also return the revision at which all keys were read."""
        with self.state:
            bodies = self.machine.read_keys(requests, references)
            return None if bodies is None else (self.machine.revision, bodies)

    def replace(self, machine: StateMachine) -> None:
        """Switch to the state machine of a snapshot; the caller holds `state`. The queue can be dropped,
        because the snapshot is newer than everything committed here."""
        assert machine.applied_index > self.machine.applied_index, "a snapshot that is not newer"
        self.machine = machine
        self.compactable_index = machine.applied_index
        self.events.reset(machine.revision, machine.compact_revision)
        with self._queue_lock:
            self._queue.clear()
            self._queued_bytes = 0
            waiting, self._applied_waiters = self._applied_waiters, []
        for _, _, waiter in waiting:
            waiter.resolve(None)

    def close(self) -> None:
        with self._queue_lock:
            self._closed = True
            self._wakeup.notify()
        self.events.close()
        if self._runner.is_alive():
            self._runner.join()
        with self._apply_lock:
            pass  # wait for a thread that is applying inline
        self.give_up_all()

    def apply_queued(self, may_read: bool = True) -> bool:
        """Apply the next queued group of entries on this thread, which must hold `_apply_lock` unless it is
        the only one. False if the queue was empty, or if `may_read` is off and an entry may need the disk.
        """
        with self._queue_lock:
            if not self._queue:
                return False
            committed = self._queue.popleft()
            self._queued_bytes -= committed.bytes
        for place, entry in enumerate(committed.entries):
            if may_read:
                self.work.begin()
            # A small entry can write much, with `ignore_value` or by deleting a range.
            follows_large_change = self.machine.changes.size > _SMALL_CHANGES_BYTES_MAX
            if may_read and (follows_large_change or len(entry.data) > HERE_BYTES_MAX):
                self._throttle()
            missing = self._uncached(entry)
            if (missing or follows_large_change) and not may_read:
                self._put_back(_Committed(committed.entries[place:], committed.at))
                return False
            self.work.begin()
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
        with self._queue_lock:
            self._queued_bytes += committed.bytes
            self._queue.appendleft(committed)

    def _run(self) -> None:
        """The applier thread's loop. After applying entries it pauses for more instead of waiting to be
        woken, so a steady stream of entries needs no wake-ups."""
        is_busy = False
        try:
            while True:
                with self._queue_lock:
                    while not is_busy and not self._queue and not self._closed:
                        self._wakeup.wait()
                    is_due = self._answers or self._applied_waiters or self._queued_bytes >= UNAWAITED_BYTES
                    if not self._closed and not is_due and not self.events.has_relayed_polls:
                        self._is_pausing = True
                        self._wakeup.wait(UNAWAITED_PAUSE_SECONDS)
                        self._is_pausing = False
                    if self._closed:
                        return
                with self._apply_lock:
                    is_busy = self._apply_all()
        except BaseException as e:
            self._on_failure(e)
            raise

    def _apply_all(self, may_read: bool = True) -> bool:
        """Apply the whole queue; the caller holds `_apply_lock`. False if it was empty. After a failed entry
        nothing more is applied, because the state may be half updated."""
        has_applied = False
        try:
            while not self._closed and self.apply_queued(may_read):
                has_applied = True
        except BaseException:
            self._closed = True
            raise
        if self.work.thread is not None:
            self.work.end()
        return has_applied

    def _end_pause(self) -> None:
        """End the batching pause, because a caller is waiting."""
        if self._is_pausing:
            self._wakeup.notify()

    def _apply(self, entry: Entry, committed_at: float, fetched: list[bytes] | None) -> None:
        """Apply one entry, then wake its watchers, proposals and reads. `fetched` has the values that were
        read from disk for it."""
        begun = time.monotonic()
        with self.state:
            if entry.index <= self.machine.applied_index:
                return  # a snapshot installed meanwhile covers it
            machine = self.machine
            if fetched:
                machine.keep(fetched, for_next_entry=True)
            answers = machine.apply(entry)
            self.events.append(machine.changes, machine.revision, machine.compact_revision)
            self.events.auth_changes = machine.auth_changes
            changes = len(machine.changes)
            self._on_applied(entry, machine)
            membership = machine.membership
        seconds = time.monotonic() - begun
        if seconds > SLOW_APPLY_SECONDS:
            self._on_slow(seconds, len(entry.data))
        resolved: list[tuple[BatchWaiter, BatchAnswer]] = []
        applied: list[Waiter[bool]] = []
        with self._queue_lock:
            for answer in answers:
                for waiter in self._answers.pop((answer.session, answer.sequence), ()):
                    waiter.committed_at = committed_at
                    resolved.append((waiter, answer))
            while self._applied_waiters and self._applied_waiters[0][0] <= entry.index:
                applied.append(heapq.heappop(self._applied_waiters)[2])
        if entry.kind is EntryKind.MEMBERSHIP:
            # The waiters are already unregistered: a leader that removes itself steps down in this call, and
            # the client that asked for it must still get its answer.
            self._on_membership(entry.index, membership)
        self.compactable_index = max(self.compactable_index, entry.index)
        if changes <= EVENTS_FIRST_MAX:
            self.events.notify(only_watches=True)
        for waiter, _ in resolved:  # first, because a resent copy proceeds once the original is answered
            waiter.is_in_log = True
        for waiter, answer in resolved:
            waiter.resolve(answer)
        for read in applied:
            read.resolve(True)
        self.events.notify()
