"""etcdserverpb.Cluster: the member list and membership changes.

A change is proposed like a put, alone in its batch, so it happens exactly once despite failovers. The state
machine checks the rules that depend only on the member list, and the leader checks the rest before it appends
the entry. This module only validates URLs and gives a new member its ID.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.member_ports import MemberPorts
from etcray.gateway.services.client_urls import deal, front_of
from etcray.gateway.services.context import ServiceContext, check_size
from etcray_storage.errors import MEMBER_BAD_URLS, error_by_number
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import (
    By,
    CommandKind,
    MemberAdd,
    MemberPromote,
    MemberRemove,
    MemberUpdate,
    ReadKind,
    encode_member_command,
)
from etcray_storage.protocol.types import ClusterId, MemberId


class ClusterService:
    def __init__(self, context: ServiceContext, member_ports: MemberPorts) -> None:
        self._context = context
        self._member_ports = member_ports

    def register(self, router: Router) -> None:
        router.unary("/etcdserverpb.Cluster/MemberAdd", self.member_add)
        router.unary("/etcdserverpb.Cluster/MemberRemove", self.member_remove)
        router.unary("/etcdserverpb.Cluster/MemberUpdate", self.member_update)
        router.unary("/etcdserverpb.Cluster/MemberPromote", self.member_promote)
        router.unary("/etcdserverpb.Cluster/MemberList", self.member_list)

    async def member_add(self, request: bytes, call: CallInfo) -> bytes:
        """The new member has no name until it is started, which the supervisor does by itself."""
        message = parse_message(rpc.MemberAddRequest, request)
        urls = checked_urls(message.peerURLs)
        member = new_member_id(self._context.cluster_id, urls, time.time_ns())
        command = MemberAdd(member, "", urls, message.isLearner)
        reply = await self._propose(CommandKind.MEMBER_ADD, command, call.by)
        return await self._answer(reply, rpc.MemberAddResponse)

    async def member_remove(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.MemberRemoveRequest, request)
        command = MemberRemove(MemberId(message.ID))
        reply = await self._propose(CommandKind.MEMBER_REMOVE, command, call.by)
        return await self._answer(reply, rpc.MemberRemoveResponse)

    async def member_update(self, request: bytes, call: CallInfo) -> bytes:
        """As in etcd, the URLs are not validated."""
        message = parse_message(rpc.MemberUpdateRequest, request)
        command = MemberUpdate(MemberId(message.ID), tuple(message.peerURLs))
        reply = await self._propose(CommandKind.MEMBER_UPDATE, command, call.by)
        return await self._answer(reply, rpc.MemberUpdateResponse)

    async def member_promote(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.MemberPromoteRequest, request)
        command = MemberPromote(MemberId(message.ID))
        reply = await self._propose(CommandKind.MEMBER_PROMOTE, command, call.by)
        return await self._answer(reply, rpc.MemberPromoteResponse)

    async def member_list(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.MemberListRequest, request)
        dispatcher = self._context.dispatcher
        reply = await dispatcher.read(
            ReadKind.MEMBER_LIST, request, call.by, serializable=not message.linearizable
        )
        return await self._answer(reply, rpc.MemberListResponse)

    async def _propose(self, kind: CommandKind, command: Any, by: By | None) -> Reply:
        encoded = encode_member_command(command)
        check_size(encoded)
        return await self._context.dispatcher.propose(kind, encoded, by)

    async def _answer(self, reply: Reply, response_type: Any) -> bytes:
        """Build the response, without a revision, and with the client URLs that this gateway assigns."""
        without_revision = Reply(0, reply.body, reply.member, reply.term)
        response = response_type.FromString(self._context.answer(without_revision))
        urls = await self.client_urls([(member.name, MemberId(member.ID)) for member in response.members])
        for member in response.members:
            member.clientURLs[:] = urls.get(member.ID, ())
        encoded: bytes = response.SerializeToString()
        return encoded

    async def client_urls(self, members: Sequence[tuple[str, MemberId]]) -> dict[MemberId, list[str]]:
        """Return the URLs that `client_urls` assigns. A member without its own port gets the gateway's
        URL.
        """
        context = self._context
        urls: dict[MemberId, list[str]] = {}
        dealt = deal(members, len(context.endpoints))
        for gateway, sharing in zip(context.endpoints, dealt, strict=True):
            for member in sharing:
                url = gateway
                if member != front_of(sharing, context.dispatcher.router.leader):
                    port = await self._member_ports.port_of(member)
                    own = context.endpoints[context.place].rpartition(":")[0]
                    url = gateway if port is None else f"{own}:{port}"
                urls.setdefault(member, []).append(url)
        context.dispatcher.start(self._member_ports.close_others([member for _, member in members]))
        return urls


def checked_urls(urls: Any) -> tuple[str, ...]:
    """Validate a new member's peer URLs, and return them sorted. etcd's rules apply, but
    `ray://CLUSTER/NAME`, the URL of an etcray member, is accepted too. Raises MEMBER_BAD_URLS.
    """
    stripped = tuple(sorted(url.strip() for url in urls))
    if not stripped or not all(_is_peer_url(url) for url in stripped):
        raise error_by_number(MEMBER_BAD_URLS.number)
    return stripped


def _is_peer_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        if parts.scheme in ("http", "https"):
            return parts.netloc.rpartition(":")[2].isdecimal() and parts.port is not None and not parts.path
    except ValueError:
        return False
    return parts.scheme in ("unix", "unixs") or (parts.scheme == "ray" and bool(parts.netloc and parts.path))


def new_member_id(cluster: ClusterId, urls: tuple[str, ...], time_ns: int) -> MemberId:
    """Return a 63-bit ID that is never 0, which means no member. The hash includes the time, because the ID
    of a removed member must not be reused, while its URLs may be.
    """
    digest = hashlib.sha256("\0".join((f"{cluster:x}", *urls, str(time_ns))).encode()).digest()
    return MemberId((int.from_bytes(digest[:8], "big") >> 1) or 1)
