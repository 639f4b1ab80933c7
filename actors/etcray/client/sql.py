"""SQL queries over the history, sent as `POST /sql` to a gateway: the request, retries, and the result.

Each query has its own connection, and closing that cancels the query. So Ctrl-C, the caller's timeout and a
cancelled task all stop the work at the server too.
"""

from __future__ import annotations

import asyncio
import html
import http
import importlib
import json
import random
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from etcray.client.core.http2 import Metadata
from etcray.client.core.plain_http import Exchange, Request
from etcray.client.core.retry import EndpointRotation, pause_seconds
from etcray.client.core.tls import Tls, explain
from etcray.client.errors import CallError, EtcrayError, Reach, SqlError, UnavailableError, error_for
from etcray.client.time_zone import local_time_zone
from etcray.sql.parameters import Parameter as Parameter
from etcray.sql.parameters import Parameters as Parameters
from etcray.sql.parameters import to_json
from etcray.support.terminal import harmless
from etcray_storage.errors import Code
from etcray_storage.lineage import Lineage

if TYPE_CHECKING:
    import pyarrow as pa

ARROW: Final = "application/vnd.apache.arrow.stream"
ANSWER_MARGIN_SECONDS: Final = 15.0
"""Added to the query's time limit, which the server enforces, for queueing and transfer."""
DEFAULT_TIMEOUT_SECONDS: Final = 30.0
ROWS_AT_ONCE: Final = 10_000
"""Rows that are converted to Python objects at a time."""
REPR_ROWS: Final = 20
CELL_CHARACTERS: Final = 60


class SqlResult:
    """The result of a query. Rows are tuples of Python values, as from DuckDB's own client. A time that
    Python cannot represent, such as one after the year 9999, is a string. A notebook shows it as a table,
    and any consumer of the Arrow stream protocol reads it directly."""

    def __init__(self, revision: int, stale: bool, elapsed_ms: float, data: bytes) -> None:
        import pyarrow as pa

        self.revision: Final = revision
        """The answer is the state as of this revision of the store."""
        self.stale: Final = stale
        self.elapsed_ms: Final = elapsed_ms
        """The time at the server, including queueing."""
        self._table: pa.Table = pa.ipc.open_stream(data).read_all()
        metadata = self._table.schema.metadata or {}
        self.warning: Final[str] = metadata.get(b"etcray.warning", b"").decode()
        """Describes missing data, such as revisions that the history lacks; empty if the result is
        complete."""
        self.time_zone: Final[str] = metadata.get(b"etcray.time_zone", b"UTC").decode()
        """The zone in which the query interpreted times without a zone."""
        self.local_times: Final[dict[str, str]] = json.loads(metadata.get(b"etcray.local_times", b"{}"))
        """The times without a zone in the query, each with the instant and offset that it was read as."""
        self.lineage: Final = msgspec.json.decode(metadata.get(b"etcray.lineage", b"{}"), type=Lineage)
        """The `cluster_id` whose revisions these are, and the `ancestors` from which it was restored."""

    def __setstate__(self, state: dict[str, Any]) -> None:
        """The schema gives the attributes that the pickle of an earlier release lacks."""
        SqlResult.__init__(self, 0, False, 0.0, state["_table"].schema.serialize().to_pybytes())
        vars(self).update(state)

    @property
    def columns(self) -> list[str]:
        names: list[str] = self._table.column_names
        return names

    def arrow(self) -> pa.Table:
        return self._table

    def df(self) -> Any:
        """As a pandas DataFrame. A column with a time that pandas cannot represent holds Python objects.
        Raises ImportError without pandas."""
        pandas = _require("pandas", "df()")
        from etcray.sql.frames import pandas_frame

        return pandas_frame(self._table, pandas)

    def pl(self) -> Any:
        """As a polars DataFrame. A column with a value that polars cannot hold, such as a time after the year
        9999, is text. Raises ImportError without polars."""
        polars = _require("polars", "pl()")
        from etcray.sql.frames import polars_table

        return polars.from_arrow(polars_table(self._table))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """The Arrow PyCapsule interface: DuckDB, polars and pyarrow read a result directly."""
        return self._table.__arrow_c_stream__(requested_schema)

    def fetchall(self) -> list[tuple[Any, ...]]:
        return list(self)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        from etcray.sql.values import python_values

        for start in range(0, len(self), ROWS_AT_ONCE):
            columns = self._table.slice(start, ROWS_AT_ONCE).columns
            yield from zip(*map(python_values, columns, self._table.schema), strict=True)

    def __len__(self) -> int:
        return int(self._table.num_rows)

    def __repr__(self) -> str:
        rows = [self.columns, *self._first_rows()]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        rows.insert(1, ["-" * width for width in widths])
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
        return "\n".join([*lines, *self._notes()])

    def _repr_html_(self) -> str:
        """Render the result for Jupyter and other notebooks."""

        def row(tag: str, cells: list[str]) -> str:
            return f"<tr>{''.join(f'<{tag}>{html.escape(cell)}</{tag}>' for cell in cells)}</tr>"

        body = "".join(row("td", cells) for cells in self._first_rows())
        notes = "".join(f"<p>{html.escape(note)}</p>" for note in self._notes())
        return f"<table><thead>{row('th', self.columns)}</thead><tbody>{body}</tbody></table>{notes}"

    def _first_rows(self) -> list[list[str]]:
        from etcray.sql.values import exact_values

        shown = map(exact_values, self._table.slice(0, REPR_ROWS).columns, self._table.schema)
        return [[_text_of(cell) for cell in row] for row in zip(*shown, strict=True)]

    def _notes(self) -> list[str]:
        more = f", {REPR_ROWS} shown" if len(self) > REPR_ROWS else ""
        count = "1 row" if len(self) == 1 else f"{len(self)} rows"
        summary = f"({count}{more}; revision {self.revision}{', stale' if self.stale else ''})"
        return [summary, f"Warning: {self.warning}"] if self.warning else [summary]


