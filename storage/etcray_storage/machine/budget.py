# etcray: pure, compiled
"""Limits on the memory that a small request can make a member use.

A transaction of a few kilobytes can list the whole store 128 times, or copy 128 of the largest values, and
every member would hold all of that at once. So a command is measured before it changes anything, and refused
if it is too large. The measure depends only on the replicated state: all members refuse the same commands.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from typing import Final, final

from mypy_extensions import i64

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.key_set import KeySet
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.key_index import UNBOUNDED
from etcray_storage.mvcc.memory.listing import total_size
from etcray_storage.mvcc.memory.range import fetch_limit
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from etcray_storage.protocol.limits import KIB, MIB

KEY_BYTES: Final = 64
"""The budget counts this overhead for each key, in addition to its length."""

READ_BYTES_MAX: Final = 256 * MIB
"""For one log entry, or one read-only transaction: the keys that its ranges list, the values by which they
are sorted, and the values that `ignore_value` copies."""

FREE_READ_BYTES: Final = 64 * KIB
"""A command that reads at most this much is never refused because other commands of its entry used the
budget."""

DELETED_BYTES_MAX: Final = 1024 * MIB
"""The keys that one command deletes. A revision reaches watchers and the history in one message, which holds
at most 2 GiB."""


@final
class Budget:
    """The remaining budget of the current log entry or read."""

    def __init__(
        self, store: Store, read_bytes_max: i64 = READ_BYTES_MAX, deleted_bytes_max: i64 = DELETED_BYTES_MAX
    ) -> None:
        self._store = store
        self._read_bytes_max = read_bytes_max
        self._deleted_bytes_max = deleted_bytes_max
        self._is_enforced = False
        self._left: i64 = 0

    def begin(self, is_enforced: bool) -> None:
        """Reset the budget; call before each entry and each read."""
        self._is_enforced = is_enforced
        self._left = self._read_bytes_max

    def charge(
        self, ranges: list[RangeRequest], puts: list[PutRequest], deletes: list[DeleteRangeRequest]
    ) -> None:
        """The operations of one command, which have passed their other checks. Raises TOO_MUCH_DELETED,
        TOO_MUCH_READ, or REQUEST_TOO_MANY_REQUESTS if earlier commands of the entry have used the budget."""
        if not self._is_enforced:
            return
        index = self._store.index
        if deletes and self._deleted_bytes(deletes) > self._deleted_bytes_max:
            raise error_by_number(errors.TOO_MUCH_DELETED.number)
        read = _own_keys_bytes(ranges, puts)
        for put in puts:
            if put.ignore_value:
                read += pairs.size(index.pair(put.key))
        allowed: i64 = max(self._left, FREE_READ_BYTES)
        for request in ranges:
            if read <= allowed and request.range_end and not request.count_only:
                read += self._range_bytes(request, allowed - read)
        self._left -= read  # even if refused, so that measuring a whole entry takes bounded time
        if read > allowed:
            is_alone_too_much = read > self._read_bytes_max
            refusal = errors.TOO_MUCH_READ if is_alone_too_much else errors.REQUEST_TOO_MANY_REQUESTS
            raise error_by_number(refusal.number)

    def _deleted_bytes(self, deletes: list[DeleteRangeRequest]) -> i64:
        """A key counts for each range that holds it, but is listed only once."""
        index = self._store.index
        ranges = [(delete.key, delete.range_end) for delete in deletes if delete.range_end]
        if len(ranges) == 1:
            return _keys_bytes(index.keys(ranges[0][0], ranges[0][1]))
        keys: list[bytes] = []
        for key, range_end in KeySet(ranges).ranges():
            keys += index.keys(key, range_end)
        return _bytes_in_ranges(keys, ranges)

    def _range_bytes(self, request: RangeRequest, enough: i64) -> i64:
        """The bytes that a range counts against the budget. Counting may stop once they exceed `enough`.
        Values of old revisions count with their present size."""
        index, key, range_end = self._store.index, request.key, request.range_end
        count: int = enough // KEY_BYTES + 1
        count = min(count, fetch_limit(request) or count)
        if request.revision > 0:
            keys = [record.key for record, _ in index.mains_at(key, range_end, request.revision, count)]
        else:
            keys = index.keys(key, range_end, count)
        size = _keys_bytes(keys)
        if request.sort_target == RangeRequest.VALUE:
            size += total_size(index.pairs(key, range_end, count))
        return size


def _keys_bytes(keys: list[bytes]) -> i64:
    size: i64 = 0
    for key in keys:
        size += len(key) + KEY_BYTES
    return size


def _own_keys_bytes(ranges: list[RangeRequest], puts: list[PutRequest]) -> i64:
    """A transaction's ranges also list the keys that it puts itself."""
    if not ranges or not puts:
        return 0
    listed = [(one.key, one.range_end) for one in ranges if one.range_end and not one.count_only]
    return _bytes_in_ranges(sorted([put.key for put in puts]), listed)


def _bytes_in_ranges(keys: list[bytes], ranges: list[tuple[bytes, bytes]]) -> i64:
    """The sum, over all ranges, of the bytes of those of the sorted `keys` that a range holds."""
    before = [0, *accumulate([len(key) + KEY_BYTES for key in keys])]
    size: i64 = 0
    for key, range_end in ranges:
        end = len(keys) if range_end == UNBOUNDED else bisect_left(keys, range_end)
        size += max(0, before[end] - before[bisect_left(keys, key)])
    return size
