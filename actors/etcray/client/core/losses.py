"""Reports lost leases from a thread of one client, so that its callbacks cannot affect another client."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress

from etcray.client.core import sharing
from etcray.client.core.leases import KeepAliveSchedule, OwnedLease, logger
from etcray.client.core.threads import SLEEP_SECONDS_MAX, Background

Report = Callable[[list[OwnedLease]], None]


class LossReporter(Background):
    def __init__(self) -> None:
        super().__init__("etcray-on-lost")
        self._reports: deque[Callable[[], None]] = deque()
        """At most one for each lease of the client."""

    def report(self, leases: Iterable[OwnedLease]) -> None:
        if reports := [lease.set_lost for lease in leases]:
            self._reports.extend(reports)
            try:
                self.wake()
            except RuntimeError:  # no thread can be started, as during the interpreter's exit
                self.do_round()

    def do_round(self) -> None:
        while self._reports:
            try:
                self._reports.popleft()()
            except BaseException as error:
                logger.warning("on_lost has raised %r, which does not end the program", error)


class _Unattended(Background):
    """Reports the expiry of leases whose event loop has ended or whose client was closed, unless their
    renewals begin again."""

    def __init__(self) -> None:
        super().__init__("etcray-expiry")
        self.schedules: set[KeepAliveSchedule] = set()
        self.closed: dict[OwnedLease, Report] = {}

    def do_round(self) -> float | None:
        for lease in self.closed.copy():
            if not lease._awaits_expiry:
                del self.closed[lease]
            elif time.monotonic() >= lease.deadline:
                self.closed.pop(lease)([lease])
        for schedule in self.schedules.copy():
            LossReporter().report(schedule.take_expired(time.monotonic()))
            if schedule.first_loss_at() == math.inf:
                self.schedules.discard(schedule)
        ends = [schedule.first_loss_at() for schedule in self.schedules.copy()]
        ends += [lease.deadline for lease in self.closed.copy()]
        return min(SLEEP_SECONDS_MAX, min(ends) - time.monotonic()) if ends else None


def report_closed(leases: Iterable[OwnedLease], report: Report) -> None:
    """Set `lost` for the leases of a closed client. Their callbacks run only when they expire, because a
    callback often aborts the program, which may be about to end cleanly."""
    for lease in leases:
        lease._set_unrenewed()
        if lease._awaits_expiry:
            unattended = sharing.shared(_Unattended, _Unattended)
            unattended.closed[lease] = report
            with suppress(RuntimeError):  # the interpreter is exiting
                unattended.wake()


def report_on_expiry(schedule: KeepAliveSchedule) -> None:
    if schedule.first_loss_at() < math.inf:
        unattended = sharing.shared(_Unattended, _Unattended)
        unattended.schedules.add(schedule)
        with suppress(RuntimeError):  # the interpreter is exiting
            unattended.wake()
