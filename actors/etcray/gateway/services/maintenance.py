"""etcdserverpb.Maintenance: the status of the cluster, its alarms, hashes, defragmentation, snapshots, and
the leader's hand-over.

As in etcd, such a call is about the member whose endpoint received it: see `client_urls`. A single gateway
shows the leader, or else any member that answers. Defragment runs on all members that share the port, one at
a time. Alarms and MoveLeader concern the whole cluster. A snapshot is a file in etcd's format, which a member
writes on request.

The member behind an endpoint can change, or lag. The revision in the header of Status is therefore at least
the highest that the gateway has returned; the Raft indexes are the member's own. A hash belongs to the
member's revision, so Hash and HashKV first wait for it to catch up. Defragment waits likewise for a follower
to apply the leader's compaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Final

from etcray.gateway.dispatch.dispatcher import PROBE_SECONDS_MAX
from etcray.gateway.dispatch.routing import CATCH_UP_SECONDS
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.services import downgrade
from etcray.gateway.services.client_urls import deal, front_of
from etcray.gateway.services.context import SERVER_VERSION, STORAGE_VERSION, ServiceContext, check_size
from etcray.gateway.services.snapshot import snapshot_responses
from etcray.health.alarms import alarm_name
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.transport.link import AsyncLink, MemberUnreachableError
from etcray_storage.errors import (
    NO_LEADER,
    REQUEST_TOO_MANY_REQUESTS,
    TIMEOUT,
    UNHEALTHY,
    Code,
    EtcdError,
    error_by_number,
)
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import CommandKind, ReadKind, Right
from etcray_storage.protocol.types import NOBODY, MemberId

RETRY_SECONDS: Final = 0.05
"""The pause between attempts to move the leader, and between polls of a member that is catching up."""

BUSY_MEMBER_SECONDS: Final = 2.0
"""The timeout of the second attempt to get a member's status: a large entry may delay its answer."""
LONG_CALL_SECONDS_MAX: Final = 3_600.0
"""The timeout for one member to hash all rows, or to defragment."""

_UINT32: Final = (1 << 32) - 1


