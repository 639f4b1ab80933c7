"""DuckDB for untrusted SQL: an instance of its own for each query, in memory, locked.

The members' wrapper around DuckDB (`etcray_storage.files.engine`) owns files. This one never opens a database
file: it sees Parquet files that it is told by name, and Arrow tables that it is handed. It assumes that its
process may be killed.

The instance is locked by these settings, in this order:

- memory, threads, and a bounded directory to spill to, or none;
- no Python variables by name (`python_enable_replacements`), no extensions, no secrets;
- `allowed_paths`: exactly the part files, and only then no other file at all (the other order is refused);
- a limit on the execution time, for every connection of the instance;
- the configuration itself, last.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from types import ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple

import duckdb
import msgspec
import pyarrow as pa
from pyarrow.dataset import Dataset

from etcray_storage.query.result_types import POSTGRES_FUNCTION, marked, projection, relabelled

QueryParameters = Sequence[Any] | Mapping[str, Any]

PythonFunction = tuple[Callable[..., str | None], Sequence[str]]
"""A function that returns text, and the SQL types of its parameters."""

SCHEMA: Final = "store"
"""The schema of the internal relations, which users cannot name."""

_PURE_FUNCTIONS: Final = (POSTGRES_FUNCTION, "identify_kubernetes", "masking_")
"""PostgreSQL's functions must be allowed wherever an operator is. The others can run before a grouping,
which a correlated subquery would repeat for each outer row if they had side effects."""

_EXPLAIN: Final = re.compile(r"\s*EXPLAIN(\s+ANALYZE)?\s+", re.IGNORECASE)
_PARAMETER_TYPE: Final = re.compile(
    r"BOOLEAN|U?(TINYINT|SMALLINT|INTEGER|BIGINT|HUGEINT)|BIGNUM|FLOAT|DOUBLE|DECIMAL\(\d\d?, ?\d\d?\)"
    r"|VARCHAR|BLOB|JSON|UUID|DATE|INTERVAL|TIME(STAMP)?(TZ| WITH TIME ZONE)?|TIMESTAMP_(S|MS|NS)",
    re.IGNORECASE,
)


class VectorFunction(NamedTuple):
    """A function that takes and returns Arrow arrays, with the SQL types of its parameters and result."""

    function: Callable[..., pa.Array]
    types: Sequence[str]
    result: str


class Resources(NamedTuple):
    """An instance's limits other than memory."""

    threads: int = 1
    spill_directory: str = ""
    spill_bytes: int = 0


_MINIMAL: Final = Resources()


class Failure(Enum):
    """Why a query failed, as far as DuckDB can tell."""

    INVALID = "invalid"
    DENIED = "denied"
    INTERRUPTED = "interrupted"
    OUT_OF_MEMORY = "out_of_memory"


class QueryFailedError(Exception):
    """A query failed; the message is DuckDB's own, with the place in the statement."""

    def __init__(self, failure: Failure, message: str) -> None:
        super().__init__(message)
        self.failure = failure

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.failure, str(self)), vars(self)


class Parser:
    """DuckDB's parser on an instance that holds nothing. Parsing executes nothing."""

    def __init__(self) -> None:
        self._connection = duckdb.connect(
            ":memory:", config={"threads": 1, "async_threads": 0, "memory_limit": "64MiB"}
        )
        self._connection.execute("SET temp_directory = ''")
        self._connection.execute("SET enable_external_access = false")
        self._connection.execute("SET lock_configuration = true")

    def count(self, sql: str) -> int:
        """How many statements there are. Raises QueryFailedError for a syntax error."""
        try:
            return len(self._connection.extract_statements(sql))
        except ValueError as e:  # a kind of statement that the client library does not know
            raise QueryFailedError(Failure.DENIED, str(e)) from e
        except duckdb.Error as e:
            raise failed(e) from e

    def tree(self, sql: str) -> str:
        """The syntax tree of a SELECT, as JSON. For any other statement the JSON describes an error."""
        try:
            found = self._connection.execute("SELECT json_serialize_sql($1)", [sql]).fetchall()
        except duckdb.Error as e:
            raise failed(e) from e
        return str(found[0][0])

    def text(self, tree: str) -> str:
        """The statement that a tree stands for."""
        try:
            found = self._connection.execute("SELECT json_deserialize_sql($1::JSON)", [tree]).fetchall()
        except duckdb.Error as e:
            raise failed(e) from e
        return str(found[0][0])

    def expression(self, node: dict[str, Any]) -> str:
        """The text of an expression in a tree."""
        tree = msgspec.json.decode(self.tree("SELECT 1"))
        tree["statements"][0]["node"]["select_list"] = [{**node, "alias": ""}]
        return self.text(msgspec.json.encode(tree).decode()).removeprefix("SELECT ")

    def close(self) -> None:
        self._connection.close()


