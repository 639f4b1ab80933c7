"""Backups of the history: on request, on a schedule, and continuously.

A backup contains every write that was acknowledged before it began: the leader reports its revision, and the
history catches up to it first. Following and queries continue during the copy. A failed backup is reported
and does not affect the history."""

from __future__ import annotations

import os
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from etcray.history.active_role import NO_LEASE, ActiveRole
from etcray.history.cluster_reads import ClusterReads, NoAnswerError
from etcray.history.following import Following
from etcray.history.maintenance.current_values import current_values
from etcray.protocol.history import BackupReply, BackupStatus
from etcray.protocol.spec import BackupPlan
from etcray.support.tick_clock import wall_ms
from etcray_storage import urls
from etcray_storage.backup.directories import Directory, open_directory
from etcray_storage.backup.generations import Generations, SupersededError
from etcray_storage.backup.manifests import Backup, Checker, Lease
from etcray_storage.backup.writing import Content, Origin, Written, write_backup
from etcray_storage.errors import (
    COMPACTED,
    DataDirectoryError,
    EtcdError,
    OperatingError,
    StorageCorruptError,
    StorageFullError,
)
from etcray_storage.history.store import HistoryStore, Snapshot

FRESH_SECONDS: Final = 30.0
"""How long the history may take to catch up."""
CLOSE_SECONDS: Final = 5.0
ATTEMPTS: Final = 5
"""How often a backup is tried if the members compact its revision before the redacted values are read."""
RETRY_SECONDS: Final = 30.0
"""The pause after a scheduled backup that failed."""
CONTINUOUS_SECONDS: Final = 3.0
"""Between the starts of two continuous backups. A write is safe after this and the time of one upload."""
IDLE_LISTING_SECONDS: Final = 10.0
"""How often an idle cluster with continuous backups checks that it has not been superseded."""
LISTING_SECONDS: Final = 60.0
"""How often a cluster checks between scheduled backups that it has not been superseded."""
LAST_BACKUP_SECONDS: Final = 12.0
"""How long a stop waits for the last continuous backup. The supervisor ends the process after 15 s."""

_STAGING: Final = "backup-staging-"


class _NotNowError(Exception):
    """The history cannot be copied at the moment."""