class MaintenanceService:
    def __init__(self, context: ServiceContext, member: MemberId = NOBODY) -> None:
        """`member` is set if this service answers at that member's port."""
        self._context = context
        self._member = member

    def register(self, router: Router) -> None:
        router.unary("/etcdserverpb.Maintenance/Status", self.status)
        router.unary("/etcdserverpb.Maintenance/Alarm", self.alarm)
        router.unary("/etcdserverpb.Maintenance/Hash", self.hash)
        router.unary("/etcdserverpb.Maintenance/HashKV", self.hash_kv)
        router.unary("/etcdserverpb.Maintenance/Defragment", self.defragment)
        router.unary("/etcdserverpb.Maintenance/MoveLeader", self.move_leader)
        router.unary("/etcdserverpb.Maintenance/Downgrade", self.downgrade)
        router.server_stream("/etcdserverpb.Maintenance/Snapshot", self.snapshot)

    async def status(self, request: bytes, call: CallInfo) -> bytes:
        parse_message(rpc.StatusRequest, request)
        await self._context.demand(call, Right.SIGNED_IN)
        status = (await self.asked())[0]
        response = rpc.StatusResponse(
            header=self._header(status),
            version=SERVER_VERSION,
            dbSize=status.size_bytes,
            dbSizeInUse=status.size_in_use_bytes,
            leader=status.leader,
            raftIndex=status.commit_index,
            raftAppliedIndex=status.applied_index,
            raftTerm=status.term,
            isLearner=status.member in status.membership.learners,
            storageVersion=STORAGE_VERSION,
            dbSizeQuota=status.quota_bytes,
            downgradeInfo=rpc.DowngradeInfo(),
        )
        if status.leader == NOBODY:
            response.errors.append(NO_LEADER.message)
        response.errors.extend(_alarm_text(member, kind) for member, kind in status.alarms)
        return response.SerializeToString()

    async def alarm(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.AlarmRequest, request)
        dispatcher = self._context.dispatcher
        if message.action == rpc.AlarmRequest.GET:
            reply = await dispatcher.read(ReadKind.ALARMS, request, call.by, serializable=False)
            return self._context.answer(reply)
        check_size(request)
        return self._context.answer(await dispatcher.propose(CommandKind.ALARM, request, call.by))

    async def downgrade(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.DowngradeRequest, request)
        await self._context.demand(call, Right.ADMIN)
        downgrade.check(message)
        header = self._header((await self.asked())[0])
        return rpc.DowngradeResponse(header=header, version=downgrade.VERSION).SerializeToString()

    async def hash(self, request: bytes, call: CallInfo) -> bytes:
        """Return the member's state hash, which covers everything that it has applied, even if compacted."""
        parse_message(rpc.HashRequest, request)
        await self._context.demand(call, Right.ADMIN)
        status = await self._caught_up()
        response = rpc.HashResponse(header=self._header(status), hash=status.state_hash & _UINT32)
        response.header.revision = status.revision
        return response.SerializeToString()

    async def hash_kv(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.HashKVRequest, request)
        await self._context.demand(call, Right.ADMIN)
        encoded = api.encode(api.HashKVRequest(message.revision))
        reason = UNHEALTHY
        await self._caught_up()
        async for link in self._reachable():
            try:
                async with asyncio.timeout(LONG_CALL_SECONDS_MAX):
                    reply = api.decode_hash_kv_reply(await link.call(Kind.HASH_KV, encoded))
            except (MemberUnreachableError, TimeoutError):
                continue
            if reply.outcome is api.Outcome.ANSWERED:
                return self._hash_kv_response(reply)
            if reply.outcome is api.Outcome.BUSY:
                reason = REQUEST_TOO_MANY_REQUESTS
        raise error_by_number(reason.number)

    def _hash_kv_response(self, reply: api.HashKVReply) -> bytes:
        if reply.error:
            raise error_by_number(reply.error)
        self._context.dispatcher.router.returned(reply.revision)
        return rpc.HashKVResponse(
            header=rpc.ResponseHeader(
                cluster_id=self._context.cluster_id,
                member_id=reply.member,
                revision=reply.revision,
                raft_term=reply.term,
            ),
            hash=reply.hash,
            compact_revision=reply.compact_revision,
            hash_revision=reply.hash_revision,
        ).SerializeToString()

    async def defragment(self, request: bytes, call: CallInfo) -> bytes:
        """Defragment one member at a time, so that the others serve normally. Unreachable members are
        skipped. As in etcd, the response is empty, and a full disk gives the code Unknown.

        `etcdctl defrag --cluster` calls both the shared port and each member's own. A member that was
        defragmented through one of them is skipped at the other until the next compaction.
        """
        parse_message(rpc.DefragmentRequest, request)
        await self._context.demand(call, Right.ADMIN)
        done = 0
        lacks_of_room = []
        reason = UNHEALTHY
        defragmented = self._context.defragmented
        async for status in self._compacted_sharers():
            port, compacted = defragmented.get(status.member, (self._member, -1))
            if port != self._member and compacted == status.compact_revision:
                done += 1
                continue
            link = self._context.dispatcher.link(status.member)
            if link is None:
                continue
            try:
                async with asyncio.timeout(LONG_CALL_SECONDS_MAX):
                    reply = api.decode_defragment_reply(await link.call(Kind.DEFRAGMENT, b""))
            except (MemberUnreachableError, TimeoutError):
                continue
            if reply.outcome is api.Outcome.ANSWERED:
                done += 1
                defragmented[status.member] = self._member, status.compact_revision
            elif reply.lack_of_room:
                lacks_of_room.append(reply.lack_of_room)
            elif reply.outcome is api.Outcome.BUSY:
                reason = REQUEST_TOO_MANY_REQUESTS
        if lacks_of_room:
            raise EtcdError(Code.UNKNOWN, f"etcray: {'; '.join(lacks_of_room)}")
        if not done:
            raise error_by_number(reason.number)
        return rpc.DefragmentResponse().SerializeToString()

    async def snapshot(self, request: bytes, call: CallInfo) -> AsyncGenerator[bytes, None]:
        """See `snapshot_responses`."""
        parse_message(rpc.SnapshotRequest, request)
        await self._context.demand(call, Right.ADMIN)
        async with aclosing(snapshot_responses(self._context.dispatcher, self._reachable())) as responses:
            async for response in responses:
                yield response

    async def move_leader(self, request: bytes, call: CallInfo) -> bytes:
        """Forward the request to the leader. Once the target leads, return an empty response, as etcd
        does.
        """
        target = MemberId(parse_message(rpc.MoveLeaderRequest, request).targetID)
        await self._context.demand(call, Right.ADMIN)

        async def move() -> None:
            while not await self._moved(target):
                await asyncio.sleep(RETRY_SECONDS)

        dispatcher = self._context.dispatcher
        try:
            await dispatcher.clock.within(dispatcher.router.request_seconds, move())
        except TimeoutError:
            raise error_by_number(TIMEOUT.number) from None
        return rpc.MoveLeaderResponse().SerializeToString()

    async def _moved(self, target: MemberId) -> bool:
        """Try once to transfer the leadership, and return whether the target leads. A lost call may still
        have taken effect; the next attempt then finds that the target leads.
        """
        leader = next((s for s in await self._statuses() if s.role == "leader"), None)
        if leader is None:
            return False
        if leader.member == target:
            return True
        link = self._context.dispatcher.link(leader.member)
        if link is None:
            return False
        try:
            reply = api.decode_transfer_reply(
                await link.call(Kind.TRANSFER_LEADERSHIP, api.encode(api.TransferRequest(target)))
            )
        except MemberUnreachableError:
            return False
        if reply.error:
            raise error_by_number(reply.error)
        return reply.outcome is api.Outcome.ANSWERED and reply.leader == target

    async def _statuses(self, seconds: float = PROBE_SECONDS_MAX) -> list[api.MemberStatus]:
        """Return at least one member's status, the leader's first. Raises UNHEALTHY if no member answers."""
        statuses = await self._context.dispatcher.statuses(seconds)
        if not statuses:
            raise error_by_number(UNHEALTHY.number)
        return statuses

    async def asked(self, *, with_sharers: bool = False) -> list[api.MemberStatus]:
        """Return the status of this port's member, or of all that share the port. No other member replaces a
        silent one, unless this is the only gateway.
        """
        try:
            return await self._asked(with_sharers, PROBE_SECONDS_MAX)
        except EtcdError:
            return await self._asked(with_sharers, BUSY_MEMBER_SECONDS)

    async def _asked(self, with_sharers: bool, seconds: float) -> list[api.MemberStatus]:
        statuses = await self._statuses(seconds)
        context = self._context
        if self._member != NOBODY:
            asked = [self._member]
        elif len(context.endpoints) > 1:
            members = [(member.name, member.id) for member in statuses[0].members]
            asked = deal(members, len(context.endpoints))[context.place]
        else:
            asked = []
        if not asked:
            return statuses
        if not with_sharers:
            asked = [front_of(asked, statuses[0].leader)]
        answering = [status for status in statuses if status.member in asked and status.role != "closed"]
        if not answering:
            raise error_by_number(UNHEALTHY.number)
        return answering

    async def _caught_up(self) -> api.MemberStatus:
        """The asked member's status, once it has the highest revision that the gateway has returned, or after
        `CATCH_UP_SECONDS`."""
        dispatcher = self._context.dispatcher
        floor, deadline = dispatcher.highest_revision, dispatcher.clock() + CATCH_UP_SECONDS
        while (status := (await self.asked())[0]).revision < floor and dispatcher.clock() < deadline:
            await asyncio.sleep(RETRY_SECONDS)
        return status

    async def _compacted_sharers(self) -> AsyncIterator[api.MemberStatus]:
        """Yield the status of each member that shares the port, once it has applied the leader's compaction,
        which can take a heartbeat. Nobody is waited for after the first `CATCH_UP_SECONDS`."""
        dispatcher = self._context.dispatcher
        deadline = dispatcher.clock() + CATCH_UP_SECONDS
        statuses = await self.asked(with_sharers=True)
        first = statuses[0]
        leader = first if first.role == "leader" else await dispatcher.status_of(first.leader)
        floor = (leader or first).compact_revision
        for status in statuses:
            while status.compact_revision < floor and status.role != "closed":
                status = await dispatcher.status_of(status.member) or status
                if status.compact_revision >= floor or dispatcher.clock() >= deadline:
                    break
                await asyncio.sleep(RETRY_SECONDS)
            yield status

    async def _reachable(self) -> AsyncIterator[AsyncLink]:
        """Yield the links to this port's members."""
        for status in await self.asked():
            link = self._context.dispatcher.link(status.member)
            if link is not None:
                yield link

    def _header(self, status: api.MemberStatus) -> rpc.ResponseHeader:
        return rpc.ResponseHeader(
            cluster_id=self._context.cluster_id,
            member_id=status.member,
            revision=self._context.dispatcher.router.returned(status.revision),
            raft_term=status.term,
        )


def _alarm_text(member: int, kind: int) -> str:
    """Format an AlarmMember as Go does: fields that are 0 are left out, and there is a space at the end."""
    return (f"memberID:{member} " if member else "") + f"alarm:{alarm_name(kind)} "
