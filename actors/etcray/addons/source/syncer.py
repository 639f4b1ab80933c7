"""Keeps a read-only copy equal to its source."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, groupby
from typing import Final, Protocol

from etcray.addons.source import plan, snapshot
from etcray.addons.source.plan import MARKER, Change, DivergedError
from etcray.addons.source.spool import sorted_by_revision
from etcray.addons.source.store import Events, Store, quoted
from etcray.client import Client, CompactedError, EtcrayError, KeyValue
from etcray.client.results import key_value
from etcray.errors import CommandFailedError
from etcray.protocol.history import LATE_SECONDS, SKIPPED, SourceStatus
from etcray.protocol.spec import CatchUp, SourceSpec
from etcray_storage.proto.kv_pb2 import Event
from etcray_storage.protocol.commands import SourceChange, SourceChanges, SourceState
from etcray_storage.protocol.limits import MIB

POLL_SECONDS: Final = 0.25
"""The interval between two reads of the source's revision, and so the resolution of the lag."""
GATHER_SECONDS: Final = 0.05
"""The interval between two commands, unless there is a backlog. A log entry costs much more than a change in
it."""
COMPACTION_SECONDS: Final = 5.0
"""The interval between two checks of whether the source has compacted."""
RETRY_SECONDS: Final = 1.0
STALL_SECONDS_MAX: Final = 30.0
"""A watch that is behind and delivers nothing for this long is replaced."""
OVERLAP: Final = 32
"""A session replays this many of the copy's last revisions from the source, and compares up to this many of
the keys that they changed."""
SAMPLES_MAX: Final = 1_024
SNAPSHOT_PAUSE_SECONDS: Final = 60.0
"""The shortest time between the use of one snapshot and the request for the next."""
SNAPSHOT_ATTEMPTS_MAX: Final = 3
"""After this many failures in a row, `CatchUp.AUTO` skips the backlog."""
SECRETS_SAMPLE: Final = 8
"""This many of the source's Secrets are read at the start, to warn before they are copied."""
REVISION_BYTES_MAX: Final = 32 * MIB
"""A revision is one log entry. A larger one, such as the deletion of 200,000 keys, becomes a gap."""


class TargetUnavailableError(Exception):
    """The copy's members did not answer, or refused."""


class Target(Protocol):
    """The cluster that holds the copy. Its methods raise TargetUnavailableError."""

    def apply(self, command: SourceChanges) -> SourceState: ...

    def get(self, key: bytes) -> KeyValue | None: ...

    def pairs(self, prefix: bytes = b"") -> Iterator[KeyValue]: ...


class _RestartError(Exception):
    """The session must begin again."""


class Lag:
    """An upper bound on how long the source has had a revision that the copy lacks. Thread-safe."""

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


