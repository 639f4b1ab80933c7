"""etcdserverpb.Maintenance.Snapshot: streams a member's file in etcd's format.

The member creates the file on request, so the first message may take a while. Each further piece is fetched
when the client is ready for it, so the gateway buffers little. The file is released when the client has it or
has gone, even if it left before the file existed.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from typing import Final

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.protocol import member as api
from etcray.protocol.member import BackupPiece, BackupRequest
from etcray.protocol.methods import Kind
from etcray.transport.link import AsyncLink, MemberUnreachableError
from etcray_storage.bbolt import buckets
from etcray_storage.errors import REQUEST_TOO_MANY_REQUESTS, UNHEALTHY, Code, EtcdError, error_by_number
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.limits import KIB

BLOB_BYTES: Final = 32 * KIB
"""The file's bytes in one message, as in etcd."""

PIECE_BYTES: Final = 32 * BLOB_BYTES
"""The file's bytes in one call to a member."""

MAKE_SECONDS_MAX: Final = 7_200.0
"""The timeout for creating the file, which exceeds the member's own."""

PIECE_SECONDS_MAX: Final = 10.0
"""The timeout for fetching one piece."""


async def snapshot_responses(
    dispatcher: Dispatcher, links: AsyncIterator[AsyncLink]
) -> AsyncGenerator[bytes, None]:
    """Stream the snapshot file of the first member that can create one, then its SHA-256. Raises
    EtcdError.
    """
    made = asyncio.ensure_future(_make(links))
    try:
        link, piece = await asyncio.shield(made)
        digest = hashlib.sha256()
        size = remaining = piece.size_bytes
        while True:
            for begin in range(0, len(piece.piece), BLOB_BYTES):
                blob = piece.piece[begin : begin + BLOB_BYTES]
                digest.update(blob)
                remaining -= len(blob)
                yield _response(remaining, blob)
            if not remaining:
                break
            piece = await _next_piece(link, BackupRequest(piece.number, size - remaining, PIECE_BYTES))
        yield _response(0, digest.digest())
    finally:
        dispatcher.start(_let_go(made))


def _response(remaining_bytes: int, blob: bytes) -> bytes:
    return rpc.SnapshotResponse(
        remaining_bytes=remaining_bytes, blob=blob, version=buckets.STORAGE_VERSION
    ).SerializeToString()


async def _make(links: AsyncIterator[AsyncLink]) -> tuple[AsyncLink, BackupPiece]:
    """Have a member create a file. Returns its link and the first piece."""
    encoded = api.encode(BackupRequest(0, 0, PIECE_BYTES))
    reason = error_by_number(UNHEALTHY.number)
    async for link in links:
        try:
            async with asyncio.timeout(MAKE_SECONDS_MAX):
                piece = api.decode_backup_piece(await link.call(Kind.BACKUP, encoded))
        except (MemberUnreachableError, TimeoutError):
            continue
        if piece.piece:
            return link, piece
        if piece.problem:
            reason = EtcdError(Code.UNKNOWN, f"etcray: cannot create a snapshot: {piece.problem}")
        elif piece.outcome is api.Outcome.BUSY:
            reason = error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
    raise reason


async def _next_piece(link: AsyncLink, request: BackupRequest) -> BackupPiece:
    """Fetch the next piece. Raises EtcdError if that fails; the client then has to request a new snapshot."""
    try:
        async with asyncio.timeout(PIECE_SECONDS_MAX):
            piece = api.decode_backup_piece(await link.call(Kind.BACKUP, api.encode(request)))
    except (MemberUnreachableError, TimeoutError) as error:
        raise EtcdError(
            Code.UNAVAILABLE, "etcray: the member that made the snapshot is unavailable"
        ) from error
    if not piece.piece:
        raise EtcdError(Code.UNAVAILABLE, f"etcray: the snapshot is gone: {piece.problem}")
    return piece


async def _let_go(made: asyncio.Future[tuple[AsyncLink, BackupPiece]]) -> None:
    """Tell the member to release the file."""
    with suppress(EtcdError, MemberUnreachableError, TimeoutError):
        link, piece = await made
        async with asyncio.timeout(PIECE_SECONDS_MAX):
            await link.call(Kind.BACKUP, api.encode(BackupRequest(piece.number, 0, 0)))
