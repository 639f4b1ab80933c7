"""Builds request messages from arguments, for both clients and for the operations of a transaction."""

from __future__ import annotations

from typing import Any, Final, Literal, Self, TypedDict, Unpack

from etcray.client.compare import Condition
from etcray.client.core.leases import LeaseOrId, id_of
from etcray.client.values import Data, key_interval, to_bytes
from etcray_storage.proto import rpc_pb2

SortTarget = Literal["key", "version", "create", "mod", "value"]

_SORT_TARGETS: Final[dict[str, rpc_pb2.RangeRequest.SortTarget]] = {
    "key": rpc_pb2.RangeRequest.SortTarget.KEY,
    "version": rpc_pb2.RangeRequest.SortTarget.VERSION,
    "create": rpc_pb2.RangeRequest.SortTarget.CREATE,
    "mod": rpc_pb2.RangeRequest.SortTarget.MOD,
    "value": rpc_pb2.RangeRequest.SortTarget.VALUE,
}


class PutOptions(TypedDict, total=False):
    """Keyword arguments of a put."""

    lease: LeaseOrId
    """Attach the key to this lease; 0 detaches it from any."""
    prev_kv: bool
    """Return the previous key-value pair."""
    ignore_value: bool
    """Keep the current value (the one given must be empty); the key must exist."""
    ignore_lease: bool
    """Keep the current lease; the key must exist."""


class FilterOptions(TypedDict, total=False):
    """Keyword arguments of any range read."""

    revision: int
    """Read the state as of this revision; 0 means now."""
    limit: int
    """Maximum number of results; 0 means no limit. `RangeResult.more` tells whether there are more."""
    sort: SortTarget
    """The sort target; by default the key."""
    descending: bool
    """Sort in descending order."""
    serializable: bool
    """Read from any member without consulting the leader; the result may be stale."""
    keys_only: bool
    """Omit the values."""
    count_only: bool
    """Return only `RangeResult.count`."""
    min_mod_revision: int
    """Omit keys last written before this revision. All four bounds are inclusive; 0 means none."""
    max_mod_revision: int
    """Omit keys last written after this revision."""
    min_create_revision: int
    """Omit keys created before this revision."""
    max_create_revision: int
    """Omit keys created after this revision."""


class RangeOptions(FilterOptions, total=False):
    """Keyword arguments of a range read."""

    prefix: bool
    """Every key that starts with `key`; an empty key means all."""
    from_key: bool
    """Every key greater than or equal to `key`; an empty key means all."""


class DeleteOptions(TypedDict, total=False):
    """Keyword arguments of a delete."""

    prefix: bool
    """Every key that starts with `key`; an empty key means all."""
    from_key: bool
    """Every key greater than or equal to `key`; an empty key means all."""
    prev_kv: bool
    """Return the deleted key-value pairs."""


def put_request(key: Data, value: Data, options: PutOptions) -> rpc_pb2.PutRequest:
    fields: dict[str, Any] = {**options}
    if "ttl" in fields:
        raise TypeError("a plain put takes no ttl: use kv.dict(prefix).set(key, value, ttl=...), or a lease")
    if "lease" in fields:
        fields["lease"] = id_of(fields["lease"])
    return rpc_pb2.PutRequest(key=to_bytes(key), value=to_bytes(value), **fields)


def range_request(key: Data, range_end: Data | None, options: RangeOptions) -> rpc_pb2.RangeRequest:
    fields: dict[str, Any] = {**options}
    start, end = _interval(key, range_end, fields)
    sort, is_descending = fields.pop("sort", "key"), fields.pop("descending", False)
    if sort not in _SORT_TARGETS:
        raise ValueError(f"sort must be one of {', '.join(_SORT_TARGETS)}, not {sort!r}")
    orders = rpc_pb2.RangeRequest
    # Key order is what a range gives by itself; asking for it would cost the server a sort.
    order = orders.DESCEND if is_descending else orders.NONE if sort == "key" else orders.ASCEND
    return rpc_pb2.RangeRequest(
        key=start, range_end=end, sort_target=_SORT_TARGETS[sort], sort_order=order, **fields
    )


def _interval(key: Data, range_end: Data | None, fields: dict[str, Any]) -> tuple[bytes, bytes]:
    """The key range. Removes `prefix` and `from_key` from `fields`."""
    return key_interval(
        key, range_end, prefix=fields.pop("prefix", False), from_key=fields.pop("from_key", False)
    )


def delete_request(key: Data, range_end: Data | None, options: DeleteOptions) -> rpc_pb2.DeleteRangeRequest:
    fields: dict[str, Any] = {**options}
    start, end = _interval(key, range_end, fields)
    return rpc_pb2.DeleteRangeRequest(key=start, range_end=end, **fields)


class Operation:
    """One step of a transaction: a `Put`, `Range`, `Delete` or `Nested`."""

    def __init__(self, message: rpc_pb2.RequestOp) -> None:
        self.message = message


class Put(Operation):
    """Writes a key; its result is a `PutResult`."""

    def __init__(self, key: Data, value: Data, **options: Unpack[PutOptions]) -> None:
        self.message = rpc_pb2.RequestOp()
        put = self.message.request_put
        if not options:
            put.key, put.value = to_bytes(key), to_bytes(value)
        elif len(options) == 1 and isinstance(lease := options.get("lease"), int):
            put.key, put.value, put.lease = to_bytes(key), to_bytes(value), lease
        else:
            put.CopyFrom(put_request(key, value, options))


class Range(Operation):
    """Reads one key or several, earlier writes of the same transaction included; its result is a
    `RangeResult`."""

    def __init__(self, key: Data, range_end: Data | None = None, **options: Unpack[RangeOptions]) -> None:
        super().__init__(rpc_pb2.RequestOp(request_range=range_request(key, range_end, options)))


class Delete(Operation):
    """Deletes one key or several; its result is a `DeleteResult`."""

    def __init__(self, key: Data, range_end: Data | None = None, **options: Unpack[DeleteOptions]) -> None:
        super().__init__(rpc_pb2.RequestOp(request_delete_range=delete_request(key, range_end, options)))


class TxnParts:
    """Conditions, what to do if all of them hold, and what to do if not: one atomic step.

    The three methods may be called in any order and add up over repeated calls.
    """

    def __init__(self) -> None:
        self._compare: tuple[Condition, ...] = ()
        self._then: tuple[Operation, ...] = ()
        self._otherwise: tuple[Operation, ...] = ()

    def compare(self, *conditions: Condition) -> Self:
        self._compare += conditions
        return self

    def then(self, *operations: Operation) -> Self:
        self._then += operations
        return self

    def otherwise(self, *operations: Operation) -> Self:
        self._otherwise += operations
        return self

    def request(self) -> rpc_pb2.TxnRequest:
        request = rpc_pb2.TxnRequest()
        self._fill(request)
        return request

    def _fill(self, request: rpc_pb2.TxnRequest) -> None:
        """A message's constructor would copy each part by serializing and parsing it."""
        for condition in self._compare:
            request.compare.add().CopyFrom(condition.message)
        for operation in self._then:
            request.success.add().CopyFrom(operation.message)
        for operation in self._otherwise:
            request.failure.add().CopyFrom(operation.message)


class Nested(Operation):
    """A nested transaction; its result is a `TxnResult`. Its conditions are evaluated against the state
    before the outer transaction."""

    def __init__(self, parts: TxnParts) -> None:
        super().__init__(rpc_pb2.RequestOp())
        self.message.request_txn.SetInParent()
        parts._fill(self.message.request_txn)
