"""Reads a range from the key index in slices, all at one revision. The state lock is held for one slice at a
time, so writes are applied between them. No value is read, unless the range is sorted by value."""

from __future__ import annotations

from typing import Final, final

import msgspec
from google.protobuf.message import DecodeError

from etcray.member.consensus.applier import Applier
from etcray.protocol.member import PIECE_BYTES
from etcray_storage.errors import EtcdError
from etcray_storage.machine.validate import check_range
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.listing import Listing, total_size
from etcray_storage.mvcc.memory.range import Selection, arrange, fetch_limit
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import ByUser, ReadKind, decode_by_user, encode_auth

SLICE_KEYS: Final = 8_192
"""The keys that are read under the state lock at once, which takes a few milliseconds."""
KEY_BYTES: Final = 64
"""A listing's approximate overhead for each key."""


class RangeChangedError(Exception):
    """The range cannot be read any more: its revision was compacted, or its user lost the permission."""


@final
class RangeReader:
    """One range request. Not thread-safe."""

    def __init__(self, applier: Applier, by: ByUser | None, request: RangeRequest) -> None:
        self._applier = applier
        self._by = by
        self.request = request
        self._wanted = fetch_limit(request)
        """How many keys the response depends on; None for all."""
        self.revision = 0
        """The revision for the response header; set by the first slice."""
        self.memory_bytes = 0
        """The approximate memory that `step` needs."""
        self.listing = Listing(PIECE_BYTES)
        self._found: list[bytes] = []
        self._count = 0
        self._is_collected = False
        self._more: bool | None = None
        """Known once the pairs are arranged."""
        self._listed = 0

    def first_slice(self) -> Selection | None:
        """The first slice, or None if the range is refused. See `is_all`."""
        selection = self._select(self.request.key, self.request.revision, self._slice_keys(), True)
        if selection is not None:
            count = selection.count if self._wanted is None else min(selection.count, self._wanted)
            last = pairs.key(selection.pairs[-1]) if selection.pairs else b""
            self.memory_bytes = count * (KEY_BYTES + len(last))
        return selection

    def is_all(self, first: Selection) -> bool:
        """Whether the first slice has every key that decides the response."""
        return len(first.pairs) in (first.count, self._wanted)

    def step(self) -> bool:
        """Do a bounded part of the work; True once `listing` is complete. The first step does not reuse
        `first_slice`: it starts from the first key, at the newest revision unless the request names one.
        Raises RangeChangedError or EtcdError."""
        if not self._is_collected:
            self._collect()
            if self._is_collected and self.request.sort_target == RangeRequest.VALUE:
                self.memory_bytes += total_size(self._found)
        elif self._more is None:
            self._arrange()
        elif self._listed < len(self._found):
            some = self._found[self._listed : self._listed + SLICE_KEYS]
            self._listed += len(some)
            if self.request.keys_only:
                self.listing.add_keys(some, self.request.sort_target == RangeRequest.VALUE)
            else:
                self.listing.add_pairs(some)
        else:
            self.listing.add_text(wire.range_response([], self._more, self._count))
            self._found = []
            return True
        return False

    def _collect(self) -> None:
        request, found = self.request, self._found
        key = pairs.key(found[-1]) + b"\0" if found else request.key
        count: int | None = self._slice_keys()
        revision = request.revision if request.revision > 0 else self.revision
        selection = self._select(key, revision, count, not found and self._wanted is not None)
        if selection is None and found and request.revision <= 0:
            # The revision was compacted between two slices. Read all keys at once, which is atomic.
            found.clear()
            count = self._wanted
            selection = self._select(request.key, 0, count, True)
        if selection is None:
            raise RangeChangedError
        if not found:
            self.revision, self._count = selection.revision, selection.count
        found += selection.pairs
        is_end = count is None or len(selection.pairs) < count
        if self._wanted is not None and len(found) >= self._wanted:
            del found[self._wanted :]
            self._is_collected = True
        elif is_end or _is_last(found[-1], request.range_end):
            self._count, self._is_collected = len(found), True

    def _arrange(self) -> None:
        with_values = RangeRequest()
        with_values.CopyFrom(self.request)
        with_values.keys_only = False  # `Listing.add_keys` does that, a slice at a time
        if self.request.sort_target == RangeRequest.VALUE:
            self._found = self._applier.values.fill(self._found)
        self._found, more = arrange(Selection(with_values, self.revision, self._found, self._count))
        self._more = more

    def _slice_keys(self) -> int:
        """The size of the next slice: at least 2, which a limit of 1 fetches."""
        return (
            SLICE_KEYS if self._wanted is None else max(2, min(SLICE_KEYS, self._wanted - len(self._found)))
        )

    def _select(self, key: bytes, revision: int, count: int | None, with_count: bool) -> Selection | None:
        """Select `count` keys from `key` on, in key order."""
        request = self.request
        data = RangeRequest(
            key=key,
            range_end=request.range_end,
            revision=revision,
            limit=0 if count is None else count - 1,
            keys_only=request.keys_only,
        ).SerializeToString()
        if self._by is None:
            return self._applier.select(ReadKind.RANGE, data, with_count)
        wrapped = encode_auth(msgspec.structs.replace(self._by, request=data))
        return self._applier.select(ReadKind.AS_USER, wrapped, with_count)


def reader_of(applier: Applier, kind: int, data: bytes) -> RangeReader | None:
    """A reader for the request. None unless it is a valid range read that has a `range_end` and is not
    `count_only`."""
    try:
        by = decode_by_user(data) if kind == ReadKind.AS_USER else None
        if (kind if by is None else by.kind) != ReadKind.RANGE:
            return None
        request = RangeRequest.FromString(data if by is None else by.request)
        check_range(request)
    except (msgspec.DecodeError, DecodeError, EtcdError):
        return None
    return RangeReader(applier, by, request) if request.range_end and not request.count_only else None


def _is_last(pair: bytes, range_end: bytes) -> bool:
    """Whether no key can lie between this pair's key and `range_end`. The rest of the range is then empty,
    and the permission check would refuse a read of it."""
    return pairs.key(pair) + b"\0" == range_end
