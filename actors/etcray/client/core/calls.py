"""Each API call as data: its method, its request, and the parser of its response.

The two clients differ only in how they wait, so they share these.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from google.protobuf.message import Message

from etcray.client import results
from etcray.client.core.requests import (
    DeleteOptions,
    PutOptions,
    RangeOptions,
    delete_request,
    put_request,
    range_request,
)
from etcray.client.values import Data, to_bytes
from etcray.protocol.responses import parse_response
from etcray_storage.proto import counter_pb2, limiter_pb2, rpc_pb2

Result = TypeVar("Result")
Given = TypeVar("Given")
Answer = TypeVar("Answer", bound=Message)


@dataclass(frozen=True, slots=True)
class PreparedCall(Generic[Result]):
    method: str
    """The gRPC path."""
    request: bytes
    read_answer: Callable[[bytes], Result]
    writes: bool
    """Whether sending the call twice could change the store twice."""
    seconds_max: float = float("inf")
    """Shortens the client's timeout for this call."""


def _call(
    method: str,
    request: Message,
    answer_type: type[Answer],
    read: Callable[[Answer], Result],
    *,
    writes: bool,
) -> PreparedCall[Result]:
    """`read` converts the response message to the result."""
    return PreparedCall(
        f"/etcdserverpb.{method}",
        request.SerializeToString(),
        lambda data: read(parse_response(answer_type, data)),
        writes,
    )


def mapped(call: PreparedCall[Given], convert: Callable[[Given], Result]) -> PreparedCall[Result]:
    return PreparedCall(call.method, call.request, lambda data: convert(call.read_answer(data)), call.writes)


def put(key: Data, value: Data, options: PutOptions) -> PreparedCall[results.PutResult]:
    request = put_request(key, value, options)
    return _call("KV/Put", request, rpc_pb2.PutResponse, results.put_result, writes=True)


def get(key: Data, revision: int, serializable: bool) -> PreparedCall[results.KeyValue | None]:
    """The most frequent read. It needs neither the options of a range nor its result."""
    request = rpc_pb2.RangeRequest(key=to_bytes(key), revision=revision, serializable=serializable)
    return PreparedCall("/etcdserverpb.KV/Range", request.SerializeToString(), _only_pair, False)


def _only_pair(answer: bytes) -> results.KeyValue | None:
    pairs = rpc_pb2.RangeResponse.FromString(answer).kvs
    return results.key_value(pairs[0]) if pairs else None


def get_many(keys: Iterable[bytes], revision: int) -> PreparedCall[tuple[list[results.KeyValue], int]]:
    """Returns those of the keys that exist, and the store's revision. The ranges are not nested, because the
    store would treat that as a write."""
    request = rpc_pb2.TxnRequest()
    for key in keys:
        wanted = request.success.add().request_range
        wanted.key, wanted.revision = key, revision
    return _call("KV/Txn", request, rpc_pb2.TxnResponse, _all_pairs, writes=False)


def _all_pairs(answer: rpc_pb2.TxnResponse) -> tuple[list[results.KeyValue], int]:
    ranges = [response.response_range.kvs for response in answer.responses]
    revision = answer.responses[0].response_range.header.revision
    return [results.key_value(pairs[0]) for pairs in ranges if pairs], revision


def range(key: Data, range_end: Data | None, options: RangeOptions) -> PreparedCall[results.RangeResult]:
    request = range_request(key, range_end, options)
    return _call("KV/Range", request, rpc_pb2.RangeResponse, results.range_result, writes=False)


def delete(key: Data, range_end: Data | None, options: DeleteOptions) -> PreparedCall[results.DeleteResult]:
    request = delete_request(key, range_end, options)
    return _call("KV/DeleteRange", request, rpc_pb2.DeleteRangeResponse, results.delete_result, writes=True)


def txn(request: rpc_pb2.TxnRequest) -> PreparedCall[results.TxnResult]:
    writes = not _only_reads(request)
    return _call("KV/Txn", request, rpc_pb2.TxnResponse, results.txn_result, writes=writes)


def _only_reads(request: rpc_pb2.TxnRequest) -> bool:
    """Whether the server treats the request as read-only. Any nested transaction counts as a write."""
    return all(
        operation.HasField("request_range")
        for branch in (request.success, request.failure)
        for operation in branch
    )


