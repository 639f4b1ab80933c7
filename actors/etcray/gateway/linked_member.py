"""A link as the `dispatcher.MemberChannel` of one member."""

from __future__ import annotations

from collections.abc import Awaitable

from etcray.transport.link import AsyncLink, Kind


class LinkedMember:
    def __init__(self, link: AsyncLink) -> None:
        self._link = link

    def propose(self, request: bytes) -> Awaitable[bytes]:
        return self._link.call(Kind.PROPOSE, request)

    def read(self, request: bytes) -> Awaitable[bytes]:
        return self._link.call(Kind.READ, request)

    def keep_alive(self, request: bytes) -> Awaitable[bytes]:
        return self._link.call(Kind.KEEP_ALIVE, request)

    async def watch(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.WATCH, request)

    async def history(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.HISTORY, request)

    async def status(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.STATUS, request)

    async def transfer_leadership(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.TRANSFER_LEADERSHIP, request)

    async def hash_kv(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.HASH_KV, request)

    async def defragment(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.DEFRAGMENT, request)

    async def backup(self, request: bytes = b"") -> bytes:
        return await self._link.call(Kind.BACKUP, request)
