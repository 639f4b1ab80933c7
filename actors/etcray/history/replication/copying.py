"""Fetching revisions from another copy of the history, in steps of the fetcher thread.

A copy does so when it is empty, when the members have dropped the rows after its position, and when another
copy has revisions that it has lost. If no copy can help, it follows the members, with a gap if need be.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from etcray.history.replication.peers import Description, Peers, PeerUnreachableError
from etcray.support.event_log import Note, nothing
from etcray.support.quantities import show_size
from etcray_storage.files.disk_space import DISK_FREE_WARNING_BYTES, check_free_space
from etcray_storage.history.copying import newest_erasure
from etcray_storage.history.pruning import missed_prunings, read_prunings
from etcray_storage.history.receiving import DamagedTransferError, Receiver, extent_in
from etcray_storage.history.store import HistoryStore
from etcray_storage.revisions.extents import EVERYTHING, Extent, continues, repairs

WAIT_SECONDS_MAX: Final = 60.0
"""How long to wait for another copy that is starting, silent, or erasing values."""
RETRY_SECONDS: Final = 0.5
DAMAGE_SECONDS: Final = 5.0
"""The time that a source gets to check its files after it has sent a damaged one."""


class Copying:
    """Used by the fetcher thread; other threads read `doing` and set the two flags."""

    def __init__(
        self, store: HistoryStore, peers: Peers, confirm_erasures: Callable[[], str] | None = None
    ) -> None:
        """`confirm_erasures` is `ControlCache.confirm`."""
        self._confirm_erasures = confirm_erasures or str
        self._store = store
        self._peers = peers
        self.note: Note = nothing
        self.may_follow = confirm_erasures is None
        """This is False until the copy has received the erasures that it missed."""
        self.may_repair = False
        """Another copy seems to have revisions that this one has lost."""
        self._is_needed = store.position == EVERYTHING
        self._receiver: Receiver | None = None
        self._source = ""
        self._removals: object = None
        """The erasures and prunings at the start of the transfer. If they change, the received files are
        dropped, because they may hold data that has since been removed."""
        self._waits_since = math.inf
        self._waits_for = ""

    @property
    def doing(self) -> str:
        """A description of the current activity; empty while it follows the members."""
        receiver, source = self._receiver, self._source
        if not self.may_follow:
            return "reading the cluster's erasures"
        if receiver is not None and source:
            done, total = show_size(receiver.received_bytes), show_size(receiver.total_bytes)
            return f"copying from {source}: {done} of {total}"
        return self._waits_for

    def catch_up(self) -> bool:
        """Look for a copy that has the rows which the members lack. Returns False if there is none."""
        self._is_needed = True
        self._choose()
        if not self._is_needed:
            self._waits_since = math.inf
        return self._is_needed

    def drop(self) -> None:
        """Remove what was received. Call this before the store's position or its erasures change."""
        receiver, self._receiver, self._source = self._receiver, None, ""
        if receiver is not None:
            receiver.abort()

    def emptied(self) -> None:
        self._is_needed = True

    def step(self) -> float | None:
        """Run one step of copying. Returns the seconds until the next step, or None if the caller should
        follow the members instead. Raises StorageFullError."""
        if not self.may_follow:
            return RETRY_SECONDS
        if self._receiver is not None and self._removals_now() != self._removals:
            self.drop()
        if not self._source and (self._is_needed or self.may_repair):
            self._choose()
        if not self._source:
            return RETRY_SECONDS if self._is_needed else None
        try:
            return self._receive()
        except PeerUnreachableError:
            self._source = ""
            return RETRY_SECONDS

    def _receive(self) -> float:
        receiver, source = self._receiver, self._source
        assert receiver is not None, "a source without a receiver"
        if (part := receiver.wanted) is None:
            receiver.finish()
            self.note("copied", source=source, revision=self._store.position, size_bytes=receiver.total_bytes)
            self._end()
        elif (piece := self._peers.read_part(source, part, receiver.offset)) is None:
            self._source = ""  # retention or an erasure has replaced it: ask for a new list
        else:
            try:
                receiver.add(piece)
            except DamagedTransferError as error:
                self.note("trouble", reason=f"the files of {source} are damaged: {error}")
                self._source, self._waits_for = "", f"waiting for {source} to check its files"
                self._peers.report_damage(source)
                return DAMAGE_SECONDS
        return 0.0

    def _choose(self) -> None:
        """Find a source, or a reason to wait for one, or give up."""
        now, own = time.monotonic(), extent_in(self._store)
        self.may_repair = self._receiver is not None and self.may_repair  # a failure must not stop fetching
        is_patient = not self._is_needed or now < self._waits_since + WAIT_SECONDS_MAX
        reason = "waiting for another copy to start" if self._peers.is_one_starting else ""
        for name in self._peers.names:
            try:
                other = self._peers.describe(name, 0 if self._is_needed else own.position)
                is_unpruned = missed_prunings(other.prunings, read_prunings(self._store.directory))
                if is_unpruned or self._after(own, other.extent) is None:
                    continue
                if is_patient and self._may_hold_erased_values(other):
                    reason = f"waiting for {name} to erase values"
                elif self._begin(name, own, other):
                    return
            except PeerUnreachableError as error:
                reason = f"waiting for {name}: {error}"
        if reason and self._is_needed and is_patient:
            self._waits_since, self._waits_for = min(self._waits_since, now), reason
        else:
            self._waits_since = (
                math.inf if is_patient else self._waits_since
            )  # or `catch_up` would wait again
            self._end()

    def _removals_now(self) -> object:
        return self._store.manifest.erasures, read_prunings(self._store.directory)

    def _after(self, own: Extent, other: Extent) -> int | None:
        if self._is_needed:
            return continues(own, other)
        return EVERYTHING if repairs(own, other) else None

    def _may_hold_erased_values(self, other: Description) -> bool:
        known = max((one.id for one in other.erasures), default=0)
        return other.is_erasing or any(
            one.id > known for one in newest_erasure(self._store.manifest.erasures)
        )

    def _begin(self, name: str, own: Extent, other: Description) -> bool:
        if self._receiver is None:  # the disk is a member's too, and must not be filled
            kept = 0 if self._after(own, other.extent) == EVERYTHING else self._store.status().part_bytes
            needed = other.part_bytes - kept
            check_free_space(self._store.directory, needed + min(needed, DISK_FREE_WARNING_BYTES))
        offer = self._peers.list_parts(name)
        if problem := self._confirm_erasures():  # a redaction may have ended within the offered rows
            raise PeerUnreachableError(problem)
        if (after := self._after(own, offer.extent)) is None:
            return False
        if self._receiver is None:
            self._receiver, self._removals = Receiver(self._store), self._removals_now()
        self._receiver.take(offer, after)
        self._source, self._waits_since, self._waits_for = name, math.inf, f"copying from {name}"
        self.may_repair = not self._is_needed
        return True

    def _end(self) -> None:
        self.drop()
        self._is_needed = self.may_repair = False
        self._waits_for = ""