def _require(package: str, method: str) -> Any:
    try:
        return importlib.import_module(package)
    except ImportError as error:
        wanted = f"{method} needs {package}: `pip install {package}`, or use fetchall() or arrow()"
        raise ImportError(wanted) from error


def _text_of(cell: object) -> str:
    if isinstance(cell, bytes):
        cell = cell.decode(errors="backslashreplace")
    text = "NULL" if cell is None else harmless(str(cell).replace("\n", "\\n"))
    return text if len(text) <= CELL_CHARACTERS else text[: CELL_CHARACTERS - 1] + "…"


class SqlCall:
    """One query. Call `run` in one thread; `abort` from another thread cancels it."""

    def __init__(
        self,
        query: str,
        parameters: Parameters | None,
        *,
        stale: bool,
        timeout: float | None,
        rows_max: int | None,
        retry_seconds: float,
        time_zone: str | None = None,
        show_secrets: bool = False,
    ) -> None:
        self._target = "/sql?show_secrets=true" if show_secrets else "/sql"
        self._seconds = DEFAULT_TIMEOUT_SECONDS if timeout is None else timeout
        self._retry_seconds = retry_seconds
        self._body = msgspec.json.encode(
            {
                "query": query,
                "parameters": to_json(parameters),
                "stale": stale,
                "timeout_ms": max(1, int(self._seconds * 1000)),
                "rows_max": rows_max or 0,
                "time_zone": time_zone or local_time_zone(),
            }
        )
        self._exchange: Exchange | None = None
        self._aborted = False

    def run(
        self, rotation: EndpointRotation, jitter: random.Random, tls: Tls, token: Metadata = ()
    ) -> SqlResult:
        """Raises SqlError, or UnavailableError if no gateway and no history could be reached in time.
        A query changes nothing, so it is retried until the deadline."""
        deadline = time.monotonic() + self._retry_seconds
        failures = 0
        while True:
            endpoint = rotation.current
            try:
                return self._attempt(endpoint, tls, token)
            except UnavailableError as error:
                failures += 1
                rotation.after_failure(Code.UNAVAILABLE, endpoint)
                pause = pause_seconds(failures, len(rotation.endpoints), jitter)
                if self._aborted or not error.is_passing or time.monotonic() + pause >= deadline:
                    raise
            time.sleep(pause)

    async def run_in_thread(
        self, rotation: EndpointRotation, jitter: random.Random, tls: Tls, token: Metadata = ()
    ) -> SqlResult:
        """Run like `run`, but in a thread. Cancelling the task cancels the query."""
        try:
            return await asyncio.to_thread(self.run, rotation, jitter, tls, token)
        except asyncio.CancelledError:
            self.abort()
            raise

    def abort(self) -> None:
        """Close the connection, which cancels the query."""
        self._aborted = True
        if self._exchange is not None:
            self._exchange.abort()

    def _attempt(self, endpoint: str, tls: Tls, token: Metadata) -> SqlResult:
        self._exchange = exchange = Exchange(endpoint, tls, self._seconds + ANSWER_MARGIN_SECONDS)
        if self._aborted:
            raise EtcrayError(Code.CANCELED, "the query was cancelled")
        headers = {"Content-Type": "application/json", "Accept": ARROW}
        metadata, data = answer_of(exchange, "POST", self._target, token, self._body, headers)
        return SqlResult(
            int(metadata["etcray-revision"]),
            metadata["etcray-stale"] == "true",
            float(metadata["etcray-elapsed-ms"]),
            data,
        )


