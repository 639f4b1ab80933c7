# etcray: pure
"""TTLs of single keys (`etcray_storage.protocol.deadlines`), as a client writes and reads them.

The store deletes a key soon after its deadline, and later if many are overdue or it was down. So readers hide
overdue keys. Their own clock only raises the suspicion, and the store's clock decides.

A store without deadlines, which is etcd or a cluster below version 11, refuses a TTL as an unknown lease. The
client then grants real leases whose IDs are deadlines by its own clock. Readers treat both alike.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from numbers import Real
from typing import Any, Final

from google.protobuf.message import DecodeError

from etcray.client.core import calls, steps
from etcray.client.core.steps import Context, Steps
from etcray.client.results import KeyValue
from etcray_storage.proto import rpc_pb2
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX

FEATURE: Final = "deadlines"
SHARED_MS_MAX: Final = 1_000
SHARED_PART_OF_TTL: Final = 20
SHARED_PART_OF_LONG_TTL: Final = 1_000
"""Keys share a lease, so one may expire early: by a twentieth of its TTL, but at most by a second or a
thousandth of its TTL, whichever is more."""
LEASES_MAX: Final = 10_000
"""The shared leases that a process remembers."""
TAKEN_IDS_MAX: Final = 1_000

_TXN: Final = "/etcdserverpb.KV/Txn"


def ttl_ms(ttl: float | None, name: str = "ttl") -> int:
    """0 for no TTL."""
    if ttl is None:
        return 0
    is_number = type(ttl) in (int, float) or (isinstance(ttl, Real) and not isinstance(ttl, bool))
    if not is_number or not 0 < float(ttl) <= LEASE_TTL_SECONDS_MAX:
        raise ValueError(f"{name} must be seconds, above 0 and up to {LEASE_TTL_SECONDS_MAX:,}, not {ttl!r}")
    return max(1, round(float(ttl) * 1000))


def lease_of(ttl: float | None) -> int:
    """The `lease` of a put with this TTL."""
    return 0 if ttl is None else deadlines.of_ttl(ttl_ms(ttl))


def now_ms(context: Context) -> int:
    return context.wall_ns() // 1_000_000


def unexpired_here(context: Context, pairs: Sequence[KeyValue]) -> list[KeyValue]:
    """By this machine's clock alone, for reads that may not ask the store."""
    now = now_ms(context)
    return [pair for pair in pairs if pair.lease >= 0 or not deadlines.has_passed(pair.lease, now)]


def unexpired(context: Context, pairs: Sequence[KeyValue]) -> Steps[list[KeyValue]]:
    """Takes no request unless a pair seems overdue, and then one, unless this machine's clock is ahead."""
    now = now_ms(context)
    suspects = sorted(
        {pair.lease for pair in pairs if pair.lease < 0 and deadlines.has_passed(pair.lease, now)}
    )
    passed, alive = 0, len(suspects)  # a bisection that tries the latest first
    overdue: set[int] = set()
    while passed < alive:
        at = alive - 1 if alive == len(suspects) else (passed + alive) // 2
        found = yield from steps.send(context, calls.time_to_live(suspects[at], False))
        if found.granted_ttl and at > passed:
            first = yield from steps.send(context, calls.time_to_live(suspects[passed], False))
            if not first.granted_ttl:  # a stand-in says nothing about the store's clock
                overdue.add(suspects.pop(at))
                alive -= 1
                continue
        if found.ttl < 0 or found.granted_ttl:  # a real lease does not know the deadline
            passed = at + 1
        else:
            alive = at
    overdue.update(suspects[:passed])
    return [pair for pair in pairs if pair.lease not in overdue]


def is_overdue(context: Context, pair: KeyValue | None) -> Steps[bool]:
    return pair is not None and pair.lease < 0 and not (yield from unexpired(context, [pair]))


def get(context: Context, key: bytes) -> Steps[KeyValue | None]:
    pair = yield from steps.get(context, key)
    return None if (yield from is_overdue(context, pair)) else pair


def request_with_ttls(call: calls.PreparedCall[Any]) -> rpc_pb2.TxnRequest | None:
    """The call's transaction, if it puts a key with a TTL."""
    if call.method != _TXN or not call.writes:
        return None
    try:
        request = rpc_pb2.TxnRequest.FromString(call.request)
    except DecodeError:  # nested too deeply for etcray, but not for etcd
        return None
    return request if any(deadlines.is_ttl(put.lease) for put in _puts_in(request)) else None


@dataclass(slots=True)
class Grant:
    call: calls.PreparedCall[Any]
    is_taken: bool = False
    """Whoever sends the call sets this if the lease exists already."""


def replace_ttls(context: Context, request: rpc_pb2.TxnRequest) -> Iterator[Grant]:
    """Change the request for a store without deadlines. Yields the grants that have to be sent first."""
    now = now_ms(context)
    for put in _puts_in(request):
        if deadlines.is_ttl(put.lease):
            put.lease = yield from _shared_lease(context, deadlines.ttl_ms_of(put.lease), now)


def _puts_in(request: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.PutRequest]:
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_put"):
            yield operation.request_put
        elif operation.HasField("request_txn"):
            yield from _puts_in(operation.request_txn)


def _shared_lease(context: Context, ttl: int, now: int) -> Generator[Grant, None, int]:
    """Another process's lease is never used: a put needs the permission to write all keys of its lease."""
    known, wanted = context.receipts.deadline_leases, now + ttl
    width = max(1, min(SHARED_MS_MAX, ttl // SHARED_PART_OF_TTL), ttl // SHARED_PART_OF_LONG_TTL)
    width = 1 << width.bit_length() - 1  # so that similar TTLs share too
    cell = width, wanted // width
    lease = known.get(cell, 0)
    if lease and now < deadlines.time_ms_of(lease) <= wanted:
        return lease
    for taken in range(TAKEN_IDS_MAX):
        lease = deadlines.at(wanted - taken)
        grant = Grant(steps.repeatable(calls.grant_lease(max(1, math.ceil(ttl / 1000)), lease)))
        yield grant
        if not grant.is_taken:
            break
    if len(known) >= LEASES_MAX:
        known.clear()
    known[cell] = lease
    return lease
