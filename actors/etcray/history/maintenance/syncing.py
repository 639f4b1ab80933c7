"""Comparing this copy with the others: it repeats their erasures and prunings, and notices if they have
revisions that it has lost. That is how a request reaches a copy that was down when it was made. It also
learns which backups they have made."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

import msgspec

from etcray.history.fetcher import Fetcher
from etcray.history.maintenance.pruning import prune_running
from etcray.history.replication.copying import Copying
from etcray.history.replication.peers import (
    Describe,
    Description,
    ListParts,
    Peers,
    PeerUnreachableError,
    ReadPart,
    ReportDamage,
)
from etcray.support.event_log import Note, nothing
from etcray_storage.backup.receipts import Receipts
from etcray_storage.errors import StorageFullError
from etcray_storage.extents import has_more_than
from etcray_storage.history.copying import to_compare
from etcray_storage.history.erasing import adopt_missed
from etcray_storage.history.pruning import missed_prunings, read_prunings
from etcray_storage.history.receiving import extent_in, make_offer, read_piece
from etcray_storage.history.store import HistoryStore

SYNC_SECONDS: Final = 10.0
"""The interval between comparisons. A change in the set of copies triggers one at once."""
REVISION_SECONDS: Final = 2.0
"""How long the answer to a `Describe` waits for this copy to reach the requested revision."""


class Syncing:
    """The thread `syncing` calls `step`. Any thread may call `sync` and `answer`."""

    def __init__(
        self,
        store: HistoryStore,
        fetcher: Fetcher,
        copying: Copying,
        peers: Peers,
        receipts: Receipts,
        is_closing: Callable[[], bool],
    ) -> None:
        self._store = store
        self._fetcher = fetcher
        self._copying = copying
        self._peers = peers
        self._receipts = receipts
        self._is_closing = is_closing
        self.note: Note = nothing
        self.problem = ""
        """Why this copy could not repeat another's erasure or pruning."""
        self._position = store.position
        """The store's position at the last comparison."""
        self._syncing = threading.Lock()

    def step(self) -> float:
        if self._peers.are_known:
            self.sync()
            self._copying.may_follow = True
            self._fetcher.wake()
        return SYNC_SECONDS

    def sync(self) -> str:
        """Compare now. Returns why that was incomplete, or an empty string."""
        with self._syncing:
            problem = unreachable = ""
            for name in self._peers.names:
                try:
                    other = self._peers.describe(name)
                except PeerUnreachableError as error:
                    unreachable = f"it cannot reach {name}: {error}"
                    continue
                if not self._is_closing():
                    problem = self._repeat(other) or problem
            self.problem, self._position = problem, self._store.position
            return problem or unreachable

    def answer(self, request: Describe | ListParts | ReadPart | ReportDamage) -> bytes:
        """Answer a request of another copy."""
        store = self._store
        response: object = None
        if isinstance(request, Describe):
            if request.revision:
                deadline = time.monotonic() + REVISION_SECONDS
                self._fetcher.wait_for(request.revision, deadline, self._is_closing)
            prunings, manifest = read_prunings(store.directory), store.manifest
            erasures, size = to_compare(manifest.erasures), store.status().part_bytes
            receipts = self._receipts.all
            response = Description(extent_in(store), erasures, manifest.is_erasing, prunings, size, receipts)
        elif isinstance(request, ListParts):
            response = make_offer(store)
        elif isinstance(request, ReadPart):
            response = read_piece(store, request.part, request.offset)
        else:
            self._fetcher.suspect_damage()
        return msgspec.msgpack.encode(response)

    def _repeat(self, other: Description) -> str:
        store = self._store
        self._receipts.adopt(other.receipts)
        try:
            if adopt_missed(store, other.erasures):
                self._fetcher.wake()
        except StorageFullError as error:
            return f"it cannot record an erasure of another copy: {error}"
        for pruning in missed_prunings(read_prunings(store.directory), other.prunings):
            reply = prune_running(store, self._fetcher, pruning, self._is_closing)
            if reply.problem:
                return reply.problem
            self.note("pruned", revision=reply.first_revision, size_bytes=reply.size_bytes)
        if has_more_than(other.extent, extent_in(store)) and other.extent.position >= self._position:
            self._copying.may_repair = True
        return ""
