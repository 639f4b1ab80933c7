"""A session after its login: simple and extended queries, prepared statements, portals and transactions.

A query runs when its portal is first described or executed, and its whole result is then buffered here. A
transaction is only protocol state that clients expect: it holds no snapshot and no lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from etcray.addons.postgres import messages
from etcray.addons.postgres.commands import ALL_ROWS, EMPTY, Command, checked_name, commands
from etcray.addons.postgres.copying import CopyFormat, CopyWriter
from etcray.addons.postgres.messages import (
    INT16,
    INT32,
    UINT16,
    UINT32,
    Column,
    Fields,
    PostgresError,
    message,
)
from etcray.addons.postgres.parameters import example, parameter, parameter_types, with_inferred
from etcray.addons.postgres.queries import Queries, Rows, TextRows, text_columns
from etcray.addons.postgres.settings import SETTINGS, Settings
from etcray.addons.postgres.stream import Stream
from etcray.gateway.api.sql import SQL_BODY_BYTES_MAX
from etcray_storage.addons.postgres.types import TEXT
from etcray_storage.protocol.limits import KIB

STATEMENTS_MAX: Final = 1_024
PORTALS_MAX: Final = 64
SAVEPOINTS_MAX: Final = 256
"""These three limits apply per session."""
INLINE_BYTES: Final = 4 * KIB
"""A longer message is parsed in a thread."""

IDLE, IN_TRANSACTION, FAILED = b"I", b"T", b"E"
_TAGS: Final = {
    "rollback to": "ROLLBACK",
    "set local": "SET",
    "set transaction": "SET",
    "discard": "DISCARD ALL",
    "declare": "DECLARE CURSOR",
    "close": "CLOSE CURSOR",
}
"""The CommandComplete tags that differ from the command's kind."""

ResultT = TypeVar("ResultT")


@dataclass
class Statement:
    command: Command
    oids: list[int] = field(default_factory=list)
    """The types of the statement's parameters."""
    size: int = 0
    declared: list[int] = field(default_factory=list)
    """The oids that the client gave."""
    columns: list[Column] | None = None
    """The description last sent to the client, which may execute the statement again without asking."""


@dataclass
class Portal:
    statement: Statement
    parameters: list[Any] = field(default_factory=list)
    formats: list[int] = field(default_factory=list)
    size: int = 0
    rows: Rows | None = None
    is_held: bool = False


