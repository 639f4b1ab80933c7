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


class LossReporter(Background):
    def __init__(self) -> None:
        super().__init__("etcray-on-lost")
        self._reports: deque[Callable[[], None]] = deque()
        """At most one for each lease of the client."""

    def report(self, leases: Iterable[OwnedLease]) -> None:
        self._add([lease.set_lost for lease in leases])

    def report_closed(self, leases: list[OwnedLease]) -> None:
        """Report the leases of a client that was closed, and wait for all callbacks."""
        self._add([lease._run_callbacks for lease in leases if lease._set_unrenewed()])
        self.join()

    def _add(self, reports: list[Callable[[], None]]) -> None:
        if reports:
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
    """Reports the expiry of leases whose event loop has ended, unless another loop takes them over."""

    def __init__(self) -> None:
        super().__init__("etcray-expiry")
        self.schedules: set[KeepAliveSchedule] = set()

    def do_round(self) -> float | None:
        for schedule in self.schedules.copy():
            LossReporter().report(schedule.take_expired(time.monotonic()))
            if schedule.first_loss_at() == math.inf:
                self.schedules.discard(schedule)
        if not (schedules := self.schedules.copy()):
            return None
        return min(SLEEP_SECONDS_MAX, min(one.first_loss_at() for one in schedules) - time.monotonic())


def report_on_expiry(schedule: KeepAliveSchedule) -> None:
    if schedule.first_loss_at() < math.inf:
        unattended = sharing.shared(_Unattended, _Unattended)
        unattended.schedules.add(schedule)
        with suppress(RuntimeError):  # the interpreter is exiting
            unattended.wake()
