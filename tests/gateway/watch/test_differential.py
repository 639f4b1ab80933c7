"""The same watch scripts give each watcher the same responses from a gateway as from a recorded etcd.

Header revisions are compared where etcd's do not depend on timing. Events are flattened, because their
division into responses does."""

from __future__ import annotations

import queue
import random
import re
from typing import Any

import grpc
import pytest

from etcray_storage.proto import rpc_pb2 as rpc
from tests.gateway.grpc_calls import KV, unary
from tests.gateway.json_calls import request
from tests.gateway.serving import ServingGateway
from tests.gateway.watch_calls import WatchConversation
from tests.recorded import answers_of_etcd, as_json
from tests.waiting import wait_for

KEYS = [b"a", b"a1", b"a2", b"b", b"c"]
RANGES = [(b"a", b""), (b"a", b"b"), (b"b", b"\0"), (b"\0", b"\0"), (b"a1", b"c"), (b"", b""), (b"b", b"a")]
FILTERS = [[], [], [rpc.WatchCreateRequest.NOPUT], [rpc.WatchCreateRequest.NODELETE]]
SENTINEL = b"zzz"
BEHIND = re.compile(r"^etcd_debugging_mvcc_slow_watcher_total [1-9]", re.MULTILINE)


class Side:
    """One system under the script; keys are deleted first, and revisions counted from there."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.channel = grpc.insecure_channel(address)
        self.base = 0
        response = self.kv("DeleteRange", rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        self.base = rpc.DeleteRangeResponse.FromString(response).header.revision
        self.watch = WatchConversation(address)
        self.told: dict[int, list[Any]] = {}
        self.sentinels = 0

    def kv(self, method: str, request: Any) -> bytes:
        response: bytes = unary(self.channel, KV + method)(request.SerializeToString(), timeout=10)
        return response

    def relative(self, revision: int) -> int:
        return revision - self.base if revision > 0 else revision

    def take(self, seconds: float) -> bool:
        try:
            response = self.watch.next(seconds)
        except queue.Empty:
            return False
        told = self.told.setdefault(response.watch_id, [])
        if response.created or response.canceled:
            revision = self.relative(response.header.revision) if response.created else 0
            told.append(
                (
                    response.created,
                    response.canceled,
                    revision,
                    self.relative(response.compact_revision),
                    response.cancel_reason,
                )
            )
        for event in response.events:
            self.sentinels += event.kv.key == SENTINEL and response.watch_id == 1000
            told.append(
                (
                    event.type,
                    event.kv.key,
                    event.kv.value,
                    *map(self.relative, (event.kv.mod_revision, event.kv.create_revision)),
                    event.kv.version,
                    (event.prev_kv.value, event.prev_kv.version) if event.HasField("prev_kv") else None,
                )
            )
        return True

    def create(self, request: rpc.WatchCreateRequest) -> None:
        """Wait for the answer, so that both sides create at the same revision."""
        absolute = rpc.WatchCreateRequest()
        absolute.CopyFrom(request)
        if request.start_revision > 0:
            absolute.start_revision = max(1, request.start_revision + self.base)
        before = self._created()
        self.watch.send(rpc.WatchRequest(create_request=absolute))
        while self._created() == before:
            assert self.take(10.0), "no answer to a creation"

    def cancel(self, watch_id: int) -> None:
        """Wait for the answer, if there will be one, so that both sides cancel before what follows."""
        told = self.told.get(watch_id, [])
        created = any(entry[0] is True for entry in told)
        self.watch.cancel(watch_id)
        while created and not any(entry[1] is True for entry in self.told[watch_id]):
            assert self.take(10.0), "no answer to a cancellation"

    def _created(self) -> int:
        return sum(entry[0] is True for told in self.told.values() for entry in told)

    def settle(self) -> None:
        """Until nobody is behind, whom etcd looks after every 100 ms, and nothing has come for a while."""
        wait_for(lambda: not BEHIND.search(request(self.address, "GET", "/metrics").body))
        while self.take(0.4):
            pass

    def finish(self) -> dict[int, list[Any]]:
        """Everything up to now has arrived once the sentinel has, and catching up has had its time."""
        before = self.sentinels
        self.kv("Put", rpc.PutRequest(key=SENTINEL))
        while self.sentinels == before:
            assert self.take(10.0), "the sentinel did not arrive"
        self.settle()
        self.watch.__exit__(None, None, None)
        self.channel.close()
        return self.told


def script(rng: random.Random) -> list[tuple[str, Any]]:
    steps: list[tuple[str, Any]] = [("watch", rpc.WatchCreateRequest(key=SENTINEL, watch_id=1000))]
    revision = 0
    for _ in range(40):
        chance = rng.random()
        if chance < 0.4:
            key = rng.choice(KEYS)
            steps.append(("Put", rpc.PutRequest(key=key, value=b"%d" % rng.randrange(100))))
            revision += 1
        elif chance < 0.5:
            key, end = rng.choice([(b"a", b""), (b"a", b"b"), (b"b", b"")])
            steps.append(("DeleteRange", rpc.DeleteRangeRequest(key=key, range_end=end)))
        elif chance < 0.65:
            puts = [
                rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"txn"))
                for key in rng.sample(KEYS, 3)
            ]
            steps.append(("Txn", rpc.TxnRequest(success=puts)))
            revision += 1
        elif chance < 0.9:
            key, end = rng.choice(RANGES)
            start = rng.choice([0, 0, 1, max(1, revision - 5), revision + 3])
            steps.append(
                (
                    "watch",
                    rpc.WatchCreateRequest(
                        key=key, range_end=end, start_revision=start,
                        watch_id=rng.choice([0, 0, 0, 2, 5]), prev_kv=rng.random() < 0.5,
                        filters=rng.choice(FILTERS),
                    ),
                )
            )  # fmt: skip
        else:
            steps.append(("cancel", rng.randrange(8)))
    return steps


def run(address: str, steps: list[tuple[str, Any]], compact_at: int | None) -> dict[int, list[Any]]:
    side = Side(address)
    for number, (kind, argument) in enumerate(steps):
        if kind == "watch":
            side.create(argument)
        elif kind == "cancel":
            # What was written before has to be delivered before: then the sentinel says so.
            before = side.sentinels
            side.kv("Put", rpc.PutRequest(key=SENTINEL))
            while side.sentinels == before:
                assert side.take(10.0)
            side.settle()
            side.cancel(argument)
        else:
            side.kv(kind, argument)
        if number == compact_at:
            revision = rpc.PutResponse.FromString(side.kv("Put", rpc.PutRequest(key=b"c"))).header.revision
            side.settle()
            side.kv("Compact", rpc.CompactionRequest(revision=revision - 2, physical=True))
    return side.finish()


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.slow
def test_watchers_get_the_same_responses_as_from_etcd(seed: int) -> None:
    steps = script(random.Random(seed))
    compact_at = 25 if seed % 2 else None
    theirs = answers_of_etcd(f"watches_{seed}", lambda endpoint: run(endpoint, steps, compact_at))
    with ServingGateway() as serving:
        ours = as_json(run(serving.address, steps, compact_at))
    assert ours.keys() == theirs.keys()
    for watch_id, told in theirs.items():
        assert ours[watch_id] == told, f"watcher {watch_id}"
