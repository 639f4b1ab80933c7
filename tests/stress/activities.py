"""What clients and operators do during a round. Each function is one step, and is called again and again."""

from __future__ import annotations

import hashlib
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import count

import grpc

from etcray.client import Client, Delete, Put
from etcray_bench import failures
from etcray_storage import errors
from etcray_storage.machine.budget import KEY_BYTES, READ_BYTES_MAX
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import KIB, MIB
from tests.stress.data import Ledger, check_list, check_pair, summary, value_for
from tests.stress.plan import ENVELOPE_BYTES, Plan, size_up_to
from tests.stress.served import Served
from tests.stress.tolerance import NotYetError, patiently

CALL_SECONDS = 120
WRITTEN = b"/written/"
"""The ledger knows all keys below it."""
SMALL, MEDIUM, LARGE = (WRITTEN + name for name in (b"small/", b"medium/", b"large/"))
SMALL_KEY_BYTES = 100
MEDIUM_BYTES = 10 * KIB
LISTS_AT_ONCE = 8
WRITES_AT_ONCE = 4
WATCHED_REVISIONS = 300
KEPT_REVISIONS = 1_000
UNLIMITED_RESPONSE_BYTES = 100 * MIB
"""Below the cluster version that refuses large transactions, none is larger."""


@dataclass
class World:
    """What the activities of a round share."""

    plan: Plan
    served: Served
    has_budget: bool
    ledger: Ledger = field(default_factory=Ledger)
    hashes: dict[int, int] = field(default_factory=dict)
    """By revision."""
    disturbing: threading.Lock = field(default_factory=threading.Lock)
    """One fault or change of members at a time, so that a quorum remains."""
    is_over: threading.Event = field(default_factory=threading.Event)
    numbers: count = field(default_factory=count)

    @classmethod
    def of(cls, plan: Plan, served: Served) -> World:
        return cls(plan, served, served.status()["cluster_version"] >= versions.COMMAND_BUDGET)


