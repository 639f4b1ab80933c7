"""Keeps a read-only copy equal to its source."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Final, Protocol

from etcray.client import Client, CompactedError, EtcrayError, KeyValue
from etcray.client.results import key_value
from etcray.errors import CommandFailedError
from etcray.mirror import plan
from etcray.mirror.plan import MARKER, Change, DivergedError
from etcray.mirror.spool import sorted_by_revision
from etcray.mirror.store import Events, Store, quoted
from etcray.protocol.history import LATE_SECONDS, SourceStatus
from etcray_storage.commands import SourceChange, SourceChanges, SourceState
from etcray_storage.limits import MIB
from etcray_storage.proto.kv_pb2 import Event

POLL_SECONDS: Final = 0.25
"""Between two reads of the source's revision. It is the resolution of the lag."""
GATHER_SECONDS: Final = 0.05
"""Between two commands, unless there is a backlog: a log entry costs much more than a change in it."""
COMPACTION_SECONDS: Final = 5.0
"""Between two checks whether the source has compacted."""
RETRY_SECONDS: Final = 1.0
STALL_SECONDS_MAX: Final = 30.0
"""A watch that is behind and delivers nothing for this long is replaced."""
OVERLAP: Final = 32
"""A session replays this many of the copy's last revisions from the source, and compares up to this many of
the keys that they changed."""
SAMPLES_MAX: Final = 1_024
REVISION_BYTES_MAX: Final = 32 * MIB
"""A revision is one log entry. A larger one, such as the deletion of 200,000 keys, becomes a gap."""


class CopyUnavailableError(Exception):
    """The copy's members did not answer, or refused."""


class Copy(Protocol):
    """The cluster that holds the copy. Its methods raise CopyUnavailableError."""

    def apply(self, command: SourceChanges) -> SourceState: ...

    def get(self, key: bytes) -> KeyValue | None: ...

    def pairs(self) -> Iterator[KeyValue]: ...


class _RestartError(Exception):
    """The session must begin again."""


class Lag:
    """For how long the source has had a revision that the copy lacks; an upper bound. Thread-safe."""

    def __init__(self, now: float) -> None:
        self._lock = threading.Lock()
        self._pending: deque[tuple[float, int]] = deque(maxlen=SAMPLES_MAX)
        """Samples of (time, the source's revision) whose revision the copy has not reached yet."""
        self._current_at = now
        self._was_current = False

    def sample(self, asked_at: float, source_revision: int) -> None:
        with self._lock:
            self._pending.append((asked_at, source_revision))

    def reach(self, revision: int) -> None:
        with self._lock:
            while self._pending and self._pending[0][1] <= revision:
                self._current_at, self._was_current = self._pending.popleft()[0], True

    def seconds(self, now: float) -> float:
        """The lag in seconds. If the copy has never been current, this is the time since the start."""
        return now - self._current_at

    def is_late(self, now: float) -> bool:
        """Whether a change that arrives now may be older than `LATE_SECONDS`."""
        return not self._was_current or self.seconds(now) > LATE_SECONDS


