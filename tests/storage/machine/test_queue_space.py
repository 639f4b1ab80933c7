"""Queues never fill the store, and their workers go on when something else has."""

from __future__ import annotations

import random
from itertools import count

import pytest

from etcray_storage import errors
from etcray_storage.machine import queue_space
from etcray_storage.proto.rpc_pb2 import (
    NOSPACE,
    AlarmRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Batch,
    CommandKind,
    PrefixQuotas,
    SpaceReport,
    encode_prefix_quotas,
)
from etcray_storage.protocol.types import MemberId
from tests.storage.machine_driver import MachineDriver

pytestmark = pytest.mark.usefixtures("either_path")

QUOTA = 200_000
A, B, C = (b"/etcray/queues/%b/" % name for name in (b"a", b"b", b"c"))
NO_ROOM, NO_SPACE = errors.NO_ROOM.number, errors.NO_SPACE.number
OVER_QUOTA = SpaceReport(MemberId(11), low=True, is_quota=True)


class Store(MachineDriver):
    def __init__(self, prefixes: dict[bytes, int] | None = None, version: int = versions.NEWEST) -> None:
        super().__init__(version=version)
        self.names = count(10**6)
        self.limit(QUOTA if version >= versions.QUEUE_SPACE else 0, prefixes or {})

    def limit(self, quota: int, prefixes: dict[bytes, int]) -> None:
        command = encode_prefix_quotas(PrefixQuotas(tuple(prefixes.items()), quota))
        self.apply_batches(Batch(INTERNAL_SESSION, 5, 0, bytes([CommandKind.PREFIX_QUOTAS]), [command]))

    def write(self, queue: bytes, deleted: bytes | None, *puts: tuple[bytes, int]) -> int:
        """A transaction as a client nests it, with a receipt and a large branch that does not run. Each put
        is a folder for a new key, and a size. Returns the error."""
        operations = [RequestOp(request_delete_range=DeleteRangeRequest(key=deleted))] if deleted else []
        keys = [
            *((folder + b"%d" % next(self.names), size) for folder, size in puts),
            (queue + b".etcray/1-1", 17),
        ]
        operations += [RequestOp(request_put=PutRequest(key=key, value=b"x" * size)) for key, size in keys]
        unused = [RequestOp(request_put=PutRequest(key=queue + b"ready/unused", value=b"x" * 2_000))]
        inner = TxnRequest(success=operations, failure=unused)
        return self.answer(TxnRequest(success=[RequestOp(request_txn=inner)]))[0]

    def produce(self, queue: bytes, size: int = 2_000) -> int:
        return self.write(queue, None, (queue + b"ready/", size))

    def fill(self, queue: bytes) -> None:
        assert next(filter(None, (self.produce(queue) for _ in range(1_000)))) == NO_ROOM

    def first(self, prefix: bytes) -> bytes | None:
        found = self.read(RangeRequest(key=prefix, range_end=prefix[:-1] + b"0", limit=1)).kvs
        return found[0].key if found else None

    def work_off(self, queue: bytes) -> None:
        """Each item is claimed, fails, is claimed again, and leaves a record."""
        assert self.write(queue, None, (queue + b"consumers/", 0), (queue + b"owners/", 0)) == 0
        while self.first(queue + b"ready/"):
            source = b"ready/"
            for target, size in (
                (b"active/", 2_100),
                (b"scheduled/", 9_000),
                (b"active/", 9_100),
                (b"tasks/", 60),
            ):
                assert self.write(queue, self.first(queue + source), (queue + target, size)) == 0
                source = target


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_traffic_leaves_room_for_others_and_can_be_worked_off(seed: int) -> None:
    rng, store, refused = random.Random(seed), Store(), set()
    store.put(b"/other", b"x" * rng.randrange(QUOTA // 2))
    for _ in range(400):
        queue, to = rng.choices([A, B, C], [8, 2, 1], k=2)
        size, item = rng.choice([0, 100, 3_000]), store.first(queue + b"ready/")
        if item is None or rng.random() < 0.6:
            refused.add(
                store.write(queue, None, (queue + rng.choice([b"ready/", b"ready/", b"seen/"]), size))
            )
        else:
            fed = [(to + b"ready/", 100)] * rng.randrange(3)
            refused.add(store.write(queue, item, (queue + b"tasks/", size), *fed))
        assert store.machine.current_bytes < QUOTA * 0.85
    assert refused == {0, NO_ROOM}
    store.tables.store(store.machine.take_flush())
    restored = store.tables.restore()
    assert vars_of(restored) == vars_of(store.machine)
    store.change(OVER_QUOTA)
    store.limit(QUOTA // rng.choice([1, 10]), {A: 1})
    for queue in (A, B, C):
        store.work_off(queue)


def vars_of(machine):
    use = machine._store.queues
    return use.weights, use.weight, use.stored, machine.current_bytes, machine.quota_limits


def test_a_full_queue_is_named_and_locks_out_nobody_else() -> None:
    store = Store()
    store.fill(A)
    assert QUOTA * 0.5 < store.machine._store.queues.weights[A] < QUOTA * 0.56
    for options in ({}, {"prev_kv": True}):
        number, body = store.answer(PutRequest(key=A + b"ready/1", value=b"1", **options))
        assert "no room in queue 'a': let workers" in errors.error_of_answer(number, body).message
    assert store.produce(B) == 0
    store.put(b"/other", b"x" * 10_000)
    store.work_off(A)
    assert store.produce(A) == 0


@pytest.mark.parametrize("queue", [A, b"/etcray/queues/packs/"])
def test_each_item_of_a_pack_counts_once(queue: bytes) -> None:
    store = Store()
    for number in range(3):
        store.put(queue + b"packs/%d+100" % number)
        store.put(queue + b"ready/%d+100" % number, b"[]")
    assert store.produce(queue, 1) == NO_ROOM


@pytest.mark.parametrize("is_alarmed", [False, True])
def test_a_full_stage_feeds_the_next(is_alarmed: bool) -> None:
    store = Store({b"/etcray/queues/": 20_000})
    store.fill(A)
    if is_alarmed:
        store.change(OVER_QUOTA)
    while item := store.first(A + b"ready/"):
        assert store.write(A, item, (b"/results/", 10), *[(B + b"ready/", 2_000)] * 3) == 0
        while fed := store.first(B + b"ready/"):
            assert store.write(B, fed) == 0


@pytest.mark.parametrize("folder", [A + b"ready/", A + b"tasks/", b"/results/"])
def test_work_that_feeds_itself_ends_on_a_full_store(folder: bytes) -> None:
    store = Store()
    store.produce(A)
    store.limit(QUOTA // 10, {})
    store.change(OVER_QUOTA)
    rounds = (
        store.write(A, store.first(A + b"ready/"), (A + b"ready/", 9), (folder, 300)) for _ in range(200)
    )
    assert next(filter(None, rounds)) in (NO_ROOM, NO_SPACE)


def test_keys_and_leases_of_consumers_are_limited_on_a_full_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_space, "CONSUMER_KEYS_MAX", 2)
    monkeypatch.setattr(queue_space, "LEASES_MAX", 2)
    store = Store()
    store.produce(A)
    store.change(OVER_QUOTA)
    assert store.write(A, None, (A + b"owners/", 5_000)) == NO_ROOM
    assert [store.write(A, None, (A + b"owners/", 0)) for _ in range(3)] == [0, 0, NO_ROOM]
    assert [store.answer(LeaseGrantRequest(ID=one, TTL=9))[0] for one in (1, 2, 3)] == [0, 0, NO_SPACE]


def test_other_keys_keep_the_rules_of_etcd() -> None:
    store = Store({b"/small/": 10})
    store.change(OVER_QUOTA)
    assert store.error(LeaseGrantRequest(ID=1, TTL=9)) == NO_SPACE
    store.change(SpaceReport(MemberId(11), low=False))
    store.produce(A)
    store.change(OVER_QUOTA)
    mention = PutRequest(key=b"/other", value=A)
    assert (
        store.error(mention) == store.error(TxnRequest(failure=[RequestOp(request_put=mention)])) == NO_SPACE
    )
    assert store.write(A, None, (b"/other/", 1)) == NO_SPACE
    assert store.write(A, store.first(A + b"ready/"), (b"/small/", 100)) == NO_SPACE


@pytest.mark.parametrize("cause", ["disk", "another disk", "user", "version"])
def test_workers_stop_for_any_other_alarm(cause: str) -> None:
    store = Store(version=versions.QUEUE_SPACE - (cause == "version"))
    store.produce(A)
    store.change(OVER_QUOTA)
    if cause == "user":
        store.answer(AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=11, alarm=NOSPACE))
        store.change(OVER_QUOTA)
    elif cause != "version":
        store.change(SpaceReport(MemberId(11 if cause == "disk" else 12), low=True))
    assert store.write(A, store.first(A + b"ready/"), (A + b"active/", 1)) == NO_SPACE
    assert store.error(LeaseGrantRequest(ID=1, TTL=9)) == NO_SPACE


def test_a_queue_is_reported_as_full_exactly_while_it_refuses_producers() -> None:
    store = Store()
    assert not store.write(B, None, (B + b"ready/", 10))
    while not store.machine.full_queues:
        assert not store.write(A, None, (A + b"ready/", 5_000))
    assert store.machine.full_queues == (A,)
    assert store.write(A, None, (A + b"ready/", 10)) == NO_ROOM
