# etcray: pure
"""The state of a read-only copy of another cluster, the *source*, and the command that writes its changes.

Changes keep the source's revisions and versions, so the store's revision can jump. Only the source decides
when a key ends: a lease exists here while it has keys, with a TTL that never runs out. A deadline is held
as such a lease too, which keeps the leader from deleting its keys.
"""

from __future__ import annotations

from itertools import groupby, pairwise
from operator import attrgetter
from typing import Final

import msgspec

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.lineage import IMPORT_MARKER
from etcray_storage.machine.leases import Leases
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.mvcc.rows import LATE_AUTHOR, OBSERVED_AUTHOR, StateItem
from etcray_storage.protocol.commands import SourceChange, SourceChanges, SourceState
from etcray_storage.protocol.types import Index

PART: Final = "source"


class _Identity(msgspec.Struct, frozen=True, array_like=True):
    cluster_id: int
    """It is 0 until the source has been reached."""
    divergence: str


class Source:
    """Only `StateMachine` changes this state. A cluster that never followed a source stores nothing."""

    def __init__(self, store: Store, leases: Leases) -> None:
        self._store = store
        self._leases = leases
        self._identity: _Identity | None = None
        self._taken: _Identity | None = None
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash."""

    @property
    def is_catching_up(self) -> bool:
        """Whether the keys are a mix that the source never had. Clients may not read them then."""
        return self._identity is not None and bool(self._store.index.pair(IMPORT_MARKER))

    def apply(self, command: SourceChanges, index: Index, time_ms: int) -> bytes:
        """Returns an encoded `SourceState`. Raises MALFORMED_REQUEST before anything has changed."""
        _check(command)
        store, known = self._store, self._identity
        if known is None:  # a backup may have left leases that expire
            for lease in sorted(lease for lease, _ in self._leases.items()):
                self._leases.hold(lease, index)
            known = self._identity = _Identity(0, "")
        is_applied = (
            command.after == store.revision
            and known.cluster_id in (0, command.cluster_id)
            and not known.divergence
        )
        if is_applied:
            known = self._identity = _Identity(command.cluster_id, command.divergence)
            self._write(command, index, time_ms)
            if max(store.compact_revision, 1) < command.compact_revision <= store.revision:
                store.compact(command.compact_revision)
        self.effects.append(msgspec.msgpack.encode(known))
        state = SourceState(is_applied, store.revision, known.cluster_id, known.divergence)
        return msgspec.msgpack.encode(state)

    def _write(self, command: SourceChanges, index: Index, time_ms: int) -> None:
        store = self._store
        store.author = LATE_AUTHOR if command.is_late else OBSERVED_AUTHOR
        detached: set[int] = set()
        for revision, changes in groupby(command.changes, attrgetter("revision")):
            before, store.revision = store.revision, revision - 1
            store.begin(time_ms)
            for change in changes:
                if previous := store.index.pair(change.key):
                    detached.add(pairs.lease(previous))
                self._change(change, index)
            store.end()
            if store.revision < revision:  # watchers and the history expect a change at the newest revision
                store.revision = before
        for lease in sorted(detached):
            if lease in self._leases and not self._leases.key_count(lease):
                self._leases.revoke(lease, time_ms)

    def _change(self, change: SourceChange, index: Index) -> None:
        if not change.version:
            self._store.delete(change.key, b"")
            return
        if change.lease:
            self._leases.hold(change.lease, index)
        self._store.put_copy(change.key, change.value, change.lease, change.create_revision, change.version)

    def take_items(self) -> list[StateItem]:
        if self._identity == self._taken:
            return []
        self._taken = self._identity
        return [StateItem(PART, b"", msgspec.msgpack.encode(self._identity))]

    def restore(self, items: list[StateItem]) -> None:
        for item in items:
            assert item.value is not None, "the source was removed"
            self._identity = self._taken = msgspec.msgpack.decode(item.value, type=_Identity)


def _check(command: SourceChanges) -> None:
    changes = command.changes
    if (
        any(one.revision > following.revision for one, following in pairwise(changes))
        or len({(one.revision, one.key) for one in changes}) < len(changes)
        or any(not one.key or one.revision <= command.after for one in changes)
        or any(one.version and not 0 < one.create_revision <= one.revision for one in changes)
    ):
        raise error_by_number(errors.MALFORMED_REQUEST.number)
