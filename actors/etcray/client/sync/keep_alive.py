"""Renews the blocking client's leases in a thread."""

from __future__ import annotations

import threading
import time

from etcray.client.core import calls
from etcray.client.core.forks import ProcessBound
from etcray.client.core.leases import KeepAliveSchedule, OwnedLease
from etcray.client.core.retry import EndpointRotation
from etcray.client.errors import CallError
from etcray.client.sync.channels import Channels, Stream
from etcray_storage.limits import KEEP_ALIVE_LEASES_MAX


class LeaseRenewer:
    """Renews leases in a thread that runs while there are any."""

    def __init__(self, channels: Channels, endpoints: EndpointRotation) -> None:
        self._channels = channels
        self._endpoints = endpoints
        self._schedule = KeepAliveSchedule()
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None

    def add(self, lease: OwnedLease) -> None:
        with self._changed:
            self._schedule.add(lease, time.monotonic())
            self._changed.notify()
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="etcray-keep-alive", daemon=True)
                thread.start()
                self._thread = thread  # not before: Ctrl-C may come while it starts, and `close` joins it

    def remove(self, lease: OwnedLease) -> None:
        with self._changed:
            self._schedule.remove(lease)
            self._changed.notify()

    def close(self) -> None:
        """Stop renewing. The leases then expire."""
        with self._changed:
            self._schedule.clear()
            self._changed.notify()
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def _run(self) -> None:
        while True:
            with self._changed:
                if self._thread is not threading.current_thread():
                    return  # the thread that started this one was interrupted
                now = time.monotonic()
                lost = self._schedule.take_expired(now)
                due = self._schedule.due(now, KEEP_ALIVE_LEASES_MAX)
                timeout = self._schedule.attempt_seconds()
                wait = self._schedule.seconds_to_next(now)
                if wait is None and not lost:
                    self._thread = None
                    return
                if not lost and not due:
                    self._changed.wait(wait)
                    continue
            for lease in lost:
                lease.set_lost()
            if due:
                self._renew(due, timeout)

    def _renew(self, lease_ids: list[int], timeout: float) -> None:
        """Renew these leases on one stream; the server responds in order."""
        sent_at = time.monotonic()
        endpoint = self._endpoints.current
        ttls: dict[int, int] = {}
        stream: Stream | None = None
        try:
            stream = self._channels.stream(endpoint, calls.KEEP_ALIVE_METHOD, seconds=timeout)
            for number, lease_id in enumerate(lease_ids, 1):
                stream.send(calls.keep_alive_message(lease_id), is_last=number == len(lease_ids))
            ttls.update(map(calls.keep_alive_answer, stream))
        except CallError as error:
            self._endpoints.after_failure(error.code, endpoint)
            if stream is not None:
                stream.failed(error)
        with self._changed:
            lost = self._schedule.answered(lease_ids, ttls, sent_at, time.monotonic())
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
