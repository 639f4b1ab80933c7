"""Backups of the history: on request, on a schedule, and continuously.

A backup contains every write that was acknowledged before it began: the leader reports its revision, and the
history catches up to it first. Fetching and queries continue during the copy. A failed backup is reported
and does not affect the history."""

from __future__ import annotations

import math
import os
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from etcray.history.active_role import NO_LEASE, ActiveRole
from etcray.history.cluster_reads import ClusterReads
from etcray.history.fetcher import Fetcher
from etcray.history.links import NoAnswerError
from etcray.history.maintenance.backup_owner import refuse_if_owner_runs
from etcray.history.maintenance.backup_schedule import Schedule, advised
from etcray.history.maintenance.control import ControlCache
from etcray.history.maintenance.current_values import current_values
from etcray.history.maintenance.location_locks import LocationLocks
from etcray.history.threads import Threads
from etcray.protocol.history import BackupReply, BackupStatus
from etcray.protocol.spec import BackupPlan
from etcray.runtime.state_file import is_copy_of
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup.directories import Directory, open_directory
from etcray_storage.backup.generations import Generations, SupersededError
from etcray_storage.backup.heartbeat import HEARTBEAT_SECONDS, Heartbeat, read_heartbeat, write_heartbeat
from etcray_storage.backup.location import TAKE_OVER_EFFECT, Location, LostError
from etcray_storage.backup.manifests import Checker, Lease
from etcray_storage.backup.nodes import Node, Nodes, record_nodes
from etcray_storage.backup.receipts import Receipts, key_of
from etcray_storage.backup.writing import Content, Origin, Written
from etcray_storage.errors import (
    COMPACTED,
    DataDirectoryError,
    EtcdError,
    OperatingError,
    StorageCorruptError,
    StorageFullError,
)
from etcray_storage.files import urls
from etcray_storage.history.manifest import HEARTBEAT
from etcray_storage.history.store import HistoryStore, Snapshot
from etcray_storage.machine.alarms import SUPERSEDED
from etcray_storage.protocol.control import Control

FRESH_SECONDS: Final = 30.0
"""How long the history may take to catch up."""
ALARM_SECONDS: Final = 2.0
"""How long a step waits for a leader to read the alarm. The next step tries again."""
ATTEMPTS: Final = 5
"""How often a backup is tried if the members compact its revision before the redacted values are read."""
LAST_BACKUP_SECONDS: Final = 12.0
"""How long a stop waits for the last backup. The supervisor ends the process after 15 s."""

LAST_HEARTBEAT_SECONDS: Final = 1.5
"""How long it then waits for the last heartbeat, which only saves the next restore a wait."""
NODES_SECONDS: Final = 60.0
"""How often the location's record of the members' machines is compared with the membership."""
REWRITE_SECONDS: Final = 1.0
"""The pause before an unreadable heartbeat is read again, which happens `ATTEMPTS` times."""

_STAGING: Final = "backup-staging-"

_Result = TypeVar("_Result")


class _NotNowError(Exception):
    """The history cannot be copied at the moment."""


_FAILURES: Final = (EtcdError, NoAnswerError, _NotNowError, OperatingError)


