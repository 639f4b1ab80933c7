"""The periodic work that keeps a copy in step with the cluster. It confirms the control records (`control`)
and repeats the prunings in them. From the other copies it learns which backups they have made, and whether
they have revisions that it has lost."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from etcray.history.fetcher import Fetcher
from etcray.history.maintenance.control import ControlCache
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
from etcray_storage.history.copying import newest_erasure
from etcray_storage.history.pruning import due_prunings, read_prunings
from etcray_storage.history.receiving import extent_in, make_offer, read_piece
from etcray_storage.history.store import HistoryStore
from etcray_storage.revisions.extents import has_more_than

SYNC_SECONDS: Final = 10.0
"""The interval between steps. A change of the copies or of the control records triggers one at once."""
START_SECONDS: Final = 0.1
"""The interval until the control records are first confirmed."""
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
        control: ControlCache,
        is_closing: Callable[[], bool],
    ) -> None:
        self._store = store
        self._fetcher = fetcher
        self._copying = copying
        self._peers = peers
        self._receipts = receipts
        self._control = control
        self._is_closing = is_closing
        self.note: Note = nothing
        self.problem = ""
        """Why this copy could not repeat a pruning."""
        self._position = store.position
        """The store's position at the last comparison."""
        self._syncing = threading.Lock()

    def step(self) -> float:
        if not self._peers.are_known:
            return SYNC_SECONDS
        self.sync()
        if self._copying.may_follow != self._control.is_known:
            self._copying.may_follow = True
            self._fetcher.wake()
        return SYNC_SECONDS if self._control.is_known else START_SECONDS

    def sync(self) -> str:
        """Take a step now. Returns why this copy may lack an erasure or pruning, or an empty string."""
        with self._syncing:
            unconfirmed = self._control.confirm()
            self.problem = self._prune()
            if not unconfirmed:
                self._control.propose_own()
            for name in self._peers.names:
                with suppress(PeerUnreachableError):
                    self._compare(self._peers.describe(name))
            self._position = self._store.position
            return self.problem or unconfirmed

    def answer(self, request: Describe | ListParts | ReadPart | ReportDamage) -> bytes:
        """Answer a request of another copy."""
        store = self._store
        response: object = None
        if isinstance(request, Describe):
            if request.revision:
                deadline = time.monotonic() + REVISION_SECONDS
                self._fetcher.wait_for(request.revision, deadline, self._is_closing)
            prunings, manifest = read_prunings(store.directory), store.manifest
            newest, size = newest_erasure(manifest.erasures), store.status().part_bytes
            response = Description(
                extent_in(store), newest, manifest.is_erasing, prunings, size, self._receipts.all
            )
        elif isinstance(request, ListParts):
            response = offer = make_offer(store)
            if offer.horizons and not request.knows_horizons:
                return b""
        elif isinstance(request, ReadPart):
            response = read_piece(store, request.part, request.offset)
        else:
            self._fetcher.suspect_damage()
        return msgspec.msgpack.encode(response)

    def _prune(self) -> str:
        for pruning in due_prunings(self._store.directory, self._control.records.prunings):
            reply = prune_running(self._store, self._fetcher, pruning, self._is_closing)
            if reply.problem:
                return reply.problem
            self.note("pruned", revision=reply.first_revision, size_bytes=reply.size_bytes)
        return ""

    def _compare(self, other: Description) -> None:
        self._receipts.adopt(other.receipts)
        if has_more_than(other.extent, extent_in(self._store)) and other.extent.position >= self._position:
            self._copying.may_repair = True
