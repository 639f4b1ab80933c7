# etcray: pure
"""The logic of a cached prefix: its state at one revision, and the calls that load and confirm it.

A watch sends nothing while other keys change, so it does not say by itself how current the state is. A
linearizable read (`Mirror.probe`) gives the store's revision. The state is confirmed once the mirror has
reached that revision, in one of three ways:

1. An event of that revision or a later one arrives.
2. A progress notification arrives. Old releases of etcd may send it ahead of events that it covers, so it is
   requested only from the others (`has_ordered_progress`).
3. The store has as many keys in the range as the mirror, and none of them is newer (`Mirror.comparison`).
   The server visits every key for that, so it is asked only if it sends no usable notification.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from google.protobuf.message import DecodeError

from etcray.client import results
from etcray.client.core import calls
from etcray.client.core.requests import Range, TxnParts
from etcray.client.core.steps import as_range, positive
from etcray.client.core.watching import WatchBatch
from etcray.client.errors import (
    AccessDeniedError,
    CacheTooLargeError,
    CompactedError,
    EtcrayError,
    FutureRevisionError,
    InvalidRequestError,
    UnavailableError,
)
from etcray.client.results import KeyValue, RangeResult
from etcray.client.values import FROM_KEY_END, key_interval
from etcray_storage.errors import Code
from etcray_storage.proto import counter_pb2, limiter_pb2, rpc_pb2
from etcray_storage.protocol.limits import MIB

WhenStale = Literal["read", "raise"]

STALENESS_SECONDS_MIN: Final = 0.1
STALENESS_SECONDS_MAX: Final = 86_400.0
PAIR_OVERHEAD_BYTES: Final = 300
"""The memory of the Python objects around one key and its value."""
PAGE_KEYS_FIRST: Final = 32
PAGE_KEYS_MAX: Final = 1_000
PAGE_BYTES: Final = 2 * MIB
"""Later pages of a load aim at this size, by the size of the pairs so far."""

_ORDERED_PROGRESS_SINCE: Final = {(3, 4): 31, (3, 5): 13}
"""The first patch releases of etcd that Kubernetes trusts with progress requests."""


@dataclass(frozen=True, slots=True)
class CacheOptions:
    """The arguments of a cached view. Raises ValueError for an invalid one."""

    max_staleness: float
    when_stale: WhenStale
    max_bytes: int

    def __post_init__(self) -> None:
        seconds = self.max_staleness
        if not (
            isinstance(seconds, int | float) and STALENESS_SECONDS_MIN <= seconds <= STALENESS_SECONDS_MAX
        ):
            raise ValueError(
                f"max_staleness must be from {STALENESS_SECONDS_MIN} to {STALENESS_SECONDS_MAX:,.0f} "
                f"seconds, not {seconds!r}; call sync() before a read that must be linearizable"
            )
        if self.when_stale not in ("read", "raise"):
            raise ValueError(f'when_stale must be "read" or "raise", not {self.when_stale!r}')
        positive("max_bytes", self.max_bytes)


class Answer(NamedTuple):
    """The response to a range read or a read-only transaction."""

    cluster_id: int
    revision: int
    ranges: tuple[RangeResult, ...]


def _read(parts: TxnParts) -> calls.PreparedCall[Answer]:
    call = calls.txn(parts.request())
    return calls.PreparedCall(call.method, call.request, _txn_answer, writes=False)


def _txn_answer(data: bytes) -> Answer:
    message = rpc_pb2.TxnResponse.FromString(data)
    ranges = tuple(map(as_range, results.txn_result(message).responses))
    return Answer(message.header.cluster_id, message.header.revision, ranges)


def _page(start: bytes, end: bytes, limit: int, revision: int) -> calls.PreparedCall[Answer]:
    call = calls.range(start, end, {"limit": limit, "revision": revision})
    return calls.PreparedCall(call.method, call.request, _page_answer, writes=False)


def _page_answer(data: bytes) -> Answer:
    message = rpc_pb2.RangeResponse.FromString(data)
    return Answer(message.header.cluster_id, message.header.revision, (results.range_result(message),))


def _size(pair: KeyValue) -> int:
    return len(pair.key) + len(pair.value) + PAIR_OVERHEAD_BYTES


class Mirror:
    """The keys of a prefix as they were at `revision`.

    One thread changes it. Any thread may call `get` and `range`: `lock` hides a batch from them until all of
    it is applied. The methods that add pairs raise CacheTooLargeError above `max_bytes()`.
    """

    def __init__(
        self, prefix: bytes, max_bytes: Callable[[], int], lock: AbstractContextManager[object]
    ) -> None:
        self.revision = 0
        self.size_bytes = 0
        self._prefix = prefix
        self._start, self._end = key_interval(prefix, None, prefix=True, from_key=False)
        self._max_bytes = max_bytes
        self._lock = lock
        self._cluster_id = 0
        self._pairs: dict[bytes, KeyValue] = {}
        self._sorted_keys: list[bytes] | None = None
        """The keys in order; None after a key was created or deleted."""

    def get(self, key: bytes) -> KeyValue | None:
        with self._lock:
            return self._pairs.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[KeyValue]:
        with self._lock:
            return [self._pairs[key] for key in keys if key in self._pairs]

    def range(self, prefix: bytes) -> RangeResult:
        """The pairs whose keys start with `prefix`, in key order."""
        with self._lock:
            if self._sorted_keys is None:
                self._sorted_keys = sorted(self._pairs)
            keys = self._sorted_keys
            first = bisect_left(keys, prefix)
            end = bisect_left(keys, True, first, key=lambda key: not key.startswith(prefix))
            pairs = tuple(map(self._pairs.__getitem__, keys[first:end]))
            return RangeResult(pairs, len(pairs), False, self.revision)

    def load(self, send: Callable[[calls.PreparedCall[Answer]], Answer]) -> None:
        """Read the prefix in pages, all at the revision of the first. Call this once, before other threads
        have the mirror."""
        start, limit = self._start, PAGE_KEYS_FIRST
        while True:
            answer = send(_page(start, self._end, limit, self.revision))
            if not self.revision:
                self._cluster_id, self.revision = answer.cluster_id, answer.revision
            self.check_history(answer)
            (page,) = answer.ranges
            for pair in page:
                self._pairs[pair.key] = pair
                self.size_bytes += _size(pair)
            self._check_size()
            if not page.more:
                return
            start = page.kvs[-1].key + b"\0"
            limit = max(1, min(PAGE_BYTES * len(self._pairs) // self.size_bytes, 4 * limit, PAGE_KEYS_MAX))

    def apply(self, batch: WatchBatch) -> None:
        """Apply events or a progress notification. Events that the mirror already reflects are skipped."""
        with self._lock:
            for event in batch.events:
                pair = event.kv
                if pair.mod_revision <= self.revision:
                    continue
                previous = self._pairs.pop(pair.key, None)
                if previous is not None:
                    self.size_bytes -= _size(previous)
                if not event.is_delete:
                    self._pairs[pair.key] = pair
                    self.size_bytes += _size(pair)
                if event.is_delete or previous is None:
                    self._sorted_keys = None
            self.revision = max(self.revision, batch.revision)
        self._check_size()

    def probe(self) -> calls.PreparedCall[Answer]:
        """A linearizable read of the store's revision. The branch that never runs makes the server check the
        permission for the whole prefix: in etcd, a watch outlasts its permission."""
        one_key, all_keys = (
            Range(self._start, count_only=True),
            Range(self._start, self._end, count_only=True),
        )
        return _read(TxnParts().then(one_key).otherwise(all_keys))

    def comparison(self) -> calls.PreparedCall[Answer]:
        """A call for `compared`. The mirror must not change between the two."""
        newer = Range(self._start, self._end, min_mod_revision=self.revision + 1, keys_only=True, limit=1)
        return _read(TxnParts().then(Range(self._start, self._end, count_only=True), newer))

    def compared(self, answer: Answer) -> None:
        """Advance to the answer's revision if the prefix has not changed in the store. If the store has no
        key that is newer than the mirror, nothing was written. If it also has the same number of keys,
        nothing was deleted."""
        self.check_history(answer)
        counted, newer = answer.ranges
        if not newer.kvs and counted.count == len(self._pairs):
            with self._lock:
                self.revision = answer.revision

    def check_history(self, answer: Answer) -> None:
        """Raises UnavailableError unless the answer can come from the history that the mirror has read. The
        mirror must not have changed since the call was sent."""
        if answer.cluster_id != self._cluster_id:
            raise UnavailableError(Code.UNAVAILABLE, "another cluster has answered")
        if answer.revision < self.revision:
            message = f"the store's revision went back from {self.revision} to {answer.revision}"
            raise UnavailableError(Code.UNAVAILABLE, message)

    def _check_size(self) -> None:
        if self.size_bytes > self._max_bytes():
            raise CacheTooLargeError(
                Code.RESOURCE_EXHAUSTED,
                f"the keys under {self._prefix.decode(errors='replace')!r} need more than "
                f"max_bytes={self._max_bytes():,} of memory: raise it, or cache a longer prefix",
            )


def has_ordered_progress(version: str) -> bool:
    """Whether a server of this version sends a progress notification only after all events that it covers."""
    found = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    if found is None:
        return False
    major, minor, patch = map(int, found.groups())
    return (major, minor) >= (3, 4) and patch >= _ORDERED_PROGRESS_SINCE.get((major, minor), 0)


def is_final(error: EtcrayError) -> bool:
    """Whether loading the prefix again would fail in the same way."""
    if isinstance(error, UnavailableError):
        return not error.is_passing
    if isinstance(error, CompactedError | FutureRevisionError):
        return False
    return isinstance(error, AccessDeniedError | CacheTooLargeError | InvalidRequestError)


def written_ranges(call: calls.PreparedCall[Any]) -> list[tuple[bytes, bytes]]:
    """The key and range end of everything that the call may change."""
    match call.method.rpartition("/")[2]:
        case "Put":
            return [(rpc_pb2.PutRequest.FromString(call.request).key, b"")]
        case "DeleteRange":
            request = rpc_pb2.DeleteRangeRequest.FromString(call.request)
            return [(request.key, request.range_end)]
        case "Txn":
            try:
                return list(_written_by(rpc_pb2.TxnRequest.FromString(call.request)))
            except DecodeError:  # nested too deeply for etcray, but not for etcd
                return [(b"", FROM_KEY_END)]
        case "Admit":
            return [(limiter_pb2.AdmitRequest.FromString(call.request).key, b"")]
        case "Add" | "AddWithTtl":
            add = counter_pb2.AddRequest.FromString(call.request)
            return [(add.key, b""), (add.receipt_key, b"")]
        case "LeaseRevoke":
            return [(b"", FROM_KEY_END)]
    return []


def _written_by(request: rpc_pb2.TxnRequest) -> Iterator[tuple[bytes, bytes]]:
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_put":
                yield operation.request_put.key, b""
            case "request_delete_range":
                yield operation.request_delete_range.key, operation.request_delete_range.range_end
            case "request_txn":
                yield from _written_by(operation.request_txn)


def overlaps(prefix: bytes, key: bytes, range_end: bytes) -> bool:
    """Whether the range may contain a key that starts with `prefix`."""
    if key.startswith(prefix):
        return True
    return key < prefix and (range_end == FROM_KEY_END or range_end > prefix)
