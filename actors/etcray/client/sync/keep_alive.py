"""Renews the blocking client's leases in a thread."""

from __future__ import annotations

import threading
import time
from itertools import chain

from etcray.client.core import calls, lanes, sharing
from etcray.client.core.forks import ProcessBound
from etcray.client.core.leases import KeepAliveSchedule, OwnedLease, logger
from etcray.client.core.losses import LossReporter, report_closed
from etcray.client.core.retry import EndpointRotation
from etcray.client.core.threads import Background, wait_interruptibly
from etcray.client.errors import CallError
from etcray.client.results import LeaseResult
from etcray.client.sync.channels import Channels, Stream
from etcray.support.durations import Seconds, to_seconds
from etcray_storage.protocol.limits import KEEP_ALIVE_LEASES_MAX


class LeaseRenewer:
    """The leases of one client. Clients that share their connections also share a `_RenewalThread`."""

    def __init__(self, channels: Channels, endpoints: EndpointRotation) -> None:
        self.channels = channels
        self.endpoints = endpoints
        self.schedule = KeepAliveSchedule()
        self.losses = LossReporter()
        self._thread = sharing.shared((_RenewalThread, channels.pool), _RenewalThread)

    def add(self, lease: OwnedLease) -> None:
        self.schedule.add(lease, time.monotonic())
        self._thread.clients.add(self)
        self._thread.wake()

    def remove(self, lease: OwnedLease) -> None:
        self.schedule.remove(lease)
        if not self.schedule:
            self._thread.hurry()

    def close(self) -> None:
        """Stop renewing. The leases then expire. The last client waits until the thread has ended."""
        leases = self.schedule.clear()
        self._thread.forget_if_idle(self)
        self._thread.hurry()
        report_closed(leases, self.losses.report)
        self.losses.join()
        self._thread.join(unless=lambda: self._thread.clients)


_Due = dict[LeaseRenewer, list[int]]


class _RenewalThread(Background):
    """Runs while any of its clients has a lease."""

    def __init__(self) -> None:
        super().__init__("etcray-keep-alive")
        self.clients: set[LeaseRenewer] = set()

    def forget_if_idle(self, client: LeaseRenewer) -> None:
        if not client.schedule:
            self.clients.discard(client)
            if client.schedule:  # another thread has just added a lease
                self.clients.add(client)
                self.wake()

    def do_round(self) -> float | None:
        lanes.this_thread.renews = True
        now = time.monotonic()
        for client in self.clients.copy():
            client.losses.report(client.schedule.take_expired(now))
            self.forget_if_idle(client)
        if not (schedules := [client.schedule for client in self.clients.copy()]):
            return None
        if due := self._due(now):
            self._renew(due, min(schedule.attempt_seconds() for schedule in schedules))
            return 0.0
        return min(schedule.seconds_to_next(now) or 0.0 for schedule in schedules)

    def _due(self, now: float) -> _Due:
        """The leases for one stream. A client that has changed its password gets a stream of its own."""
        due: _Due = {}
        room = KEEP_ALIVE_LEASES_MAX
        for client in self.clients.copy():
            has_same_login = next(iter(due), client).channels.login is client.channels.login
            if has_same_login and (lease_ids := client.schedule.due(now, room)):
                due[client] = lease_ids
                room -= len(lease_ids)
        return due

    def _renew(self, due: _Due, timeout: float) -> None:
        """Renew these leases on one stream; the server responds in order."""
        sent_at = time.monotonic()
        sender = next(iter(due))
        endpoint = sender.endpoints.current
        lease_ids = list(chain.from_iterable(due.values()))
        answers: dict[int, LeaseResult] = {}
        stream: Stream | None = None
        try:
            stream = sender.channels.stream(endpoint, calls.KEEP_ALIVE_METHOD, seconds=timeout)
            for number, lease_id in enumerate(lease_ids, 1):
                stream.send(calls.keep_alive_message(lease_id), is_last=number == len(lease_ids))
            answers.update((one.id, one) for one in map(calls.keep_alive_answer, stream))
        except CallError as error:
            for client in self.clients.copy() if sender in self.clients else ():  # else it was closed
                client.endpoints.after_failure(error.code, endpoint)
            if stream is not None:
                stream.failed(error)
        except Exception:  # the thread must go on, if only to report the losses
            logger.exception("a renewal of leases has failed")
        for client, its_ids in due.items():
            client.losses.report(client.schedule.answered(its_ids, answers, sent_at, time.monotonic()))


class Loss(threading.Event):
    """The event of a lost lease. It also counts as set in a forked child of the lease's process."""

    def __init__(self) -> None:
        super().__init__()
        self._origin = ProcessBound()

    def is_set(self) -> bool:
        return self._origin.is_inherited or super().is_set()

    def wait(self, timeout: Seconds | None = None) -> bool:
        return self._origin.is_inherited or wait_interruptibly(super().wait, to_seconds(timeout))


class Owner:
    """The thread inside a `with` block that needs a lease. Unlike a task it cannot be interrupted, so these
    methods do nothing: it learns of a loss from `check`, or at the end of the block."""

    def __init__(self, lease: OwnedLease) -> None:
        """A thread registers no callback."""

    def release(self) -> None:
        """Do nothing: there is no callback to remove."""

    def was_interrupted(self, error: BaseException | None) -> bool:
        return False