ADD_METHOD: Final = "/etcraypb.Counter/Add"
ADD_WITH_TTL_METHOD: Final = "/etcraypb.Counter/AddWithTtl"
ADMIT_METHOD: Final = "/etcraypb.Limiter/Admit"
"""Only etcray has these calls."""


def add(method: str, request: counter_pb2.AddRequest) -> PreparedCall[bytes]:
    """Returns the receipt."""
    return PreparedCall(
        method,
        request.SerializeToString(),
        lambda answer: counter_pb2.AddResponse.FromString(answer).receipt,
        writes=True,
    )


def admit(request: limiter_pb2.AdmitRequest) -> PreparedCall[tuple[bytes, int]]:
    """Returns the window before the decision, and the store's time."""

    def read(data: bytes) -> tuple[bytes, int]:
        answer = limiter_pb2.AdmitResponse.FromString(data)
        return answer.window, answer.time_ms

    return PreparedCall(ADMIT_METHOD, request.SerializeToString(), read, writes=True)


def compact(revision: int, physical: bool) -> PreparedCall[results.CompactResult]:
    return _call(
        "KV/Compact",
        rpc_pb2.CompactionRequest(revision=revision, physical=physical),
        rpc_pb2.CompactionResponse,
        lambda answer: results.CompactResult(answer.header.revision),
        writes=True,
    )


def grant_lease(ttl: int, lease_id: int) -> PreparedCall[results.LeaseResult]:
    """Safe to retry if the server chooses the ID: a duplicate lease is unused, and expires."""
    return _call(
        "Lease/LeaseGrant",
        rpc_pb2.LeaseGrantRequest(TTL=ttl, ID=lease_id),
        rpc_pb2.LeaseGrantResponse,
        _lease_result,
        writes=lease_id != 0,
    )


def revoke_lease(lease_id: int) -> PreparedCall[int]:
    """Returns the store's revision. It is resent if there is no response, so "not found" may mean that the
    first attempt revoked the lease."""
    return _call(
        "Lease/LeaseRevoke",
        rpc_pb2.LeaseRevokeRequest(ID=lease_id),
        rpc_pb2.LeaseRevokeResponse,
        lambda answer: answer.header.revision,
        writes=False,
    )


def _lease_result(answer: rpc_pb2.LeaseGrantResponse | rpc_pb2.LeaseKeepAliveResponse) -> results.LeaseResult:
    return results.LeaseResult(answer.ID, answer.TTL, answer.header.cluster_id, answer.header.revision)


KEEP_ALIVE_METHOD: Final = "/etcdserverpb.Lease/LeaseKeepAlive"


def keep_alive(lease_id: int) -> PreparedCall[results.LeaseResult]:
    """The TTL is 0 if there is no such lease. The RPC is a stream, but with one message in each
    direction it is the same on the wire as a unary call."""
    return PreparedCall(KEEP_ALIVE_METHOD, keep_alive_message(lease_id), keep_alive_answer, writes=False)


def keep_alive_message(lease_id: int) -> bytes:
    return rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()


def keep_alive_answer(answer: bytes) -> results.LeaseResult:
    return _lease_result(rpc_pb2.LeaseKeepAliveResponse.FromString(answer))


def time_to_live(lease_id: int, keys: bool) -> PreparedCall[results.TimeToLiveResult]:
    return _call(
        "Lease/LeaseTimeToLive",
        rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys),
        rpc_pb2.LeaseTimeToLiveResponse,
        lambda answer: results.TimeToLiveResult(answer.ID, answer.TTL, answer.grantedTTL, tuple(answer.keys)),
        writes=False,
    )


def leases() -> PreparedCall[tuple[int, ...]]:
    return _call(
        "Lease/LeaseLeases",
        rpc_pb2.LeaseLeasesRequest(),
        rpc_pb2.LeaseLeasesResponse,
        lambda answer: tuple(lease.ID for lease in answer.leases),
        writes=False,
    )


def members() -> PreparedCall[tuple[results.Member, ...]]:
    request = rpc_pb2.MemberListRequest(linearizable=True)
    return _call("Cluster/MemberList", request, rpc_pb2.MemberListResponse, results.members, writes=False)


def status() -> PreparedCall[results.StatusResult]:
    request = rpc_pb2.StatusRequest()
    return _call("Maintenance/Status", request, rpc_pb2.StatusResponse, results.status_result, writes=False)


def first(found: results.RangeResult) -> results.KeyValue | None:
    """The first pair of a range result, or None."""
    return found.kvs[0] if found.kvs else None
