"""Reports each request to an audit listener: user, address, method, keys and result.

Pass a `Listener` to `GatewayServer` to turn this on. It is called on the event loop for every request, so it
must be quick and must not raise.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from etcray.gateway.grpc.calls import Audit, CallInfo
from etcray.gateway.grpc.router import PlainHandler
from etcray.gateway.http.messages import HttpRequest, HttpResponse
from etcray.protocol.rpcs import METHODS
from etcray_storage.errors import Code, EtcdError
from etcray_storage.proto import election_pb2, lock_pb2
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import By
from etcray_storage.protocol.own_keys import is_receipt


class Answered(NamedTuple):
    """The audit record of one request. A stream has one for each message, and a last one without a range that
    has its total bytes and duration.
    """

    user: str
    """The user of the token or certificate, or the name given in a login; empty if anonymous."""
    address: str
    method: str
    """A gRPC method such as `/etcdserverpb.KV/Put`, or a path such as `/sql`."""
    key: bytes
    range_end: bytes
    """The end of the range, as in a RangeRequest. A transaction's range spans its lowest to its highest
    key, other than a receipt."""
    received_bytes: int
    sent_bytes: int
    microseconds: int
    code: Code
    """OK, or why it was refused; CANCELED if the client did not wait."""


Listener = Callable[[Answered], None]

_CODES: Final = {int(code): code for code in Code}
_AUDITED_ELSEWHERE: Final = ("/v3", "/tree")
"""Path prefixes whose handlers audit their own requests, with key ranges."""
_STATUSES: Final = {
    200: Code.OK,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    413: Code.RESOURCE_EXHAUSTED,
    422: Code.DEADLINE_EXCEEDED,
    429: Code.RESOURCE_EXHAUSTED,
    499: Code.CANCELED,
    500: Code.INTERNAL,
    501: Code.UNIMPLEMENTED,
    503: Code.UNAVAILABLE,
    504: Code.DEADLINE_EXCEEDED,
}
_LOGIN: Final = "/etcdserverpb.Auth/Authenticate"
_MESSAGES: Final = {path: method.request for path, method in METHODS.items() if method.rpc.names_keys}
"""The request types of the methods that name keys."""

Range = tuple[bytes, bytes]
_NOTHING: Final[Range] = (b"", b"")


def grpc_audit(listener: Listener) -> Audit:
    """Adapt a listener to the `Audit` callback of gRPC calls."""

    def audit(call: CallInfo, request: bytes, sent_bytes: int, seconds: float, code: int) -> None:
        user = call.by[0] if call.by is not None else ""
        key, range_end = range_of(call.path, request)
        if call.path == _LOGIN:
            user = _name_in(request)
        listener(
            Answered(
                user,
                call.peer.address,
                call.path,
                key,
                range_end,
                len(request),
                sent_bytes,
                round(seconds * 1e6),
                _CODES[code],
            )
        )

    return audit


def with_audit(
    handler: PlainHandler, listener: Listener, caller_of: Callable[[HttpRequest], Awaitable[By | None]]
) -> PlainHandler:
    """Wrap a handler so that it audits plain POST requests, with their path as the method."""

    async def handle(request: HttpRequest) -> HttpResponse:
        if request.method != "POST" or request.target.startswith(_AUDITED_ELSEWHERE):
            return await handler(request)
        began_at, by, code, sent_bytes = monotonic(), None, Code.CANCELED, 0
        with suppress(EtcdError):  # the handler reports the same error
            by = await caller_of(request)
        try:
            response = await handler(request)
            code, sent_bytes = _STATUSES.get(response.status, Code.INVALID_ARGUMENT), len(response.body)
            return response
        finally:
            user, path = by[0] if by is not None else "", request.target.partition("?")[0]
            sizes = len(request.body), sent_bytes, round((monotonic() - began_at) * 1e6)
            listener(Answered(user, request.peer.address, path, *_NOTHING, *sizes, code))

    return handle


def _name_in(login: bytes) -> str:
    try:
        return rpc.AuthenticateRequest.FromString(login).name
    except DecodeError:
        return ""


def range_of(method: str, request: bytes) -> Range:
    """Return the key range of a request; empty if it names no keys or is malformed."""
    message = _MESSAGES.get(method)
    if message is None or not request:
        return _NOTHING
    try:
        return _range_in(message.FromString(request))
    except DecodeError:
        return _NOTHING


def _range_in(message: Any) -> Range:
    if isinstance(message, rpc.PutRequest):  # first, because it comes most often
        return message.key, b""
    if isinstance(message, rpc.TxnRequest):
        ranges = _ranges_in(message)
        return _hull([(key, end) for key, end in ranges if end or not is_receipt(key)] or ranges)
    if isinstance(message, rpc.WatchRequest):
        message = message.create_request
    if isinstance(message, lock_pb2.LockRequest | election_pb2.CampaignRequest | election_pb2.LeaderRequest):
        return message.name + b"/", message.name + b"0"
    if isinstance(message, election_pb2.ProclaimRequest | election_pb2.ResignRequest):
        message = message.leader
    return message.key, getattr(message, "range_end", b"")


def _ranges_in(txn: rpc.TxnRequest) -> list[Range]:
    found = [(compare.key, compare.range_end) for compare in txn.compare]
    for operation in (*txn.success, *txn.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            found += _ranges_in(operation.request_txn)
        elif kind is not None:
            found.append(_range_in(getattr(operation, kind)))
    return found


def _hull(ranges: list[Range]) -> Range:
    """Return the smallest range that covers all these ranges. A single key stays a single key."""
    if len(set(ranges)) <= 1:
        return ranges[0] if ranges else _NOTHING
    ends = [range_end or key + b"\0" for key, range_end in ranges]
    return min(key for key, _ in ranges), b"\0" if b"\0" in ends else max(ends)
