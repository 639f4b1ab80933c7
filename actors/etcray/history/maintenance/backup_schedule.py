"""Scheduled and continuous backups in one location: when to write one, and what to report.

The status reports a backup only after `Location.confirm` has found it in a listing, and not as soon as it is
written. A continuous backup in an object store is confirmed by the listing that the next step needs
anyway."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import cached_property, partial
from typing import Final, Protocol

from etcray.protocol.history import BackupStatus
from etcray.protocol.spec import BackupPlan
from etcray.support.tick_clock import wall_ms
from etcray_storage.backup.generations import Generations, SupersededError
from etcray_storage.backup.location import TAKE_OVER_EFFECT, Location, LostError, NotFoundError
from etcray_storage.backup.manifests import Backup, Checker, SizeChecker, incomplete_backups
from etcray_storage.backup.verifying import Verifier
from etcray_storage.backup.writing import Content
from etcray_storage.errors import DataDirectoryError

RETRY_SECONDS: Final = 30.0
"""The pause after a scheduled backup that failed."""
CONTINUOUS_SECONDS: Final = 3.0
"""The interval between the starts of two continuous backups. A write is backed up after this time plus one
upload."""
IDLE_LISTING_SECONDS: Final = 10.0
"""How often an idle cluster with continuous backups lists its location."""
LISTING_SECONDS: Final = 60.0
"""How often a cluster lists its location between scheduled backups."""
VERIFYING_SHARE: Final = 0.25
"""The share of the time between two steps that verifying parts may take."""
WARNINGS_MAX: Final = 5
"""The status has this many of the newest warnings."""

_TAKE_OVER: Final = "`etcray backup --take-over`"


class Source(Protocol):
    """The cluster that is backed up."""

    def content(self, *, is_continuous: bool) -> AbstractContextManager[Content]: ...

    def set_superseded(self, is_superseded: bool) -> None: ...


class Schedule:
    """The caller runs one `step` at a time, and passes what it raises to `fail`."""

    def __init__(
        self,
        plan: BackupPlan,
        open_location: Callable[[], Location],
        source: Source,
        not_before: float,
        receipt: Callable[[], object] = lambda: None,
    ) -> None:
        """`not_before` is monotonic time, and does not delay continuous backups. `receipt` returns the
        location's receipt, which another copy of the history may update at any time."""
        self._receipt = receipt
        self.plan: Final = plan
        self.status = BackupStatus()
        self.results = 0
        """Incremented for each status that should be written to the event log."""
        self._open_location = open_location
        self._source = source
        self._not_before = 0.0 if plan.is_continuous else not_before
        self._due_at: float | None = None
        """When the next backup that counts for `keep` is due; None until the location has been listed."""
        self._began_at = self._listed_at = -math.inf
        self._listed_ms = 0
        """The wall clock before the last listing, which says nothing about later times."""
        self._found: Backup | None = None
        self._shown: Backup | None = None
        """The backup that `status` is about."""
        self._is_idle = False
        self._verifier = Verifier()

    @cached_property
    def _location(self) -> Location:
        """Opened by the first step, because that can fail."""
        return self._open_location()

    @property
    def pause(self) -> float:
        """The seconds until the next step."""
        now = time.monotonic()
        if self.plan.is_continuous:
            return self._began_at + CONTINUOUS_SECONDS - now
        if self.status.problem:
            return min(RETRY_SECONDS, self.plan.every_seconds)
        due = max(self._not_before, (self._due_at or now) if self._found else now)
        return min(due - now, LISTING_SECONDS)

    def step(self, *, is_last: bool = False) -> None:
        """List the location, report what it has, and write a backup if one is needed. The last step before
        a stop is that of a continuous plan, whatever the plan is."""
        self._began_at = time.monotonic()
        if not is_last and self._is_still_idle():
            return
        self._is_idle, self._listed_at, self._listed_ms = False, time.monotonic(), wall_ms()
        location, is_continuous = self._location, self.plan.is_continuous or is_last
        receipt, generations = self._receipt(), location.survey()
        if not is_last:
            self._verify(generations)
        if not is_continuous and location.is_compared(generations) and self._may_wait(generations):
            return
        with self._source.content(is_continuous=is_continuous) as content:
            location.check_not_ahead(generations, content)
            if self._receipt() != receipt and not is_last:
                # Another copy made backups while this one waited for the content, as during a network cut.
                # They would look lost in this listing, so the next step takes a new one.
                return
            was_added = not location.is_confirmed
            self._found = location.confirm(generations)
            if was_added:
                location.retain(generations, content, self.plan.keep)
            if self._needs_backup(generations, content, is_last):
                self._show(generations, content, is_recovered=was_added)
                self._back_up(generations, content, is_last)
            else:
                self._is_idle = self.plan.is_continuous
                self._show(generations, content)

    def fail(self, error: Exception, problem: str) -> None:
        """Record a failed step. The last backup stays in the status if the store is only unreachable, because
        it may still exist."""
        self._is_idle = False
        if isinstance(error, SupersededError):
            self._source.set_superseded(True)
        if isinstance(error, SupersededError | LostError | NotFoundError):
            self._found = None
            self.status = BackupStatus(
                problem=problem if isinstance(error, NotFoundError) else advised(error)
            )
        else:
            self.status = BackupStatus(self.status.revision, self.status.time_ms, problem)

    def forget_warnings(self) -> None:
        """A requested backup has found nothing wrong. The next step lists the location again."""
        self._is_idle = False
        with suppress(DataDirectoryError):
            self._location.warnings, self._location.retention_warnings = [], []

    def _verify(self, generations: Generations) -> None:
        """Verify some parts. A damaged one makes this step write a backup."""
        current = generations.current
        if current.backups:
            interval = CONTINUOUS_SECONDS if self.plan.is_continuous else LISTING_SECONDS
            seconds = VERIFYING_SHARE * min(interval, self.plan.every_seconds)
            self._verifier.step(current.directory, current.backups, self._listed_ms, seconds)

    def _is_still_idle(self) -> bool:
        """Whether the cluster is still idle. If so, this step needs no listing and reports nothing new."""
        if not self._is_idle or self._found is None:
            return False
        if time.monotonic() >= self._listed_at + IDLE_LISTING_SECONDS:
            return False
        with self._source.content(is_continuous=True) as content:
            return content.is_in(self._found)

    def _may_wait(self, generations: Generations) -> bool:
        """Between scheduled backups, the listing alone shows that the newest one is still there."""
        if not self._location.is_confirmed or self._is_due(generations):
            return False
        if not generations.current.backups or not self._is_usable(self._location.confirm(generations)):
            return False
        self._found = generations.current.backups[-1]
        self._show(generations, None)
        return True

    def _is_usable(self, found: Backup | None) -> bool:
        """A backup from the future was made under a wrong clock, and lacks writes from before its time."""
        return found is not None and found.time_ms <= wall_ms() and not self._verifier.has_condemned(found)

    def _is_due(self, generations: Generations) -> bool:
        every = self.plan.every_seconds
        if self._due_at is None:
            counted = [one.time_ms for one in generations.current.backups if not one.is_continuous]
            age = (wall_ms() - counted[-1]) / 1000 if counted else every
            self._due_at = time.monotonic() + (every - age if age >= 0 else 0)
        return time.monotonic() >= self._due_at

    def _needs_backup(self, generations: Generations, content: Content, is_last: bool) -> bool:
        found = self._found
        if time.monotonic() < self._not_before and not is_last:
            return False
        if found is None or not self._is_usable(found):
            return True
        if not self.plan.is_continuous and not is_last:
            return self._is_due(generations)
        # A warning stays until the next scheduled backup, so an idle cluster with a warning makes one.
        return not content.is_in(found) or (self._is_due(generations) and bool(self._location.warnings))

    def _back_up(self, generations: Generations, content: Content, is_last: bool) -> None:
        location, plan = self._location, self.plan
        is_repair, is_remote = not self._is_usable(self._found), location.root.is_remote
        is_counted = is_repair or self._is_due(generations)
        if is_counted and not is_repair:
            location.warnings.clear()
        # Downloading everything again for each backup would cost too much.
        compares_sizes = is_remote or plan.is_continuous or is_last
        written = location.add(
            generations,
            content,
            new_checker=partial(SizeChecker if compares_sizes else Checker, damage=self._verifier.damage),
            is_continuous=not is_counted,
            may_succeed=True,
        )
        if is_counted or is_last or not is_remote:
            generations = location.read_back()
            self._found = generations.current.backups[-1]
            location.retain(generations, content, plan.keep)
            if not (compares_sizes and _incomplete(generations)):  # or `_show` reports it while it lasts
                location.warnings += written.warnings
            self._show(generations, content)
        if is_counted:
            self._due_at = time.monotonic() + plan.every_seconds
            self.results += 1

    def _show(self, generations: Generations, content: Content | None, *, is_recovered: bool = True) -> None:
        """Report the backup that was found. Without `is_recovered`, the last attempt's problem stays."""
        location, before, found = self._location, self.status, self._found
        location.warnings[:] = list(dict.fromkeys(location.warnings))[-WARNINGS_MAX:]
        earlier = *location.warnings, *location.retention_warnings, self._verifier.problem
        incomplete = _incomplete(generations)
        warning = "; ".join(filter(None, [location.persistent_warning, incomplete, *earlier]))
        problem = "" if is_recovered else before.problem
        if found is None or not self._is_usable(found):
            self.status = BackupStatus(problem=problem, warning=warning)
            return
        time_ms = found.time_ms
        if content is not None and self.plan.is_continuous and content.is_in(found):
            time_ms = max(time_ms, min(content.time_ms, self._listed_ms))
        elif found == self._shown and before.time_ms <= wall_ms():
            time_ms = max(time_ms, before.time_ms)  # it had everything until an idle cluster's next write
        self._shown = found
        self.status = BackupStatus(found.revision, time_ms, problem, warning)
        self.results += (problem, warning) != (before.problem, before.warning)
        self._source.set_superseded(False)


def _incomplete(generations: Generations) -> str:
    return incomplete_backups(generations.current.directory, generations.current.backups)


def advised(error: SupersededError | LostError) -> str:
    """Return the error's message, followed by what the operator should do."""
    if isinstance(error, LostError):
        return (
            f"{error}, so nothing is written to it. If it is a share, mount it. If the backups are gone for "
            f"good, {_TAKE_OVER} begins again there. {TAKE_OVER_EFFECT}"
        )
    return (
        f"{error}. This cluster refuses writes: stop it, or run {_TAKE_OVER} if it is the one to keep. "
        f"{TAKE_OVER_EFFECT}"
    )