def bound(value: Any, connection: duckdb.DuckDBPyConnection) -> Any:
    """A parameter as DuckDB takes it. It is None, a bool, a number, text, bytes, a list, `{"struct": {...}}`
    or `{"type": name, "value": text}`. Raises QueryFailedError."""
    match value:
        case list():
            return [bound(item, connection) for item in value]
        case {"struct": fields}:
            return {name: bound(item, connection) for name, item in fields.items()}
        case {"type": name, "value": text}:
            if not _PARAMETER_TYPE.fullmatch(name):
                raise QueryFailedError(Failure.INVALID, f"a parameter cannot have the type {name!r}")
            return duckdb.Value(text, connection.sqltype(name))
    return value


def without_explain(sql: str) -> tuple[str, str]:
    """Split EXPLAIN, or EXPLAIN ANALYZE, from the statement behind it."""
    match = _EXPLAIN.match(sql)
    return (match[0], sql[match.end() :]) if match else ("", sql)


class Spare:
    """Holds at most one blank instance for the next query, because opening one takes as long as a small
    query. An instance is handed out once, and never comes back."""

    def __init__(self) -> None:
        self._blank: dict[tuple[int, int], duckdb.DuckDBPyConnection] = {}
        """The key is the threads and the memory limit with which it was opened."""

    def open(self, threads: int, memory_limit_mib: int) -> None:
        """If this fails, the next query opens its own instance, and reports the error."""
        if (threads, memory_limit_mib) not in self._blank:
            with suppress(duckdb.Error, MemoryError):
                self._blank = {(threads, memory_limit_mib): _connect(threads, memory_limit_mib)}

    def take(self, threads: int, memory_limit_mib: int) -> duckdb.DuckDBPyConnection:
        """The blank instance if it has these limits, and else a new one."""
        return self._blank.pop((threads, memory_limit_mib), None) or _connect(threads, memory_limit_mib)


def _connect(threads: int, memory_limit_mib: int) -> duckdb.DuckDBPyConnection:
    return duckdb.connect(
        ":memory:", config={"threads": threads, "async_threads": 0, "memory_limit": f"{memory_limit_mib}MiB"}
    )