class Syncer:
    """Keeps a copy in sync with its source. `run` blocks its thread until `stop`; `status` and `stop` may be
    called from any thread. `connect` may raise OSError or ValueError for its files. It is called for each
    session, so renewed certificates and passwords are picked up. `report` is called when the state or the
    problem changes."""

    def __init__(
        self,
        spec: SourceSpec,
        connect: Callable[[], Client],
        target: Target,
        report: Callable[[SourceStatus], None],
    ) -> None:
        self._report = report
        self._spec = spec
        self._connect = connect
        self._target = target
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
        self._snapshot_failures: list[str] = []
        self._next_snapshot_at = float("-inf")
        self._catch_up = ""
        self._secrets: str | None = None
        """See `SourceStatus.readable_secrets`; None until the copy has been searched."""
        self._phase = "connecting"
        self._problem = ""

    def status(self) -> SourceStatus:
        now = time.monotonic()
        return SourceStatus(
            endpoints=self._spec.endpoints,
            state=self._phase,
            revision=self._position,
            lag_revisions=max(0, self._newest - self._position),
            lag_seconds=round(self._lag.seconds(now), 3),
            is_late=self._lag.is_late(now),
            problem=self._problem,
            catch_up=self._catch_up,
            readable_secrets=self._secrets or "",
        )

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        while not self._stopping.is_set() and self._phase != "diverged":
            try:
                self._session()
            except (_RestartError, CompactedError) as reason:
                self._enter("connecting", str(reason))
            except (CommandFailedError, TargetUnavailableError, EtcrayError, OSError, ValueError) as error:
                self._enter("retrying", str(error))
            self._stopping.wait(RETRY_SECONDS if self._phase == "retrying" else POLL_SECONDS)

    def _enter(self, phase: str, problem: str) -> None:
        if (phase, problem) != (self._phase, self._problem):
            self._phase, self._problem = phase, problem
            self._report(self.status())

    def _session(self) -> None:
        self._state = self._target.apply(SourceChanges())
        self._position = self._state.revision
        if self._secrets is None:
            self._secrets = _secrets_among(chain.from_iterable(map(self._target.pairs, plan.SECRETS)))
        if self._state.divergence:
            self._enter("diverged", f"{self._state.divergence}. {_START_ANEW}")
            return
        with self._connect() as client:
            source = Store(
                client,
                "source",
                "the source",
                outage_seconds=0,
                dropped=tuple(prefix.encode() for prefix in self._spec.drop_values),
                replays_all=self._spec.catch_up is CatchUp.WATCH,
            )
            try:
                with source.events(0) as events:
                    self._identify(events)
                self._poll(source, is_verified=False)
                self._compacted = source.compact_revision()
                kept = (prefix for prefix in plan.SECRETS if not prefix.startswith(source.dropped))
                self._secrets = self._secrets or _secrets_among(
                    pair for prefix in kept for pair in source.first_pairs(prefix, SECRETS_SAMPLE)
                )
                self._resume(source)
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
        self._secrets = self._secrets or _secrets_among(changes)
        after, phase = self._state.revision, self._phase
        while True:  # a new session could cost the source another snapshot, or a read of all keys
            is_late = self._lag.is_late(time.monotonic())
            try:
                self._state = self._target.apply(
                    SourceChanges(after, self._cluster_id, rows, is_late, compact_revision, divergence)
                )
                if self._state.is_applied or self._has_reached(changes):
                    break
            except TargetUnavailableError as error:
                self._enter("retrying", str(error))
                self._stopping.wait(RETRY_SECONDS)
                self._check_stopping()
            else:
                raise _RestartError("the copy has moved on")
        if self._phase != phase:
            self._enter(phase, "")
        self._position = changes[-1].revision if changes else self._position

    def _has_reached(self, changes: Sequence[Change]) -> bool:
        """Whether the copy has the source's whole state after these changes, as when an answer was lost."""
        state = self._state
        return (
            bool(changes)
            and (state.revision, state.cluster_id) == (changes[-1].revision, self._cluster_id)
            and not state.divergence
            and all(change.key != MARKER for change in changes)
            and self._target.get(MARKER) is None
        )

    # --- catching up --------------------------------------------------------------------------

    def _resume(self, source: Store) -> None:
        """Chooses how to reach the source's present, and then follows. Returns when the syncer stops."""
        marker = self._target.get(MARKER)
        goal = self._goal(marker, self._compacted)
        first = (goal or self._position) + 1
        if self._newest - first >= source.backlog_max:
            revisions, reason = f"revisions {first:,} to {self._newest:,}", "--follow-catch-up is skip"
            if self._spec.catch_up is not CatchUp.SKIP:
                try:
                    self._resume_from_snapshot(source, marker, f"{revisions} come from the source's snapshot")
                    return
                except snapshot.NoSnapshotError as error:
                    if self._spec.catch_up is CatchUp.SNAPSHOT:
                        raise
                    reason = str(error)
            goal, self._catch_up = self._newest, f"{SKIPPED} {revisions}, which are a gap, because {reason}"
        elif goal:
            self._catch_up = ""
        seen = goal or self._before_overlap(self._compacted)
        with self._watch(source, seen) as events:
            if goal:
                try:
                    self._copy_keys(source.pairs(goal), goal, marker)
                except CompactedError:
                    self._copies_newest = True
                    raise
            self._follow(source, events, seen)

    def _goal(self, marker: KeyValue | None, compacted: int) -> int:
        """The revision at which all keys must be compared; 0 if the copy can continue with events.

        It is the source's oldest available revision, which leaves the smallest gap. That revision is also the
        next to be compacted, so after a failure it is the newest instead."""
        if marker is None and compacted < self._position and not self._copies_newest:
            return 0
        # An unfinished copy has left out the versions that were overwritten before its goal.
        unfinished = 0 if marker is None else int(marker.value)
        if unfinished > self._newest:
            raise DivergedError(f"its revision went back from {unfinished} to {self._newest}")
        return max(compacted, self._newest if self._copies_newest else unfinished)

    def _before_overlap(self, compacted: int) -> int:
        return min(self._position, max(self._position - OVERLAP, compacted, 1))

    def _resume_from_snapshot(self, source: Store, marker: KeyValue | None, note: str) -> None:
        """Raises NoSnapshotError before it has changed the copy."""
        failures = self._snapshot_failures
        if len(failures) >= SNAPSHOT_ATTEMPTS_MAX and self._spec.catch_up is CatchUp.AUTO:
            raise snapshot.NoSnapshotError(f"{len(failures)} snapshots have failed. The last: {failures[-1]}")
        if time.monotonic() < self._next_snapshot_at:
            pause = f"waiting for the next snapshot, {SNAPSHOT_PAUSE_SECONDS:.0f} s after the last"
            raise CommandFailedError(". ".join([*failures[-1:], pause.capitalize() if failures else pause]))

        def begin() -> None:
            self._catch_up = note
            self._enter("copying", "")

        # The watch repeats the snapshot's last revisions, which shows that both come from one cluster.
        with self._watch(source, self._newest - 1) as events:
            try:
                with snapshot.downloaded(source, begin, self._check_stopping) as past:
                    self._replay(past, marker)
            except (CommandFailedError, _RestartError, TargetUnavailableError, OSError) as error:
                failures[:] = [*failures, str(error)][-SNAPSHOT_ATTEMPTS_MAX:]
                self._catch_up = ""
                raise
            finally:
                self._next_snapshot_at = time.monotonic() + SNAPSHOT_PAUSE_SECONDS
            self._follow(source, events, self._newest - 1)

    def _replay(self, past: snapshot.Snapshot, marker: KeyValue | None) -> None:
        if goal := self._goal(marker, past.compact_revision):
            self._copy_keys(past.pairs(goal), goal, marker)
        seen = goal or self._before_overlap(past.compact_revision)
        replayed: dict[bytes, Event] = {}
        for events in past.events(seen):
            seen = self._take(events, seen, replayed)
        if seen < self._newest:
            raise _RestartError(f"the source's snapshot ends at revision {seen}, before {self._newest}")

    def _copy_keys(self, of_source: Iterator[KeyValue], goal: int, marker: KeyValue | None) -> None:
        """Compares all keys with the source's at the revision `goal`, and writes the differences."""
        self._enter("copying", "")
        pairs = self._until_stopped(plan.side_by_side(self._target.pairs(), of_source))
        with sorted_by_revision(plan.exact_changes(pairs, self._position, goal)) as changes:
            for command in plan.marked_commands(changes, self._position, goal, marker):
                self._check_stopping()
                self._apply(command, compact_revision=command[-1].revision)
        self._position, self._copies_newest = goal, False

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

    @contextmanager
    def _watch(self, source: Store, after: int) -> Iterator[Events]:
        with source.events(after + 1) as events:
            self._identify(events)
            # A watch from exactly the compacted revision gets no error, and older etcds lose its deletions.
            if source.has_compacted(after):
                raise _RestartError(f"the source has compacted revision {after}")
            yield events

    def _follow(self, source: Store, events: Events, seen: int) -> None:
        """`events` are those after the revision `seen`. Returns when the syncer stops."""
        self._snapshot_failures.clear()
        replayed: dict[bytes, Event] = {}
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
                changes += map(plan.change_of, last.values())
        for command in plan.commands(changes):
            self._apply(command)
            self._lag.reach(self._position)
        return seen

    def _compare(self, events: list[Event]) -> None:
        for event in events:
            expected = None if event.type == Event.DELETE else key_value(event.kv)
            if not plan.is_same_version(self._target.get(event.kv.key), expected):
                if self._target.apply(SourceChanges()).revision != self._state.revision:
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


def _secrets_among(pairs: Iterable[KeyValue | Change]) -> str:
    return next(filter(None, (plan.secrets_prefix(pair.key, pair.value) for pair in pairs)), "")


_START_ANEW: Final = "This copy keeps what it has. Follow the source in a new data directory"
