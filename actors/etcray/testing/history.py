"""A history in this process. Its queries run in sandboxed child processes, as in a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec

from etcray.gateway.history_channel import HistoryLink, LinkedHistory
from etcray.history.listener import HistoryListener
from etcray.history.service import HistoryService
from etcray.member.member import Member
from etcray.protocol.spec import HistorySpec
from etcray.testing.gateway import LocalGateway
from etcray.transport.memory import MemoryAddress
from etcray.transport.selection import transport_of


@contextmanager
def serving_history(directory: Path, member: Member, gateway: LocalGateway) -> Iterator[None]:
    """Copy the member's revisions, and answer the gateway's queries, until the end of the block."""
    spec = msgspec.structs.replace(member.cluster, history=HistorySpec(directory=str(directory)))
    transport, service = transport_of(spec), HistoryService(spec)
    listener = HistoryListener(spec, service, gateway.host)

    async def connect() -> HistoryLink:
        return transport.async_link(listener.calls.member, MemoryAddress(listener.ray_calls.answer))

    with ExitStack() as parts:
        parts.callback(listener.close)
        link = transport.link(member.spec.id, MemoryAddress(member.answer))
        parts.callback(link.close)
        service.set_links({member.spec.id: link})
        parts.callback(service.close)
        service.open()
        channel = gateway.call(LinkedHistory, connect)
        parts.callback(gateway.call, channel.close)
        gateway.server.sql.is_kept, gateway.server.sql.channel = True, channel
        yield
