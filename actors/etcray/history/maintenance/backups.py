"""Backups of the history, on request and on a schedule.

A backup contains every write that was acknowledged before it began: the leader reports its revision, and the
history catches up to it first. Following and queries continue during the copy. A failed backup is reported
and does not affect the history."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from etcray.history.cluster_reads import ClusterReads, NoAnswerError
from etcray.history.ingest.following import Following
from etcray.history.maintenance.current_values import current_values
from etcray.protocol.history import BackupReply, BackupStatus
from etcray.protocol.spec import BackupPlan
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup.files import Lease, read_backups
from etcray_storage.backup.writing import Origin, write_backup
from etcray_storage.errors import (
    COMPACTED,
    DataDirectoryError,
    EtcdError,
    OperatingError,
    StorageCorruptError,
    StorageFullError,
)
from etcray_storage.history.store import HistoryStore

FRESH_SECONDS: Final = 30.0
"""How long the history may take to catch up."""
CLOSE_SECONDS: Final = 5.0
ATTEMPTS: Final = 5
"""Of one backup, if the members compact its revision before the redacted values are read."""
RETRY_SECONDS: Final = 30.0
"""Until the next attempt, after a scheduled backup that failed."""


class Backups:
    """Owns the schedule from `start` to `close`; `make` may be called from any thread."""

    def __init__(
        self,
        cluster: Origin,
        store: HistoryStore,
        following: Following,
        reads: ClusterReads,
        plan: BackupPlan | None,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._following = following
        self._reads = reads
        self._plan = plan
        self._not_before = 0.0
        self._on_failure = on_failure
        self._making = threading.Lock()
        """A requested backup waits for a scheduled one, and the reverse."""
        self._closing = threading.Event()
        self._woken = threading.Event()
        """The plan has changed, or this is closing."""
        self._thread: threading.Thread | None = None
        self.status = BackupStatus()
        """Of scheduled backups."""
        self.attempts = 0
        """Scheduled backups that have ended, well or not."""

    def start(self) -> None:
        if self._plan is not None and self._thread is None:
            self._thread = threading.Thread(target=self._run, name="backups", daemon=True)
            self._thread.start()

    def set_plan(self, plan: BackupPlan | None, not_before: float = 0.0) -> None:
        """Change the schedule. A backup that is under way finishes first. `not_before` is monotonic time."""
        if plan != self._plan:
            self._not_before = not_before
            self._plan = plan
            self._woken.set()
            self.start()

    def close(self) -> None:
        """A backup that takes longer than `CLOSE_SECONDS` is abandoned."""
        self._closing.set()
        self._woken.set()
        if self._thread is not None:
            self._thread.join(CLOSE_SECONDS)

    def make(self, directory: str, keep: int | None = None) -> BackupReply:
        """Make a backup now. Errors are returned in the reply."""
        try:
            with self._making:
                for _ in range(ATTEMPTS - 1):
                    try:
                        return self._make(Path(directory), keep)
                    except EtcdError as error:
                        if error.number != COMPACTED.number:
                            raise
                return self._make(Path(directory), keep)
        except EtcdError as error:
            return BackupReply(problem=f"the redacted values cannot be read from the members: {error}")
        except NoAnswerError as error:
            return BackupReply(problem=str(error))
        except StorageCorruptError as error:
            self._following.suspect_damage()
            return BackupReply(
                problem=f"{error}. The history fetches these revisions again: try again in a minute"
            )
        except OperatingError as error:
            return BackupReply(problem=str(error))

    def _make(self, directory: Path, keep: int | None) -> BackupReply:
        time_ms, deadline = wall_ms(), time.monotonic() + FRESH_SECONDS
        present = self._reads.present(
            "leases", stale=False, deadline=deadline, is_cancelled=self._closing.is_set
        )
        users = self._reads.users(deadline, self._closing.is_set)
        if not self._following.wait_for(present.revision, deadline, self._closing.is_set):
            return BackupReply(problem=self._following.why_not_at(present.revision))
        try:
            snapshot = self._store.snapshot_to_copy()
        except StorageFullError:
            raise
        except OperatingError as error:
            self._on_failure(error)  # it is the history's own disk that failed
            raise
        try:
            if snapshot.is_erasing:  # since the wait
                return BackupReply(problem="the history is erasing values: try again in a moment")
            values = current_values(self._reads, snapshot.erasures, snapshot.position, self._closing.is_set)
            leases = [Lease(lease["id"], lease["ttl_seconds"]) for lease in present.sides.leases.to_pylist()]
            written = write_backup(directory, self._cluster, snapshot, time_ms, leases, users, keep, values)
        finally:
            snapshot.release()
        backup = written.backup
        return BackupReply(
            host=os.uname().nodename,
            directory=str(directory),
            number=backup.number,
            revision=backup.revision,
            time_ms=backup.time_ms,
            size_bytes=backup.bytes,
            written_bytes=written.bytes,
            gaps=[(gap.first, gap.last) for gap in backup.gaps],
            warnings=written.warnings,
        )

    def _run(self) -> None:
        try:
            while True:
                self._woken.clear()
                if self._closing.is_set():
                    return
                if (plan := self._plan) is None:
                    self._woken.wait()
                else:
                    self._follow(plan)
        except BaseException as error:
            if not self._closing.is_set():
                self._on_failure(error)
            raise

    def _follow(self, plan: BackupPlan) -> None:
        """Until woken. The first backup is due one interval after the newest in the directory."""
        self.status = BackupStatus()
        pause = max(0.0, self._newest_ms(plan) / 1000 + plan.every_seconds - wall_ms() / 1000)
        pause = max(min(pause, plan.every_seconds), self._not_before - time.monotonic())
        while not self._woken.wait(pause):
            reply = self.make(plan.directory, plan.keep)
            if reply.problem:
                self.status = BackupStatus(self.status.revision, self.status.time_ms, reply.problem)
            else:
                self.status = BackupStatus(reply.revision, reply.time_ms, warning="; ".join(reply.warnings))
            self.attempts += 1
            pause = min(RETRY_SECONDS, plan.every_seconds) if reply.problem else plan.every_seconds

    def _newest_ms(self, plan: BackupPlan) -> int:
        try:
            backups, _ = read_backups(Path(plan.directory))
        except DataDirectoryError:
            return 0  # the directory is new, or the first backup will report the error
        own = [backup for backup in backups if backup.cluster_id == self._cluster.id]
        if own:
            self.status = BackupStatus(own[-1].revision, own[-1].time_ms)
        return self.status.time_ms
