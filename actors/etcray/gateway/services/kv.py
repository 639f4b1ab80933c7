# etcray: compiled
"""etcdserverpb.KV: reads, writes, transactions, compaction. Also etcraypb.Counter and etcraypb.Limiter.

Each request is validated here, and then the client's own bytes are passed on unchanged. Everything
that must look at the store is decided by the state machine, in log order.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, final

from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.grpc.unary_call import Responder, awaited
from etcray.gateway.request_limits import LIMITS, nested_too_deeply
from etcray.gateway.services.context import ResponseTicket, ServiceContext, check_size
from etcray_storage.errors import EtcdError
from etcray_storage.machine import counters, plain, rate_limits, validate
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import CommandKind, ReadKind

# These constants save a lookup of the enum's member for each request, which even compiled code would do.
_KEY: Final = ReadKind.KEY
_PUT: Final = CommandKind.PUT
_TXN: Final = CommandKind.TXN


@final
class KvService:
    def __init__(self, context: ServiceContext, on_compacted: Callable[[int], None]) -> None:
        """`on_compacted` gets the revision of each compaction, before its client is answered."""
        self._context = context
        self._on_compacted = on_compacted
        self._dispatcher = context.dispatcher
        self.range = awaited(self._range)
        self.txn = awaited(self._txn)
        self.delete_range = awaited(self._delete_range)
        """These three handlers are coroutines, for other parts of the gateway that read and write keys."""

    def register(self, router: Router) -> None:
        router.direct("/etcdserverpb.KV/Range", self._range)
        router.direct("/etcdserverpb.KV/Put", self._put)
        router.direct("/etcdserverpb.KV/DeleteRange", self._delete_range)
        router.direct("/etcdserverpb.KV/Txn", self._txn)
        router.unary("/etcdserverpb.KV/Compact", self._compact)
        router.direct("/etcraypb.Counter/Add", self._add)
        router.direct("/etcraypb.Counter/AddWithTtl", self._add_with_ttl)
        router.direct("/etcraypb.Limiter/Admit", self._admit)

    def _range(self, request: bytes, answer: Responder) -> None:
        """A read of one key without options is recognized in its bytes, and is not decoded."""
        key_end = wire.plain_get(request)
        if key_end:
            # The only field that can follow the key here is `serializable`.
            self._read(_KEY, request, answer, serializable=key_end != len(request))
            return
        if (operation := plain.read_range(request)) is not None:
            self._read(_KEY, request, answer, serializable=operation.is_serializable)
            return
        message = parse_message(rpc.RangeRequest, request)
        validate.check_range(message)
        self._read(ReadKind.RANGE, request, answer, serializable=message.serializable)

    def _put(self, request: bytes, answer: Responder) -> None:
        if not wire.plain_put(request):  # a put of only a key and a value is always valid
            validate.check_put(parse_message(rpc.PutRequest, request))
        self._propose(_PUT, request, answer)

    def _delete_range(self, request: bytes, answer: Responder) -> None:
        validate.check_delete_range(parse_message(rpc.DeleteRangeRequest, request))
        self._propose(CommandKind.DELETE_RANGE, request, answer)

    def _txn(self, request: bytes, answer: Responder) -> None:
        is_read_only: bool
        is_serializable: bool
        txn = plain.read_txn(request)
        if txn is not None and txn.width() <= LIMITS.txn_ops:
            is_read_only, is_serializable = txn.is_read_only(), txn.is_serializable()
        else:
            message = _parse_txn(request)
            validate.check_txn(message, LIMITS.txn_ops)
            is_read_only = validate.is_read_only_txn(message)
            is_serializable = validate.is_serializable_txn(message)
        if is_read_only:
            self._read(ReadKind.TXN, request, answer, serializable=is_serializable)
        else:
            self._propose(_TXN, request, answer)

    def _add(self, request: bytes, answer: Responder) -> None:
        counters.check(parse_message(AddRequest, request))
        self._propose(CommandKind.ADD, request, answer)

    def _add_with_ttl(self, request: bytes, answer: Responder) -> None:
        counters.check(parse_message(AddRequest, request))
        self._propose(CommandKind.ADD_WITH_TTL, request, answer)

    def _admit(self, request: bytes, answer: Responder) -> None:
        rate_limits.check(parse_message(AdmitRequest, request))
        self._propose(CommandKind.ADMIT, request, answer)

    async def _compact(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.CompactionRequest, request)
        check_size(request)
        reply = await self._dispatcher.propose(CommandKind.COMPACT, request, call.by)
        self._on_compacted(message.revision)
        return self._context.answer(reply)

    def _read(self, kind: ReadKind, request: bytes, answer: Responder, *, serializable: bool) -> None:
        ticket = ResponseTicket(self._context, answer)
        self._dispatcher.submit_read(kind, request, ticket, answer.by(), serializable=serializable)

    def _propose(self, kind: CommandKind, request: bytes, answer: Responder) -> None:
        check_size(request)
        self._dispatcher.submit(kind, request, ResponseTicket(self._context, answer), answer.by())


def _parse_txn(request: bytes) -> rpc.TxnRequest:
    """Protobuf enforces the limit on nesting, but reports it as a malformed request."""
    try:
        return parse_message(rpc.TxnRequest, request)
    except EtcdError:
        if plain.is_nested_too_deeply(request):
            raise nested_too_deeply() from None
        raise
