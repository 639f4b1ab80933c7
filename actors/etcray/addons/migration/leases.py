"""The target's leases. A thread renews all of them, so that only the source decides when one ends.

A deadline of the source becomes a lease with the same ID. The target would otherwise delete its keys by
itself, at revisions of its own.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Final

from etcray.addons.source.store import Store
from etcray.client import GrantedLease, PreconditionError
from etcray.client.core import calls
from etcray.errors import CommandFailedError
from etcray_storage.machine.leases import LEASE_TTL_SECONDS_MIN
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.limits import KEEP_ALIVE_LEASES_MAX, LEASE_TTL_SECONDS_MAX

TICK_SECONDS: Final = 0.2
RENEWAL_SECONDS_MAX: Final = 2.0
"""How long the answers to one batch of renewals are awaited."""
ENDED_TTL_SECONDS: Final = 60
"""The TTL at the target for a lease that has ended at the source, until its keys' deletion is replicated."""


class Leases:
    """Between `start` and `stop`, no lease expires at a target that can be reached."""

    def __init__(self, source: Store, target: Store) -> None:
        self._source = source
        self._target = target
        self._lock = threading.Lock()
        self._due: dict[int, float] = {}
        """The target's leases, with the time of their next renewal."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="etcray-migrate-leases", daemon=True)
        self.some_were_lost = False
        """Leases have ended at the target anyway, so keys may be missing there. The caller resets it."""

    def start(self) -> None:
        """Take over the leases that the target has from a snapshot or an earlier run."""
        self._due = dict.fromkeys(self._target.lease_ids(), 0.0)
        self._thread.start()

    def stop(self) -> None:
        """Renew all leases once more, so that their owners have a full TTL to reconnect."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()
            self._renew(list(self._due))

    def require(self, lease: int, key: bytes) -> None:
        """Make sure that the target has the lease to which this key is about to be attached."""
        if not lease or lease in self._due:
            return
        if deadlines.is_deadline(lease):
            told = self._source.time_to_live(lease)
            left = min(max(told.ttl + 1, ENDED_TTL_SECONDS), LEASE_TTL_SECONDS_MAX)
            self._grant(lease, told.granted_ttl or left)
            return
        found = self._source.lease(lease)
        if found is None and (pair := self._source.get(key)) is not None and pair.lease == lease:
            # etcd can have keys whose lease no longer exists, and keeps them forever.
            found = self._source.lease(lease)
            self._grant(lease, LEASE_TTL_SECONDS_MAX if found is None else found.granted_ttl)
        else:
            self._grant(lease, ENDED_TTL_SECONDS if found is None else found.granted_ttl)

    def check(self) -> None:
        """Notice leases that were lost at the target. Raises CommandFailedError if another client has granted
        a lease there."""
        present = self._target.lease_ids()
        if foreign := present - self._due.keys():
            raise CommandFailedError(
                f"another client has granted lease {min(foreign):x} at the target. Clients must not use the "
                "target before the migration has ended"
            )
        for lease in self._due.keys() - present:
            self.some_were_lost = True
            self._forget(lease)

    def synchronize(self) -> frozenset[int]:
        """Grant and revoke leases as the source has. Returns the source's leases."""
        self.check()
        wanted = self._source.lease_ids()
        for lease in wanted - self._due.keys():
            if (found := self._source.lease(lease)) is not None:
                self._grant(lease, found.granted_ttl)
        now_ms = time.time_ns() // 1_000_000
        for lease in self._due.keys() - wanted:
            if deadlines.is_deadline(lease) and not deadlines.has_passed(lease, now_ms):
                continue  # the source lists no deadlines, and there may be too many to ask about each
            # Keys are deleted only by following the source, at the source's revision.
            found = self._target.lease(lease, keys=True)
            if found is not None and not found.keys:
                self._revoke(lease)
        return frozenset(wanted)

    def verify(self, leases: frozenset[int]) -> int | None:
        """Returns a lease that is missing at the target or has another TTL there; None if all are equal.
        Such a lease is revoked at the target, with its keys, for the next copy to restore."""
        for lease in leases:
            wanted = self._source.lease(lease)
            if wanted is None:
                continue  # it has ended since it was listed
            found = self._target.lease(lease)
            # Each side raises a short TTL to its own minimum.
            allowed = (wanted.granted_ttl, max(wanted.granted_ttl, LEASE_TTL_SECONDS_MIN))
            if found is None or found.granted_ttl not in allowed:
                self._revoke(lease)
                self.some_were_lost = True
                return lease
        return None

    def _grant(self, lease: int, ttl: int) -> None:
        with suppress(PreconditionError):  # an unanswered attempt has granted it
            self._target.call(lambda: self._target.client.lease(ttl, lease), PreconditionError)
        with self._lock:
            self._due[lease] = 0.0

    def _revoke(self, lease: int) -> None:
        self._target.call(GrantedLease(self._target.client, lease, 0, 0.0).revoke)
        self._forget(lease)

    def _forget(self, lease: int) -> None:
        with self._lock:
            self._due.pop(lease, None)

    def _run(self) -> None:
        # The client's own keep-alive gives a lease up after an outage of one TTL, although a new leader
        # may have extended it, and its cost grows with the square of the number of leases.
        while not self._stopping.is_set():
            now = time.monotonic()
            with self._lock:
                due = [lease for lease, at in self._due.items() if at <= now]
            self._renew(due)
            self._stopping.wait(TICK_SECONDS)

    def _renew(self, leases: list[int]) -> None:
        """Leases that get no answer stay due."""
        for start in range(0, len(leases), KEEP_ALIVE_LEASES_MAX):
            requests = [
                calls.keep_alive_message(one) for one in leases[start : start + KEEP_ALIVE_LEASES_MAX]
            ]
            sent_at = time.monotonic()
            answers = self._target.pipeline(calls.KEEP_ALIVE_METHOD, [requests], RENEWAL_SECONDS_MAX)
            if not answers:
                return
            with self._lock:
                for renewed in map(calls.keep_alive_answer, answers):
                    if renewed.id in self._due:
                        self._due[renewed.id] = sent_at + renewed.ttl / 3
