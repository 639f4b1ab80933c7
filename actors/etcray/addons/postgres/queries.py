"""Runs a session's queries as `/sql` does, and accounts for the memory of results not yet sent."""

from __future__ import annotations

import asyncio
import datetime
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

import msgspec

from etcray.addons.postgres import messages
from etcray.addons.postgres.messages import Column, PostgresError, RowWriter
from etcray.addons.postgres.settings import time_zone
from etcray.gateway.api.sql import SqlApi
from etcray.gateway.audit import Answered, Listener
from etcray.protocol.history import QueryReply, QueryRequest
from etcray_storage.addons.postgres.types import TEXT
from etcray_storage.errors import INVALID_AUTH_TOKEN, USER_EMPTY, Code, EtcdError
from etcray_storage.protocol.commands import By
from etcray_storage.protocol.limits import MIB

HELD_BYTES_MAX: Final = 1_024 * MIB
"""The limit on results, parameters and prepared statements, across all sessions of a gateway."""
OWN_BYTES: Final = 1 * MIB
"""Each session may hold this much even at the shared limit, so that other sessions' open cursors cannot block
it."""
RETRY_SECONDS: Final = 0.2

_FAILURES: Final = {
    "invalid": ("42000", Code.INVALID_ARGUMENT),
    "refused": (messages.INSUFFICIENT_PRIVILEGE, Code.INVALID_ARGUMENT),
    "retention": ("22003", Code.INVALID_ARGUMENT),
    "timeout": (messages.QUERY_CANCELED, Code.DEADLINE_EXCEEDED),
    "cancelled": (messages.QUERY_CANCELED, Code.CANCELED),
    "too_many_rows": (messages.PROGRAM_LIMIT_EXCEEDED, Code.RESOURCE_EXHAUSTED),
    "out_of_memory": (messages.OUT_OF_MEMORY, Code.RESOURCE_EXHAUSTED),
    "busy": (messages.INSUFFICIENT_RESOURCES, Code.RESOURCE_EXHAUSTED),
    "unavailable": (messages.CANNOT_CONNECT_NOW, Code.UNAVAILABLE),
}
"""Maps an error code of `/sql` to the SQLSTATE and the code for the audit log."""
_INVALID: Final = {
    "Parser Error": messages.SYNTAX_ERROR,
    "Conversion Error": messages.INVALID_TEXT_REPRESENTATION,
    "Not implemented Error": messages.FEATURE_NOT_SUPPORTED,
    "Out of Range Error": "22003",
}
"""Maps the prefix of DuckDB's error message to the SQLSTATE."""


class Rows(Protocol):
    """The rows of a result that have not been sent yet."""

    columns: list[Column]
    remaining: int
    warning: str
    parameter_types: dict[str, str]

    def skip(self, count: int) -> None: ...

    def encode(
        self, count: int, described: Sequence[Column], are_binary: Sequence[bool], write: RowWriter
    ) -> bytes:
        """The next rows: at least one, and at most `count`."""


class TextRows:
    """A small result that the gateway produces itself, as for SHOW."""

    def __init__(self, columns: Sequence[Column], rows: Sequence[Sequence[str]] = ()) -> None:
        self.columns = list(columns)
        self.remaining = len(rows)
        self.warning = ""
        self.parameter_types: dict[str, str] = {}
        self._rows = rows

    def skip(self, count: int) -> None:
        self.remaining -= count

    def encode(
        self, count: int, described: Sequence[Column], are_binary: Sequence[bool], write: RowWriter
    ) -> bytes:
        rows = self._rows[len(self._rows) - self.remaining :][:count]
        self.remaining -= len(rows)
        return b"".join(write([value.encode() for value in row]) for row in rows)


def text_columns(*names: str) -> list[Column]:
    return [Column(name, TEXT.oid) for name in names]


@dataclass
class Shared:
    """State shared by the sessions of a gateway."""

    sql: SqlApi
    listener: Listener | None
    held_bytes: int = 0


