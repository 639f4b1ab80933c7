"""The driver of `raft.Raft`: passes events to the core and performs its effects.

One mutex guards the core. A thread with an event takes it, calls the core, and performs the resulting effects
before releasing it, so effects cannot be reordered. Every effect only queues work: for the log writer, an
outbox or the applier. Only one thing blocks under the mutex: the core reads entries that have left its cache
from disk, as for a follower that is far behind.

    thread                                   call into the core
    receives a peer's messages               step(message)
    fails to reach a peer                    leader_suspected(peer, why)
    has synced the log                       stable_to(index, term)
    has applied a membership change          membership_applied(index, membership)
    serves a gateway's call                  propose(data), read_index(), transfer_leadership(member)
    the timer                                tick(now)

Writing the log and applying do block, so they run after the mutex is released. A thread that delivers
messages or a batch may do both inline (`write_and_apply`); otherwise the log writer and the applier are
woken.

A vote or an ack (`Ready.messages_after_sync`) is sent from the log writer's callback for the record that
covers it, never earlier. Callbacks come in order of submission, so all earlier records are durable too.

A membership change takes effect when it is applied, and the applier holds the state lock while it applies.
The two locks are never held together:

1. The applier applies the entry under the state lock, and releases it.
2. It reports the resulting membership under the mutex. Until then the core uses the old membership, as it
   would if the entry were applied a moment later.
3. A snapshot installed between 1 and 2 brings the membership of a later index. The stale report is then
   recognized by its index and ignored.
4. Only then are the entry's callers answered, so their next change finds this one complete.

The driver needs no thread: `begin` and `tick` run it under any clock. `start_timer` adds a thread that calls
`tick` on time.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Final, Protocol

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.peers import Peers
from etcray.member.work import Activity, Work
from etcray.raft.errors import NotLeaderError
from etcray.raft.events import Cause, EventKind, RaftEvent
from etcray.raft.messages import Message
from etcray.raft.raft import Raft
from etcray.raft.ready import Ready, ReadyRecord, Role, SnapshotWanted, SoftState, Status
from etcray.support import timers
from etcray.support.waiters import ReadWaiter, Waiter
from etcray_storage.log import LogRecord
from etcray_storage.protocol.types import (
    NOBODY,
    EntryKind,
    HardState,
    Index,
    MemberId,
    Membership,
    SnapshotMeta,
    Term,
)

TIMER_STEP_SECONDS: Final = 0.001
"""The timer's shortest sleep."""

TIMER_BUSY_SECONDS: Final = 0.02
"""The timer's longest sleep after it was woken. On a busy leader a deadline is always near, and every append
would otherwise wake it."""

MUTEX_WAIT_SECONDS: Final = 0.05
"""How long `give_way` waits for the mutex before it takes it to be stuck."""


class RecordWriter(Protocol):
    """The driver's interface to `log.LogWriter`. Records become durable, and their callbacks run, in order of
    submission: on another thread or inside `write`, never inside the other methods."""

    def submit(self, record: LogRecord, on_durable: Callable[[], None]) -> None: ...

    def submit_reset(
        self, index: Index, term: Term, hard_state: HardState, on_durable: Callable[[], None]
    ) -> None: ...

    def wake(self) -> None:
        """Wake the writer's thread to write the submitted records."""

    def write(self, seconds_max: float) -> None:
        """Write on this thread if recent writes took less than `seconds_max`. Must not be called under the
        mutex, which the callbacks take."""


