"""Fetches members' logs for a query that calls `raft_log()` or `raft_commands()`, piece by piece."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec
import pyarrow as pa

from etcray.history.links import MemberLinks
from etcray.protocol.log_entries import AppliedEntry, LogEntriesRequest, decode_reply
from etcray.protocol.member import encode
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.history.erasures import Erasure, without_payloads
from etcray_storage.history.rows import MemberLogs, SideTables
from etcray_storage.log.columns import EntryRow, arrow_table
from etcray_storage.log.table import Piece
from etcray_storage.machine.outcomes import decode_outcomes
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import MemberId
from etcray_storage.query.execution.log_commands import command_rows
from etcray_storage.query.execution.raft_log import INDEX_MAX, LOG_ROWS_SCHEMA
from etcray_storage.query.messages import (
    CANCELLED,
    INVALID,
    TIMEOUT,
    TOO_MANY_ROWS,
    UNAVAILABLE,
    LogRange,
    Query,
    QueryAnswer,
)

LOG_QUERY_BYTES_MAX: Final = 64 * MIB
"""The size of the entries that one query may fetch. Payloads count only if the query reads them."""

CALL_SECONDS: Final = 5.0
CATCH_UP_SECONDS: Final = 1.0
"""How long a lagging member gets to receive what was committed before the query. After that its log is shown
as it is, since users want to inspect a stuck member.
"""
RETRY_SECONDS: Final = 0.02


class LogFetchError(Exception):
    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code

    def __reduce__(self) -> tuple[object, ...]:
        return LogFetchError, (self.code, str(self))


class LogFetch:
    """Fetches the logs for one query. Every loop ends at its deadline."""

    def __init__(
        self,
        links: MemberLinks,
        members: Mapping[str, MemberId],
        revision: int,
        deadline: float,
        is_cancelled: Callable[[], bool],
        erasures: Sequence[Erasure] = (),
    ) -> None:
        self._erasures = erasures
        self._links = links
        self._members = members
        self._revision = revision
        self._deadline = deadline
        self._is_cancelled = is_cancelled
        self._warnings: dict[str, str] = {}
        """By member."""
        self._lagging: set[str] = set()
        """The members that did not catch up in time."""

    def run_query(
        self, query: Query, sides: SideTables, ranges: Sequence[LogRange], run: Callable[..., QueryAnswer]
    ) -> QueryAnswer:
        """Run the query on the entries without payloads, and again with payloads if it reads them."""
        for with_payload in (False, True):
            try:
                logs = self._fetch(ranges, with_payload)
            except LogFetchError as error:
                return QueryAnswer(error.code, str(error), 0)
            remaining_ms = max(int((self._deadline - time.monotonic()) * 1000), 1)
            warning = "; ".join(filter(None, self._warnings.values()))
            asked = msgspec.structs.replace(query, timeout_ms=remaining_ms, commands_warning=warning)
            answer = run(asked, sides=sides._replace(logs=logs))
            if not answer.wanted_logs:
                break
        return answer

    def _fetch(self, ranges: Sequence[LogRange], with_payload: bool) -> MemberLogs:
        tables = [LOG_ROWS_SCHEMA.empty_table()]
        for wanted in ranges:
            if wanted.member not in self._members:
                known = ", ".join(sorted(self._members))
                raise LogFetchError(INVALID, f"there is no member {wanted.member!r}: the members are {known}")
            bytes_left = LOG_QUERY_BYTES_MAX - sum(table.nbytes for table in tables)
            tables += self._entries(wanted, with_payload, bytes_left)
        entries = pa.concat_tables(tables)
        return MemberLogs(
            without_payloads(entries, self._erasures) if with_payload else entries, with_payload
        )

    def _entries(self, wanted: LogRange, with_payload: bool, bytes_max: int) -> list[pa.Table]:
        """Fetch the entries up to the member's last index at the first call. Start again if its log is
        compacted or overwritten meanwhile.
        """
        tables: list[pa.Table] = []
        first, last, size = wanted.first_index, wanted.last_index, 0
        term: int | None = None
        known: list[int] = []
        unknown: list[int] = []
        while first <= last:
            piece, applied = self._piece(wanted, first, last, with_payload)
            is_compacted = piece.first_index > first
            is_replaced = piece.last_index < first or (bool(piece.rows) and piece.previous_term != term)
            if tables and (is_compacted or is_replaced):
                tables, first, last, size = [], wanted.first_index, wanted.last_index, 0
                known, unknown = [], []
                continue
            first, last = max(first, piece.first_index), min(last, piece.last_index)
            if piece.rows:
                rows = [_log_row(row, applied.get(row[0]), wanted, with_payload) for row in piece.rows]
                tables.append(arrow_table(rows, LOG_ROWS_SCHEMA))
                known += applied
                unknown += (
                    one[0]
                    for one, row in zip(piece.rows, rows, strict=True)
                    if row[-1] and one[0] not in applied
                )
                first, term, size = piece.rows[-1][0] + 1, piece.rows[-1][1], size + tables[-1].nbytes
            if size > bytes_max:
                function = "raft_commands" if wanted.with_commands else "raft_log"
                other_way = "leave out the column payload, or " if with_payload else ""
                raise LogFetchError(
                    TOO_MANY_ROWS,
                    f"the query needs more than {LOG_QUERY_BYTES_MAX // MIB} MiB of log entries: "
                    f"{other_way}give a range within {piece.first_index} to {piece.last_index}, "
                    f"as in {function}('{wanted.member}', {max(last - 9, piece.first_index)}, {last})",
                )
        self._warnings[wanted.member] = self._warning(wanted.member, known, unknown)
        return tables

    def _warning(self, member: str, known: Sequence[int], unknown: Sequence[int]) -> str:
        """`unknown` are the entries whose commands have no outcome. Those after the `known` ones are newer
        than the query, unless the member lags."""
        first_known = min(known, default=INDEX_MAX)
        earlier = [index for index in unknown if index < first_known]
        later = unknown[len(earlier) :] if member in self._lagging else ()
        ranges = " and ".join(f"{some[0]} to {some[-1]}" for some in (earlier, later) if some)
        return ranges and (
            f"{member} has no revision, outcome or leader for the entries {ranges}, so a join on revision "
            "leaves them out: it knows these only for the newest entries that it has applied since it "
            "started, so ask another member"
        )

    def _piece(
        self, wanted: LogRange, first: int, last: int, with_payload: bool
    ) -> tuple[Piece, dict[int, AppliedEntry]]:
        decodes = wanted.with_commands
        catch_up_by = time.monotonic() + CATCH_UP_SECONDS
        while True:
            revision = 0 if wanted.member in self._lagging else self._revision
            request = LogEntriesRequest(first, last, with_payload or decodes, revision, decodes)
            reply = decode_reply(self._call(wanted.member, encode(request)))
            if reply.piece is not None:
                return reply.piece, reply.applied
            time.sleep(RETRY_SECONDS)
            if time.monotonic() > catch_up_by:
                self._lagging.add(wanted.member)

    def _call(self, name: str, request: bytes) -> bytes:
        remaining = self._deadline - time.monotonic()
        if self._is_cancelled():
            raise LogFetchError(CANCELLED, "the query was cancelled")
        if remaining <= 0:
            raise LogFetchError(TIMEOUT, f"the query timed out while reading the log of {name}")
        try:
            return self._links.call(
                self._members[name], Kind.LOG_ENTRIES, request, min(remaining, CALL_SECONDS)
            )
        except MemberUnreachableError as error:
            raise LogFetchError(UNAVAILABLE, f"cannot read the log of {name}: {error}") from error


def _log_row(
    row: EntryRow, applied: AppliedEntry | None, wanted: LogRange, with_payload: bool
) -> tuple[object, ...]:
    """A row of LOG_ROWS_SCHEMA. A payload that was fetched only to be decoded is left out."""
    payload = row[-1]
    leader, outcomes = (applied.leader, decode_outcomes(applied.outcomes)) if applied else ("", None)
    decoded = command_rows(payload, outcomes) if payload and wanted.with_commands else []
    return *row[:-1], payload if with_payload else None, wanted.member, leader or None, decoded