class Backups:
    """The thread `backups` calls `run`, and `heartbeat` calls `beat`. Any thread may call the others."""

    def __init__(
        self,
        cluster: Origin,
        store: HistoryStore,
        fetcher: Fetcher,
        reads: ClusterReads,
        role: ActiveRole,
        receipts: Receipts,
        threads: Threads,
        control: ControlCache | None = None,
        nodes: Callable[[], tuple[Node, ...]] = tuple,
    ) -> None:
        """`nodes` returns the machines that have the members' data now."""
        self._nodes = nodes
        self._nodes_due_at = -math.inf
        self._control = control
        self._cluster = cluster
        self._store = store
        self._fetcher = fetcher
        self._reads = reads
        self._role = role
        self._receipts = receipts
        self._plan: BackupPlan | None = None
        self._not_before = 0.0
        self._threads = threads
        self._making = threading.Lock()
        """Held during a backup, so that requested and scheduled backups run one at a time."""
        self._making_elsewhere = threading.Lock()
        """Replaces `_making` for backups to other directories, so that they do not delay the schedule."""
        self._locations = LocationLocks()
        """Taken after those two. Another directory may be a link to the plan's, or the plan may be set while
        a request runs, as it is just after a start."""
        self._last: Future[str] | None = None
        """The request for the last backup before a stop, which the thread answers with its problem."""
        self._schedule: Schedule | None = None
        self._schedule_staging = self._new_staging()
        self._heartbeat_staging = self._new_staging()
        self._heartbeat_to: tuple[str, Directory] | None = None
        self._heartbeat_problem = ""
        self._heartbeat_ms = 0
        """The latest time in a heartbeat of this process."""
        self._is_finished = False
        self._has_every_write = False
        """The last backup before a stop has succeeded, so no disk has newer data."""
        self._has_sent_last = threading.Event()
        for left in store.directory.glob(f"{_STAGING}*"):  # after a crash; it may hold erased values
            shutil.rmtree(left, ignore_errors=True)

    def set_plan(self, plan: BackupPlan | None, not_before: float = 0.0) -> None:
        """Change the schedule. A backup that is under way finishes first. `not_before` is monotonic time, and
        does not delay continuous backups."""
        if plan != self._plan:
            self._not_before = not_before
            self._plan = plan
            self._threads.wake("backups")

    @property
    def status(self) -> BackupStatus:
        schedule = self._schedule
        return schedule.status if schedule and schedule.plan == self._plan else BackupStatus()

    @property
    def attempts(self) -> int:
        """Changes with each result that should be written to the event log."""
        schedule = self._schedule
        return schedule.results if schedule else 0

    def report(self) -> BackupStatus:
        """`status`, and whether a backup is overdue now. It is if the clock has gone back since the last."""
        plan, status = self._plan, self.status
        if self._heartbeat_problem and not (status.problem or status.warning):
            status = msgspec.structs.replace(status, warning=self._heartbeat_problem)
        age_seconds = (wall_ms() - status.time_ms) / 1000
        is_overdue = plan is not None and (age_seconds < 0 or plan.is_overdue(age_seconds))
        return msgspec.structs.replace(status, is_overdue=is_overdue and status.time_ms > 0)

    def finish(self) -> str:
        """Make the last backup before a stop, and end the heartbeat. Returns why the backup failed, or an
        empty string."""
        problem = self._make_last()
        self._has_every_write = self._plan is not None and not problem
        self._is_finished = True
        if self._plan is not None:
            self._threads.wake("heartbeat")
            self._has_sent_last.wait(LAST_HEARTBEAT_SECONDS)
        return problem

    def beat(self) -> float | None:
        """Send a heartbeat, if the location has this cluster's backups. It has a thread of its own, because
        a backup can take minutes."""
        plan, is_last, problem = self._plan, self._is_finished, ""
        if plan is not None and self.status.time_ms:
            heartbeat = self._heartbeat(wall_ms(), is_last)
            self._heartbeat_ms = max(self._heartbeat_ms, heartbeat.time_ms)
            with suppress(OperatingError):  # without this copy, the next start only takes longer
                write_heartbeat(Directory(self._store.directory), heartbeat)
            try:
                if self._heartbeat_to is None or self._heartbeat_to[0] != plan.directory:
                    self._heartbeat_to = (
                        plan.directory,
                        open_directory(plan.directory, self._heartbeat_staging),
                    )
                    self._nodes_due_at = -math.inf
                write_heartbeat(self._heartbeat_to[1], heartbeat)
                if is_last and self._has_every_write:
                    record_nodes(self._heartbeat_to[1], Nodes(self._cluster.id, ()))
                elif time.monotonic() >= self._nodes_due_at:
                    record_nodes(self._heartbeat_to[1], Nodes(self._cluster.id, self._nodes()))
                    self._nodes_due_at = time.monotonic() + NODES_SECONDS
            except OperatingError as error:
                problem = f"the heartbeat fails, so a restore may take this cluster for dead: {error}"
            finally:
                shutil.rmtree(self._heartbeat_staging, ignore_errors=True)
        self._heartbeat_problem = problem
        if is_last:
            self._has_sent_last.set()
        return None if is_last else HEARTBEAT_SECONDS

    def _heartbeat(self, time_ms: int, is_last: bool) -> Heartbeat:
        directory = str(self._store.directory.parent)
        return Heartbeat(self._cluster.id, os.uname().nodename, time_ms, is_last, directory)

    def _has_sent(self, beat: Heartbeat) -> bool:
        """A clone of this machine has the same names, so the time is compared too."""
        has_own_names = beat == self._heartbeat(beat.time_ms, beat.is_last)
        return has_own_names and beat.time_ms <= self._heartbeat_ms

    def _make_last(self) -> str:
        if self._plan is None:
            return ""
        self._last = last = Future[str]()
        self._threads.wake("backups")
        try:
            return last.result(LAST_BACKUP_SECONDS)
        except TimeoutError:
            return f"it took more than {LAST_BACKUP_SECONDS:.0f} s"

    # --- the schedule -----------------------------------------------------------------------------

    def run(self) -> float | None:
        last = self._last
        if last is None or last.done():
            return self.step()
        pause = self.step(is_last=True)
        last.set_result(self.status.problem)
        return pause

    def step(self, *, is_last: bool = False) -> float | None:
        """Take one step of the schedule. Returns the seconds until the next, or None without a plan."""
        with self._making:
            plan, schedule = self._plan, self._schedule
            if plan is None:
                self._schedule = None
                return None
            if schedule is None or schedule.plan != plan:
                location = partial(self._location, plan.directory, self._schedule_staging)
                receipt = partial(self._receipts.of, plan.directory)
                schedule = self._schedule = Schedule(plan, location, self, self._not_before, receipt)
            try:
                with self._locations.holding(plan.directory):
                    _retrying(partial(schedule.step, is_last=is_last))
            except _FAILURES as error:
                schedule.fail(error, self._problem_of(error))
            finally:
                shutil.rmtree(self._schedule_staging, ignore_errors=True)
            return schedule.pause

    def set_superseded(self, is_superseded: bool) -> None:
        """Raise or clear the alarm by which the cluster refuses writes."""
        with suppress(NoAnswerError, EtcdError):
            deadline = time.monotonic() + ALARM_SECONDS
            self._reads.set_alarm(SUPERSEDED, is_superseded, deadline, self._threads.is_stopping)

    def content(self, *, is_continuous: bool) -> AbstractContextManager[Content]:
        """The content of a scheduled or a continuous backup."""
        store = self._store
        return self._content(store.snapshot if is_continuous else store.snapshot_to_copy, is_scheduled=True)

    # --- requested backups ------------------------------------------------------------------------

    def make(self, name: str, keep: int | None = None, *, takes_over: bool = False) -> BackupReply:
        """Make a backup now. With `takes_over`, this cluster becomes the owner of the location, even if it
        was superseded there or its backups there are lost, but not while its owner runs. Errors are returned
        in the reply."""
        plan, staging = self._plan, self._new_staging()
        is_planned = plan is not None and key_of(plan.directory) == key_of(name)
        try:
            location = self._location(name, staging)
            if takes_over:
                refuse_if_owner_runs(name, self._cluster.id, self._has_sent)
                return _reply(name, self._take_over(location, keep, is_planned or plan is None))
            return _reply(name, self._add(location, keep, is_planned))
        except _FAILURES as error:
            if is_planned and isinstance(error, SupersededError | LostError):
                self._threads.wake("backups")
                return BackupReply(problem=advised(error))
            return BackupReply(problem=self._problem_of(error))
        finally:
            shutil.rmtree(staging, ignore_errors=True)

    def _add(self, location: Location, keep: int | None, is_planned: bool) -> Written:
        verified = _verified(location.root)  # slow, so outside the lock

        def checker_of(directory: Directory) -> Checker:
            return verified if verified and verified.directory is directory else Checker(directory)

        def add() -> Written:
            generations = location.survey(accepts_loss=not is_planned)
            if not is_planned:  # the plan's location was checked when it was set
                self._refuse_if_copied(location)
            with self._content(self._store.snapshot_to_copy, is_scheduled=False) as content:
                return location.back_up(generations, content, keep, checker_of)

        with self._making if is_planned else self._making_elsewhere, self._locations.holding(location.name):
            written = _retrying(add)
            if is_planned and self._schedule is not None and not written.warnings:
                self._schedule.forget_warnings()
                self._threads.wake("backups")
        return written

    def _refuse_if_copied(self, location: Location) -> None:
        beat, directory = read_heartbeat(location.root), self._store.directory.parent
        for _ in range(ATTEMPTS):
            if beat is None and HEARTBEAT in location.root.entries():
                time.sleep(REWRITE_SECONDS)
                beat = read_heartbeat(location.root)
        if beat is None or beat.cluster_id != self._cluster.id or not beat.directory:
            return
        if is_copy_of(directory, Path(beat.directory), int(beat.cluster_id, 16)):
            raise DataDirectoryError(
                f"{directory} is a copy of {beat.directory}, whose backups are in {location.root}. Use "
                f"another directory, or pass --take-over if the copy replaces the original. "
                f"{TAKE_OVER_EFFECT}"
            )

    def _take_over(self, location: Location, keep: int | None, ends_alarm: bool) -> Written:
        def take_over() -> Written:
            with self._content(self._store.snapshot_to_copy, is_scheduled=False) as content:
                return location.take_over(content, keep)

        with self._making, self._locations.holding(location.name):
            written = _retrying(take_over)
            if ends_alarm:
                self._schedule = None
                self.set_superseded(False)
        self.step()  # so that the status is right when the command returns
        return written

    # --- every backup -----------------------------------------------------------------------------

    def _location(self, name: str, staging: Path) -> Location:
        return Location(open_directory(name, staging), name, self._cluster.id, self._receipts)

    def _new_staging(self) -> Path:
        return self._store.directory / f"{_STAGING}{secrets.token_hex(4)}"

    def _problem_of(self, error: Exception) -> str:
        if isinstance(error, EtcdError):
            return f"the redacted values cannot be read from the members: {error}"
        if isinstance(error, SupersededError):
            return f"{error}. Use another directory, or pass --take-over. {TAKE_OVER_EFFECT}"
        if isinstance(error, StorageCorruptError):
            self._fetcher.suspect_damage()
            return f"{error}. The history fetches these revisions again: try again in a minute"
        return str(error)

    @contextmanager
    def _content(self, take_snapshot: Callable[[], Snapshot], is_scheduled: bool) -> Iterator[Content]:
        """Yield the content of a backup of the cluster's current state. Only the active copy gets one for
        a scheduled or continuous backup."""
        time_ms, deadline, is_closing = wall_ms(), time.monotonic() + FRESH_SECONDS, self._threads.is_stopping
        revision, leases = self._leases(deadline)
        users = self._reads.users(deadline, is_closing)
        if self._control is not None and (problem := self._control.confirm(deadline)):
            raise _NotNowError(problem)
        control = Control() if self._control is None else self._control.records
        if not self._fetcher.wait_for(revision, deadline, is_closing):
            raise _NotNowError(self._fetcher.why_not_at(revision))
        if is_scheduled and not self._role.wait_until_entitled(deadline, is_closing):
            raise _NotNowError(NO_LEASE)
        try:
            snapshot = take_snapshot()
        except StorageFullError:
            raise
        except OperatingError as error:
            self._threads.on_failure(error)  # it is the history's own disk that failed
            raise
        try:
            if snapshot.is_erasing:  # since the wait
                raise _NotNowError("the history is erasing values: try again in a moment")
            if snapshot.position < revision:  # damaged rows were dropped since the wait
                raise _NotNowError(self._fetcher.why_not_at(revision))
            if snapshot.position > revision:  # later keys may have later leases
                revision, later = self._leases(deadline)
                leases |= later
            if snapshot.position > revision:
                raise _NotNowError(
                    f"the history is at revision {snapshot.position}, ahead of the members at {revision}"
                )
            values = current_values(self._reads, snapshot.erasures, snapshot.position, is_closing)
            yield Content(
                self._cluster, snapshot, time_ms, [*map(Lease._make, leases.items())], users, values, control
            )
        finally:
            snapshot.release()

    def _leases(self, deadline: float) -> tuple[int, dict[int, int]]:
        """The cluster's revision, and the TTL of each lease."""
        present = self._reads.present(
            "leases", stale=False, deadline=deadline, is_cancelled=self._threads.is_stopping
        )
        table = present.sides.leases.drop_null()  # a copy does not know its TTLs
        return present.revision, dict(
            zip(table["id"].to_pylist(), table["ttl_seconds"].to_pylist(), strict=True)
        )


def _retrying(attempt: Callable[[], _Result]) -> _Result:
    for _ in range(ATTEMPTS - 1):
        try:
            return attempt()
        except EtcdError as error:
            if error.number != COMPACTED.number:
                raise
    return attempt()


def _verified(root: Directory) -> Checker | None:
    """A checker that has read the parts of the newest backup."""
    with suppress(DataDirectoryError):  # the directory is new, or the backup will report the error
        current = Generations(root).current
        checker = Checker(current.directory)
        for part in current.backups[-1].files if current.backups else ():
            checker.check(part)
        return checker
    return None


def _reply(name: str, written: Written) -> BackupReply:
    backup = written.backup
    return BackupReply(
        host=os.uname().nodename,
        directory=urls.shown(name),
        number=backup.number,
        revision=backup.revision,
        time_ms=backup.time_ms,
        size_bytes=backup.bytes,
        written_bytes=written.bytes,
        gaps=[(gap.first, gap.last) for gap in backup.gaps],
        warnings=written.warnings,
    )
