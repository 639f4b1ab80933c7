"""etcdserverpb.KV.RangeStream: a range in pages, all of one revision."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.services.context import ServiceContext
from etcray_storage.errors import Code, EtcdError
from etcray_storage.machine import validate
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import limits
from etcray_storage.protocol.commands import By, ReadKind

PAGE_KEYS_FIRST = 10


class RangeStreamService:
    def __init__(self, context: ServiceContext) -> None:
        self._context = context

    def register(self, router: Router) -> None:
        router.server_stream("/etcdserverpb.KV/RangeStream", self.range_stream)

    async def range_stream(self, request: bytes, call: CallInfo) -> AsyncGenerator[bytes, None]:
        """A Range in pages, all of one revision: the one that was current at the first page.

        Header, `more` and `count` come with the last page only. Pages start small, so that the first
        pair arrives soon, and then follow the size of a request message.

        A sort target without a sort order is honoured only if the result fits into one page. A longer result
        is sorted by key, because each page continues after the last key of the previous one, which must
        therefore be its highest. (etcd sorts each page, and so leaves out some pairs and sends others twice.)
        """
        message = parse_message(rpc.RangeRequest, request)
        validate.check_range(message)
        _check_streamable(message)
        page_keys = PAGE_KEYS_FIRST
        remaining = message.limit  # 0: no limit
        total = -1
        header = rpc.ResponseHeader()
        while True:
            page_limit = min(page_keys, remaining) if remaining else page_keys
            page, size = await self._page(message, page_limit, call.by)
            if total < 0:
                total = page.count
                header.CopyFrom(page.header)
                if message.revision <= 0:
                    message.revision = page.header.revision
            limit_reached = remaining != 0 and len(page.kvs) >= remaining
            if limit_reached or not page.more:
                page.header.CopyFrom(header)
                page.count = total
                yield rpc.RangeStreamResponse(range_response=page).SerializeToString()
                return
            if message.sort_target != rpc.RangeRequest.KEY:
                message.sort_target = rpc.RangeRequest.KEY
                continue
            remaining -= len(page.kvs) if remaining else 0
            message.key = page.kvs[-1].key + b"\0"
            yield rpc.RangeStreamResponse(range_response=rpc.RangeResponse(kvs=page.kvs)).SerializeToString()
            if size > limits.REQUEST_BYTES_MAX:
                page_keys = max(1, page_keys // 2)
            elif size <= limits.REQUEST_BYTES_MAX // 2:
                page_keys *= 2

    async def _page(
        self, message: rpc.RangeRequest, limit: int, by: By | None
    ) -> tuple[rpc.RangeResponse, int]:
        page_request = rpc.RangeRequest()
        page_request.CopyFrom(message)
        if not message.count_only:
            page_request.limit = limit
        reply = await self._context.dispatcher.read(
            ReadKind.RANGE, page_request.SerializeToString(), by, serializable=message.serializable
        )
        return rpc.RangeResponse.FromString(self._context.answer(reply)), len(reply.body)


def _check_streamable(message: rpc.RangeRequest) -> None:
    by_key = message.sort_target == rpc.RangeRequest.KEY and message.sort_order == rpc.RangeRequest.ASCEND
    if message.sort_order != rpc.RangeRequest.NONE and not by_key:
        raise EtcdError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if (
        message.min_mod_revision
        or message.max_mod_revision
        or message.min_create_revision
        or message.max_create_revision
    ):
        raise EtcdError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")