class Session:
    def __init__(self, stream: Stream, queries: Queries, settings: Settings) -> None:
        self._stream = stream
        self._queries = queries
        self._settings = settings
        self._statements: dict[str, Statement] = {}
        self._portals: dict[str, Portal] = {}
        self._savepoints: list[str | None] = []
        self._status = IDLE
        self.is_busy = False
        """A message is being handled."""
        self._handlers: dict[bytes, Callable[[Fields, int], Awaitable[None]]] = {
            b"Q": self._query,
            b"P": self._parse,
            b"B": self._bind,
            b"D": self._describe,
            b"E": self._execute,
            b"C": self._close,
        }

    async def serve(self) -> None:
        """Handle messages until the client sends Terminate. Raises a fatal PostgresError."""
        self._ready()
        is_skipping = False
        while (kind := await self._stream.read(1)) != b"X":
            body = await self._stream.read_body(SQL_BODY_BYTES_MAX)
            if kind in (b"S", b"H"):
                is_skipping = is_skipping and kind == b"H"
                self._ready() if kind == b"S" else self._stream.flush()
            elif kind not in self._handlers:
                text = f"unsupported frontend message type {kind[0]}"
                raise PostgresError(messages.PROTOCOL_VIOLATION, text, is_fatal=True)
            elif not is_skipping:
                # After an error in an extended query, all messages up to the next Sync are ignored.
                is_skipping = not await self._handle(kind, body) and kind != b"Q"
                if kind == b"Q":
                    self._ready()
            await self._stream.pace()

    async def _handle(self, kind: bytes, body: bytes) -> bool:
        self.is_busy, self._queries.is_cancelled = True, False
        try:
            await self._handlers[kind](Fields(body), len(body))
        except PostgresError as error:
            if error.is_fatal:
                raise
            self._stream.write(error.message())
            self._stream.flush()
            self._status = IDLE if self._status == IDLE else FAILED
            return False
        finally:
            self.is_busy = False
        return True

    def _ready(self) -> None:
        if self._status == IDLE:
            self._end_transaction(is_undone=False)
        for name, value in self._settings.changes():
            self._stream.write(message(b"S", messages.text(name, value)))
        self._stream.write(message(b"Z", self._status))
        self._stream.flush()

    # --- messages ---------------------------------------------------------------------------------

    async def _query(self, fields: Fields, size: int) -> None:
        sql = fields.text()
        fields.end()
        for command in await _sized_call(size, commands, sql) or [EMPTY]:
            portal = self._open("", Portal(Statement(command)))
            if (rows := await self._rows_of(portal)) is not None:
                self._describe_rows(portal, rows)
            await self._run(portal, ALL_ROWS)
            self._drop_portal("")
            await self._stream.pace()

    async def _parse(self, fields: Fields, size: int) -> None:
        name, sql, declared = checked_name(fields.text()), fields.text(), fields.numbers(UINT32)
        fields.end()
        if name and name in self._statements:
            raise PostgresError(messages.DUPLICATE_STATEMENT, f'prepared statement "{name}" already exists')
        self._drop_statement(name)
        _check_count(len(self._statements), STATEMENTS_MAX, "prepared statements")
        command, *others = await _sized_call(size, commands, sql) or [EMPTY]
        if others:
            raise PostgresError(
                messages.SYNTAX_ERROR, "cannot insert multiple commands into a prepared statement"
            )
        oids = await _sized_call(size, parameter_types, sql, declared)
        size += 8 * (len(oids) + len(declared))
        self._queries.hold(size)
        self._statements[name] = Statement(command, oids, size, declared)
        self._stream.write(message(b"1"))

    async def _bind(self, fields: Fields, size: int) -> None:
        name, statement = checked_name(fields.text()), self._statement(fields.text())
        parameters, formats = await _sized_call(size, _bound, fields, statement.oids)
        self._open(name, Portal(statement, parameters, formats, size + statement.size))
        self._stream.write(message(b"2"))

    async def _describe(self, fields: Fields, size: int) -> None:
        is_statement, name = fields.take(1) == b"S", fields.text()
        if not is_statement:
            portal = self._portal(name)
        else:
            portal = Portal(statement := self._statement(name))
            if statement.command.kind == "query" or (statement.oids and statement.command.text):
                self._check_status(statement.command)
                examples: list[Any] = await _sized_call(
                    8 * len(statement.oids), list, map(example, statement.oids)
                )
                described, _ = await self._queries.run(
                    statement.command.text or "", examples, self._settings.values, only_columns=True
                )
                statement.oids = with_inferred(statement.oids, described.parameter_types, statement.declared)
                portal.rows = described if statement.command.kind == "query" else None
            self._stream.write(messages.parameter_description(statement.oids))
        if (rows := await self._rows_of(portal)) is None:
            self._stream.write(message(b"n"))
        else:
            self._describe_rows(portal, rows)

    async def _execute(self, fields: Fields, size: int) -> None:
        portal, limit = self._portal(fields.text()), fields.number(INT32)
        await self._run(portal, limit if limit > 0 else ALL_ROWS)

    async def _close(self, fields: Fields, size: int) -> None:
        drop = self._drop_statement if fields.take(1) == b"S" else self._drop_portal
        drop(fields.text())
        self._stream.write(message(b"3"))

    # --- rows -------------------------------------------------------------------------------------

    async def _rows_of(self, portal: Portal) -> Rows | None:
        """The portal's rows; runs its query on first use. None if the command has no result."""
        command, values = portal.statement.command, self._settings.values
        self._check_status(command)
        if command.kind == "fetch":
            return self._cursor(command.name)
        if portal.rows is None and command.kind == "show":
            if command.name is None:
                listed = sorted((SETTINGS[name].name, value) for name, value in values.items())
                portal.rows = TextRows(text_columns("name", "setting"), listed)
            else:
                portal.rows = TextRows(text_columns(SETTINGS[command.name].name), [[values[command.name]]])
        elif portal.rows is None and command.kind == "query":
            rows, size = await self._queries.run(command.text or "", portal.parameters, values)
            self._queries.hold(size)
            portal.rows, portal.size = rows, portal.size + size
            if rows.warning and values["client_min_messages"] != "error":
                self._stream.write(messages.warning(rows.warning))
        return portal.rows

    def _describe_rows(self, portal: Portal, rows: Rows) -> None:
        are_binary = messages.binary_flags(portal.formats, len(rows.columns))
        portal.statement.columns = rows.columns
        self._stream.write(messages.row_description(rows.columns, are_binary))

    async def _run(self, portal: Portal, limit: int) -> None:
        command = portal.statement.command
        rows = await self._rows_of(portal)
        if command is EMPTY:
            self._stream.write(message(b"I"))
            return
        if rows is None:
            tag = await self._run_command(portal)
        else:
            is_fetch = command.kind == "fetch"
            count = await self._send(portal, rows, min(limit, command.rows) if is_fetch else limit)
            if rows.remaining and (not is_fetch or limit < command.rows):
                self._stream.write(message(b"s"))
                return
            tag = {"query": f"SELECT {count}", "fetch": f"FETCH {count}"}.get(command.kind, "SHOW")
        self._stream.write(message(b"C", messages.text(tag)))

    async def _send(self, portal: Portal, rows: Rows, limit: int) -> int:
        described = portal.statement.columns or rows.columns
        are_binary = messages.binary_flags(portal.formats, len(described))
        if [column.name for column in described] != [column.name for column in rows.columns] or any(
            is_binary and told.oid not in (column.oid, TEXT.oid)
            for told, column, is_binary in zip(described, rows.columns, are_binary, strict=True)
        ):
            text = "cached plan must not change result type"  # the routine name makes JDBC prepare again
            raise PostgresError(messages.FEATURE_NOT_SUPPORTED, text, routine="RevalidateCachedQuery")
        return await self._write(rows, limit, described, are_binary, messages.data_row)

    async def _write(
        self,
        rows: Rows,
        limit: int,
        described: list[Column],
        are_binary: list[bool],
        write: messages.RowWriter,
    ) -> int:
        count = min(limit, rows.remaining)
        end = rows.remaining - count
        while rows.remaining > end:
            self._queries.check_cancelled()
            self._stream.write(
                await asyncio.to_thread(rows.encode, rows.remaining - end, described, are_binary, write)
            )
            await self._stream.pace()
        return count

    # --- commands without a result ----------------------------------------------------------------

    async def _run_command(self, portal: Portal) -> str:
        """Returns the command's tag."""
        command = portal.statement.command
        kind, name = command.kind, command.name
        if kind == "commit" and self._status == FAILED:
            kind = "rollback"
        match kind:
            case "begin" if self._status == IDLE:
                self._settings.begin()
                self._status = IN_TRANSACTION
            case "commit" | "rollback":
                self._end_transaction(is_undone=kind == "rollback" and self._status != IDLE)
            case "savepoint" | "release" | "rollback to":
                self._change_savepoints(kind, name)
            case "set" | "set local" | "reset" if name is not None:
                self._settings.set(name, command.text, is_local=kind == "set local")
            case "reset":
                self._settings.reset()
            case "deallocate" | "close" if name is not None:
                self._statement(name) if kind == "deallocate" else self._portal(name)
                self._drop_statement(name) if kind == "deallocate" else self._drop_portal(name)
            case "deallocate" | "close" | "discard":
                self._drop_all(statements=kind != "close", portals=kind != "deallocate")
                if kind == "discard":
                    self._settings.reset()
                return {"deallocate": "DEALLOCATE ALL", "close": "CLOSE CURSOR ALL"}.get(
                    kind, _TAGS["discard"]
                )
            case "declare":
                await self._declare(command, portal.parameters)
            case "copy" if command.copy_format is not None:
                return f"COPY {await self._copy(command, command.copy_format, portal)}"
            case "move":
                rows = self._cursor(name)
                rows.skip(count := min(command.rows, rows.remaining))
                return f"MOVE {count}"
        return _TAGS.get(kind, kind.upper())

    async def _copy(self, command: Command, form: CopyFormat, portal: Portal) -> int:
        query = Portal(Statement(Command("query", text=command.text)), portal.parameters)
        try:
            rows = await self._rows_of(query)
            assert rows is not None, "a query has rows"
            writer, columns = CopyWriter(form), rows.columns
            self._stream.write(writer.begin(columns))
            count = await self._write(rows, ALL_ROWS, columns, [writer.is_binary] * len(columns), writer.row)
            self._stream.write(writer.end())
            return count
        finally:
            self._queries.hold(-query.size)

    async def _declare(self, command: Command, parameters: list[Any]) -> None:
        name = command.name or ""
        if self._status == IDLE and not command.is_held:
            raise PostgresError(
                messages.NO_ACTIVE_TRANSACTION, "DECLARE CURSOR needs a transaction, or WITH HOLD"
            )
        query = Statement(Command("query", text=command.text))
        cursor = self._open(name, Portal(query, parameters, is_held=command.is_held))
        try:
            await self._rows_of(cursor)
        except PostgresError:
            self._drop_portal(name)
            raise

    def _change_savepoints(self, kind: str, name: str | None) -> None:
        if self._status == IDLE:
            raise PostgresError(
                messages.NO_ACTIVE_TRANSACTION, "savepoints can only be used in a transaction"
            )
        if kind == "savepoint":
            _check_count(len(self._savepoints), SAVEPOINTS_MAX, "savepoints")
            self._savepoints.append(name)
        elif name not in self._savepoints:
            raise PostgresError(messages.INVALID_SAVEPOINT, f'savepoint "{name}" does not exist')
        else:
            after = len(self._savepoints) - self._savepoints[::-1].index(name)
            del self._savepoints[after - (kind == "release") :]
            self._status = IN_TRANSACTION

    def _end_transaction(self, *, is_undone: bool) -> None:
        self._status = IDLE
        self._savepoints.clear()
        self._settings.end(is_undone=is_undone)
        for name in [name for name, portal in self._portals.items() if not portal.is_held]:
            self._drop_portal(name)

    def _check_status(self, command: Command) -> None:
        if self._status == FAILED and command.kind not in ("commit", "rollback", "rollback to", "empty"):
            text = "current transaction is aborted, commands ignored until end of transaction block"
            raise PostgresError(messages.IN_FAILED_TRANSACTION, text)

    # --- statements and portals -------------------------------------------------------------------

    def _statement(self, name: str) -> Statement:
        if name not in self._statements:
            raise PostgresError(
                messages.INVALID_STATEMENT_NAME, f'prepared statement "{name}" does not exist'
            )
        return self._statements[name]

    def _portal(self, name: str) -> Portal:
        if name not in self._portals:
            raise PostgresError(messages.INVALID_CURSOR_NAME, f'cursor "{name}" does not exist')
        return self._portals[name]

    def _cursor(self, name: str | None) -> Rows:
        rows = self._portal(name or "").rows
        if rows is None:
            raise PostgresError(messages.INVALID_CURSOR_NAME, f'portal "{name}" has not been run')
        return rows

    def _open(self, name: str, portal: Portal) -> Portal:
        if name and name in self._portals:
            raise PostgresError(messages.DUPLICATE_CURSOR, f'cursor "{name}" already exists')
        self._drop_portal(name)
        if name:  # the unnamed portal is exempt, because CLOSE needs it
            _check_count(len(self._portals.keys() - {""}), PORTALS_MAX, "open cursors")
        self._queries.hold(portal.size)
        self._portals[name] = portal
        return portal

    def _drop_portal(self, name: str) -> None:
        if name in self._portals:
            self._queries.hold(-self._portals.pop(name).size)

    def _drop_statement(self, name: str) -> None:
        if name in self._statements:
            self._queries.hold(-self._statements.pop(name).size)

    def _drop_all(self, *, statements: bool, portals: bool) -> None:
        for name in list(self._statements) if statements else ():
            self._drop_statement(name)
        for name in list(self._portals) if portals else ():
            self._drop_portal(name)


def _bound(fields: Fields, oids: list[int]) -> tuple[list[Any], list[int]]:
    """The parameters and the result formats of a Bind."""
    formats = fields.numbers(INT16)
    values = [fields.value() for _ in range(fields.number(UINT16))]
    if len(values) != len(oids):
        text = f"bind message supplies {len(values)} parameters, but the statement requires {len(oids)}"
        raise PostgresError(messages.PROTOCOL_VIOLATION, text)
    given = zip(oids, values, messages.binary_flags(formats, len(values)), strict=True)
    return [parameter(place, *one) for place, one in enumerate(given, 1)], fields.numbers(INT16)


def _check_count(count: int, limit: int, what: str) -> None:
    if count >= limit:
        raise PostgresError(messages.PROGRAM_LIMIT_EXCEEDED, f"a session may have at most {limit} {what}")


async def _sized_call(size: int, function: Callable[..., ResultT], *arguments: Any) -> ResultT:
    return function(*arguments) if size <= INLINE_BYTES else await asyncio.to_thread(function, *arguments)