class QueryEngine:
    """One locked instance. Not thread-safe, but `interrupt` may be called from any thread."""

    def __init__(
        self,
        relations: Mapping[str, pa.Table | Dataset],
        statements: Sequence[str],
        paths: Sequence[str],
        memory_limit_mib: int,
        timeout_ms: int,
        time_zone: str = "UTC",
        functions: Mapping[str, PythonFunction | VectorFunction] | None = None,
        without_rows: bool = False,
        resources: Resources = _MINIMAL,
        spare: Spare | None = None,
    ) -> None:
        """Make `relations` known as views of the schema `store`, run the trusted `statements`, which may
        read the files `paths` and call the `functions`, then lock. Raises QueryFailedError for an unknown
        `time_zone`, in which times without one are understood. `without_rows` makes empty tables of the
        relations."""
        self._connection = (spare or Spare()).take(resources.threads, memory_limit_mib)
        run = self._connection.execute
        try:
            run("SET TimeZone = $1", [time_zone])
        except duckdb.Error as e:
            self._connection.close()
            unknown = f"unknown time zone {time_zone!r}: use a name such as UTC or Europe/Berlin"
            raise QueryFailedError(Failure.INVALID, unknown) from e
        run("SET temp_directory = $1", [resources.spill_directory if resources.spill_bytes else ""])
        run(f"SET max_temp_directory_size = '{resources.spill_bytes:d}B'")
        # Without asynchronous threads, a recursive CTE would wait for a prefetch forever.
        run("SET disable_parquet_prefetching = true")
        run("SET python_enable_replacements = false")
        run("SET autoinstall_known_extensions = false")
        run("SET autoload_known_extensions = false")
        run("SET allow_community_extensions = false")
        run("SET allow_persistent_secrets = false")
        run(f"CREATE SCHEMA {SCHEMA}")
        for name, table in relations.items():
            self._connection.register(f"arrow_{name}", table)
            kind, limit = ("TABLE", "LIMIT 0") if without_rows else ("VIEW", "")
            run(f"CREATE {kind} {SCHEMA}.{name} AS SELECT * FROM arrow_{name} {limit}")
        for name, function in (functions or {}).items():
            if any(name in statement for statement in statements):
                self._create_function(name, function)
        for statement in statements:
            try:
                run(statement)
            except duckdb.Error as e:
                raise failed(e) from e
        run("SET allowed_paths = $1", [list(paths)])
        run("SET enable_external_access = false")
        run(f"SET GLOBAL max_execution_time = {timeout_ms}")
        run("SET lock_configuration = true")

    def _create_function(self, name: str, function: PythonFunction | VectorFunction) -> None:
        """Unless it is pure, it is declared to have side effects, so that DuckDB calls it once for a row, and
        does not copy the call into each condition that uses its result. Special NULL handling lets it return
        None."""
        is_pure = name.startswith(_PURE_FUNCTIONS)
        options: dict[str, Any] = {"null_handling": "special", "side_effects": not is_pure}
        result = "VARCHAR"
        if isinstance(function, VectorFunction):
            options["type"], result = "arrow", function.result
        with _numpy_or_placeholder():
            self._connection.create_function(name, function[0], list(function[1]), result, **options)

    def run(self, sql: str, parameters: QueryParameters, rows_per_batch: int) -> pa.RecordBatchReader:
        """Start a statement. Its result comes as it is computed, with the types of `result_types`; an error
        on the way is a duckdb or Arrow error, which `failed` explains. With 0 rows per batch the statement
        is only bound, and the result is empty."""
        try:
            if isinstance(parameters, Mapping):
                parameters = {name: bound(value, self._connection) for name, value in parameters.items()}
            else:
                parameters = [bound(value, self._connection) for value in parameters]
            result = self._connection.sql(sql, params=parameters or None)
            names, kinds = result.columns, result.types
            if not rows_per_batch:
                result, rows_per_batch = result.limit(0), 1
            projected = projection(names, kinds)
            reader = (result.project(projected) if projected else result).to_arrow_reader(rows_per_batch)
        except (duckdb.Error, ValueError, TypeError, MemoryError) as e:
            raise failed(e) from e
        columns = zip(reader.schema, names, kinds, strict=True)
        schema = pa.schema([marked(field.with_name(name), kind) for field, name, kind in columns])
        return pa.RecordBatchReader.from_batches(schema, (relabelled(batch, schema) for batch in reader))

    def plan(self, sql: str) -> str:
        """The bound plan of a checked statement as JSON, or JSON that says why there is none.

        A scan of an Arrow table has no such plan: see `without_rows`."""
        try:
            found = self._connection.execute("SELECT json_serialize_plan($1, optimize := false)", [sql])
            return str(found.fetchall()[0][0])
        except duckdb.Error as e:
            raise failed(e) from e

    def create_enum(self, name: str, values: Sequence[str]) -> None:
        """The name is put into SQL unchecked, so it must not come from a user."""
        self._connection.execute(f"CREATE TYPE {name} AS ENUM (SELECT unnest($1::VARCHAR[]))", [list(values)])

    def moment(self, text: str) -> str | None:
        """A time without a zone, resolved in the query's zone and with its offset; None if it is not a
        time."""
        query = "SELECT CAST(TRY_CAST($1 AS TIMESTAMPTZ) AS VARCHAR)"
        found: str | None = self._connection.execute(query, [text]).fetchall()[0][0]
        return found

    def interrupt(self) -> None:
        """Stop the statement that runs."""
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()


@contextmanager
def _numpy_or_placeholder() -> Iterator[None]:
    """DuckDB imports NumPy when a function is created, although no function here uses it. etcray
    does not depend on NumPy, and `query_worker` hides it. pyarrow has imported it if it is available."""
    if "numpy" in sys.modules:
        yield
        return
    placeholder = ModuleType("numpy")
    vars(placeholder).update(__version__="2.0.0", _core=SimpleNamespace(multiarray=None))
    sys.modules["numpy"] = placeholder
    try:
        yield
    finally:
        del sys.modules["numpy"]


def failed(error: BaseException) -> QueryFailedError:
    """Convert any error of a query to a QueryFailedError."""
    if isinstance(error, QueryFailedError):
        return error
    text = str(error)
    if isinstance(error, (duckdb.InterruptException, KeyboardInterrupt)) or "INTERRUPT Error" in text:
        return QueryFailedError(Failure.INTERRUPTED, text)
    if isinstance(error, (duckdb.OutOfMemoryException, MemoryError, pa.ArrowMemoryError)) or (
        "Out of Memory Error" in text or "bad_alloc" in text or "max_temp_directory_size" in text
    ):
        return QueryFailedError(Failure.OUT_OF_MEMORY, text)
    if isinstance(error, duckdb.PermissionException):
        return QueryFailedError(Failure.DENIED, text)
    return QueryFailedError(Failure.INVALID, text)