def answer_of(
    exchange: Exchange,
    method: str,
    path: str,
    token: Metadata,
    body: bytes = b"",
    headers: Mapping[str, str] | None = None,
) -> tuple[Mapping[str, str], bytes]:
    """Send a request, and return the response's headers and body. Raises UnavailableError, or the error that
    the gateway reports."""
    login = {"Authorization": token[0][1]} if token else {}
    try:
        response = exchange.send(Request(method, path, {**(headers or {}), **login}, body))
    except (OSError, ValueError) as error:
        message = f"no response from {exchange.authority}: {explain(error)}"
        raise UnavailableError(Code.UNAVAILABLE, message) from error
    if "grpc-status" in response.headers or response.status == http.HTTPStatus.UNSUPPORTED_MEDIA_TYPE:
        message = f"{exchange.authority} serves only gRPC, and not {method} {path}: use a gateway's address"
        raise UnavailableError(Code.UNAVAILABLE, message)
    if response.status != http.HTTPStatus.OK:
        raise error_of(response.status, response.body)
    return response.headers, response.body


class _ErrorBody(msgspec.Struct):
    code: str = ""
    message: str = ""


_CODES: Final = {
    "invalid": Code.INVALID_ARGUMENT,
    "refused": Code.PERMISSION_DENIED,
    "invalid_argument": Code.INVALID_ARGUMENT,
    "unauthenticated": Code.UNAUTHENTICATED,
    "permission_denied": Code.PERMISSION_DENIED,
    "retention": Code.OUT_OF_RANGE,
    "timeout": Code.DEADLINE_EXCEEDED,
    "too_many_rows": Code.RESOURCE_EXHAUSTED,
    "out_of_memory": Code.RESOURCE_EXHAUSTED,
    "busy": Code.RESOURCE_EXHAUSTED,
    "cancelled": Code.CANCELED,
}


def error_of(status: int, data: bytes) -> EtcrayError:
    try:
        body = msgspec.json.decode(data, type=_ErrorBody)
    except msgspec.DecodeError:
        return UnavailableError(Code.UNAVAILABLE, f"the gateway answered with HTTP status {status}")
    if body.code == "unavailable":
        is_passing = status == http.HTTPStatus.SERVICE_UNAVAILABLE
        return UnavailableError(Code.UNAVAILABLE, body.message, is_passing=is_passing)
    code = _CODES.get(body.code, Code.UNKNOWN)
    if body.message.startswith("etcdserver: "):  # an auth error, not one of the query
        return error_for(CallError(code, body.message, Reach.ANSWERED), writes=False)
    return SqlError(code, body.message, body.code)
