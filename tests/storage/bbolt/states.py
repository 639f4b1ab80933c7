"""Everything that clients can see of a store, to compare one with another; and requests that leave something
to compare."""

from __future__ import annotations

import random
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple, Protocol, Self

import grpc
from google.protobuf.message import Message

from etcray_storage.errors import COMPACTED
from etcray_storage.machine.members import ListedMember
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import ReadKind
from etcray_storage.recovery.loading import load_machine

Pair = tuple[bytes, int, int, int, bytes, int]
SECONDS_MAX: Final = 60
LARGEST: Final = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]


class State(NamedTuple):
    """What there is to see."""

    revision: int
    pairs: dict[int, list[Pair]]
    """All of them at each revision that can be read."""
    leases: dict[int, tuple[int, list[bytes]]]
    """Granted TTL and keys."""
    alarms: list[tuple[int, int]]


class Asked(Protocol):
    """A store that answers etcd's requests. None: the revision is compacted."""

    def read(self, method: str, kind: ReadKind, request: Message) -> bytes | None: ...


def state_of(store: Asked, revisions: int = 400) -> State:
    """Looks at as many of the newest revisions."""
    newest = _range(store, 0)
    assert newest is not None
    revision = newest[0]
    pairs = {}
    for at in range(max(1, revision - revisions), revision + 1):
        found = _range(store, at)
        if found is not None:
            pairs[at] = found[1]
    answer = store.read("Lease/LeaseLeases", ReadKind.LEASE_LEASES, rpc.LeaseLeasesRequest())
    leases = {}
    for lease in sorted(one.ID for one in rpc.LeaseLeasesResponse.FromString(answer or b"").leases):
        request = rpc.LeaseTimeToLiveRequest(ID=lease, keys=True)
        told = store.read("Lease/LeaseTimeToLive", ReadKind.LEASE_TIME_TO_LIVE, request)
        life = rpc.LeaseTimeToLiveResponse.FromString(told or b"")
        assert 0 < life.TTL <= life.grantedTTL
        leases[lease] = (life.grantedTTL, sorted(life.keys))
    answer = store.read("Maintenance/Alarm", ReadKind.ALARMS, rpc.AlarmRequest())
    alarms = [(alarm.memberID, alarm.alarm) for alarm in rpc.AlarmResponse.FromString(answer or b"").alarms]
    return State(revision, pairs, leases, sorted(alarms))


def _range(store: Asked, revision: int) -> tuple[int, list[Pair]] | None:
    request = rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
    answer = store.read("KV/Range", ReadKind.RANGE, request)
    if answer is None:
        return None
    response = rpc.RangeResponse.FromString(answer)
    return response.header.revision, [
        (pair.key, pair.create_revision, pair.mod_revision, pair.version, pair.value, pair.lease)
        for pair in response.kvs
    ]


class Endpoint:
    """An etcd or an etcray, by gRPC."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.insecure_channel(endpoint, options=LARGEST)
        self.token = ""
        """Of whoever asks; empty: nobody says who."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self._channel.close()

    def read(self, method: str, _kind: ReadKind, request: Message) -> bytes | None:
        try:
            return self.call(method, request)
        except grpc.RpcError as error:
            if error.details() == COMPACTED.message:
                return None
            raise

    def call(self, method: str, request: Message) -> bytes:
        call: Any = self._channel.unary_unary(f"/etcdserverpb.{method}", None, None)
        metadata = [("token", self.token)] if self.token else None
        answer: bytes = call(
            request.SerializeToString(), timeout=SECONDS_MAX, wait_for_ready=True, metadata=metadata
        )
        return answer

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        self.call("KV/Put", rpc.PutRequest(key=key, value=value, lease=lease))

    def save(self, path: Path) -> None:
        """As `etcdctl snapshot save`."""
        call: Any = self._channel.unary_stream("/etcdserverpb.Maintenance/Snapshot", None, None)
        with path.open("wb") as file:
            for message in call(b"", timeout=SECONDS_MAX):
                file.write(rpc.SnapshotResponse.FromString(message).blob)


class Stored:
    """The tables of a member, without the member."""

    def __init__(self, directory: Path, founders: list[ListedMember]) -> None:
        self.tables = Tables.open(directory)
        self.machine = load_machine(self.tables, founders)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self.tables.close()

    def read(self, _method: str, kind: ReadKind, request: Message) -> bytes | None:
        answer = self.machine.read(kind, request.SerializeToString())
        if answer.error == COMPACTED.number:
            return None
        assert answer.error == 0, f"error {answer.error}"
        header = rpc.RangeResponse(header=rpc.ResponseHeader(revision=answer.revision))
        return header.SerializeToString() + answer.body


def live(store: Endpoint, generator: random.Random, requests: int, compacts: bool = True) -> None:
    """Puts, deletions, transactions, leases and a compaction, with keys and values of any bytes."""
    keys = [b"\x00\xff" + generator.randbytes(generator.randint(0, 12)) for _ in range(30)] + [b"\xff" * 300]
    leases = []
    for number in range(1, 6):
        lease = generator.getrandbits(62) + 1
        store.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=1_000 * number))
        leases.append(lease)
    for number in range(requests):
        key, other = generator.sample(keys, 2)
        what = generator.random()
        if what < 0.6:
            value = generator.randbytes(generator.choice([0, 5, 100, 6_000]))
            store.put(key, value, generator.choice([0, 0, *leases]))
        elif what < 0.75:
            request = rpc.DeleteRangeRequest(key=min(key, other), range_end=max(key, other))
            store.call("KV/DeleteRange", request)
        else:
            puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=one, value=b"txn")) for one in (key, other)]
            store.call("KV/Txn", rpc.TxnRequest(success=puts))
        if compacts and number == requests * 2 // 3:
            answer = rpc.RangeResponse.FromString(store.call("KV/Range", rpc.RangeRequest(key=b"a")))
            revision = answer.header.revision - 5
            store.call("KV/Compact", rpc.CompactionRequest(revision=revision, physical=True))
            store.call("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=leases.pop()))
