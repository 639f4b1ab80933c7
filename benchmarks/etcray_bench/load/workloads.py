# etcray: compiled
"""Which operations a load is made of, in which shares.

YCSB's are those of its core package, with keys for records: A 50 % reads and 50 % updates, B 95 and 5,
C reads only, D 95 % reads of what is new and 5 % inserts, E 95 % scans of 1 to 100 keys and 5 % inserts,
F 50 % reads and 50 % read-modify-write, which is a read and a transaction here.
"""

from __future__ import annotations

import random
from collections import deque
from typing import Final

from etcray_bench.load import messages
from etcray_bench.load.clients import Choose, Client, Operation, Steps, Stepwise, Workload, Writer
from etcray_bench.load.errors import CheckFailedError, RequestFailedError
from etcray_bench.load.keys import Zipfian, chooser
from etcray_bench.load.kubernetes import Kubernetes
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.messages import lease_request
from etcray_bench.load.mixes import Mix, NewKeys
from etcray_bench.load.operations import Operations
from etcray_bench.load.options import Load
from etcray_bench.load.single_key import Get, Put
from etcray_bench.load.watching import WatchedPut, Watchers
from etcray_storage.proto import rpc_pb2
from etcray_storage.protocol.wire import varint_field

SCAN_KEYS_MAX: Final = 100
YCSB_SHARES: Final[dict[str, dict[str, float]]] = {
    "ycsb-a": {"read": 0.5, "update": 0.5},
    "ycsb-b": {"read": 0.95, "update": 0.05},
    "ycsb-c": {"read": 1.0},
    "ycsb-d": {"read": 0.95, "insert": 0.05},
    "ycsb-e": {"scan": 0.95, "insert": 0.05},
    "ycsb-f": {"read": 0.5, "read-modify-write": 0.5},
}


class Inserts:
    """Inserts new keys, which immediately become the most popular ones."""

    def __init__(self, operations: Operations, first: int, new: NewKeys, zipfian: Zipfian) -> None:
        self._operations = operations
        self._first = first
        self._new = new
        self._zipfian = zipfian
        self._done: list[int] = []
        """Keys whose insertion was acknowledged, in that order."""

    def insert(self, writer: Writer) -> Steps:
        key = self._new.take()
        yield from self._operations.put(writer, key)
        self._done.append(key)
        self._zipfian.grow(self._first + len(self._done))

    def latest(self) -> int:
        """An existing key; newer keys are more likely."""
        place = self._zipfian.items - 1 - self._zipfian.rank()
        return place if place < self._first else self._done[place - self._first]


def make_workload(
    load: Load, ledger: Ledger, part: int, parts: int, watchers: Watchers | None = None
) -> Workload:
    """The workload for one part of a load. `ledger` has the store's contents."""
    operations = Operations(load, ledger, random.Random(f"{load.seed}/{part}/{parts}"))
    if load.workload.startswith("lease"):
        return Leases(load, operations)
    if load.workload == "kubernetes":
        return Kubernetes(load, operations, part, parts)
    if load.workload in ("create", "delete"):
        return CreateOrDelete(load, operations, part, parts)
    choose, draw = chooser(load, operations.draw), operations.draw
    if load.workload == "watch":
        assert watchers is not None, "nobody watches"
        return Mix({"put": 1.0}, [WatchedPut(operations.messages, ledger, choose, draw, watchers)], draw)
    if load.workload.startswith("ycsb"):
        return Mix(YCSB_SHARES[load.workload], _ycsb(load, operations, choose, part, parts), draw)
    read_ratio = load.read_ratio
    shares = {
        "mixed": {"read": read_ratio, "put": 1 - read_ratio},
        "txn-mixed": {"txn-read": read_ratio, "txn-write": 1 - read_ratio},
    }.get(load.workload, {load.workload: 1.0})
    return Mix(shares, _simple(load, operations, choose), draw)


def _simple(load: Load, operations: Operations, choose: Choose) -> list[Operation]:
    made, ledger = operations.messages, operations.ledger
    return [
        Put("put", made, ledger, choose, operations.draw),
        Get("read", made, ledger, choose),
        Stepwise("txn", lambda writer: operations.compare_put_get(writer, choose(writer))),
        Stepwise("txn-read", lambda writer: operations.get_in_txn(choose(writer))),
        Stepwise("txn-write", lambda writer: operations.put(writer, choose(writer), in_txn=True)),
        Stepwise("compare-and-put", lambda writer: operations.compare_and_put(writer, choose(writer))),
        Stepwise("stm", lambda writer: operations.read_modify_write(writer, choose(writer))),
        _range("range", load, operations, choose, serializable=False),
        _range("serializable-range", load, operations, choose, serializable=True),
    ]


def _range(name: str, load: Load, operations: Operations, choose: Choose, *, serializable: bool) -> Operation:
    count = load.keys_per_range
    if count == 1:
        return Get(name, operations.messages, operations.ledger, choose, serializable=serializable)
    last = load.keys - count

    def make(writer: Writer) -> Steps:
        return operations.neighbours(min(choose(writer), last), count, serializable=serializable)

    return Stepwise(name, make)