class Driver:
    """Owns the core. Every method may be called from any thread."""

    def __init__(
        self,
        raft: Raft,
        writer: RecordWriter,
        hard_state: HardState,
        applier: Applier,
        clock: Callable[[], float],
        on_snapshot_wanted: Callable[[SnapshotWanted], None],
        on_snapshot: Callable[[SnapshotMeta], None],
        on_failure: Callable[[BaseException], None],
        on_leader: Callable[[], None],
        on_events: Callable[[Sequence[RaftEvent]], None],
        peers: Peers,
    ) -> None:
        """`on_leader` is called whenever the leader changes. It and `on_events` run under the mutex."""
        self._raft = raft
        self._writer = writer
        self._hard_state = hard_state
        """The term, vote and commit index last submitted to the log. Every record repeats them."""
        self._applier = applier
        self._clock = clock
        self._on_snapshot_wanted = on_snapshot_wanted
        self._on_snapshot = on_snapshot
        self._on_failure = on_failure
        self._on_leader = on_leader
        self._on_events = on_events
        self._peers = peers
        self._mutex = peers.mutex
        self._unsynced: deque[list[Message]] = deque()
        """For each record being written, oldest first, the messages to send once it is durable."""
        self.writing = Work(Activity.LOG, self._unsynced.__len__)
        """Shows the watchdog whether the log's writes make progress."""
        self.ticking = Work(Activity.RAFT)
        """Shows the watchdog whether the timer makes progress."""
        self.is_log_stalled = False
        """The watchdog sets this while a write to the log hangs. The member does not campaign meanwhile."""
        self._reads: dict[int, ReadWaiter] = {}
        """Reads by their ReadIndex token, until the core confirms or loses them."""
        self.soft_state = SoftState(role=Role.FOLLOWER, leader=NOBODY, term=hard_state.term)
        """The current role, leader and term. It is replaced as a whole, so it may be read without the
        mutex."""
        self.leader_changes = 0
        """How often this member saw a new leader."""
        self._transitions: list[Waiter[bool]] = []
        """Waiters for the next change of leader, term or role."""
        self._membership_index = Index(0)
        """The index of the core's membership. A report about an earlier entry is stale."""
        self._retired = False
        """This member was removed or closed, and takes no more part in consensus."""
        self._closed = False
        """`close` has begun: the timer ends, and `fail` ignores errors."""
        self._timer = threading.Thread(target=self._run_timer, name="raft-timer", daemon=True)
        self._timer_pause_max = math.inf
        self._on_pause: Callable[[float], None]
        self._timer_due = -math.inf
        """When the timer wakes up next; minus infinity if there is no timer to wake."""
        self._wake_timer = timers.Event()
        """This event is set when a deadline has moved to before `_timer_due`."""

    def begin(self) -> None:
        """Start taking part in consensus. Entries that are already known to be committed are
        applied first."""
        with self._mutex:
            self._report_idle("started")
            self._perform()

    def start_timer(self, pause_max: float, on_pause: Callable[[float], None]) -> None:
        """Start the timer thread, which reads the clock at least every `pause_max` seconds. It calls
        `on_pause` with the length of each pause, outside the mutex."""
        self._timer_pause_max, self._on_pause = pause_max, on_pause
        self._timer.start()

    def retire(self) -> None:
        """Stop taking part because this member was removed, even if it has not applied that entry. Its
        applied state stays readable."""
        with self._mutex:
            self._retired = True
            self.soft_state = SoftState(role=Role.FOLLOWER, leader=NOBODY, term=self.soft_state.term)
            self._on_leader()
            self._report_idle("removed from the cluster")
            transitions, self._transitions = self._transitions, []
            reads, self._reads = self._reads, {}
        self._applier.give_up_all()
        for waiter in (*reads.values(), *transitions):
            waiter.resolve(None)

    @property
    def is_retired(self) -> bool:
        """Whether this member has stopped taking part for good. Needs no mutex."""
        return self._retired

    def close(self) -> None:
        self._closed = True
        self._wake_timer.set()
        if self._timer.is_alive():
            self._timer.join()
        with self._mutex:
            self._retired = True
            reads, self._reads = self._reads, {}
            transitions, self._transitions = self._transitions, []
        for waiter in (*reads.values(), *transitions):
            waiter.resolve(None)

    # --- events -------------------------------------------------------------------------------

    def step(self, messages: list[Message]) -> None:
        """Handle a peer's messages. The caller calls `write_and_apply` next."""
        with self._mutex:
            if self._retired:
                return
            now = self._clock()
            for message in messages:
                self._raft.step(message, now)
            self._perform(inline=True)

    def write_and_apply(self, write_seconds_max: float) -> None:
        """Write the queued records and apply the committed entries on this thread, which saves a wake-up
        each. If writes take longer than `write_seconds_max`, they are left to the log's own thread."""
        try:
            self._writer.write(write_seconds_max)
            self._applier.apply_here()
        except Exception as error:
            self.fail(error)
            raise

    def fail(self, error: BaseException) -> None:
        """End the process after an error inside consensus or the state machine, unless it is closing."""
        if not self._closed:
            self._on_failure(error)

    def peer_unreachable(self, member: MemberId, *, is_dead: bool = False) -> None:
        why = "the leader's process ended" if is_dead else "a call to the leader failed"
        with self._mutex:
            if not self._retired:
                self._raft.leader_suspected(member, why, self._clock(), is_dead=is_dead)
                self._perform()

    def peers_found(self) -> None:
        with self._mutex:
            if not self._retired:
                self._raft.peers_found(self._clock())
                self._perform()

    def propose(
        self,
        data: bytes,
        term: Term | None = None,
        kind: EntryKind = EntryKind.COMMANDS,
        *,
        inline: bool = False,
    ) -> None:
        """Append one entry; if `term` is given, only in that term. Raises NotLeaderError or
        ProposalDroppedError, without any effect. With `inline`, the caller calls `write_and_apply` next."""
        with self._mutex:
            if self._retired or (term is not None and term != self.soft_state.term):
                raise NotLeaderError(self.soft_state.leader)
            self._raft.propose(data, self._clock(), kind)
            self._perform(inline=inline)

    def want_commit(self, seconds: float) -> None:
        """For this long, ask the leader to report each commit without waiting for the next heartbeat."""
        with self._mutex:
            self._raft.want_commit(self._clock() + seconds)

    def read_index(self, reader: MemberId = NOBODY) -> ReadWaiter:
        """A waiter that is resolved once everything that was committed when this was called is
        applied here, or given up when this member loses its leadership. Raises NotLeaderError."""
        waiter = ReadWaiter()
        self.read_index_for([waiter], reader)
        return waiter

    def read_index_for(self, waiters: Sequence[ReadWaiter], reader: MemberId = NOBODY) -> None:
        """This works like `read_index`, with one round for all these waiters. If it raises NotLeaderError,
        none of them is registered or resolved."""
        with self._mutex:
            if self._retired:
                raise NotLeaderError(NOBODY)
            now = self._clock()
            for waiter in waiters:
                self._reads[self._raft.read_index(now, reader)] = waiter
            self._perform()

    def checked_read_index(
        self, term: Term, followers: tuple[MemberId, ...], reader: MemberId = NOBODY
    ) -> ReadWaiter:
        """This works like `read_index`, but needs no round if the caller's check of these followers' terms
        confirms the leader: see `Raft.checked_read_index`."""
        with self._mutex:
            if self._retired:
                raise NotLeaderError(NOBODY)
            index = self._raft.checked_read_index(self._clock(), term, followers, reader)
            if index is not None and reader != NOBODY:
                self._perform()
        if index is None:
            return self.read_index(reader)
        waiter = ReadWaiter()
        waiter.index = index
        self._applier.when_applied(index, waiter)
        return waiter

    def nearest_quorum(self) -> tuple[MemberId, ...]:
        with self._mutex:
            return self._raft.nearest_quorum()

    def term(self) -> Term:
        """The current term, which is at least that of every vote that this member has sent."""
        with self._mutex:
            return self._raft.state.term

    def transfer_leadership(self, to: MemberId) -> Waiter[bool]:
        """Start a leadership transfer. The waiter is resolved at the next change of leader, term or role.
        Raises NotLeaderError or TransferRefusedError."""
        waiter: Waiter[bool] = Waiter()
        with self._mutex:
            if self._retired:
                raise NotLeaderError(NOBODY)
            self._raft.transfer_leadership(to, self._clock())
            self._transitions.append(waiter)
            self._perform()
        return waiter

    def give_way(self, why: str, fit: Collection[MemberId]) -> bool:
        """Begin to hand over the leadership: see `Raft.give_way`. Does nothing if the mutex is stuck: this
        member then sends nothing, and the others elect a leader."""
        if not self._mutex.acquire(MUTEX_WAIT_SECONDS):
            return False
        try:
            has_begun = not self._retired and self._raft.give_way(why, fit, self._clock())
            if has_begun:
                self._perform()
            return has_begun
        finally:
            self._mutex.release()

    def next_transition(self, since: SoftState) -> Waiter[bool]:
        """A waiter that is resolved once leader, term or role differ from `since`; with None if the member
        retires."""
        waiter: Waiter[bool] = Waiter()
        with self._mutex:
            if self.soft_state == since and not self._retired:
                self._transitions.append(waiter)
                return waiter
            value = None if self._retired else True
        waiter.resolve(value)
        return waiter

    def forget_transition(self, waiter: Waiter[bool]) -> None:
        with self._mutex:
            if waiter in self._transitions:
                self._transitions.remove(waiter)

    def membership_applied(self, index: Index, membership: Membership) -> None:
        """Report the membership that results from a MEMBERSHIP entry. Call for every such entry, in order."""
        with self._mutex:
            if self._retired or index <= self._membership_index:
                return
            self._membership_index = index
            self._raft.membership_applied(index, membership, self._clock())
            self._perform()

    def snapshot_sent(self, member: MemberId, index: Index, ok: bool) -> None:
        with self._mutex:
            self._raft.snapshot_sent(member, index, ok, self._clock())
            self._perform()

    def reset_log(self, meta: SnapshotMeta) -> None:
        """Reset the log to an installed snapshot. The reset is queued among the other records, so that it
        neither erases a later vote nor is followed by an earlier record."""
        with self._mutex:
            self._hard_state = HardState(self._hard_state.term, self._hard_state.vote, meta.index)
            self._unsynced.append([])
            self._writer.submit_reset(
                meta.index, meta.term, self._hard_state, lambda: self._log_is_reset(meta)
            )
            self._writer.wake()

    def _log_is_reset(self, meta: SnapshotMeta) -> None:
        """The log writer calls this once the reset is durable. Tell the core, and send the messages that
        waited."""
        with self._mutex:
            promises = self._unsynced.popleft()
            self._membership_index = meta.index
            self._raft.snapshot_installed(meta, self._clock())
            self._send_all(promises)
            self._perform()

    def log_compacted_to(self, index: Index) -> None:
        with self._mutex:
            self._raft.log_compacted_to(index)

    @property
    def applied_index(self) -> Index:
        """The last index that the core has handed to the applier, or has been reset to by a snapshot."""
        return self.status().applied

    def status(self) -> Status:
        with self._mutex:
            return self._raft.status()

    def tick(self) -> float:
        """Run the due timeouts. Returns the seconds until the next one; infinite if there is none."""
        with self._mutex:
            return self._tick()

    def _tick(self) -> float:
        now = self._clock()
        if self._retired:
            return math.inf
        if now >= self._raft.next_deadline():
            self._raft.tick(now, not self.is_log_stalled)
            self._perform()
        return self._raft.next_deadline() - now

    def _run_timer(self) -> None:
        """Sleep until the next deadline. Messages usually postpone it; if it moves closer, as when the leader
        is suspected or this member is elected, `_perform` wakes the timer. Sleeps are short, because this
        thread also keeps `tick_clock` running."""
        was_woken = False
        try:
            while not self._closed:
                self.ticking.begin()
                with self._mutex:
                    pause_max = TIMER_BUSY_SECONDS if was_woken else self._timer_pause_max
                    pause = min(max(self._tick(), TIMER_STEP_SECONDS), pause_max)
                    self._timer_due = self._clock() + pause
                self._on_pause(pause)
                self.ticking.end(pause)
                was_woken = self._wake_timer.wait(pause)
                self._wake_timer.clear()  # before the tick, so that no wake-up is lost
        except BaseException as e:
            self._on_failure(e)
            raise

    # --- effects, all under the mutex ---------------------------------------------------------

    def _perform(self, *, inline: bool = False) -> None:
        """Perform all pending effects. Without `inline`, wake the threads that write and apply."""
        while self._raft.has_ready():
            self._perform_one(self._raft.ready())
        if not inline:
            self._applier.wake()
            self._writer.wake()
        if self._raft.next_deadline() < self._timer_due:
            self._wake_timer.set()

    def _perform_one(self, ready: Ready) -> None:
        self._send_all(ready.messages)
        self._persist(ready.record, ready.messages_after_sync)
        if ready.snapshot is not None:
            self._on_snapshot(ready.snapshot)
        if ready.committed:
            self._applier.enqueue(ready.committed)
        for read in ready.read_states:
            waiter = self._reads.pop(read.token, None)
            if waiter is not None:
                waiter.index = read.index
                self._applier.when_applied(read.index, waiter)
        for token in ready.reads_lost:
            lost = self._reads.pop(token, None)
            if lost is not None:
                lost.resolve(None)
        for wanted in ready.snapshots_wanted:
            self._on_snapshot_wanted(wanted)
        if ready.events:
            self._on_events(ready.events)
        if ready.soft_state is not None:
            self._publish_state(ready.soft_state)

    def _report_idle(self, why: str) -> None:
        """Report that this member follows nobody, at the start and the end of its part in Raft."""
        term, index = self.soft_state.term, self._raft.status().last_index
        self._on_events([RaftEvent(EventKind.ROLE, term, Role.FOLLOWER, NOBODY, index, Cause(why))])

    def _persist(self, record: ReadyRecord | None, promises: tuple[Message, ...]) -> None:
        """Submit the record to the log writer; `promises` are sent once it is durable. Without a record, they
        wait for the newest record in flight, if there is one."""
        if record is None:
            if self._unsynced:
                self._unsynced[-1].extend(promises)
            else:
                self._send_all(promises)
            return
        if record.hard_state is not None:
            # While the log's reset to a snapshot is being written, the core still has an older commit index.
            commit = max(record.hard_state.commit, self._hard_state.commit)
            self._hard_state = HardState(record.hard_state.term, record.hard_state.vote, commit)
        self._unsynced.append(list(promises))
        last = record.entries[-1] if record.entries else None
        stable = (last.index, last.term) if last is not None else None
        self._writer.submit(
            LogRecord(hard_state=self._hard_state, entries=record.entries), lambda: self._synced(stable)
        )

    def _synced(self, stable: tuple[Index, Term] | None) -> None:
        """Send the messages that waited for a record. The log writer calls this for each record, in order."""
        self.writing.end()
        with self._mutex:
            messages = self._unsynced.popleft()
            if self._retired:
                return
            if stable is not None:
                self._raft.stable_to(*stable)
            self._send_all(messages)
            self._perform()

    def _send_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self._peers.send(message)

    def _publish_state(self, soft_state: SoftState) -> None:
        """Publish a new soft state. A change of leader or term fails all waiting proposals, since their
        entries may be overwritten."""
        before, self.soft_state = self.soft_state, soft_state
        transitions, self._transitions = self._transitions, []
        for waiter in transitions:
            waiter.resolve(True)
        if (before.leader, before.term) == (soft_state.leader, soft_state.term):
            return
        if soft_state.leader not in (NOBODY, before.leader):
            self.leader_changes += 1
        if before.leader != NOBODY:
            self._applier.give_up_all()
        if before.leader != NOBODY or soft_state.leader != NOBODY:
            self._on_leader()