class Follower:
    """`run` blocks its thread until `stop`. `status` and `stop` may be called from any thread.

    `connect` may raise OSError or ValueError for its files. It is called for each session, so renewed
    certificates and passwords are picked up. `report` is called when the state or the problem changes."""

    def __init__(
        self,
        endpoints: str,
        connect: Callable[[], Client],
        copy: Copy,
        report: Callable[[SourceStatus], None],
        dropped: tuple[bytes, ...] = (),
    ) -> None:
        self._dropped = dropped
        self._report = report
        self._endpoints = endpoints
        self._connect = connect
        self._copy = copy
        self._stopping = threading.Event()
        self._lag = Lag(time.monotonic())
        self._state = SourceState(True, 0, 0, "")
        self._cluster_id = 0
        self._position = 0
        """The copy has all changes up to this revision. It exceeds the copy's own revision if the last
        changes had no effect there."""
        self._newest = 0
        """The source's revision, as last read."""
        self._compacted = 0
        """The source's compact revision, as last read."""
        self._repeated = 0
        """The source's last compaction that was repeated at the copy."""
        self._copies_newest = False
        """The next session copies the source's newest revision, instead of its oldest."""
        self._phase = "connecting"
        self._problem = ""

    def status(self) -> SourceStatus:
        now = time.monotonic()
        return SourceStatus(
            endpoints=self._endpoints,
            state=self._phase,
            revision=self._position,
            lag_revisions=max(0, self._newest - self._position),
            lag_seconds=round(self._lag.seconds(now), 3),
            is_late=self._lag.is_late(now),
            problem=self._problem,
        )

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        while not self._stopping.is_set() and self._phase != "diverged":
            try:
                self._session()
            except (_RestartError, CompactedError) as reason:
                self._enter("connecting", str(reason))
            except (CommandFailedError, CopyUnavailableError, EtcrayError, OSError, ValueError) as error:
                self._enter("retrying", str(error))
            self._stopping.wait(RETRY_SECONDS if self._phase == "retrying" else POLL_SECONDS)

    def _enter(self, phase: str, problem: str) -> None:
        if (phase, problem) != (self._phase, self._problem):
            self._phase, self._problem = phase, problem
            self._report(self.status())

    def _session(self) -> None:
        self._state = self._copy.apply(SourceChanges())
        self._position = self._state.revision
        if self._state.divergence:
            self._enter("diverged", f"{self._state.divergence}. {_START_ANEW}")
            return
        with self._connect() as client:
            source = Store(client, "source", "the source", outage_seconds=0, dropped=self._dropped)
            try:
                with source.events(0) as events:
                    self._identify(events)
                self._poll(source, is_verified=False)
                self._compacted = source.compact_revision()
                was_compared = self._copy_if_needed(source)
                self._follow(source, 0 if was_compared else OVERLAP)
            except DivergedError as error:
                with source.events(0) as events:  # a read may have failed over to another cluster
                    self._identify(events)
                reason = f"the source was restored or replaced: {error}"
                if not self._state.cluster_id:  # the endpoints may simply be wrong
                    raise CommandFailedError(f"this is not a copy of that source: {error}") from error
                self._apply([], divergence=reason)
                raise _RestartError(reason) from error

    def _identify(self, events: Events) -> None:
        known, self._cluster_id = self._state.cluster_id, events.cluster_id
        if known not in (0, events.cluster_id):
            raise CommandFailedError(
                f"the source was restored or replaced: its cluster ID is {events.cluster_id:x}, not "
                f"{known:x}. Correct --follow. Otherwise: {_START_ANEW}"
            )

    def _poll(self, source: Store, *, is_verified: bool = True) -> None:
        asked_at = time.monotonic()
        self._newest = source.revision()
        if self._newest < self._position:
            raise DivergedError(f"its revision went back from {self._position} to {self._newest}")
        if is_verified:
            self._lag.sample(asked_at, self._newest)
            self._lag.reach(self._position)

    def _apply(self, changes: Sequence[Change], compact_revision: int = 0, divergence: str = "") -> None:
        if sum(change.size for change in changes) > REVISION_BYTES_MAX + plan.TXN_BYTES_MAX:
            self._copies_newest = True
            raise CommandFailedError(f"revision {changes[-1].revision} is too large, and will become a gap")
        rows = [
            SourceChange(one.revision, one.key, one.value or b"", one.create_revision, one.version, one.lease)
            for one in changes
        ]
        is_late = self._lag.is_late(time.monotonic())
        self._state = self._copy.apply(
            SourceChanges(self._state.revision, self._cluster_id, rows, is_late, compact_revision, divergence)
        )
        if not self._state.is_applied:
            raise _RestartError("the copy has moved on")
        self._position = changes[-1].revision if changes else self._position

    # --- copying ------------------------------------------------------------------------------

    def _copy_if_needed(self, source: Store) -> bool:
        """If the watch cannot resume, compare all keys and write the differences. Returns whether it did.

        It copies the source's oldest available revision, which leaves the smallest gap. That revision is also
        the next to be compacted, so after a failure it copies the newest instead."""
        marker = self._copy.get(MARKER)
        if marker is None and self._compacted < self._position and not self._copies_newest:
            return False
        # An unfinished copy has left out the versions that were overwritten before its goal.
        goal = max(self._compacted, 0 if marker is None else int(marker.value))
        if goal > self._newest:
            raise DivergedError(f"its revision went back from {goal} to {self._newest}")
        goal = self._newest if self._copies_newest else goal
        self._enter("copying", "")
        pairs = self._until_stopped(plan.side_by_side(self._copy.pairs(), source.pairs(goal)))
        try:
            with sorted_by_revision(plan.exact_changes(pairs, self._position, goal)) as changes:
                for command in plan.marked_commands(changes, self._position, goal, marker):
                    self._check_stopping()
                    self._apply(command, compact_revision=command[-1].revision)
        except CompactedError:
            self._copies_newest = True
            raise
        self._position, self._copies_newest = goal, False
        return True

    def _until_stopped(self, pairs: Iterator[plan.Pair]) -> Iterator[plan.Pair]:
        for old, new in pairs:
            self._check_stopping()
            if new is not None and new.key == MARKER:
                self._copies_newest = True
                raise CommandFailedError("the source is itself an unfinished copy")
            yield old, new

    def _check_stopping(self) -> None:
        if self._stopping.is_set():
            raise _RestartError("stopping")

    # --- following ----------------------------------------------------------------------------

    def _follow(self, source: Store, overlap: int) -> None:
        """Returns when the follower stops."""
        seen = min(self._position, max(self._position - overlap, self._compacted, 1))
        replayed: dict[bytes, Event] = {}
        with source.events(seen + 1) as events:
            self._identify(events)
            # A watch from exactly the compacted revision gets no error, and older etcds lose its deletions.
            if source.has_compacted(seen):
                raise _RestartError(f"the source has compacted revision {seen}")
            polled_at = checked_at = float("-inf")
            moved_at = time.monotonic()
            while not self._stopping.is_set():
                now = time.monotonic()
                if now >= polled_at + POLL_SECONDS and seen >= self._position:
                    polled_at = now
                    self._poll(source)
                    self._enter("following", "")
                if now >= checked_at + COMPACTION_SECONDS and seen >= self._position:
                    checked_at = now
                    self._repeat_compaction(source)
                taken = events.take(POLL_SECONDS)
                if taken or seen >= self._newest:
                    moved_at = now
                elif now > moved_at + STALL_SECONDS_MAX:
                    raise _RestartError("the watch on the source delivers no events")
                seen = self._take(taken, seen, replayed)
                if taken and not events.has_backlog:
                    self._stopping.wait(now + GATHER_SECONDS - time.monotonic())

    def _take(self, events: list[Event], seen: int, replayed: dict[bytes, Event]) -> int:
        """Returns the last revision that the watch has delivered."""
        changes: list[Change] = []
        for revision, of_revision in groupby(events, lambda event: event.kv.mod_revision):
            if revision != seen + 1:
                self._copies_newest = True
                raise _RestartError(f"the source sent no events for revision {seen + 1}")
            seen = revision
            # etcd can change a key twice in one revision. Readers see only the last change.
            last = {event.kv.key: event for event in of_revision}
            if revision <= self._position:
                for key in last:
                    replayed.pop(key, None)
                replayed |= last
                if revision == self._position:
                    self._compare(list(replayed.values())[-OVERLAP:])
                    replayed.clear()
            elif MARKER in last:
                self._copies_newest = True
                raise _RestartError("the source is itself an unfinished copy")
            else:
                changes += map(_change_of, last.values())
        for command in plan.commands(changes):
            self._apply(command)
            self._lag.reach(self._position)
        return seen

    def _compare(self, events: list[Event]) -> None:
        for event in events:
            expected = None if event.type == Event.DELETE else key_value(event.kv)
            if self._copy.get(event.kv.key) != expected:
                if self._copy.apply(SourceChanges()).revision != self._state.revision:
                    raise _RestartError("the copy has moved on")
                raise DivergedError(f"key {quoted(event.kv.key)} differs at revision {self._position}")
        if not self._state.cluster_id:
            self._apply([])  # records the source's cluster ID

    def _repeat_compaction(self, source: Store) -> None:
        if source.has_compacted(max(self._compacted, 1)):
            self._compacted = source.compact_revision()
        if self._repeated < self._compacted <= self._state.revision:
            self._apply([], compact_revision=self._compacted)
            self._repeated = self._compacted


def _change_of(event: Event) -> Change:
    pair = event.kv
    return Change(pair.mod_revision, pair.key) if event.type == Event.DELETE else plan.exact(key_value(pair))


_START_ANEW: Final = "This copy keeps what it has. Follow the source in a new data directory"
