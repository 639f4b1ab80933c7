# etcray: pure
"""Prefix quotas: limits on the total size of the keys and values under a prefix.

The limits are replicated: the leader sets them by a command. The usage is not stored, but computed from the
current keys, so every member refuses the same puts: those that would grow a prefix beyond its limit. A put
that does not grow it always succeeds. For a transaction, the branch that writes more counts, whichever runs,
as in etcd.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.plain import PUT, PlainOperation, PlainTxn
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.proto.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import PrefixQuotas, decode_prefix_quotas, encode_prefix_quotas
from etcray_storage.protocol.own_keys import QUEUES
from etcray_storage.support.gil import EVERY, yield_gil

PART = "quota"

_Put = tuple[bytes, int]
"""A key, and the bytes of its new value."""


class PrefixUse(NamedTuple):
    prefix: bytes
    used_bytes: int
    quota_bytes: int


class Quotas:
    """Only `StateMachine` changes the quotas. Without quotas, the only cost is a check of `is_limited`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._quotas: dict[bytes, int] = {}
        self.store_bytes = 0
        """The quota of the whole store, for `queue_space`; 0 if there is none, or it is not known yet."""
        self._is_dirty = False
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash."""
        self.is_limited = False
        self.limits_queues = False
        """Whether a prefix with a quota can hold keys of queues."""

    @property
    def all(self) -> tuple[PrefixUse, ...]:
        """Any thread may read this."""
        used = self._store.used
        return tuple(PrefixUse(prefix, used.get(prefix, 0), n) for prefix, n in self._quotas.items())

    @property
    def limits(self) -> PrefixQuotas:
        """Any thread may read this."""
        return PrefixQuotas(tuple(self._quotas.items()), self.store_bytes)

    def set(self, command: PrefixQuotas) -> bytes:
        """Replace all quotas."""
        self._adopt(command)
        self._is_dirty = True
        self.effects.append(encode_prefix_quotas(command))
        return b""

    # --- checks of puts -----------------------------------------------------------------------
    def check_put(self, request: bytes | PutRequest) -> None:
        """Raises NO_SPACE if the put exceeds a quota. A `request` of type bytes is a `wire.plain_put`."""
        if isinstance(request, bytes):
            key_end = wire.plain_put(request)
            self.check([(request[2:key_end], len(request) - key_end)])
        else:
            self.check(_puts_of([RequestOp(request_put=request)]))

    def check_txn(self, request: PlainTxn | TxnRequest) -> None:
        """Raises NO_SPACE."""
        if isinstance(request, PlainTxn):
            for operations in (request.success, request.failure):
                self.check(_plain_puts_of(operations))
        else:
            self.check(_puts_of(request.success))
            self.check(_puts_of(request.failure))

    def check(self, puts: Iterable[_Put], unless_over: Sequence[bytes] = ()) -> None:
        """Raises NO_SPACE, except for a quota whose prefix holds one of the keys `unless_over`."""
        more = dict.fromkeys(self._quotas, 0)
        for key, value_bytes in puts:
            prefixes = [prefix for prefix in self._quotas if key.startswith(prefix)]
            if prefixes:
                record = self._store.index.get(key)
                before = 0 if record is None else pairs.size(record.key_value)
                for prefix in prefixes:
                    more[prefix] += len(key) + value_bytes - before
        for prefix, growth in more.items():
            is_exceeded = growth > 0 and self._store.used[prefix] + growth > self._quotas[prefix]
            if is_exceeded and not any(key.startswith(prefix) for key in unless_over):
                raise error_by_number(errors.NO_SPACE.number)

    # --- usage --------------------------------------------------------------------------------
    def _adopt(self, command: PrefixQuotas) -> None:
        self._quotas, self.store_bytes = dict(command.quotas), command.store_bytes
        self._store.used = {prefix: self._measure(prefix) for prefix in self._quotas}
        self.is_limited = bool(self._quotas)
        self.limits_queues = any(one.startswith(QUEUES) or QUEUES.startswith(one) for one in self._quotas)

    def _measure(self, prefix: bytes) -> int:
        end = prefix.rstrip(b"\xff")
        range_end = end[:-1] + bytes([end[-1] + 1]) if end else b"\0"
        total = 0
        for number, record in enumerate(self._store.index.records(prefix or b"\0", range_end)):
            total += pairs.size(record.key_value)
            if number % EVERY == 0:
                yield_gil()
        return total

    # --- the tables ---------------------------------------------------------------------------
    def take_items(self) -> list[StateItem]:
        """What changed since the last call."""
        if not self._is_dirty:
            return []
        self._is_dirty = False
        return [StateItem(PART, b"", encode_prefix_quotas(self.limits))]

    def restore(self, items: list[StateItem]) -> None:
        """Load the quotas; the keys must be restored first."""
        for item in items:
            assert item.value is not None, "the quotas were removed"
            self._adopt(decode_prefix_quotas(item.value))


def _puts_of(operations: Iterable[RequestOp]) -> Iterator[_Put]:
    for operation in operations:
        if operation.HasField("request_put"):
            put = operation.request_put
            yield put.key, len(put.value)
        elif operation.HasField("request_txn"):
            inner = operation.request_txn
            yield from _larger(_puts_of(inner.success), _puts_of(inner.failure))


def _plain_puts_of(operations: list[PlainOperation]) -> Iterator[_Put]:
    for operation in operations:
        if operation.kind == PUT:
            yield operation.key, len(operation.value)
        elif (inner := operation.nested) is not None:
            yield from _larger(_plain_puts_of(inner.success), _plain_puts_of(inner.failure))


def _larger(success: Iterable[_Put], failure: Iterable[_Put]) -> list[_Put]:
    return max(list(success), list(failure), key=lambda puts: sum(len(key) + size for key, size in puts))
