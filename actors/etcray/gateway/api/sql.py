"""POST /sql: sends a statement to the history, and returns the result as JSON, an Arrow stream or a file.

The event loop does no work that grows with the result. Arrow is passed on unchanged, in pieces as the client
reads; other formats are converted in a thread. A client that disconnects cancels its query.

The gateway asks the members which keys the user may read, and sends those ranges with the statement.
"""

from __future__ import annotations

import asyncio
import io
import uuid
from collections.abc import AsyncGenerator
from http import HTTPStatus
from typing import Any, Final, NamedTuple, Protocol
from urllib.parse import parse_qsl

import msgspec

from etcray.gateway.http.messages import JSON, HttpRequest, HttpResponse, error_response
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray.protocol.history import QueryReply, QueryRequest, decode_query_reply, encode
from etcray.sql.parameters import from_json
from etcray.support.documents import decode_json
from etcray_storage.protocol.commands import By, ReadKind, decode_readable
from etcray_storage.protocol.limits import KIB, MIB

SQL_BODY_BYTES_MAX: Final = 2 * MIB
"""The largest request body, with parameters. A larger one gets status 413."""

SQL_REQUESTS_MAX: Final = 64
"""The most queries that one gateway runs or converts at once. Further ones get status 429."""

SQL_CHUNK_BYTES: Final = 256 * KIB
"""A result other than JSON is sent in pieces of this size, as fast as the client reads."""


ARROW: Final = "application/vnd.apache.arrow.stream"
FILES: Final = {
    "text/csv": "csv",
    "application/vnd.apache.parquet": "parquet",
    "application/x-ndjson": "json",
}
"""Further content types that a client may accept, with their names in `etcray sql --format`."""

_STATUSES: Final = {
    "invalid": HTTPStatus.BAD_REQUEST,
    "refused": HTTPStatus.BAD_REQUEST,
    "retention": HTTPStatus.BAD_REQUEST,
    "timeout": HTTPStatus.UNPROCESSABLE_ENTITY,  # browsers repeat a request after 408, and proxies after 504
    "too_many_rows": HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    "out_of_memory": HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    "busy": HTTPStatus.TOO_MANY_REQUESTS,
    "unavailable": HTTPStatus.SERVICE_UNAVAILABLE,
}
_CLIENT_CLOSED_REQUEST: Final = 499


STALE_WAIT_SECONDS: Final = 0.1
"""A stale query waits this long for its permissions, and longer only while some member answers status
polls.
"""

AWAY: Final = "the history is starting or restarting: retry in a moment"
ABSENT: Final = "this cluster runs without history: start it without --no-history"


class HistoryUnreachableError(Exception):
    """A call failed because the history actor is dead or cannot be reached."""


class NoCopyError(HistoryUnreachableError):
    """No copy of the history answered. The message is for the user."""


class HistoryChannel(Protocol):
    """The calls of a gateway to the history. Every method may raise `HistoryUnreachableError`."""

    async def query(self, request: bytes) -> bytes:
        """Take an encoded `protocol.history.QueryRequest`, and return an encoded `QueryReply`."""

    async def cancel(self, query_id: str) -> None: ...

    async def note_requests(self, note: bytes) -> None:
        """Send an encoded `protocol.history.RequestsNote`."""

    async def status(self) -> bytes:
        """Return an encoded `protocol.history.HistoryStatus`."""

    async def space(self) -> bytes:
        """Return the active copy's encoded `protocol.history.SpaceReply`."""


class _Body(msgspec.Struct, forbid_unknown_fields=True):
    query: str
    parameters: list[Any] | dict[str, Any] = []
    stale: bool = False
    timeout_ms: int = 0
    rows_max: int = 0
    time_zone: str = "UTC"


class _ReadableRanges(NamedTuple):
    """The keys that a user may read; `QueryRequest` describes the fields."""

    readable: list[tuple[bytes, bytes]] | None
    readable_through: int
    is_as_last_heard: bool = False


