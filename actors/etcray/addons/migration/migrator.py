"""Copy, follow and verify."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from itertools import groupby
from typing import Final, NamedTuple, Self

from etcray.addons.migration import REVISION_GAP_MAX
from etcray.addons.migration.leases import Leases
from etcray.addons.migration.writer import OPERATIONS_MAX, CopyNeededError, Writer, is_too_large
from etcray.addons.source import plan
from etcray.addons.source.plan import Change, Pair
from etcray.addons.source.spool import sorted_by_revision
from etcray.addons.source.store import Events, Store, WatchEndedError, quoted
from etcray.client import Client, KeyValue
from etcray.client.errors import (
    AccessDeniedError,
    CompactedError,
    FutureRevisionError,
    InvalidRequestError,
)
from etcray.errors import CommandFailedError
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.proto.kv_pb2 import Event
from etcray_storage.protocol.limits import REQUEST_BYTES_MAX

POLL_SECONDS: Final = 1.0
"""The interval between checks of the source's revision and leases."""
PROGRESS_SECONDS: Final = 5.0
STALL_SECONDS_MAX: Final = 30.0
"""A watch that is behind and delivers nothing for so long is replaced by a copy."""
READS_MAX: Final = 10
"""Attempts to read all keys before the source compacts the revision that is being read."""
WATCHES_MAX: Final = 30
"""Consecutive watches that may end at once, without an event."""
REPAIRS_MAX: Final = 3
"""Consecutive verifications that may find a difference."""


class Verified(NamedTuple):
    """Both sides had the same keys, values and leases at a revision of the source."""

    revision: int
    keys: int
    leases: frozenset[int]
    same_revisions: bool
    """The revision of the store, and create_revision and mod_revision of every key."""
    other_versions: int
    """The number of keys whose `version` differs."""


class Status(NamedTuple):
    """The target has everything up to a revision of the source."""

    revision: int
    target_revision: int
    same_revisions: bool
    verified: Verified | None
    """The result of the verification at this revision; None if there was none."""
    can_move: bool
    """Whether clients can move: the copy is verified, and the source has not changed since."""