class User:
    """One thread's connections."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.plan = world, world.plan
        self.rng = random.Random(f"{world.plan.seed} {name}")
        endpoints = self.rng.sample(world.served.endpoints, len(world.served.endpoints))
        self.kv = Client(endpoints, timeout=CALL_SECONDS)
        options = [("grpc.max_receive_message_length", -1), ("grpc.max_reconnect_backoff_ms", 1_000)]
        self.channel = grpc.insecure_channel(endpoints[0], options)

    def call(self, method: str, request, response):
        call = self.channel.unary_unary(f"/etcdserverpb.{method}", response_deserializer=response.FromString)
        return call(request.SerializeToString(), timeout=CALL_SECONDS)

    def revision(self) -> int:
        return self.kv.range(b"/none").revision

    def write(self, sizes: dict[bytes, int | None]) -> None:
        """Values of these sizes in one transaction; None deletes."""
        pairs = {key: size and value_for(key, size, self.rng) for key, size in sizes.items()}
        operations = [Put(key, value) if value else Delete(key) for key, value in pairs.items()]
        with self.world.ledger.writing(pairs):
            self.kv.txn().then(*operations).commit()

    def close(self) -> None:
        self.kv.close()
        self.channel.close()


def small_key(number: int) -> bytes:
    return (SMALL + b"%07d" % number).ljust(SMALL_KEY_BYTES, b"k")


def medium_keys(plan: Plan) -> list[bytes]:
    return [MEDIUM + b"%07d" % number for number in range(plan.data_bytes * 2 // 3 // MEDIUM_BYTES)]


def large_keys(plan: Plan) -> list[bytes]:
    return [LARGE + b"%07d" % number for number in range(plan.data_bytes // 3 // plan.request_bytes + 1)]


def largest_value(plan: Plan, key: bytes) -> int:
    return plan.request_bytes - ENVELOPE_BYTES - len(key)


def initial_writes(plan: Plan) -> list[dict[bytes, int | None]]:
    small, medium = [small_key(number) for number in range(plan.small_keys)], medium_keys(plan)
    at_once = min(100, plan.request_bytes // MEDIUM_BYTES // 2)
    return [
        *(dict.fromkeys(small[first : first + 125], 300) for first in range(0, len(small), 125)),
        *(dict.fromkeys(medium[at : at + at_once], MEDIUM_BYTES) for at in range(0, len(medium), at_once)),
        *({key: largest_value(plan, key)} for key in large_keys(plan)),
    ]


# --- writers --------------------------------------------------------------------------------------


def small_writes(user: User) -> None:
    rng = user.rng
    numbers = rng.sample(range(user.plan.small_keys), size_up_to(rng, 1, 128))
    user.write(
        {small_key(number): None if rng.random() < 0.03 else rng.randint(12, 600) for number in numbers}
    )


def medium_writes(user: User) -> None:
    keys = user.rng.sample(medium_keys(user.plan), user.rng.randint(1, 8))
    user.write({key: user.rng.randint(KIB, 2 * MEDIUM_BYTES) for key in keys})


def large_writes(user: User) -> None:
    key = user.rng.choice(large_keys(user.plan))
    value = value_for(key, size_up_to(user.rng, 64 * KIB, largest_value(user.plan, key)), user.rng)
    with user.world.ledger.writing({key: value}):
        previous = user.kv.put(key, value, prev_kv=True).prev_kv
    check_pair(previous)


def copies(user: User) -> None:
    """A small request that writes much."""
    keys = [b"/copied/%d" % number for number in range(8)]
    for key in keys:
        if user.kv.range(key, count_only=True).count == 0:
            user.kv.put(key, value_for(key, min(MIB, largest_value(user.plan, key)), user.rng))
    user.kv.txn().then(*[Put(key, b"", ignore_value=True) for key in keys]).commit()
    check_pair(user.kv.get(user.rng.choice(keys)))


def long_keys(user: User) -> None:
    """A burst of them, listed, and deleted in one revision."""
    rng, prefix = user.rng, b"/long/%d/" % next(user.world.numbers)
    length = size_up_to(rng, 20 * KIB, user.plan.request_bytes - ENVELOPE_BYTES - 16)
    at_once = max(1, min(100, user.plan.request_bytes // (length + ENVELOPE_BYTES)))
    written = 0
    with ThreadPoolExecutor(WRITES_AT_ONCE) as pool:
        while written * length < user.plan.long_keys_bytes and not user.world.is_over.is_set():
            keys = [prefix + rng.randbytes(length - len(prefix)) for _ in range(at_once * WRITES_AT_ONCE)]
            puts = [Put(key, value_for(key, 12, rng)) for key in keys]
            commits = [user.kv.txn().then(*puts[at::WRITES_AT_ONCE]).commit for at in range(WRITES_AT_ONCE)]
            list(pool.map(patiently, commits))
            written += len(keys)
    listed = patiently(lambda: user.kv.range(prefix, prefix=True))
    assert listed.count == written, f"{listed.count} of {written} long keys are listed"
    check_list(listed.kvs)
    del listed
    user.world.is_over.wait(rng.uniform(0, 15))
    patiently(lambda: user.kv.delete(prefix, prefix=True, prev_kv=rng.random() < 0.5))


def large_transactions(user: User) -> None:
    """With a write, or read-only. Their responses have up to the limit of keys, and some would have more."""
    rng, plan = user.rng, user.plan
    listed_keys = min(plan.small_keys, 20_000)
    each = listed_keys * (SMALL_KEY_BYTES + KEY_BYTES)
    most = 2 * READ_BYTES_MAX if user.world.has_budget else UNLIMITED_RESPONSE_BYTES
    ranges = max(1, min(size_up_to(rng, 4 * MIB, most) // each, plan.txn_ops - 1))
    with_values = ranges * each < 32 * MIB
    listing = rpc.RangeRequest(key=SMALL, range_end=small_key(listed_keys), keys_only=not with_values)
    operations = [rpc.RequestOp(request_range=listing)] * ranges
    key = b"/listed/%d" % next(user.world.numbers)
    if is_write := rng.random() < 0.8:
        operations.insert(
            0, rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value_for(key, 12, rng)))
        )
    try:
        response = user.call("KV/Txn", rpc.TxnRequest(success=operations), rpc.TxnResponse)
    except grpc.RpcError as error:
        if error.details() != errors.TOO_MUCH_READ.message or ranges * each <= READ_BYTES_MAX:
            raise
        assert user.kv.get(key) is None, "a refused transaction has written"
        return
    lists = [one.response_range for one in response.responses[is_write:]]
    assert [len(one.kvs) for one in lists] == [lists[0].count] * ranges, "the lists of one transaction differ"
    if with_values:
        check_list(lists[-1].kvs)


def leases(user: User) -> None:
    """Keys end with their lease, whether it is revoked or expires."""
    prefix = b"/leased/%d/" % next(user.world.numbers)
    is_revoked = user.rng.random() < 0.7
    lease = user.kv.lease(600 if is_revoked else 10)
    keys = [prefix + b"%d" % number for number in range(size_up_to(user.rng, 1, 128))]
    user.kv.txn().then(*[Put(key, value_for(key, KIB, user.rng), lease=lease) for key in keys]).commit()
    if is_revoked:
        lease.keep_alive_once()
        assert sorted(lease.time_to_live(keys=True).keys) == sorted(keys), "a lease has lost keys"
        lease.revoke()
    deadline = time.monotonic() + (0 if is_revoked else CALL_SECONDS)
    while user.kv.range(prefix, prefix=True, count_only=True).count:
        assert time.monotonic() < deadline, "keys have outlived their lease"
        time.sleep(0.5)


# --- readers --------------------------------------------------------------------------------------


def _some_range(user: User) -> tuple[bytes, bytes]:
    """Of a few megabytes."""
    rng = user.rng
    if rng.random() < 0.6:
        first = rng.randrange(max(1, user.plan.small_keys - 5_000))
        return small_key(first), small_key(first + 5_000)
    keys = medium_keys(user.plan)
    first = rng.randrange(len(keys) - 500)
    return keys[first], keys[first + 500]


def lists(user: User) -> None:
    """Several at the same moment, as after a restart of Kubernetes."""
    rng = user.rng

    def draw() -> rpc.RangeRequest:
        key, end = (WRITTEN, b"/written0") if rng.random() < 0.01 else _some_range(user)
        limit = rng.choice([0, 0, 0, 500])
        return rpc.RangeRequest(key=key, range_end=end, limit=limit, serializable=rng.random() < 0.3)

    def read(request: rpc.RangeRequest) -> None:
        found = user.call("KV/Range", request, rpc.RangeResponse)
        expected = min(found.count, request.limit or found.count)
        assert len(found.kvs) == expected, f"{len(found.kvs)} of {found.count} pairs"
        check_list(found.kvs)

    with ThreadPoolExecutor(LISTS_AT_ONCE) as pool:
        list(pool.map(read, [draw() for _ in range(2 * LISTS_AT_ONCE)]))


def old_revisions(user: User) -> None:
    """A revision reads the same later, also in another order."""
    key, end = _some_range(user)
    first = user.kv.range(key, end)
    user.world.is_over.wait(user.rng.uniform(0, 5))
    sort = user.rng.choice(["key", "mod", "value"])
    again = user.kv.range(key, end, revision=first.revision, sort=sort)
    assert summary(again) == summary(first), f"revision {first.revision} has changed"


def watches(user: User) -> None:
    """A list, and the events since then, give the later list."""
    key, end = _some_range(user)
    marker = b"/marker/%d" % next(user.world.numbers)
    last = user.kv.put(marker, value_for(marker, 12, user.rng)).revision
    expected = summary(user.kv.range(key, end, revision=last))
    start = max(2, last - size_up_to(user.rng, 1, WATCHED_REVISIONS))
    state = summary(user.kv.range(key, end, revision=start - 1))
    everything = user.rng.random() < 0.2
    watched = (b"/", b"0") if everything else (key, end)
    with user.kv.watch(*watched, start_revision=start, prev_kv=True) as watch:
        reached, deadline = start - 1, time.monotonic() + 2 * CALL_SECONDS
        while reached < last:
            assert time.monotonic() < deadline, f"a watch from {start} is stuck at {reached}, before {last}"
            if (batch := watch.next_batch(1)) is None:
                user.kv.request_progress()
                continue
            reached = batch.revision
            for event in batch.events:
                if event.revision <= last and key <= event.key < end:
                    _apply_event(state, event)
    assert state == expected, f"the events from {start} to {last} do not give the list at {last}"


def _apply_event(state: dict, event) -> None:
    before = state.pop(event.key, None)
    if event.prev_kv is not None:  # a compaction may have taken it
        assert summary([event.prev_kv]) == {event.key: before}, f"wrong prev_kv in revision {event.revision}"
    if not event.is_delete:
        state.update(summary([event.kv]))


def sql(user: User) -> None:
    key, end = _some_range(user)
    listed = user.kv.range(key, end)
    query = f"""SELECT key, mod_revision, octet_length(value) FROM kv_at({listed.revision})
                WHERE key >= ? AND key < ?"""
    found = sorted(user.kv.sql(query, [key, end], timeout=CALL_SECONDS).fetchall())
    expected = [(pair.key, pair.mod_revision, len(pair.value)) for pair in listed]
    assert found == expected, f"SQL and a list differ at revision {listed.revision}"


# --- operators ------------------------------------------------------------------------------------


def compaction(user: User) -> None:
    revision = user.revision() - user.rng.choice([0, 100, KEPT_REVISIONS])
    user.kv.compact(max(revision, 2), physical=user.rng.random() < 0.5)


def defragmentation(user: User) -> None:
    user.call("Maintenance/Defragment", rpc.DefragmentRequest(), rpc.DefragmentResponse)


def hashes(user: User) -> None:
    """Asked twice, perhaps of two members."""
    revision = user.revision()
    for _ in range(2):
        found = hash_at(user, revision)
        assert user.world.hashes.setdefault(revision, found) == found, f"two hashes of {revision}"


def hash_at(user: User, revision: int) -> int:
    """As in etcd, one member responds by itself: a revision that it has not applied yet is in its future."""
    try:
        return user.call("Maintenance/HashKV", rpc.HashKVRequest(revision=revision), rpc.HashKVResponse).hash
    except grpc.RpcError as error:
        if error.details() == errors.FUTURE_REV.message:
            raise NotYetError("the member has not applied that revision yet") from error
        raise


def snapshots(user: User) -> None:
    """As `etcdctl snapshot save`: the file ends with its SHA-256."""
    stream = user.channel.unary_stream(
        "/etcdserverpb.Maintenance/Snapshot", None, rpc.SnapshotResponse.FromString
    )
    digest, last = hashlib.sha256(), b""
    for response in stream(b"", timeout=4 * CALL_SECONDS):
        digest.update(last)
        last = response.blob
    assert last == digest.digest(), "the snapshot does not match its digest"


def backups(user: User) -> None:
    user.world.served.run("backup", user.world.served.directory / "backups", "--keep=1")


def replacements(user: User) -> None:
    """The new member gets a snapshot, once the log is trimmed."""
    with user.world.disturbing:
        member = user.rng.choice(user.world.served.status()["members"])
        user.world.served.run("member", "replace", member["name"])


def restarts(user: User) -> None:
    with user.world.disturbing:
        status = user.world.served.status()
        victim = user.rng.choice([*status["members"] * 2, *status["gateways"], status["history"]])
        if victim["phase"] == "serving":
            failures.kill(victim["process_id"])
            patiently(lambda: _check_restarted(user.world.served, victim))


def _check_restarted(served: Served, victim: dict) -> None:
    status = served.status()
    actors = [*status["members"], *status["gateways"], status["history"]]
    if any(actor["phase"] != "serving" or actor["process_id"] == victim["process_id"] for actor in actors):
        raise NotYetError(f"{victim['name']} is not back")


@dataclass(frozen=True)
class Activity:
    step: Callable[[User], None]
    pause_seconds: float
    """Between two steps, on average."""

    @property
    def name(self) -> str:
        return self.step.__name__


ACTIVITIES = (
    Activity(small_writes, 0.1),
    Activity(medium_writes, 0.3),
    Activity(large_writes, 2),
    Activity(copies, 15),
    Activity(long_keys, 40),
    Activity(large_transactions, 12),
    Activity(leases, 2),
    Activity(lists, 3),
    Activity(old_revisions, 3),
    Activity(watches, 5),
    Activity(sql, 10),
    Activity(compaction, 20),
    Activity(defragmentation, 40),
    Activity(hashes, 20),
    Activity(snapshots, 60),
    Activity(backups, 40),
    Activity(replacements, 120),
    Activity(restarts, 30),
)
