"""The recipe behind locks and elections: a queue of keys under one prefix, in which the oldest key wins.

Each contender creates a key with its lease. The key's create revision is its position in the queue, and the
holder's fencing token. A waiter watches only the newest key that is older than its own, so a deletion wakes
one waiter. A holder that dies loses its key with its lease.

All requests go through the gateway's own services, so they are checked, batched and retried like any
client's. Store errors get the code Unknown, as in etcd, where they pass through etcd's own client.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Final, NamedTuple

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.streaming_call import StreamHandler
from etcray.gateway.grpc.unary_call import UnaryHandler
from etcray_storage.errors import COMPACTED, Code, EtcdError
from etcray_storage.proto import kv_pb2 as kv
from etcray_storage.proto import rpc_pb2 as rpc

LOCK_LEASE_SECONDS: Final = 60
"""The lease that the lock and election services take for a caller who names none."""


class Place(NamedTuple):
    """A key in the queue."""

    key: bytes
    revision: int
    """The key's create revision, which determines its position in the queue."""
    created: bool
    """Whether this call created the key. If not, an earlier call with the same lease did."""
    value: bytes
    first: bool
    """Whether the key was already at the head of the queue when `join` ran."""
    header: rpc.ResponseHeader


class LockQueue:
    """The operations on such queues. It has no state but its background tasks."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        *,
        read: UnaryHandler,
        txn: UnaryHandler,
        delete: UnaryHandler,
        grant: UnaryHandler,
        watch: StreamHandler,
    ) -> None:
        self._dispatcher = dispatcher
        self._read, self._txn, self.delete, self._grant = map(_as_unknown, (read, txn, delete, grant))
        self._watch = watch

    async def lease_for(self, lease: int, call: CallInfo) -> int:
        """Return the caller's lease, or grant one that is never renewed."""
        if lease:
            return lease
        request = rpc.LeaseGrantRequest(TTL=LOCK_LEASE_SECONDS)
        return rpc.LeaseGrantResponse.FromString(await self._grant(request.SerializeToString(), call)).ID

    # --- joining and leaving ----------------------------------------------------------------------

    async def join(self, prefix: bytes, lease: int, value: bytes, call: CallInfo) -> Place:
        """Enqueue a key for this lease, or find its existing one. A new key is removed again if the caller is
        cancelled meanwhile.
        """
        joining = asyncio.ensure_future(self._join(prefix, lease, value, call))
        try:
            return await asyncio.shield(joining)
        except asyncio.CancelledError:
            self._dispatcher.start(self._undo(joining, call))
            raise

    async def _join(self, prefix: bytes, lease: int, value: bytes, call: CallInfo) -> Place:
        key = prefix + format(lease, "x").encode()
        oldest = rpc.RequestOp(request_range=_by_age(prefix, rpc.RangeRequest.ASCEND))
        txn = rpc.TxnRequest(
            compare=[_exists_since(key, 0)],
            success=[
                rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=lease)),
                oldest,
            ],
            failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key)), oldest],
        )
        answer = await self.commit(txn, call)
        revision, found_value = answer.header.revision, value
        if not answer.succeeded:
            found = answer.responses[0].response_range.kvs[0]
            revision, found_value = found.create_revision, found.value
        first = answer.responses[1].response_range.kvs[0].create_revision == revision
        return Place(key, revision, answer.succeeded, found_value, first, answer.header)

    async def _undo(self, joining: asyncio.Future[Place], call: CallInfo) -> None:
        with suppress(EtcdError):
            place = await joining
            if place.created:
                await self.leave(place.key, place.revision, call)

    async def leave(self, key: bytes, revision: int, call: CallInfo) -> rpc.ResponseHeader:
        """Delete the key if its create revision is still `revision`."""
        delete = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))
        txn = rpc.TxnRequest(compare=[_exists_since(key, revision)], success=[delete])
        return (await self.commit(txn, call)).header

    def _leave_later(self, place: Place, call: CallInfo) -> None:
        """Remove the key in the background, for a caller that has gone."""

        async def leave() -> None:
            with suppress(EtcdError):
                await self.leave(place.key, place.revision, call)

        self._dispatcher.start(leave())

    # --- waiting ----------------------------------------------------------------------------------

    async def wait_for_turn(self, prefix: bytes, place: Place, call: CallInfo) -> rpc.ResponseHeader | None:
        """Wait until all older keys are gone. Returns the header of a read that found this key, or None if it
        was lost. The key is removed if the wait is interrupted.
        """
        if place.first:
            return place.header
        try:
            before = _by_age(prefix, rpc.RangeRequest.DESCEND)
            before.max_create_revision = place.revision - 1
            while (answer := await self.range(before, call)).kvs:
                await self._wait_until_deleted(answer.kvs[0].key, answer.header.revision, call)
            own = await self.range(rpc.RangeRequest(key=place.key), call)
        except BaseException:
            self._leave_later(place, call)
            raise
        there = bool(own.kvs) and own.kvs[0].create_revision == place.revision
        return own.header if there else None

    async def _wait_until_deleted(self, key: bytes, revision: int, call: CallInfo) -> None:
        """Wait for the deletion of a key that existed at this revision. May return early, so the caller has
        to check again.
        """
        async with aclosing(self.watch(key, b"", revision + 1, call)) as responses:
            async for response in responses:
                if any(event.type == kv.Event.DELETE for event in response.events):
                    return

    async def watch(
        self, key: bytes, range_end: bytes, start_revision: int, call: CallInfo
    ) -> AsyncGenerator[rpc.WatchResponse, None]:
        """Yield the watch responses that have events. Ends if the start revision is compacted; the caller
        then has to read again.
        """
        create = rpc.WatchCreateRequest(key=key, range_end=range_end, start_revision=start_revision)

        async def requests() -> AsyncGenerator[bytes, None]:
            yield rpc.WatchRequest(create_request=create).SerializeToString()
            await asyncio.get_running_loop().create_future()

        try:
            async with aclosing(self._watch(requests(), call)) as responses:
                async for data in responses:
                    response = rpc.WatchResponse.FromString(data)
                    if response.canceled:
                        if response.compact_revision or response.cancel_reason == COMPACTED.message:
                            return
                        raise EtcdError(Code.UNKNOWN, response.cancel_reason)
                    if response.events:
                        yield response
        except EtcdError as error:
            raise EtcdError(Code.UNKNOWN, error.message) from error

    # --- reading and writing ----------------------------------------------------------------------

    async def oldest(self, prefix: bytes, call: CallInfo) -> rpc.RangeResponse:
        """Read the key at the head of the queue."""
        return await self.range(_by_age(prefix, rpc.RangeRequest.ASCEND), call)

    async def write(
        self, key: bytes, revision: int, value: bytes, lease: int, call: CallInfo
    ) -> rpc.TxnResponse:
        """Put a value if the key's create revision is still `revision`."""
        put = rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=lease))
        return await self.commit(rpc.TxnRequest(compare=[_exists_since(key, revision)], success=[put]), call)

    async def range(self, request: rpc.RangeRequest, call: CallInfo) -> rpc.RangeResponse:
        return rpc.RangeResponse.FromString(await self._read(request.SerializeToString(), call))

    async def commit(self, request: rpc.TxnRequest, call: CallInfo) -> rpc.TxnResponse:
        return rpc.TxnResponse.FromString(await self._txn(request.SerializeToString(), call))


def line_end(prefix: bytes) -> bytes:
    """The range end of all keys under a prefix."""
    assert prefix.endswith(b"/"), f"{prefix!r} is not the prefix of a line"
    return prefix[:-1] + b"0"  # the next byte


def _exists_since(key: bytes, revision: int) -> rpc.Compare:
    """Build a comparison that holds if the key was created in this revision, or for 0 if it does not
    exist."""
    return rpc.Compare(key=key, target=rpc.Compare.CREATE, result=rpc.Compare.EQUAL, create_revision=revision)


def _by_age(prefix: bytes, order: rpc.RangeRequest.SortOrder) -> rpc.RangeRequest:
    return rpc.RangeRequest(
        key=prefix,
        range_end=line_end(prefix),
        limit=1,
        sort_order=order,
        sort_target=rpc.RangeRequest.CREATE,
    )


def _as_unknown(handler: UnaryHandler) -> UnaryHandler:
    async def run(request: bytes, call: CallInfo) -> bytes:
        try:
            return await handler(request, call)
        except EtcdError as error:
            raise EtcdError(Code.UNKNOWN, error.message) from error

    return run