class Migration:
    """A context manager: the target's leases are renewed inside the block. `report` receives progress
    messages. Failures are raised as CommandFailedError."""

    def __init__(
        self,
        source: Client,
        target: Client,
        report: Callable[[str], None],
        *,
        keep_revisions: bool = True,
        revision_gap_max: int = REVISION_GAP_MAX,
        replays_all: bool = False,
    ) -> None:
        self._source = Store(source, "source", "--from", report, replays_all=replays_all)
        self._watching = ExitStack()
        self._events: Events | None = None
        """The changes after `revision`, or after the revision that is being copied."""
        self._target = Store(target, "target", "--endpoints", report)
        self._leases = Leases(self._source, self._target)
        self._writer = Writer(self._target, self._leases)
        self._report = report
        self._keep_revisions = keep_revisions
        self._revision_gap_max = revision_gap_max
        self.revision = 0
        """The source revision up to which the target has everything."""
        self._verified: Verified | None = None
        self._verify_after = 0.0
        self._repairs = self._compacted_reads = self._ended_watches = 0
        self._progress_at = time.monotonic() + PROGRESS_SECONDS

    def __enter__(self) -> Self:
        source, target = (set(side.call(side.client.members)) for side in (self._source, self._target))
        if source == target:
            raise CommandFailedError("--from and --endpoints name the same cluster")
        self._leases.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end_watch()
        self._leases.stop()

    def _watch(self, after: int) -> Events:
        self._end_watch()
        self._events = self._watching.enter_context(self._source.events(after + 1))
        return self._events

    def _end_watch(self) -> None:
        self._events = None
        self._watching.close()

    def source_has_users(self) -> bool:
        auth = self._source.client.auth
        try:
            try:
                return self._source.call(auth.status, InvalidRequestError, AccessDeniedError).is_enabled
            except InvalidRequestError:  # etcd 3.4 has no AuthStatus
                return bool(self._source.call(auth.users, AccessDeniedError))
        except AccessDeniedError:
            return True

    # --- copy ---------------------------------------------------------------------------------

    def copy(self, *, overwrite: bool) -> None:
        """Bring the target to a revision of the source. Without `overwrite`, a target whose keys did not
        come from the source is refused."""
        self._writer.reset()
        if self._is_source_at(self._writer.revision):
            self.revision = self._writer.revision
            with suppress(CompactedError):
                if self._target.get(plan.MARKER, self.revision - 1) is not None:
                    self._writer.compact()  # an earlier run ended between its copy and this step
            self._report(f"the target equals the source at revision {self.revision}, continuing from there")
        else:
            self._copy(overwrite=overwrite)

    def _is_source_at(self, revision: int) -> bool:
        if not 1 < revision <= self._source.revision():
            return False
        with suppress(CompactedError):
            return all(plan.identical(old, new) for old, new in self._pairs(revision))
        return False

    def _copy(self, *, overwrite: bool) -> None:
        for _ in range(READS_MAX):
            self._leases.check()
            self._leases.some_were_lost = False
            self._writer.reset()
            goal = self._source.revision()
            with suppress(WatchEndedError, CompactedError):  # following starts another
                self._watch(goal)  # a watch that starts after the copy would be far behind
            try:
                self._copy_revision(goal, overwrite)
            except CompactedError:
                self._report(f"revision {goal} was compacted while it was read: reading again")
            except CopyNeededError as reason:
                self._report(f"{reason}: reading again")
            else:
                return
        raise CommandFailedError(f"the copy was interrupted {READS_MAX} times. {_COMPACT_LESS}")

    def _copy_revision(self, goal: int, overwrite: bool) -> None:
        start, keep = self._writer.revision, self._keep_revisions
        if keep and goal - start > self._revision_gap_max:
            raise CommandFailedError(_GAP_TOO_LARGE.format(goal, start, self._revision_gap_max))
        ownership = plan.Ownership()
        copied = deleted = 0

        def observed() -> Iterator[Pair]:
            nonlocal copied, deleted
            for old, new in self._pairs(goal):
                ownership.observe(old, new)
                if new is None:
                    deleted += old is not None and old.key != plan.MARKER
                elif not plan.is_current(old, new, keep_revisions=keep):
                    _check_copyable(new)
                    copied += 1
                yield old, new

        def progress() -> None:
            self._progress(
                f"copying: the target is at revision {self._writer.revision}, the source at {goal}"
            )

        with sorted_by_revision(plan.changes_for(observed(), start, goal, keep_revisions=keep)) as changes:
            if not overwrite:
                self._refuse_foreign_keys(ownership)
            self._writer.commit_all(plan.transactions(changes, start, goal if keep else 0), progress)
        if keep and self._writer.revision > start:
            self._writer.compact()  # the revisions in between never existed in this form
        self.revision, self._verified = goal, None
        others = f" and {deleted:,} deleted" if deleted else ""
        self._report(f"{copied:,} keys were copied{others}, as of revision {goal} of the source")

    def _refuse_foreign_keys(self, ownership: plan.Ownership) -> None:
        suspect = ownership.suspect
        if suspect is None:
            return
        problem = f"the target has keys of its own, such as {quoted(suspect.key)}"
        try:
            if plan.identical(suspect, self._source.get(suspect.key, suspect.mod_revision)):
                return
        except FutureRevisionError:
            pass
        except CompactedError:
            if ownership.has_only_earlier_versions:
                return
            problem = (
                f"the target may have keys of its own, such as {quoted(suspect.key)}: the source has "
                "compacted the revision needed to check"
            )
        raise CommandFailedError(
            f"{problem}. Use a new cluster. If the keys are from a snapshot of the source or an earlier "
            "migration, add --overwrite, which changes and deletes whatever differs from the source"
        )

    def _pairs(self, revision: int) -> Iterator[Pair]:
        """Match the target's current keys with the source's keys at `revision`."""
        pairs = plan.side_by_side(self._target.pairs(self._writer.revision), self._source.pairs(revision))
        for count, pair in enumerate(pairs, 1):
            if count % 1_000 == 0:
                self._progress(f"comparing at revision {revision}: {count:,} keys so far")
            yield pair

    def _progress(self, message: str) -> None:
        if time.monotonic() >= self._progress_at:
            self._progress_at = time.monotonic() + PROGRESS_SECONDS
            self._report(message)

    # --- follow -------------------------------------------------------------------------------

    def follow(self, on_status: Callable[[Status], bool]) -> None:
        """Apply the source's revisions until `on_status`, called about once a second, returns True."""
        while True:
            try:
                self._follow(on_status)
                return
            except WatchEndedError:
                self._ended_watches += 1
                if self._ended_watches == WATCHES_MAX:
                    raise
                time.sleep(POLL_SECONDS)
                continue
            except CompactedError:
                reason = f"the source has compacted revision {self.revision}"
            except CopyNeededError as error:
                reason = str(error)
            finally:
                self._end_watch()
            self._report(f"{reason}: copying what differs")
            with suppress(CopyNeededError):
                self._writer.check()
            self._copy(overwrite=True)

    def _follow(self, on_status: Callable[[Status], bool]) -> None:
        backlog = self._source_revision() - self.revision
        if self._events is None and backlog > self._source.backlog_max:
            raise CopyNeededError(
                f"skipping {backlog:,} revisions, whose watch could block the source's writes"
            )
        watch = self._events or self._watch(self.revision)
        previous: tuple[int, frozenset[int]] | None = None
        while True:
            self._catch_up(watch)
            self._writer.check()
            leases = self._leases.synchronize()
            is_idle, previous = previous == (self.revision, leases), (self.revision, leases)
            if not self._is_verified(leases):
                if on_status(self._status(leases)):
                    return
                if self._verified is None or (is_idle and time.monotonic() >= self._verify_after):
                    self._verify(leases)
            if self._is_verified(leases) and on_status(self._status(leases)):
                return
            deadline = time.monotonic() + POLL_SECONDS
            while (seconds := deadline - time.monotonic()) > 0:
                self._take(watch, seconds)
            self._ended_watches = 0

    def _catch_up(self, watch: Events) -> None:
        """Apply events until the target has reached the source's current revision."""
        goal = self._source_revision()
        deadline = time.monotonic() + STALL_SECONDS_MAX
        while self.revision < goal:
            if self._take(watch, POLL_SECONDS):
                deadline = time.monotonic() + STALL_SECONDS_MAX
                # Following takes a commit for each revision, so a copy is faster.
                is_far = goal - self.revision > self._source.backlog_max
                if is_far and self._source.has_compacted(self.revision):
                    raise CopyNeededError(f"the source has compacted revision {self.revision}")
                continue
            goal = min(goal, self._source_revision())
            # A watch from exactly the compacted revision gets no error, and older etcds lose its deletions.
            if self._source.has_compacted(self.revision):
                raise CopyNeededError(f"the source has compacted revision {self.revision}")
            if time.monotonic() > deadline:
                raise CopyNeededError("the watch on the source delivers no events")

    def _source_revision(self) -> int:
        revision = self._source.revision()
        if revision < self.revision:
            raise CommandFailedError(
                f"the source went back from revision {self.revision} to {revision}: it was restored or "
                "replaced. To make the target equal to it anyway, run the migration again with --overwrite"
            )
        return revision

    def _take(self, watch: Events, seconds: float) -> bool:
        """Apply the next events. False if none arrive in time."""
        taken, began_at = watch.take(seconds), time.monotonic()
        for revision, events in groupby(taken, lambda event: event.kv.mod_revision):
            if revision != self.revision + 1:
                raise CopyNeededError(f"the source sent no events for revision {self.revision + 1}")
            transactions = list(plan.transactions(self._changes(events), 0, 0))
            if len(transactions) == 1:
                self._writer.commit(transactions[0])
            else:  # with the marker, because the source never had the states in between
                self._writer.commit_all(iter(transactions), lambda: None)
            self.revision, self._ended_watches = revision, 0
            if time.monotonic() > began_at + POLL_SECONDS:
                self._progress(f"catching up: at revision {revision}")
        return bool(taken)

    def _changes(self, events: Iterable[Event]) -> Sequence[Change]:
        """The changes of one revision. etcd can change a key twice in it; readers see only the last
        change."""
        last = {event.kv.key: plan.change_of(event) for event in events}.values()
        changes = [Change(0, one.key, one.value, one.lease) for one in last]
        for change in changes:
            if change.key == plan.MARKER or change.value == DROPPED_VALUE or is_too_large(change):
                # The copy succeeds if the key has been changed or deleted since.
                raise CopyNeededError(f"the target cannot store {quoted(change.key)}")
        if len(changes) > OPERATIONS_MAX and all(change.value is None for change in changes):
            start, end = min(one.key for one in changes), max(one.key for one in changes) + b"\0"
            there = self._target.call(lambda: self._target.client.range(start, end, count_only=True))
            if there.count == len(changes):
                return [Change(0, start, range_end=end)]
        return changes

    # --- verify -------------------------------------------------------------------------------

    def _is_verified(self, leases: frozenset[int]) -> bool:
        verified = self._verified
        return verified is not None and (verified.revision, verified.leases) == (self.revision, leases)

    def _status(self, leases: frozenset[int]) -> Status:
        same = self._writer.revision == self.revision and (
            self._verified is None or self._verified.same_revisions
        )
        if not self._is_verified(leases):
            return Status(self.revision, self._writer.revision, same, None, False)
        is_unchanged = self._source.lease_ids() == leases and self._source_revision() == self.revision
        return Status(self.revision, self._writer.revision, same, self._verified, is_unchanged)

    def _verify(self, leases: frozenset[int]) -> None:
        """Sets `_verified`, unless the source compacts the revision meanwhile."""
        started_at = time.monotonic()
        if (lease := self._leases.verify(leases)) is not None:
            raise self._failed(f"lease {lease:x}")
        if self._verified is not None and self._verified.revision == self.revision:
            verified = self._verified._replace(leases=leases)
        else:
            try:
                found = plan.Comparison(self._pairs(self.revision), keep_revisions=self._keep_revisions)
            except CompactedError as error:
                self._compacted_reads += 1
                if self._compacted_reads == READS_MAX:
                    message = f"the verification was interrupted {READS_MAX} times. {_COMPACT_LESS}"
                    raise CommandFailedError(message) from error
                return
            if found.difference is not None:
                raise self._failed(f"key {quoted(found.difference)}")
            same = found.same_revisions and self._writer.revision == self.revision
            verified = Verified(self.revision, found.keys, leases, same, found.other_versions)
        self._writer.check()
        if self._keep_revisions and not verified.same_revisions:
            self._invalidate_watches()
        self._verified = verified
        self._repairs = self._compacted_reads = 0
        # A source that is written now and then spends at most half of its time on verification.
        self._verify_after = 2 * time.monotonic() - started_at

    def _failed(self, what: str) -> Exception:
        self._repairs += 1
        message = f"verification failed: {what} differs at revision {self.revision} of the source"
        if self._repairs > REPAIRS_MAX:
            return CommandFailedError(f"{message}, after {REPAIRS_MAX} repairs. Do not move clients")
        return CopyNeededError(message)

    def _invalidate_watches(self) -> None:
        """A watcher resumes at the revision after the last that it saw at the source. At a target that counts
        differently it would get the wrong events, so that revision must be compacted."""
        self._writer.commit_all(plan.transactions([], self._writer.revision, self.revision + 2), lambda: None)
        self._writer.compact()


def _check_copyable(pair: KeyValue) -> None:
    if pair.key == plan.MARKER:
        raise CommandFailedError(
            "the source is itself the target of an unfinished migration: finish that first"
        )
    if pair.value == DROPPED_VALUE:
        raise CommandFailedError(
            f"the source is a copy that has dropped the value of {quoted(pair.key)}: migrate from its source"
        )
    if is_too_large(Change(0, pair.key, pair.value, pair.lease)):
        raise CommandFailedError(
            f"key {quoted(pair.key)} has a value of {len(pair.value):,} bytes, and a request to the target "
            f"may have {REQUEST_BYTES_MAX:,}. Shorten or delete it at the source, then migrate again"
        )


_COMPACT_LESS: Final = (
    "If the source compacts faster than its keys can be read, raise its compaction interval"
)

_GAP_TOO_LARGE: Final = """\
the source is at revision {:,} and the target at {:,}. Raising the target's revision takes one write per \
revision, and --max-revision-gap allows {:,}. Either:
  - start the target from a recent snapshot (`etcdctl snapshot save FILE`, then `etcray up --from-snapshot \
FILE`) and migrate again; or
  - raise --max-revision-gap; or
  - add --allow-lower-revision, if no client keeps a revision across the move (Kubernetes does)"""
