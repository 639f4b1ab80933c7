"""The operations of workloads: their requests, and the checks of their responses.

An operation is a generator that yields requests (method and message) and receives the responses' bytes. A
request's error is thrown into it, so that it can record a write whose outcome is unknown. An incorrect
response raises CheckFailedError. Plain single-key puts and gets are in `single_key`, without a generator.
"""

from __future__ import annotations

import random
import secrets
from collections.abc import Generator, Sequence

from etcray_bench.load import messages
from etcray_bench.load.clients import Request, Steps, Writer
from etcray_bench.load.errors import CheckFailedError, RequestFailedError
from etcray_bench.load.keys import KeySpace, Values
from etcray_bench.load.ledger import NOTHING, Ledger
from etcray_bench.load.messages import Messages
from etcray_bench.load.options import Load
from etcray_bench.load.single_key import accept_read, has_succeeded, revision_of
from etcray_storage.proto import kv_pb2, rpc_pb2

_range_response = rpc_pb2.RangeResponse.FromString
_lease_grant_response = rpc_pb2.LeaseGrantResponse.FromString
_txn_response = rpc_pb2.TxnResponse.FromString


def next_stamp(writer: Writer) -> int:
    sequence = writer.sequence
    writer.sequence = sequence + 1
    return writer.number << 32 | sequence


