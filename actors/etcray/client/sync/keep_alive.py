"""Renews the blocking client's leases in a thread."""

from __future__ import annotations

import threading
import time
from itertools import chain

from etcray.client.core import calls, sharing
from etcray.client.core.forks import ProcessBound
from etcray.client.core.leases import KeepAliveSchedule, OwnedLease
from etcray.client.core.retry import EndpointRotation
from etcray.client.errors import CallError
from etcray.client.sync.channels import Channels, Stream
from etcray.support import timers
from etcray_storage.limits import KEEP_ALIVE_LEASES_MAX


class LeaseRenewer:
    """The leases of one client. Clients that share their connections also share a `_RenewalThread`."""

    def __init__(self, channels: Channels, endpoints: EndpointRotation) -> None:
        self.channels = channels
        self.endpoints = endpoints
        self.schedule = KeepAliveSchedule()
        self._thread = sharing.shared((_RenewalThread, channels.pool), _RenewalThread)

    def add(self, lease: OwnedLease) -> None:
        with self._thread.changed:
            self.schedule.add(lease, time.monotonic())
            self._thread.serve(self)

    def remove(self, lease: OwnedLease) -> None:
        with self._thread.changed:
            self.schedule.remove(lease)
            self._thread.changed.notify()

    def close(self) -> None:
        """Stop renewing. The leases then expire."""
        with self._thread.changed:
            self.schedule.clear()
        self._thread.leave(self)


_Due = dict[LeaseRenewer, list[int]]


class _RenewalThread:
    """Runs while any of its clients has a lease. `changed` also guards their schedules."""

    def __init__(self) -> None:
        self.changed = timers.Condition()
        self._clients: set[LeaseRenewer] = set()
        self._thread: threading.Thread | None = None

    def serve(self, client: LeaseRenewer) -> None:
        self._clients.add(client)
        self.changed.notify()
        if self._thread is None:
            thread = threading.Thread(target=self._run, name="etcray-keep-alive", daemon=True)
            thread.start()
            self._thread = thread  # not before: Ctrl-C may come while it starts, and `leave` joins it

    def leave(self, client: LeaseRenewer) -> None:
        """The last client waits until the thread has ended."""
        with self.changed:
            self._clients.discard(client)
            if self._clients:
                return
            thread, self._thread = self._thread, None
            self.changed.notify_all()
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def _run(self) -> None:
        while self._do_round():
            pass

    def _do_round(self) -> bool:
        with self.changed:
            if self._thread is not threading.current_thread():
                return False
            now = time.monotonic()
            lost = [lease for client in self._clients for lease in client.schedule.take_expired(now)]
            self._clients = {client for client in self._clients if client.schedule}
            if not self._clients and not lost:
                self._thread = None
                return False
            due = self._due(now)
            if not lost and not due:
                self.changed.wait(min(one.schedule.seconds_to_next(now) or 0.0 for one in self._clients))
                return True
            timeout = min((client.schedule.attempt_seconds() for client in self._clients), default=0.0)
        for lease in lost:
            lease.set_lost()
        if due:
            self._renew(due, timeout)
        return True

    def _due(self, now: float) -> _Due:
        """The leases for one stream. A client that has changed its password gets a stream of its own."""
        due: _Due = {}
        room = KEEP_ALIVE_LEASES_MAX
        for client in self._clients:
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
        ttls: dict[int, int] = {}
        stream: Stream | None = None
        try:
            stream = sender.channels.stream(endpoint, calls.KEEP_ALIVE_METHOD, seconds=timeout)
            for number, lease_id in enumerate(lease_ids, 1):
                stream.send(calls.keep_alive_message(lease_id), is_last=number == len(lease_ids))
            ttls.update(map(calls.keep_alive_answer, stream))
        except CallError as error:
            with self.changed:
                for client in self._clients if sender in self._clients else ():  # else it was closed
                    client.endpoints.after_failure(error.code, endpoint)
            if stream is not None:
                stream.failed(error)
        lost = []
        with self.changed:
            for client, its_ids in due.items():
                lost += client.schedule.answered(its_ids, ttls, sent_at, time.monotonic())
        for lease in lost:
            lease.set_lost()


class Loss(threading.Event):
    """The event of a lost lease. It also counts as set in a forked child of the lease's process."""

    def __init__(self) -> None:
        super().__init__()
        self._origin = ProcessBound()

    def is_set(self) -> bool:
        return self._origin.is_inherited or super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        return self._origin.is_inherited or super().wait(timeout)


class Owner:
    """The thread inside a `with` block that needs a lease. Unlike a task it cannot be interrupted, so these
    methods do nothing: it learns of a loss from `check`, or at the end of the block."""

    def __init__(self, lease: OwnedLease) -> None:
        """A thread registers no callback."""

    def release(self) -> None:
        """Do nothing: there is no callback to remove."""

    def was_interrupted(self, error: BaseException | None) -> bool:
        return False