def _ycsb(load: Load, operations: Operations, choose: Choose, part: int, parts: int) -> list[Operation]:
    made, ledger, draw = operations.messages, operations.ledger, operations.draw
    new = NewKeys(ledger, load.keys, part, parts)
    inserts = Inserts(operations, load.keys, new, Zipfian(load.keys, load.zipfian_theta, draw))
    if load.key_distribution == "latest":
        choose = lambda writer: inserts.latest()  # noqa: E731
    return [
        Get("read", made, ledger, choose),
        Put("update", made, ledger, choose, draw),
        Stepwise("insert", inserts.insert),
        Stepwise("scan", lambda writer: operations.scan(choose(writer), 1 + int(draw() * SCAN_KEYS_MAX))),
        Stepwise("read-modify-write", lambda writer: operations.read_modify_write(writer, choose(writer))),
    ]


class CreateOrDelete(Workload):
    """Creates or deletes each key once, in a guarded transaction. When no key is left to delete, it writes
    many in one transaction, so that deletions still dominate."""

    def __init__(self, load: Load, operations: Operations, part: int, parts: int) -> None:
        self._operations = operations
        self._new = NewKeys(operations.ledger, load.keys, part, parts)
        self._there = deque(range(part, load.keys, parts) if load.is_preloaded else ())
        self._create = Stepwise("create", lambda writer: operations.compare_and_put(writer, self._new.take()))
        self._delete = Stepwise("delete", lambda writer: operations.delete(self._there.popleft()))
        self._refill = Stepwise("refill", self._write_many)
        self._creates = load.workload == "create"
        self._at_once = messages.keys_at_once(operations.space, operations.values)

    def next(self, writer: Writer) -> Operation:
        if self._creates:
            return self._create
        return self._delete if self._there else self._refill

    def _write_many(self, writer: Writer) -> Steps:
        keys = [self._new.take() for _ in range(self._at_once)]
        yield from self._operations.put_many(writer, keys)
        self._there.extend(keys)


class KeepAlive(Operation):
    """Lease renewals. Each client's request and expected response are cached."""

    __slots__ = ("_held", "_made", "_ttl")

    def __init__(self, held: dict[int, int], ttl_seconds: int) -> None:
        super().__init__("lease-keep-alive")
        self._held = held
        self._ttl = varint_field(3, ttl_seconds)
        self._made: dict[int, tuple[int, bytes, bytes]] = {}
        """Each writer's lease, its request, and the expected end of the response."""

    def begin(self, client: Client) -> None:
        lease = self._held[client.number]
        made = self._made.get(client.number)
        if made is None or made[0] != lease:
            request = lease_request(lease)
            made = self._made[client.number] = lease, request, varint_field(2, lease) + self._ttl
        client.send(messages.LEASE_KEEP_ALIVE, made[1])

    def answered(self, client: Client, message: bytes) -> bool:
        lease, _, ending = self._made[client.number]
        if not message.endswith(ending):
            response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
            if lease != response.ID or response.TTL <= 0:
                raise CheckFailedError(
                    f"lease {lease:x} was renewed, but the response has a TTL of {response.TTL} s"
                )
        return True

    def failed(self, client: Client, error: str) -> None:
        """A failed renewal changes nothing in the ledger."""


class Leases(Workload):
    """Grants, renewals and revocations."""

    def __init__(self, load: Load, operations: Operations) -> None:
        self._operations = operations
        self._load = load
        self._held: dict[int, int] = {}
        """The lease that each writer holds now."""
        self._stage: dict[int, int] = {}
        operations.ledger.grow(load.clients)
        self._grant = Stepwise("lease-grant", self.grant)
        self._keep_alive = KeepAlive(self._held, load.lease_ttl_seconds)
        self._cycle = [Stepwise("lease-revoke", self.revoke), Stepwise("put", self.put), self._keep_alive]

    def next(self, writer: Writer) -> Operation:
        number, workload = writer.number, self._load.workload
        if workload == "lease-grant" or number not in self._held:
            return self._grant
        if workload == "lease-keep-alive":
            return self._keep_alive
        self._stage[number] = stage = (self._stage[number] + 1) % len(self._cycle)
        return self._cycle[stage]

    def put(self, writer: Writer) -> Steps:
        return self._operations.put(writer, writer.number, lease=self._held[writer.number])

    def grant(self, writer: Writer) -> Steps:
        lease = yield from self._operations.grant(self._load.lease_ttl_seconds)
        self._held[writer.number] = lease
        self._stage[writer.number] = 0

    def revoke(self, writer: Writer) -> Steps:
        """Revoke the writer's lease, which deletes the attached key."""
        key = writer.number
        lease = self._held.pop(key)
        ledger = self._operations.ledger
        try:
            answer = yield messages.LEASE_REVOKE, lease_request(lease)
        except RequestFailedError:
            ledger.uncertain_leases.add(lease)
            ledger.in_doubt(key, -1)
            raise
        ledger.revoked.add(lease)
        ledger.delete(key, rpc_pb2.LeaseRevokeResponse.FromString(answer).header.revision)