class Backups:
    """Owns the schedule from `start` to `close`; `make` may be called from any thread."""

    def __init__(
        self,
        cluster: Origin,
        store: HistoryStore,
        following: Following,
        reads: ClusterReads,
        role: ActiveRole,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._following = following
        self._reads = reads
        self._role = role
        self._plan: BackupPlan | None = None
        self._not_before = 0.0
        self._on_failure = on_failure
        self._making = threading.Lock()
        """Held during a backup, so that requested and scheduled backups run one at a time."""
        self._making_elsewhere = threading.Lock()
        """Replaces `_making` for backups to other directories, so that they do not delay continuous
        backups."""
        self._closing = threading.Event()
        self._woken = threading.Event()
        """Set when the plan changes, and on `close`."""
        self._thread: threading.Thread | None = None
        self._continuous: _Continuous | None = None
        self.status = BackupStatus()
        """The state of the scheduled backups."""
        self.attempts = 0
        """Incremented for each backup result that should be written to the event log."""
        for left in store.directory.glob(f"{_STAGING}*"):  # after a crash; it may hold erased values
            shutil.rmtree(left, ignore_errors=True)

    def start(self) -> None:
        if self._plan is not None and self._thread is None:
            self._thread = threading.Thread(target=self._run, name="backups", daemon=True)
            self._thread.start()

    def set_plan(self, plan: BackupPlan | None, not_before: float = 0.0) -> None:
        """Change the schedule. A backup that is under way finishes first. `not_before` is monotonic time, and
        does not delay continuous backups."""
        if plan != self._plan:
            self._not_before = not_before
            self._plan = plan
            self._woken.set()
            self.start()

    def report(self) -> BackupStatus:
        """`status`, and whether a backup is overdue now."""
        plan, status = self._plan, self.status
        is_overdue = plan is not None and plan.is_overdue((wall_ms() - status.time_ms) / 1000)
        return msgspec.structs.replace(status, is_overdue=is_overdue and status.time_ms > 0)

    def finish(self) -> str:
        """Make the last continuous backup before a stop. Returns why that failed, or an empty string."""
        plan, problems = self._plan, [f"it took more than {LAST_BACKUP_SECONDS:.0f} s"]
        if plan is None or not plan.is_continuous:
            return ""
        thread = threading.Thread(target=lambda: problems.append(self._continue(plan)), daemon=True)
        thread.start()
        thread.join(LAST_BACKUP_SECONDS)
        return problems[-1]

    def close(self) -> None:
        """A backup that takes longer than `CLOSE_SECONDS` is abandoned."""
        self._closing.set()
        self._woken.set()
        if self._thread is not None:
            self._thread.join(CLOSE_SECONDS)

    # --- one backup -------------------------------------------------------------------------------

    def make(self, location: str, keep: int | None = None, *, is_scheduled: bool = False) -> BackupReply:
        """Make a backup now. Errors are returned in the reply."""
        return self._attempt(partial(self._make, location, keep, is_scheduled))

    def _attempt(self, make: Callable[[], BackupReply]) -> BackupReply:
        try:
            for _ in range(ATTEMPTS - 1):
                try:
                    return make()
                except EtcdError as error:
                    if error.number != COMPACTED.number:
                        raise
            return make()
        except EtcdError as error:
            return BackupReply(problem=f"the redacted values cannot be read from the members: {error}")
        except StorageCorruptError as error:
            self._following.suspect_damage()
            return BackupReply(
                problem=f"{error}. The history fetches these revisions again: try again in a minute"
            )
        except SupersededError as error:
            return BackupReply(problem=_superseded(error))
        except (NoAnswerError, _NotNowError, OperatingError) as error:
            return BackupReply(problem=str(error))

    def _make(self, location: str, keep: int | None, is_scheduled: bool) -> BackupReply:
        plan = self._plan
        is_elsewhere = plan is not None and plan.is_continuous and plan.directory != location
        with self._opened(location) as root:
            # Downloading everything again for each scheduled backup would cost too much.
            compares_sizes = is_scheduled and root.is_remote
            checker = None if compares_sizes else _verified(root)  # slow, so outside the lock
            lock = self._making_elsewhere if is_elsewhere else self._making
            with lock, self._content(self._store.snapshot_to_copy, is_scheduled) as content:
                written = write_backup(
                    root,
                    content,
                    keep,
                    checker=checker,
                    compares_sizes=compares_sizes,
                    may_take_over=is_scheduled,
                )
        return _reply(location, written)

    def _new_staging(self) -> Path:
        return self._store.directory / f"{_STAGING}{secrets.token_hex(4)}"

    @contextmanager
    def _opened(self, location: str) -> Iterator[Directory]:
        staging = self._new_staging()
        try:
            yield open_directory(location, staging)
        finally:
            shutil.rmtree(staging, ignore_errors=True)

    @contextmanager
    def _content(self, take_snapshot: Callable[[], Snapshot], is_scheduled: bool) -> Iterator[Content]:
        """Yield the content of a backup of the cluster's current state. Only the active copy gets one for
        a scheduled or continuous backup."""
        time_ms, deadline, is_closing = wall_ms(), time.monotonic() + FRESH_SECONDS, self._closing.is_set
        revision, leases = self._leases(deadline)
        users = self._reads.users(deadline, is_closing)
        if not self._following.wait_for(revision, deadline, is_closing):
            raise _NotNowError(self._following.why_not_at(revision))
        if is_scheduled and not self._role.wait_until_entitled(deadline, is_closing):
            raise _NotNowError(NO_LEASE)
        try:
            snapshot = take_snapshot()
        except StorageFullError:
            raise
        except OperatingError as error:
            self._on_failure(error)  # it is the history's own disk that failed
            raise
        try:
            if snapshot.is_erasing:  # since the wait
                raise _NotNowError("the history is erasing values: try again in a moment")
            if snapshot.position < revision:  # damaged rows were dropped since the wait
                raise _NotNowError(self._following.why_not_at(revision))
            if snapshot.position > revision:  # later keys may have later leases
                leases |= self._leases(deadline)[1]
            values = current_values(self._reads, snapshot.erasures, snapshot.position, is_closing)
            yield Content(
                self._cluster, snapshot, time_ms, [*map(Lease._make, leases.items())], users, values
            )
        finally:
            snapshot.release()

    def _leases(self, deadline: float) -> tuple[int, dict[int, int]]:
        """The cluster's revision, and the TTL of each lease."""
        present = self._reads.present(
            "leases", stale=False, deadline=deadline, is_cancelled=self._closing.is_set
        )
        table = present.sides.leases.drop_null()  # a copy does not know its TTLs
        return present.revision, dict(
            zip(table["id"].to_pylist(), table["ttl_seconds"].to_pylist(), strict=True)
        )

    # --- the schedule -----------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while True:
                self._woken.clear()
                if self._closing.is_set():
                    return
                self.status = BackupStatus()
                if (plan := self._plan) is None:
                    self._woken.wait()
                elif plan.is_continuous:
                    self._run_continuous(plan)
                else:
                    self._run_scheduled(plan)
        except BaseException as error:
            if not self._closing.is_set():
                self._on_failure(error)
            raise

    def _run_scheduled(self, plan: BackupPlan) -> None:
        """Make scheduled backups until `_woken` is set. The first is due one interval after the newest backup
        in the directory."""
        self._read_status(plan)
        pause = max(0.0, self.status.time_ms / 1000 + plan.every_seconds - wall_ms() / 1000)
        due = max(time.monotonic() + min(pause, plan.every_seconds), self._not_before)
        while not self._woken.wait(min(due - time.monotonic(), LISTING_SECONDS)):
            if time.monotonic() < due:
                self._read_status(plan)
                continue
            reply = self.make(plan.directory, plan.keep, is_scheduled=True)
            if reply.problem:
                self.status = BackupStatus(self.status.revision, self.status.time_ms, reply.problem)
            else:
                self.status = BackupStatus(reply.revision, reply.time_ms, warning="; ".join(reply.warnings))
            self.attempts += 1
            pause = min(RETRY_SECONDS, plan.every_seconds) if reply.problem else plan.every_seconds
            due = time.monotonic() + pause

    def _read_status(self, plan: BackupPlan) -> None:
        """Find the newest backup if none is known, and whether this cluster was superseded."""
        try:
            with self._opened(plan.directory) as root:
                generations = Generations(root)
                generations.check_not_superseded(self._cluster.id)
                own = [one for one in generations.current.backups if one.cluster_id == self._cluster.id]
        except SupersededError as error:
            self.status = BackupStatus(self.status.revision, self.status.time_ms, _superseded(error))
        except OperatingError:
            pass  # the directory is new, or the next backup will report the error
        else:
            if own and not self.status.time_ms:
                self.status = BackupStatus(own[-1].revision, own[-1].time_ms)

    def _run_continuous(self, plan: BackupPlan) -> None:
        """Make continuous backups until `_woken` is set."""
        due = 0.0
        while not self._woken.wait(due - time.monotonic()):
            due = time.monotonic() + CONTINUOUS_SECONDS
            self._continue(plan)

    def _continue(self, plan: BackupPlan) -> str:
        """Back up what has changed. Returns why that failed, or an empty string."""
        with self._making:
            if self._continuous is None or self._continuous.plan != plan:
                self._continuous = _Continuous(plan, self._new_staging())
            continuous, before = self._continuous, self.status

            def make() -> BackupReply:
                with self._content(self._store.snapshot, is_scheduled=True) as content:
                    return continuous.back_up(content)

            scheduled_ms = continuous.scheduled_ms
            reply = self._attempt(make)
            if reply.problem:
                self.status = BackupStatus(before.revision, before.time_ms, reply.problem)
                return reply.problem
            # A warning stays until the next scheduled backup, and only those are logged.
            is_scheduled = continuous.scheduled_ms != scheduled_ms
            warning = "; ".join(reply.warnings) or ("" if is_scheduled else before.warning)
            self.status = BackupStatus(reply.revision, reply.time_ms, warning=warning)
            self.attempts += is_scheduled or warning != before.warning or bool(before.problem)
            return ""


class _Continuous:
    """Remembers a location between continuous backups, to save requests."""

    def __init__(self, plan: BackupPlan, staging: Path) -> None:
        self.plan: Final = plan
        self.scheduled_ms = 0
        """The time of the newest backup that counts for `keep`."""
        self._staging = staging
        self._root: Directory | None = None
        self._newest: Backup | None = None
        """None until the location has been listed, and after a failure."""
        self._listed_at = 0.0

    def back_up(self, content: Content) -> BackupReply:
        """Writes nothing if nothing has changed. Raises as `write_backup` does."""
        try:
            root = self._root = self._root or open_directory(self.plan.directory, self._staging)
            if self._newest is None or time.monotonic() >= self._listed_at + IDLE_LISTING_SECONDS:
                self._list(root, content.cluster.id)
            if self._newest is not None and content.is_in(self._newest):
                return BackupReply(revision=self._newest.revision, time_ms=content.time_ms)
            is_due = not 0 <= content.time_ms - self.scheduled_ms < self.plan.every_seconds * 1000
            self._newest = None
            written = write_backup(
                root,
                content,
                self.plan.keep,
                compares_sizes=True,
                is_continuous=not is_due,
                may_take_over=True,
            )
        finally:
            shutil.rmtree(self._staging, ignore_errors=True)
        self._newest, self._listed_at = written.backup, time.monotonic()
        if not written.backup.is_continuous:
            self.scheduled_ms = written.backup.time_ms
        return _reply(self.plan.directory, written)

    def _list(self, root: Directory, cluster_id: str) -> None:
        self._newest = None
        root.create()
        generations = Generations(root)
        generations.check_not_superseded(cluster_id)
        own = [one for one in generations.current.backups if one.cluster_id == cluster_id]
        if own and max(generations.current.damaged, default=0) < own[-1].number:
            self._newest = own[-1]
        self.scheduled_ms = max((one.time_ms for one in own if not one.is_continuous), default=0)
        self._listed_at = time.monotonic()


def _verified(root: Directory) -> Checker | None:
    """A checker that has read the parts of the newest backup."""
    with suppress(DataDirectoryError):  # the directory is new, or the backup will report the error
        current = Generations(root).current
        checker = Checker(current.directory)
        for part in current.backups[-1].files if current.backups else ():
            checker.check(part)
        return checker
    return None


def _superseded(error: SupersededError) -> str:
    return f"{error}. Its writes are no longer backed up: stop it, or give it another --backup-dir"


def _reply(location: str, written: Written) -> BackupReply:
    backup = written.backup
    return BackupReply(
        host=os.uname().nodename,
        directory=urls.shown(location),
        number=backup.number,
        revision=backup.revision,
        time_ms=backup.time_ms,
        size_bytes=backup.bytes,
        written_bytes=written.bytes,
        gaps=[(gap.first, gap.last) for gap in backup.gaps],
        warnings=written.warnings,
    )