class Queries:
    """Runs the queries of one session, and accounts for its memory."""

    def __init__(self, shared: Shared, by: By | None, address: str) -> None:
        self._shared = shared
        self._by = by
        self._address = address
        self._running: asyncio.Task[QueryReply] | None = None
        self.held_bytes = 0
        self.is_cancelled = False
        """A cancel request came since the session last cleared this."""

    def hold(self, size: int) -> None:
        """Reserve `size` bytes, or release them if it is negative. Raises PostgresError."""
        if (
            size > 0
            and self._shared.held_bytes + size > HELD_BYTES_MAX
            and self.held_bytes + size > OWN_BYTES
        ):
            raise PostgresError(
                messages.OUT_OF_MEMORY,
                f"open results at this gateway exceed {HELD_BYTES_MAX // MIB} MiB: close cursors, or retry",
            )
        self._shared.held_bytes += size
        self.held_bytes += size

    def cancel(self) -> None:
        self.is_cancelled = True
        if self._running is not None:
            self._running.cancel()

    def check_cancelled(self) -> None:
        if self.is_cancelled:
            raise PostgresError(messages.QUERY_CANCELED, "canceling statement due to user request")

    async def run(
        self, sql: str, parameters: list[Any], settings: dict[str, str], *, only_columns: bool = False
    ) -> tuple[Rows, int]:
        """The rows, and their size in bytes. Raises PostgresError."""
        zone_name, zone = time_zone(settings["timezone"])
        request = QueryRequest(
            query_id="",
            sql=sql,
            parameters=parameters,
            stale=settings["etcray.stale"] == "on",
            timeout_ms=int(settings["statement_timeout"]),
            rows_max=int(settings["etcray.rows_max"]),
            time_zone=zone_name,
            only_columns=only_columns,
            postgres=settings,
            masks_secrets=settings["etcray.show_secrets"] == "off",
        )
        reply = await self._ask(request)
        if reply.error_code:
            state = _FAILURES[reply.error_code][0]
            if reply.error_code == "invalid":
                state = _INVALID.get(reply.error_message.partition(":")[0], state)
            raise PostgresError(state, reply.error_message)
        return await asyncio.to_thread(_rows, reply.arrow, zone), len(reply.arrow)

    async def _ask(self, request: QueryRequest) -> QueryReply:
        self.check_cancelled()
        began_at, code, size = time.monotonic(), Code.CANCELED, 0
        self._running = running = asyncio.create_task(self._ask_until_available(request))
        try:
            await asyncio.wait([running])
            if running.cancelled():
                self.check_cancelled()
            reply = running.result()
            code, size = _FAILURES[reply.error_code][1] if reply.error_code else Code.OK, len(reply.arrow)
            return reply
        except EtcdError as error:
            code = error.code
            raise refusal(error) from error
        finally:
            running.cancel()
            self._running = None
            user = "" if self._by is None else self._by[0]
            audit(
                self._shared, user, self._address, "/postgres/query", began_at, code, len(request.sql), size
            )

    async def _ask_until_available(self, request: QueryRequest) -> QueryReply:
        """Retry while the history starts or restarts, because PostgreSQL clients, unlike etcray's, do not."""
        sql, deadline = self._shared.sql, time.monotonic() + request.timeout_ms / 1000
        while True:
            reply = await sql.query(self._by, request)
            remaining_ms = int((deadline - time.monotonic() - RETRY_SECONDS) * 1000)
            if reply.error_code != "unavailable" or not sql.is_kept or remaining_ms <= 0:
                return reply
            await asyncio.sleep(RETRY_SECONDS)
            request = msgspec.structs.replace(request, timeout_ms=remaining_ms)


def audit(
    shared: Shared,
    user: str,
    address: str,
    method: str,
    began_at: float,
    code: Code,
    received: int,
    sent: int,
) -> None:
    if shared.listener is not None:
        microseconds = round((time.monotonic() - began_at) * 1e6)
        shared.listener(Answered(user, address, method, b"", b"", received, sent, microseconds, code))


def refusal(error: EtcdError) -> PostgresError:
    """Convert an etcd error. An invalidated login is fatal, so that a connection pool replaces the
    session."""
    if error.number in (USER_EMPTY.number, INVALID_AUTH_TOKEN.number):
        text = f"{error.message}: authentication was enabled, or the user was changed; connect again"
        return PostgresError(messages.INVALID_AUTHORIZATION, text, is_fatal=True)
    if error.code is Code.PERMISSION_DENIED:
        return PostgresError(messages.INSUFFICIENT_PRIVILEGE, error.message)
    return PostgresError(messages.CANNOT_CONNECT_NOW, error.message)


def _rows(arrow: bytes, zone: datetime.tzinfo) -> Rows:
    from etcray.addons.postgres.results import ArrowRows  # imports Arrow, which most gateways never need

    return ArrowRows(arrow, zone)
