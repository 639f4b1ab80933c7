"""The results of calls: frozen values, built from the response messages."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Final

from etcray.support.older_pickles import loads_older_pickles
from etcray_storage.proto import kv_pb2, rpc_pb2


@dataclass(frozen=True, slots=True)
class KeyValue:
    """One key as of one revision."""

    key: bytes
    value: bytes
    create_revision: int
    """The revision that created the key, most recently."""
    mod_revision: int
    """The revision of this value."""
    version: int
    """Number of writes since the key was created, including this one."""
    lease: int
    """0 for none."""

    @property
    def text(self) -> str:
        """The value as UTF-8. Raises UnicodeDecodeError if it is not."""
        return self.value.decode()

    @property
    def key_text(self) -> str:
        """The key as UTF-8. Raises UnicodeDecodeError if it is not."""
        return self.key.decode()


@dataclass(frozen=True, slots=True)
class PutResult:
    revision: int
    """The revision that this put made."""
    prev_kv: KeyValue | None
    """The previous key-value pair, if requested and if there was one."""


@dataclass(frozen=True, slots=True)
class RangeResult:
    """The result of a range read. Iterate over it for the key-value pairs; `len` counts those returned."""

    kvs: tuple[KeyValue, ...]
    count: int
    """Number of keys in the range, regardless of limit and filters."""
    more: bool
    """True if the limit left pairs out."""
    revision: int
    """The store's current revision, not the requested one."""

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.kvs)

    def __len__(self) -> int:
        return len(self.kvs)


@dataclass(frozen=True, slots=True)
class DeleteResult:
    deleted: int
    """The number of deleted keys. If it is 0, the revision did not change."""
    prev_kvs: tuple[KeyValue, ...]
    """The deleted pairs in key order, if they were asked for."""
    revision: int


@dataclass(frozen=True, slots=True)
class TxnResult:
    succeeded: bool
    """True if all conditions held and `then` ran; False if `otherwise` ran."""
    responses: tuple[Any, ...]
    """One result per operation of the branch that was done, in order: a PutResult, RangeResult, DeleteResult
    or TxnResult. The operation decides which, so a type checker accepts each of them."""
    revision: int


OperationResult = PutResult | RangeResult | DeleteResult | TxnResult


@dataclass(frozen=True, slots=True)
class CompactResult:
    revision: int
    """The store's current revision."""


@dataclass(frozen=True, slots=True)
class LeaseResult:
    id: int
    ttl: int
    """The granted TTL in seconds, which is at least the server's minimum."""
    cluster_id: int = 0
    revision: int = 0
    """The cluster that has granted or renewed the lease, and its revision then; both 0 if unknown."""


@dataclass(frozen=True, slots=True)
class TimeToLiveResult:
    id: int
    ttl: int
    """Whole seconds that are left; -1 if there is no such lease."""
    granted_ttl: int
    keys: tuple[bytes, ...]
    """The attached keys, if requested."""


@dataclass(frozen=True, slots=True)
class Member:
    id: int
    name: str
    """Empty until the member has started for the first time."""
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


@loads_older_pickles()
@dataclass(frozen=True, slots=True)
class StatusResult:
    """The state of the member that answered."""

    member_id: int
    cluster_id: int
    version: str
    leader: int
    """Member id, 0 if this member knows none."""
    revision: int
    raft_term: int
    raft_index: int
    """The last committed entry that the member knows of."""
    raft_applied_index: int
    db_size: int
    """Bytes allocated on disk."""
    db_size_in_use: int
    is_learner: bool
    errors: tuple[str, ...]
    db_size_quota: int = 0
    """The limit of `db_size_in_use`; 0 if there is none, or the server does not say."""


def key_value(message: kv_pb2.KeyValue) -> KeyValue:
    created, modified = message.create_revision, message.mod_revision
    return KeyValue(message.key, message.value, created, modified, message.version, message.lease)


_plain_put_result: Final = lru_cache(16)(partial(PutResult, prev_kv=None))
"""The puts of a large transaction all have the same result."""


def put_result(message: rpc_pb2.PutResponse) -> PutResult:
    if message.HasField("prev_kv"):
        return PutResult(message.header.revision, key_value(message.prev_kv))
    return _plain_put_result(message.header.revision)


def range_result(message: rpc_pb2.RangeResponse) -> RangeResult:
    kvs = tuple(key_value(kv) for kv in message.kvs)
    return RangeResult(kvs, message.count, message.more, message.header.revision)


def delete_result(message: rpc_pb2.DeleteRangeResponse) -> DeleteResult:
    previous = tuple(key_value(kv) for kv in message.prev_kvs)
    return DeleteResult(message.deleted, previous, message.header.revision)


def txn_result(message: rpc_pb2.TxnResponse) -> TxnResult:
    responses = tuple(operation_result(response) for response in message.responses)
    return TxnResult(message.succeeded, responses, message.header.revision)


def operation_result(message: rpc_pb2.ResponseOp) -> OperationResult:
    match message.WhichOneof("response"):
        case "response_put":
            return put_result(message.response_put)
        case "response_range":
            return range_result(message.response_range)
        case "response_delete_range":
            return delete_result(message.response_delete_range)
        case "response_txn":
            return txn_result(message.response_txn)
        case unknown:
            raise ValueError(f"a transaction was answered with {unknown!r}, which this client does not know")


def members(message: rpc_pb2.MemberListResponse) -> tuple[Member, ...]:
    return tuple(
        Member(one.ID, one.name, tuple(one.peerURLs), tuple(one.clientURLs), one.isLearner)
        for one in message.members
    )


def status_result(message: rpc_pb2.StatusResponse) -> StatusResult:
    return StatusResult(
        member_id=message.header.member_id,
        cluster_id=message.header.cluster_id,
        version=message.version,
        leader=message.leader,
        revision=message.header.revision,
        raft_term=message.raftTerm,
        raft_index=message.raftIndex,
        raft_applied_index=message.raftAppliedIndex,
        db_size=message.dbSize,
        db_size_in_use=message.dbSizeInUse,
        is_learner=message.isLearner,
        errors=tuple(message.errors),
        db_size_quota=message.dbSizeQuota,
    )
