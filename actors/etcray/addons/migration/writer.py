"""Writes to the target. Every revision there is accounted for, so a write by anyone else is noticed.

Each transaction has a condition that fails once it has been applied. So it can be sent again after a lost
answer without using up a second revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from etcray.addons.migration.leases import Leases
from etcray.addons.source.plan import MARKER, TXN_BYTES_MAX, Change
from etcray.addons.source.store import ALL, Store, quoted
from etcray.client import CompactedError, Delete, ModRevision, Nested, NotFoundError, Put, Value
from etcray.client.compare import Condition
from etcray.client.core.requests import Operation, TxnParts, put_request
from etcray.errors import CommandFailedError
from etcray_storage.protocol.limits import MIB, REQUEST_BYTES_MAX

OPERATIONS_MAX: Final = 128
NESTED_MAX: Final = OPERATIONS_MAX // 2
WINDOW_TXNS_MAX: Final = 256
WINDOW_BYTES_MAX: Final = 4 * MIB
"""A copy sends at most this many transactions, or about this many bytes, before it waits for a response."""
COMPACT_REVISIONS: Final = 100_000
"""A copy compacts the target this often, so that filled revisions do not pile up."""
_TXN: Final = "/etcdserverpb.KV/Txn"


class CopyNeededError(Exception):
    """The target must be compared with the source again. The message says why."""


def is_too_large(change: Change) -> bool:
    """Whether the target would refuse this change even as a plain put."""
    if change.value is None or change.size <= TXN_BYTES_MAX:
        return False
    return put_request(change.key, change.value, {"lease": change.lease}).ByteSize() > REQUEST_BYTES_MAX


class Writer:
    def __init__(self, target: Store, leases: Leases) -> None:
        self._target = target
        self._client = target.client
        self._leases = leases
        self.revision = 0
        """The target's revision."""
        self._marker_revision = 0
        """The revision of the target's marker; 0 if it has none."""

    def reset(self) -> None:
        """Continue from the state in which the target is now."""
        found = self._target.call(lambda: self._client.range(MARKER))
        self.revision = found.revision
        self._marker_revision = found.kvs[0].mod_revision if found.kvs else 0

    def check(self) -> None:
        """Raises CopyNeededError or CommandFailedError if the target has changed since the last write."""
        if self._target.revision() != self.revision:
            raise self._unexpected_change([])

    def compact(self) -> None:
        with suppress(CompactedError):
            self._target.call(lambda: self._client.compact(self.revision))

    def commit(self, changes: Sequence[Change]) -> None:
        """Write one revision."""
        self._require_leases(changes)
        guarded = changes if len(changes) <= OPERATIONS_MAX else changes[:NESTED_MAX]
        unchanged = [ModRevision(one.key, one.range_end or None) < self.revision + 1 for one in guarded]
        was_sent = False

        def attempt() -> int:
            nonlocal was_sent
            if was_sent and (revision := self._target.revision()) != self.revision:
                return revision
            is_repeated, was_sent = was_sent, True
            if _needs_plain_put(changes):
                return self._client.put(
                    changes[0].key, changes[0].value or b"", lease=changes[0].lease
                ).revision
            result = self._client.txn().compare(*unchanged).then(*_operations(changes)).commit()
            if not result.succeeded and not is_repeated:
                raise self._unexpected_change([])
            return result.revision

        revision = self._send(attempt, changes)
        if revision == self.revision:
            raise CopyNeededError(f"the source deleted {quoted(changes[0].key)}, which the target lacks")
        if revision != self.revision + 1:
            raise self._unexpected_change(changes)
        self.revision = revision

    def commit_all(self, transactions: Iterator[list[Change]], progress: Callable[[], None]) -> None:
        """Write one revision for each list, also for an empty one, many at a time.

        Each transaction writes its revision into the marker and requires its predecessor's there. If the
        target reorders or drops one, the following ones change nothing and are sent again."""
        window: list[list[Change]] = []
        upcoming = next(transactions, None)
        length_max, compacted = WINDOW_TXNS_MAX, self.revision
        while window or upcoming is not None:
            size = sum(change.size for changes in window for change in changes)
            while upcoming is not None and len(window) < length_max and size < WINDOW_BYTES_MAX:
                if _needs_plain_put(upcoming):
                    break
                window.append(upcoming)
                size += sum(change.size for change in upcoming)
                upcoming = next(transactions, None)
            if window:
                done = self._commit_window(
                    window[:length_max], upcoming is None and len(window) <= length_max
                )
                del window[:done]
                length_max = min(2 * max(done, 1), WINDOW_TXNS_MAX)
            elif upcoming is not None:
                self.commit(upcoming)
                upcoming = next(transactions, None)
            if self.revision >= compacted + COMPACT_REVISIONS:
                self.compact()
                compacted = self.revision
            progress()
        if self._marker_revision:
            self.commit([Change(0, MARKER)])
            self._marker_revision = 0

    def _commit_window(self, window: list[list[Change]], is_last: bool) -> int:
        """Returns how many of the transactions were applied: at least the first."""
        everything = [change for changes in window for change in changes]
        self._require_leases(everything)
        # Deleting a marker that does not exist would not use up a revision.
        removes_marker = is_last and bool(self._marker_revision or len(window) > 1 or window[0])
        txns = []
        in_turn: Condition = ModRevision(MARKER) == self._marker_revision
        for number, changes in enumerate(window, 1):
            value = None if removes_marker and number == len(window) else b"%d" % (self.revision + number)
            operations = _operations([*changes, Change(0, MARKER, value)])
            txns.append(self._client.txn().compare(in_turn).then(*operations))
            in_turn = Value(MARKER) == (value or b"")
        self.check()
        self._target.pipeline(
            _TXN, [[txn.request().SerializeToString()] for txn in txns], self._client.timeout
        )
        found = self._target.call(lambda: self._client.range(MARKER))
        if found.revision == self.revision:  # an ordinary call waits out an outage, or raises the reason
            self._send(lambda: txns[0].commit().revision, everything)
            found = self._target.call(lambda: self._client.range(MARKER))
        done = found.revision - self.revision
        if found.kvs:
            is_expected = done > 0 and found.kvs[0].value == b"%d" % found.revision
        else:
            is_expected = removes_marker and done == len(window)
        if not is_expected:
            raise self._unexpected_change(everything)
        self.revision = found.revision
        self._marker_revision = found.revision if found.kvs else 0
        return done

    def _require_leases(self, changes: Iterable[Change]) -> None:
        for change in changes:
            self._leases.require(change.lease, change.key)

    def _send(self, attempt: Callable[[], int], changes: Sequence[Change]) -> int:
        try:
            return self._target.call(attempt, NotFoundError)
        except NotFoundError as error:  # of a lease
            raise self._unexpected_change(changes) from error

    def _unexpected_change(self, own: Sequence[Change]) -> Exception:
        """The error for an unexpected change at the target: either another client wrote, or a lease expired.
        `own` are this writer's changes, which may have been applied as well."""
        own_keys = {MARKER, *(change.key for change in own)}
        written = self._target.call(
            lambda: self._client.range(
                ALL, ALL, min_mod_revision=self.revision + 1, keys_only=True, limit=len(own_keys) + 1
            )
        )
        foreign = next((pair.key for pair in written if pair.key not in own_keys), None)
        if foreign is None:
            self._leases.check()
            if self._leases.some_were_lost:
                return CopyNeededError("leases have ended at the target")
        what = "changed" if foreign is None else f"written {quoted(foreign)} to"
        return CommandFailedError(
            f"another client has {what} the target. Clients must not use the target before the migration has "
            "ended. To discard their changes, run it again with --overwrite"
        )


def _needs_plain_put(changes: Sequence[Change]) -> bool:
    """A value just below the request limit leaves no room for a transaction around it."""
    return len(changes) == 1 and changes[0].value is not None and changes[0].size > TXN_BYTES_MAX


def _operations(changes: Sequence[Change]) -> list[Operation]:
    flat = [
        Delete(one.key, one.range_end or None)
        if one.value is None
        else Put(one.key, one.value, lease=one.lease)
        for one in changes
    ]
    if len(flat) <= OPERATIONS_MAX:
        return list(flat)
    return [Nested(TxnParts().then(*flat[at : at + NESTED_MAX])) for at in range(0, len(flat), NESTED_MAX)]
