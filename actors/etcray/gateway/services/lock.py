"""v3lockpb.Lock: a lock for clients without their own recipe."""

from __future__ import annotations

from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.services.lock_queue import LockQueue
from etcray_storage.errors import Code, EtcdError
from etcray_storage.proto import lock_pb2 as lock
from etcray_storage.proto import rpc_pb2 as rpc


class LockService:
    """The holder of a lock is the oldest key under NAME/; the key is what unlocks it."""

    def __init__(self, line: LockQueue) -> None:
        self._line = line

    def register(self, router: Router) -> None:
        router.unary("/v3lockpb.Lock/Lock", self.lock)
        router.unary("/v3lockpb.Lock/Unlock", self.unlock)

    async def lock(self, request: bytes, call: CallInfo) -> bytes:
        """Return once the caller holds the lock. A repeated call with the holder's lease returns at once. A
        caller that leaves while it waits loses its place in the queue.
        """
        message = parse_message(lock.LockRequest, request)
        prefix = message.name + b"/"
        lease = await self._line.lease_for(message.lease, call)
        place = await self._line.join(prefix, lease, b"", call)
        header = await self._line.wait_for_turn(prefix, place, call)
        if header is None:
            raise EtcdError(Code.UNKNOWN, "mutex: session is expired")
        return lock.LockResponse(header=header, key=place.key).SerializeToString()

    async def unlock(self, request: bytes, call: CallInfo) -> bytes:
        """Delete the lock's key. This also succeeds if the key does not exist."""
        delete = rpc.DeleteRangeRequest(key=parse_message(lock.UnlockRequest, request).key)
        answer = await self._line.delete(delete.SerializeToString(), call)
        header = rpc.DeleteRangeResponse.FromString(answer).header
        return lock.UnlockResponse(header=header).SerializeToString()