class Operations:
    """The operations of one load. They record their results in the ledger."""

    def __init__(self, load: Load, ledger: Ledger, generator: random.Random) -> None:
        self.space = KeySpace(load.prefix.encode(), load.key_bytes)
        self.values = Values(load)
        self.ledger = ledger
        self.messages = Messages(self.space, self.values)
        self.draw = generator.random

    def _put(self, key: int, stamp: int) -> bytes:
        """A put request, with a random one of the load's value sizes."""
        puts = self.messages.puts
        return (puts[int(self.draw() * len(puts))] if len(puts) > 1 else puts[0]).made(key, stamp)

    # --- one key ----------------------------------------------------------------------------------

    def put(self, writer: Writer, key: int, *, in_txn: bool = False, lease: int = 0) -> Steps:
        stamp = next_stamp(writer)
        message = self._put(key, stamp) + messages.attached(lease)
        if in_txn:
            message = messages.txn([messages.to_put(message)])
        path = messages.TXN if in_txn else messages.PUT
        answer = yield from self._written(key, stamp, (path, message))
        self.ledger.put(key, revision_of(answer), stamp)

    def _written(self, key: int, stamp: int, request: Request) -> Generator[Request, bytes, bytes]:
        """Send a write. If it fails, record that its outcome is unknown."""
        try:
            return (yield request)
        except RequestFailedError:
            self.ledger.in_doubt(key, stamp)
            raise

    def get(self, key: int) -> Steps:
        """Read a key, which must exist if the ledger knows of it."""
        floor = self.ledger.revisions[key]
        answer = yield messages.RANGE, self.messages.read.made(key)
        accept_read(answer, key, floor, self.space, self.values, self.ledger)

    def get_in_txn(self, key: int) -> Steps:
        floor = self.ledger.revisions[key]
        answer = yield messages.TXN, messages.txn([messages.to_get(self.messages.read.made(key))])
        self.accept(_only_pair(_txn_response(answer), key), key, floor)

    def compare_put_get(self, writer: Writer, key: int) -> Steps:
        """One transaction that always succeeds, and reads what it wrote."""
        stamp = next_stamp(writer)
        message = messages.put_and_get(self.space.key(key), self._put(key, stamp))
        response = _txn_response((yield from self._written(key, stamp, (messages.TXN, message))))
        revision = response.header.revision
        if not response.succeeded:
            raise CheckFailedError(f"key {key} has a version below 0")
        pair = response.responses[1].response_range.kvs[0]
        if (pair.mod_revision, self.values.stamp_of(key, pair.value)) != (revision, stamp):
            raise CheckFailedError(f"a transaction of revision {revision} did not read what it wrote")
        self.ledger.put(key, revision, stamp)

    def compare_and_put(self, writer: Writer, key: int, lease: int = 0) -> Steps:
        """Put the key if it is unchanged since this process last saw it, or still absent; otherwise read
        it."""
        stamp = next_stamp(writer)
        change = messages.to_put(self._put(key, stamp) + messages.attached(lease))
        revision = yield from self._guarded(key, stamp, change)
        if revision:
            self.ledger.put(key, revision, stamp)

    def delete(self, key: int) -> Steps:
        """Delete the key if it is unchanged since this process last saw it; otherwise read it."""
        change = messages.to_delete(self.messages.read.made(key))
        revision = yield from self._guarded(key, NOTHING, change)
        if revision:
            self.ledger.delete(key, revision)

    def _guarded(self, key: int, stamp: int, change: bytes) -> Generator[Request, bytes, int]:
        """Returns the revision of the write. After a conflict it records the key's current state and returns
        0."""
        expected = self.ledger.revisions[key]
        guard = expected if self.ledger.stamps[key] != NOTHING else 0
        message = messages.guarded(self.space.key(key), guard, change)
        answer = yield from self._written(key, stamp, (messages.TXN, message))
        if has_succeeded(answer):
            return revision_of(answer)
        self.ledger.conflicts += 1
        found = _txn_response(answer).responses[0].response_range.kvs
        if found and found[0].mod_revision == expected:
            raise CheckFailedError(
                f"a compare with revision {expected} of key {key} failed, although that is its revision"
            )
        if found:
            self.accept(found[0], key, expected)
        return 0

    def read_modify_write(self, writer: Writer, key: int) -> Steps:
        """YCSB's read-modify-write: get, then put if the key is unchanged. Repeated after a conflict."""
        while True:
            yield from self.get(key)
            conflicts = self.ledger.conflicts
            yield from self.compare_and_put(writer, key)
            if self.ledger.conflicts == conflicts:
                return

    def accept(self, pair: kv_pb2.KeyValue, key: int, floor: int) -> None:
        """A pair that was read must be one that was written, and not be older than `floor`."""
        if pair.key != self.space.key(key):
            raise CheckFailedError(f"a read of {self.space.key(key)!r} was answered with {pair.key!r}")
        self.ledger.seen(key, pair.mod_revision, self.values.stamp_of(key, pair.value), floor)

    # --- leases -----------------------------------------------------------------------------------

    def grant(self, ttl_seconds: int) -> Generator[Request, bytes, int]:
        """Grant a lease, and return its ID. The client chooses the ID, so it is known even without a
        response."""
        lease = new_lease()
        try:
            answer = yield messages.LEASE_GRANT, messages.lease_grant(lease, ttl_seconds)
        except RequestFailedError:
            self.ledger.uncertain_leases.add(lease)
            raise
        if lease != _lease_grant_response(answer).ID:
            raise CheckFailedError(f"lease {lease:x} was requested, but another ID was granted")
        self.ledger.leases.add(lease)
        return lease

    # --- several keys -----------------------------------------------------------------------------

    def put_many(self, writer: Writer, keys: Sequence[int]) -> Steps:
        """Put the keys in one transaction, cycling through the value sizes."""
        stamp, sizes = next_stamp(writer), self.values.sizes
        puts = [
            messages.put(self.space.key(key), self.values.value(key, stamp, sizes[key % len(sizes)]))
            for key in keys
        ]
        try:
            answer = yield messages.TXN, messages.txn([messages.to_put(put) for put in puts])
        except RequestFailedError:
            for key in keys:
                self.ledger.in_doubt(key, stamp)
            raise
        revision = revision_of(answer)
        for key in keys:
            self.ledger.put(key, revision, stamp)

    def neighbours(self, key: int, count: int, *, serializable: bool) -> Steps:
        """Read `count` adjacent keys that all exist, and verify a random one."""
        at = int(self.draw() * count)
        floor = 0 if serializable else self.ledger.revisions[key + at]
        ends = self.space.key(key), self.space.key(key + count)
        answer = yield messages.RANGE, messages.get(*ends, serializable=serializable)
        found = _range_response(answer).kvs
        if len(found) != count:
            raise CheckFailedError(f"a range of {count} keys from {key} on was answered with {len(found)}")
        self.accept(found[at], key + at, floor)

    def scan(self, key: int, limit: int) -> Steps:
        """Read up to `limit` keys, starting at one that is known to exist."""
        floor = self.ledger.revisions[key]
        answer = yield messages.RANGE, messages.get(self.space.key(key), self.space.end, limit)
        found = _range_response(answer).kvs
        if not 1 <= len(found) <= limit:
            raise CheckFailedError(f"a scan of {limit} keys was answered with {len(found)}")
        self.accept(found[0], key, floor)
        last = self.space.number(found[-1].key)
        if last < key + len(found) - 1:
            raise CheckFailedError(f"a scan of {len(found)} keys from {key} on ends with {last}")
        self.ledger.grow(last + 1)  # other processes insert, too
        self.accept(found[-1], last, 0)

    def list_all(self, count: int, page_keys: int) -> Steps:
        """Read the first `count` keys in pages, all at the revision of the first page."""
        floors = self.ledger.revisions[:count]
        at, end, revision = self.space.key(0), self.space.key(count), 0
        while True:
            answer = yield messages.RANGE, messages.get(at, end, page_keys, revision)
            response = _range_response(answer)
            revision = revision or response.header.revision
            found = response.kvs
            if found:
                pair = found[int(self.draw() * len(found))]
                key = self.space.number(pair.key)
                self.accept(pair, key, floors[key])
            if not response.more:
                return
            if not found:
                raise CheckFailedError("a page is empty, but has `more` set")
            at = found[-1].key + b"\0"


def _only_pair(response: rpc_pb2.TxnResponse, key: int) -> kv_pb2.KeyValue:
    found = response.responses[0].response_range.kvs
    if len(found) != 1:
        raise CheckFailedError(f"a read of key {key} was answered with {len(found)} pairs")
    return found[0]


def new_lease() -> int:
    """A random lease ID. It ignores the seed, so that a second run does not collide with leases of the
    first."""
    return 1 + secrets.randbits(62)