class SqlApi:
    """Serves SQL. Set `channel` to the history's copies, or to None while none is active."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.channel: HistoryChannel | None = None
        self.is_kept = False
        """Whether this cluster has a history at all."""
        self.why_absent = ABSENT
        self._running = 0
        self._cancelling: set[asyncio.Task[None]] = set()

    async def handle(self, request: HttpRequest) -> HttpResponse:
        by = await self._context.caller_of(request)
        if request.too_large or len(request.body) > SQL_BODY_BYTES_MAX:
            return error_response(413, "invalid", f"a request may have at most {SQL_BODY_BYTES_MAX} bytes")
        try:
            body = decode_json(request.body, _Body)
            body.parameters = from_json(body.parameters)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            return error_response(400, "invalid", f"invalid request: {error}")
        if body.timeout_ms < 0 or body.rows_max < 0:
            return error_response(400, "invalid", "timeout_ms and rows_max cannot be negative")
        # This option is not in the body, where an older gateway would refuse it as an unknown field.
        show_secrets = dict(parse_qsl(request.target.partition("?")[2], True)).get("show_secrets", "false")
        if show_secrets not in ("true", "false"):
            return error_response(400, "invalid", "show_secrets must be true or false")
        if self.channel is None and not self.is_kept:
            return error_response(501, "unavailable", self.why_absent)
        query = QueryRequest(
            query_id="",
            sql=body.query,
            parameters=body.parameters,
            stale=body.stale,
            timeout_ms=body.timeout_ms,
            rows_max=body.rows_max,
            time_zone=body.time_zone,
            masks_secrets=show_secrets == "false",
        )
        reply = await self.query(by, query)
        if reply.error_code:
            status = int(_STATUSES.get(reply.error_code, _CLIENT_CLOSED_REQUEST))
            return error_response(status, reply.error_code, reply.error_message)
        self._running += 1
        try:
            accepted = (request.headers.get("accept") or b"").decode("latin-1").lower()
            if ARROW in accepted:
                return _in_pieces(reply, ARROW, reply.arrow)
            for content_type, name in FILES.items():
                if content_type in accepted:
                    return _in_pieces(reply, content_type, await asyncio.to_thread(_file, reply, name))
            return HttpResponse(200, JSON, await asyncio.to_thread(_json_answer, reply))
        finally:
            self._running -= 1

    async def query(self, by: By | None, query: QueryRequest) -> QueryReply:
        """Run a query with this user's permissions, under a new id. Cancelling the task cancels the query.
        Raises EtcdError if the members refuse the user or do not answer."""
        channel = self.channel
        if channel is None:
            return QueryReply(
                error_code="unavailable", error_message=AWAY if self.is_kept else self.why_absent
            )
        if self._running >= SQL_REQUESTS_MAX:
            text = f"{SQL_REQUESTS_MAX} queries are already running at this gateway: retry later"
            return QueryReply(error_code="busy", error_message=text)
        self._running += 1
        try:
            if "raft_events" in query.sql.lower() and await asyncio.to_thread(_needs_no_quorum, query.sql):
                query = msgspec.structs.replace(query, stale=True)
            sight = await self._readable_ranges(by, query.stale)
            query = msgspec.structs.replace(query, query_id=uuid.uuid4().hex, **sight._asdict())
            return await self._ask(channel, query)
        finally:
            self._running -= 1

    async def _readable_ranges(self, by: By | None, stale: bool) -> _ReadableRanges:
        """Return the ranges that the user may read, and their revision. Raises EtcdError. For a stale query
        without a leader, any member answers.
        """
        dispatcher = self._context.dispatcher
        serializable = stale and not await dispatcher.has_leader()
        reading = dispatcher.read(ReadKind.READABLE, b"", by or ANYBODY, serializable=serializable)
        try:
            while stale and not (await asyncio.wait([reading], timeout=STALE_WAIT_SECONDS))[0]:
                if not await dispatcher.statuses():
                    return _ReadableRanges([], 0, is_as_last_heard=True)
            reply = await reading
        finally:
            reading.cancel()
        found = decode_readable(reply.body)
        return _ReadableRanges(None if found.is_all else list(found.intervals), reply.revision)

    async def _ask(self, channel: HistoryChannel, query: QueryRequest) -> QueryReply:
        try:
            return decode_query_reply(await channel.query(encode(query)))
        except HistoryUnreachableError as error:
            message = str(error) if isinstance(error, NoCopyError) else AWAY
            return QueryReply(error_code="unavailable", error_message=message)
        except asyncio.CancelledError:
            task = asyncio.get_running_loop().create_task(_cancel(channel, query.query_id))
            self._cancelling.add(task)
            task.add_done_callback(self._cancelling.discard)
            raise


async def _cancel(channel: HistoryChannel, query_id: str) -> None:
    try:
        await channel.cancel(query_id)
    except HistoryUnreachableError:
        return  # the query died with the actor


def _needs_no_quorum(sql: str) -> bool:
    """Raft's events have no revision to wait for, and are wanted most when there is no leader."""
    from etcray_storage.query.views.schema import reads_only_raft_events  # imports Arrow

    return reads_only_raft_events(sql)


def _json_answer(reply: QueryReply) -> bytes:
    from etcray.sql.json_answers import json_answer  # imports Arrow, which a gateway needs only here

    return json_answer(reply)


def _file(reply: QueryReply, name: str) -> bytes:
    """Convert a result to a file, as `etcray sql` does."""
    import pyarrow as pa

    from etcray.sql.files import WRITERS

    content = io.BytesIO()
    WRITERS[name](pa.ipc.open_stream(reply.arrow).read_all(), content)
    return content.getvalue()


def _in_pieces(reply: QueryReply, content_type: str, content: bytes) -> HttpResponse:
    fields = (
        ("etcray-revision", str(reply.revision)),
        ("etcray-stale", "true" if reply.stale else "false"),
        ("etcray-elapsed-ms", f"{reply.elapsed_ms:.3f}"),
    )
    if len(content) <= SQL_CHUNK_BYTES:
        return HttpResponse(200, content_type, content, headers=fields)
    return HttpResponse(
        200, content_type, content[:SQL_CHUNK_BYTES], headers=fields, chunks=_rest_of(content)
    )


async def _rest_of(content: bytes) -> AsyncGenerator[bytes, None]:
    """The pieces after the first."""
    for start in range(SQL_CHUNK_BYTES, len(content), SQL_CHUNK_BYTES):
        yield content[start : start + SQL_CHUNK_BYTES]
