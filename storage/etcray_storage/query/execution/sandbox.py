"""Checks one query, runs it on a locked instance over one snapshot, and builds the answer.

A failed query is an answer too. Only a bug in the sandbox raises an exception, which ends the worker.
"""

from __future__ import annotations

import hashlib
import io
import math
import re
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar, cast

import msgspec
import pyarrow as pa
from pyarrow.compute import is_in
from pyarrow.dataset import Dataset

from etcray_storage.history import erasures
from etcray_storage.history.rows import Gap
from etcray_storage.limits import MIB
from etcray_storage.lineage import NO_TIME_MS, UnknownTime
from etcray_storage.query.changes.search import Request, Search
from etcray_storage.query.changes.sources import Sources, TailDigests
from etcray_storage.query.checking.allow_list import RefusedError
from etcray_storage.query.checking.preparing import Prepared, prepare, used_parameters, with_types
from etcray_storage.query.engine import (
    SCHEMA,
    Failure,
    Parser,
    PythonFunction,
    QueryEngine,
    QueryFailedError,
    QueryParameters,
    Resources,
    VectorFunction,
    failed,
)
from etcray_storage.query.execution.completeness import Completeness, TableUse
from etcray_storage.query.execution.large_values import (
    ValueLookup,
    has_large_values,
    in_small_batches,
    spill_for_joins,
)
from etcray_storage.query.execution.narrowing import Narrowed, Narrowing
from etcray_storage.query.execution.raft_log import LOG_ROWS_SCHEMA, PAYLOAD_MARK, macro, ranges_of
from etcray_storage.query.execution.readable import readable_parts, readable_rows
from etcray_storage.query.messages import (
    CANCELLED,
    INVALID,
    OUT_OF_MEMORY,
    REFUSED,
    RETENTION,
    TIMEOUT,
    TOO_MANY_ROWS,
    UNAVAILABLE,
    LogRange,
    Query,
    QueryAnswer,
    Run,
)
from etcray_storage.query.postgres.semantics import statements as postgres_statements
from etcray_storage.query.result_types import (
    LINEAGE,
    LOCAL_TIMES,
    PARAMETER_TYPES,
    PERMISSIONS,
    REVISION,
    SQL_TYPE,
    TIME_ZONE,
    TIMELINE,
    WARNING,
)
from etcray_storage.query.syntax.references import Node, Reference
from etcray_storage.query.views import value_lookup
from etcray_storage.query.views.change_log import SEARCH_FUNCTION
from etcray_storage.query.views.schema import (
    LAST_TIME_MS,
    LATE_TIME,
    OF_MEMBERS,
    OF_TIMES,
    PYTHON_FUNCTIONS,
    RETENTION_MARK,
    ROOT_ONLY,
    TABLE_FUNCTIONS,
    TABLES,
    WITHHELD_MARK,
    Deletions,
    GapTime,
    refusal_in,
    statements,
)
from etcray_storage.timeline import CLOCK_SKEW_MS

ROWS_PER_BATCH: Final = 8_192
LOCAL_TIMES_MAX: Final = 16
"""At most this many times without a zone are explained in a result."""
TIME_BOUNDS_MAX: Final = 4
"""At most this many bounds on each side of `committed_at` are evaluated, to decide on a warning."""

_T = TypeVar("_T")

_FUNCTIONS: Final = {**PYTHON_FUNCTIONS, **postgres_statements.PYTHON_FUNCTIONS}
_LOCAL_TIME: Final = re.compile(r"\s*\d+[-/]\d{1,2}[-/]\d{1,2}([ T]\d{1,2}:\d{1,2}(:\d{1,2}(\.\d+)?)?)?\s*")


_GAP_TIMES: Final = f"""SELECT first_revision AS first, last_revision AS last,
    CASE WHEN first_revision <= 2 THEN -{1 << 62}
        ELSE coalesce(min(store.dated(main, time_ms)) FILTER (main >= first_revision - 1), {1 << 62})
        END AS first_ms,
    coalesce(min(store.dated(main, time_ms)) FILTER (main > last_revision), {1 << 62}) AS end_ms
    FROM gaps LEFT JOIN store.rows ON true GROUP BY first_revision, last_revision"""
"""For each gap, the times whose newest revision is in the gap or just before it."""


class _TooMuchError(Exception):
    """The result exceeds the query's row or byte limit."""


class Sandbox:
    """Runs queries one at a time, each on a new DuckDB instance."""

    def __init__(self) -> None:
        self._parser = Parser()
        self._engine: QueryEngine | None = None
        """It is set while a query runs, so that another thread can call `interrupt`."""
        self._interrupted = False
        self._deadline = 0.0
        self._looks_up_values = False
        """Whether the running query has changed to the plan of `value_lookup`."""
        self._tail_epoch, self._tail_digests = -1, TailDigests()
        self._function_failure: QueryFailedError | None = None
        """DuckDB turns the exception of a Python function into text, so it is kept here."""
        self._described: dict[str, list[tuple[str, str]]] = {}
        """The columns of the tables that statements of the PostgreSQL port have named."""

    def run(self, run: Run, relations: Mapping[str, pa.Table]) -> QueryAnswer:
        """Answer a query. `relations` are the tail and the side tables, as `schema` names them."""
        begun = time.monotonic()
        query = run.query
        self._deadline, self._function_failure = begun + query.timeout_ms / 1000, None
        self._looks_up_values = False
        if run.tail_epoch != self._tail_epoch:  # the old tail may have values that are erased now
            self._tail_epoch, self._tail_digests = run.tail_epoch, TailDigests()
        if query.readable is not None and 0 < query.readable_through < run.position:
            run = msgspec.structs.replace(run, position=query.readable_through)
            if any(gap.first <= run.position <= gap.last for gap in run.gaps):
                text = f"revision {run.position} was dropped by retention before the query began: retry"
                return QueryAnswer(UNAVAILABLE, text, run.position)
        arrow, rows, code, message = b"", 0, "", ""
        ranges: list[LogRange] = []
        wants_logs = False
        try:
            prepared = prepare(self._parser, query, partial(self._columns, run, relations))
            allowed = prepared.allowed
            ranges = ranges_of(allowed.log_calls, query.parameters)
            if not run.knows_sides and allowed.names & OF_MEMBERS:
                code, message = (
                    UNAVAILABLE,
                    "the tables leases and members are unavailable: no member responds",
                )
            elif ranges and not run.has_logs:
                code, message, wants_logs = UNAVAILABLE, "the log entries were not fetched", True
            elif allowed.lists_tables:
                arrow, rows = _listing(_metadata(run, [], {}), sees_all=query.readable is None)
            else:
                arrow, rows = self._execute(run, relations, prepared, begun)
        except RefusedError as e:
            code, message = REFUSED, str(e)
        except _TooMuchError as e:
            code, message = TOO_MANY_ROWS, str(e)
        except QueryFailedError as e:
            code, message = self._explained(self._function_failure or e, run)
            wants_logs = PAYLOAD_MARK in message
        elapsed_ms = (time.monotonic() - begun) * 1000
        return QueryAnswer(code, message, run.position, rows, elapsed_ms, arrow, ranges if wants_logs else [])

    def _columns(
        self, run: Run, relations: Mapping[str, pa.Table], name: str, arguments: int | None
    ) -> list[tuple[str, str]]:
        """See `Describe`. Empty if there is no such table, which the statement then reports."""
        source = name if arguments is None else f"{name}({', '.join(['NULL'] * arguments)})"
        if source not in self._described:
            more = {"erasures": [erasures.view(())], "raft_log": [macro(True)]}.get(name, [])
            given = {"log_rows": LOG_ROWS_SCHEMA.empty_table(), **relations}
            with closing(_planner(run, given, {name}, more)) as engine:
                try:
                    schema = engine.run(f"FROM {source}", (), 0).schema
                except QueryFailedError as error:
                    if error.failure is not Failure.INVALID:
                        raise
                    return []
            self._described[source] = [(one.name, one.metadata[SQL_TYPE].decode()) for one in schema]
        return self._described[source]

    def clear_interrupt(self) -> None:
        """Call this before each query, on the thread that calls `interrupt`. An interrupt can come before its
        query begins or after it has ended, so `run` cannot clear it."""
        self._interrupted = False

    def interrupt(self) -> None:
        """Stop the query that runs or is about to run; from any thread."""
        self._interrupted = True
        engine = self._engine
        if engine is not None:
            engine.interrupt()

    def _check(self) -> None:
        """Work in Python calls this regularly, because DuckDB cannot interrupt it."""
        if self._interrupted or time.monotonic() > self._deadline:
            raise QueryFailedError(Failure.INTERRUPTED, "the query was interrupted")

    @contextmanager
    def _reading_parts(self) -> Iterator[None]:
        """Turn an error of Python code that reads the parts into the query's failure."""
        try:
            yield
        except (QueryFailedError, MemoryError) as error:
            self._function_failure = QueryFailedError(failed(error).failure, str(error))
            raise QueryFailedError(self._function_failure.failure, str(error)) from error
        except (pa.ArrowException, OSError) as error:
            is_of_part = str(getattr(error, "filename", None) or ".parquet").endswith(".parquet")
            what = "Failed to read file" if is_of_part else "internal error"  # see `may_be_damage`
            self._function_failure = QueryFailedError(Failure.INVALID, f"{what}: {error}")
            raise QueryFailedError(Failure.INVALID, str(self._function_failure)) from error

    def _search(self, run: Run, tail: pa.Table, gap_times: Sequence[GapTime], request: str) -> str | None:
        """The SQL function behind `change_log`. It returns a line of JSON for each row."""
        with self._reading_parts():
            if run.query.withheld:
                raise QueryFailedError(Failure.INVALID, WITHHELD_MARK)
            sources = Sources(run, tail, self._tail_digests, self._check)
            rows = Search(sources, gap_times, msgspec.json.decode(request, type=Request)).rows()
            return b"\n".join(map(msgspec.json.encode, rows)).decode() or None

    def _with_either_plan(
        self, run: Run, tail: pa.Table, prepared: Prepared, attempt: Callable[[], _T]
    ) -> _T:
        """Let DuckDB join the values, which is many times faster than `value_lookup`. Only if that runs out
        of memory, and large values may be the cause, make a second attempt that looks them up."""
        may_change = prepared.may_read_values and not (self._looks_up_values or run.query.withheld)
        try:
            return attempt()
        except QueryFailedError as error:
            if not may_change or (self._function_failure or error).failure is not Failure.OUT_OF_MEMORY:
                raise
            with self._reading_parts():
                is_hopeless = not has_large_values(run, tail)
            if is_hopeless:
                raise
        self._looks_up_values, self._function_failure = True, None
        return attempt()

    def _value_functions(self, run: Run, tail: pa.Table) -> dict[str, VectorFunction]:
        """The SQL functions of `value_lookup`."""
        lookup = ValueLookup(Sources(run, tail, TailDigests(), self._check))

        def slices(keys: pa.ChunkedArray, first: pa.ChunkedArray, second: pa.ChunkedArray) -> pa.Array:
            with self._reading_parts():
                return lookup.slices(keys, first, second)

        def values(keys: pa.ChunkedArray, revisions: pa.ChunkedArray) -> pa.Array:
            with self._reading_parts():
                return lookup.values(keys, revisions)

        return {
            value_lookup.SLICE_FUNCTION: VectorFunction(slices, ("BLOB", "BIGINT", "BIGINT"), "BIGINT"),
            value_lookup.VALUE_FUNCTION: VectorFunction(values, ("BLOB", "BIGINT"), "BLOB"),
        }

    def _execute(
        self, run: Run, relations: Mapping[str, pa.Table], prepared: Prepared, begun: float
    ) -> tuple[bytes, int]:
        """SQL can raise an error but no warning. So a query that meets an unknown time is run again, without
        that check and with the error's text as its warning."""
        unknown_times = []
        if prepared.tables & OF_TIMES:
            soon = int(time.time() * 1000) + CLOCK_SKEW_MS
            unknown_times = [
                UnknownTime(soon, LAST_TIME_MS, "it is in the future"),
                *run.timeline.unknown_times,
            ]
        attempt = partial(self._attempt, run, relations, prepared, begun)
        planned = partial(self._with_either_plan, run, relations["tail"], prepared)
        try:
            return planned(partial(attempt, unknown_times, []))
        except QueryFailedError as error:
            if not (met := [span.text for span in (*unknown_times, LATE_TIME) if span.text in str(error)]):
                raise
        return planned(partial(attempt, [], met))

    def _attempt(
        self,
        run: Run,
        relations: Mapping[str, pa.Table],
        prepared: Prepared,
        begun: float,
        unknown_times: Sequence[UnknownTime],
        notes: list[str],
    ) -> tuple[bytes, int]:
        query, allowed = run.query, prepared.allowed
        needs_times = any(one.has_times for one in prepared.references)
        needs_times |= query.readable is not None and bool(prepared.tables & OF_TIMES)
        gap_times = self._gap_times(run, relations) if needs_times or "change_log" in prepared.tables else []
        more = [erasures.view(run.erasures)] if "erasures" in prepared.tables else []
        more += prepared.definitions
        if allowed.log_calls:
            more.append(macro(run.has_payloads))
            relations = {"log_rows": LOG_ROWS_SCHEMA.empty_table(), **relations}
        probe, limited_first = partial(self._probe, run, relations, prepared, gap_times), 0
        if (narrowed := self._narrowed(run, relations, prepared)) is not None:
            run, limited_first = _with_parts(run, narrowed.parts), narrowed.reference.first
            relations = relations if narrowed.pairs is None else {**relations, "pairs": narrowed.pairs}
        deletions = None if narrowed is None else narrowed.deletions
        engine = self._with_tables(
            run,
            relations,
            prepared.tables,
            prepared.may_read_values,
            more,
            gap_times,
            unknown_times,
            deletions,
        )
        reader = None
        try:
            asked = [self._asked(engine, run, one, limited_first) for one in prepared.references]
            completeness = Completeness(run, asked, self._parser, probe)
            notes = [*notes, *completeness.warnings(gap_times, prepared.time_use)]
            if query.warning and completeness.reads_the_present:
                notes.append(query.warning)
            if "kv" in prepared.tables and any(run.position == gap.last for gap in run.imports):
                notes.append("keys are being copied from another cluster, which never had this state")
            if "requests" in allowed.names and not run.keeps_requests:
                notes.append(
                    "requests are not kept: `etcray up --audit 1G` enables an audit log of that size"
                )
            metadata = _metadata(run, notes, _local_times(engine, allowed.texts, query.parameters))
            prepared.make_enums(engine, query.parameters)
            sql, parameters = prepared.sql, cast(QueryParameters, query.parameters)
            if query.postgres is not None:
                planner = partial(_planner, run, relations, prepared.tables, more)
                sql, parameters, types = with_types(planner, self._parser, sql, query)
                metadata[PARAMETER_TYPES] = msgspec.json.encode(types)
            if prepared.enums or query.postgres is not None:
                parameters = used_parameters(sql, parameters)
            reader = engine.run(sql, parameters, 0 if query.only_columns else ROWS_PER_BATCH)
            return _collect(reader, query, metadata, begun + query.timeout_ms / 1000)
        except (_TooMuchError, QueryFailedError, RefusedError):
            raise
        except Exception as e:
            raise failed(e) from e
        finally:
            self._engine = None
            if reader is not None:
                reader.close()
            engine.close()

    def _probe(
        self,
        run: Run,
        relations: Mapping[str, pa.Table],
        prepared: Prepared,
        gap_times: Sequence[GapTime],
        sql: str,
    ) -> tuple[Any, ...] | None:
        """A `completeness.Probe`. It has an instance of its own, because the statement's may lack parts."""
        if run.query.only_columns:
            return None
        waiting = self._engine
        try:
            table = self._side_query(run, relations, prepared, prepared.tables, sql, gap_times)
        except (QueryFailedError, RefusedError) as error:
            if isinstance(error, QueryFailedError) and error.failure is Failure.INTERRUPTED:
                raise
            return None
        finally:
            self._engine = waiting
        return tuple(column[0].as_py() for column in table.columns)

    def _side_query(
        self,
        run: Run,
        relations: Mapping[str, pa.Table],
        prepared: Prepared,
        tables: Set[str],
        sql: str,
        gap_times: Sequence[GapTime] = (),
    ) -> pa.Table:
        """Run a query that is made of parts of the user's statement, with that user's permissions."""
        more = [one for one in prepared.definitions if one.startswith("SET ")]
        if "wanted" in relations:
            more.append("CREATE VIEW wanted AS FROM store.wanted")

        def attempt() -> pa.Table:
            engine = self._with_tables(run, relations, tables, prepared.may_read_values, more, gap_times)
            try:
                typed, parameters = sql, cast(QueryParameters, run.query.parameters)
                if run.query.postgres is not None:
                    planner = partial(_planner, run, relations, tables, more)
                    typed, parameters, _ = with_types(planner, self._parser, sql, run.query)
                return engine.run(typed, used_parameters(typed, parameters), ROWS_PER_BATCH).read_all()
            except (pa.ArrowException, OSError) as error:
                raise failed(error) from error
            finally:
                self._engine = None
                engine.close()

        return self._with_either_plan(run, relations["tail"], prepared, attempt)

    def _narrowed(self, run: Run, relations: Mapping[str, pa.Table], prepared: Prepared) -> Narrowed | None:
        """Narrow the statement to the parts that it needs. None if it has to run over all parts; that run
        then reports any error in the statement."""
        if prepared.only_reader is None or run.query.only_columns or len(run.part_ranges) != len(run.parts):
            return None

        def ask(parts: Sequence[str], sql: str, *, with_tail: bool, **tables: pa.Table) -> pa.Table:
            given = {**relations, **tables, "tail": relations["tail"].slice(0, None if with_tail else 0)}
            names = {"history", *(prepared.tables - {"history_with_previous", "changes"})}
            names -= set() if "pairs" in tables else {"kubernetes_history"}
            return self._side_query(_with_parts(run, parts), given, prepared, names, sql)

        try:
            narrowing = Narrowing(run, self._parser, ask, prepared.only_reader)
            if prepared.only_reader.table != "kubernetes_history":
                return narrowing.narrowed()
            sources = Sources(run, relations["tail"], self._tail_digests, self._check)
            return None if run.query.withheld else narrowing.of_kubernetes(sources)
        except (RefusedError, pa.ArrowException, OSError, MemoryError):
            return None
        except QueryFailedError as error:
            if error.failure is Failure.INTERRUPTED:
                raise
            return None

    def _with_tables(
        self,
        run: Run,
        relations: Mapping[str, pa.Table],
        tables: Set[str],
        may_read_values: bool,
        more: Sequence[str] = (),
        gap_times: Sequence[GapTime] = (),
        unknown_times: Sequence[UnknownTime] = (),
        deletions: Deletions | None = None,
    ) -> QueryEngine:
        """An instance with these tables as the user may see them, and `more` statements."""
        lookups = self._value_functions(run, relations["tail"]) if self._looks_up_values else {}
        functions = _functions(partial(self._search, run, relations["tail"], gap_times)) | lookups
        if lookups:
            run = msgspec.structs.replace(run, threads=1)
            relations = {**relations, "tail": in_small_batches(relations["tail"])}
            more = [*more, value_lookup.KEEP_VECTORS_SMALL]
        elif may_read_values and not (run.query.withheld or run.query.only_columns):
            with self._reading_parts():
                run = msgspec.structs.replace(run, spill_bytes=spill_for_joins(run, relations["tail"]))
        define = partial(
            statements,
            tables,
            position=run.position,
            gaps=run.unknown,
            has_pairs="pairs" in relations,
            withheld=run.query.withheld,
            unknown_times=unknown_times,
            timeline=run.timeline,
            with_values=value_lookup.looked_up if lookups else value_lookup.joined,
            deletions=deletions,
        )
        if run.query.readable is None:
            made = define(run.parts, request_files=run.request_files)
            return self._begin(run, relations, [*made, *more], [*run.parts, *run.request_files], functions)
        readable = self._readable(run, relations, tables)
        return self._begin(run, readable, [*define((), gap_times=gap_times), *more], (), functions)

    def _asked(self, engine: QueryEngine, run: Run, reference: Reference, limited_first: int) -> TableUse:
        """A bound that cannot be evaluated is ignored."""
        if not (run.unknown or run.timeline.unknown_times or run.timeline.late or run.query.warning):
            return TableUse(reference)

        def evaluated(expressions: Sequence[Node]) -> Iterator[int]:
            for expression in expressions[:TIME_BOUNDS_MAX]:
                with suppress(QueryFailedError, pa.ArrowException, OSError):
                    sql = f"SELECT epoch_ms(({self._parser.expression(expression)})::TIMESTAMPTZ)"
                    found = engine.run(sql, used_parameters(sql, run.query.parameters), 1).read_all()
                    yield from found[0].drop_null().to_pylist()

        earliest, latest = list(evaluated(reference.earliest)), list(evaluated(reference.latest))
        return TableUse(
            reference,
            max(earliest, default=-NO_TIME_MS),
            min(latest, default=NO_TIME_MS),
            len(earliest + latest) == len(reference.earliest + reference.latest),
            min(evaluated(reference.until), default=NO_TIME_MS),
            limited_first,
        )

    def _begin(
        self,
        run: Run,
        relations: Mapping[str, pa.Table | Dataset],
        made: Sequence[str],
        paths: Sequence[str],
        functions: Mapping[str, PythonFunction | VectorFunction] = _FUNCTIONS,
    ) -> QueryEngine:
        """An instance that `interrupt` reaches, with those of the relations that it needs."""
        query = run.query
        needed = _needed(relations, made)
        engine = QueryEngine(
            needed,
            made,
            paths,
            run.memory_mib,
            max(1, math.ceil((self._deadline - time.monotonic()) * 1000)),
            query.time_zone,
            functions,
            resources=Resources(run.threads, run.spill_directory, run.spill_bytes),
        )
        self._engine = engine
        if self._interrupted:
            engine.close()
            raise QueryFailedError(Failure.INTERRUPTED, "cancelled before it began")
        return engine

    def _readable(
        self, run: Run, relations: Mapping[str, pa.Table], names: Set[str]
    ) -> dict[str, pa.Table | Dataset]:
        """The relations without the rows that the user may not read. Only leases of readable keys remain."""
        assert run.query.readable is not None, "nothing to take away"
        narrowed = {
            **relations,
            "sealed": readable_parts(run.parts, run.query.readable, run.position),
            "tail": readable_rows(relations["tail"], run.query.readable, run.position),
        }
        if "leases" in names:
            made = statements({"kv"}, (), run.position, run.gaps, ())
            ids = self._ask(run, narrowed, made, (), "SELECT DISTINCT lease FROM kv")["lease"]
            leases = relations["lease_rows"]
            narrowed["lease_rows"] = leases.filter(is_in(leases["id"], ids.combine_chunks()))
        return narrowed

    def _gap_times(self, run: Run, relations: Mapping[str, pa.Table]) -> list[GapTime]:
        """Computed from all rows, because the numbers and times of revisions are not secret."""
        if not run.unknown:
            return []
        parts = _parts_around_gaps(run)
        made = statements({"gaps"}, parts, run.position, run.unknown, timeline=run.timeline)
        found = self._ask(run, relations, made, parts, _GAP_TIMES).to_pylist()
        return [GapTime(Gap(row["first"], row["last"]), row["first_ms"], row["end_ms"]) for row in found]

    def _ask(
        self,
        run: Run,
        relations: Mapping[str, pa.Table | Dataset],
        made: Sequence[str],
        paths: Sequence[str],
        sql: str,
    ) -> pa.Table:
        """Run an internal query, within the timeout of the user's query."""
        engine = self._begin(run, relations, made, paths)
        try:
            return engine.run(sql, (), ROWS_PER_BATCH).read_all()
        finally:
            self._engine = None
            engine.close()

    def _explained(self, error: QueryFailedError, run: Run) -> tuple[str, str]:
        message, query = str(error), run.query
        if error.failure is Failure.INTERRUPTED and self._interrupted:
            return CANCELLED, "the query was cancelled"
        if error.failure is Failure.INTERRUPTED:
            return (
                TIMEOUT,
                f"the query timed out after {query.timeout_ms} ms: raise the timeout, or simplify it",
            )
        if error.failure is Failure.OUT_OF_MEMORY:
            first_line = message.partition("\n")[0]  # then comes advice about settings, which are locked here
            return OUT_OF_MEMORY, (
                f"the query exceeded its memory limit of {run.memory_mib} MiB, with "
                f"{run.spill_bytes // MIB} MiB to spill to: select fewer keys, revisions or values, use "
                "md5(value) in place of large values, or raise "
                f"--sql-memory-bytes or --sql-spill-bytes ({first_line})"
            )
        if error.failure is Failure.DENIED:
            return REFUSED, f"queries may only read the history tables: {message}"
        if run.query.withheld and WITHHELD_MARK in message:
            return REFUSED, run.query.withheld
        if RETENTION_MARK in message:
            return RETENTION, refusal_in(message)
        return INVALID, message if query.postgres is None else postgres_statements.explained(message)


def _with_parts(run: Run, parts: Sequence[str]) -> Run:
    """The run over only these of its parts. It is not narrowed again, so it needs no rows and times."""
    ranges = dict(zip(run.parts, run.part_ranges, strict=True))
    return msgspec.structs.replace(
        run, parts=list(parts), part_ranges=[ranges[path] for path in parts], part_rows=[], part_times=[]
    )


def _parts_around_gaps(run: Run) -> list[str]:
    """The parts that `_GAP_TIMES` needs: those that touch a gap, and the next ones. Later parts have later
    times."""
    if len(run.part_ranges) != len(run.parts):
        return run.parts
    ends = [last for _, last in run.part_ranges]
    needed: set[int] = set()
    for gap in run.unknown:
        needed.update(range(bisect_left(ends, gap.first - 1), bisect_left(ends, gap.last + 1) + 2))
    return [path for place, path in enumerate(run.parts) if place in needed]


def _functions(search: Callable[[str], str | None] | None) -> dict[str, PythonFunction]:
    """An instance that only plans has no `search`."""
    return {
        **_FUNCTIONS,
        SEARCH_FUNCTION: (lambda request: search(request) if search else None, ("VARCHAR",)),
    }


def _needed(
    relations: Mapping[str, pa.Table | Dataset], made: Sequence[str]
) -> dict[str, pa.Table | Dataset]:
    """Keep only the relations that the statements use, because registering one takes time."""
    return {
        name: table for name, table in relations.items() if any(f"{SCHEMA}.{name}" in one for one in made)
    }


def _planner(
    run: Run, relations: Mapping[str, pa.Table], tables: Set[str], more: Sequence[str]
) -> QueryEngine:
    made, query = [*statements(tables, (), run.position, ()), *more], run.query
    return QueryEngine(
        _needed(relations, made),
        made,
        (),
        run.memory_mib,
        query.timeout_ms,
        query.time_zone,
        _functions(None),
        without_rows=True,
    )


def _local_times(engine: QueryEngine, texts: Set[str], parameters: QueryParameters) -> dict[str, str]:
    """The times without a zone that the query is given, and what they mean in the zone of the query."""
    values = parameters.values() if isinstance(parameters, Mapping) else parameters
    given = {*texts, *(value for value in values if isinstance(value, str))}
    found = [text for text in sorted(given) if _LOCAL_TIME.fullmatch(text)][:LOCAL_TIMES_MAX]
    return {text: moment for text in found if (moment := engine.moment(text)) is not None}


def _metadata(run: Run, notes: Sequence[str], local_times: dict[str, str]) -> dict[bytes, bytes]:
    readable = run.query.readable
    digest = "" if readable is None else hashlib.sha256(msgspec.msgpack.encode(sorted(readable))).hexdigest()
    return {
        WARNING: "; ".join(dict.fromkeys(notes)).encode(),
        LINEAGE: msgspec.json.encode(run.lineage),
        PERMISSIONS: digest.encode(),
        REVISION: str(run.position).encode(),
        TIME_ZONE: run.query.time_zone.encode(),
        LOCAL_TIMES: msgspec.json.encode(local_times),
        **({TIMELINE: msgspec.json.encode(run.timeline)} if run.timeline.suspects else {}),
    }


def _collect(
    reader: pa.RecordBatchReader, query: Query, metadata: dict[bytes, bytes], deadline: float
) -> tuple[bytes, int]:
    """Read a result to its end, or to the first limit."""
    out = io.BytesIO()
    rows = 0
    schema = reader.schema.with_metadata(metadata)
    with pa.ipc.new_stream(out, schema) as writer:
        for batch in reader:
            rows += batch.num_rows
            if rows > query.rows_max:
                raise _TooMuchError(
                    f"the result has more than {query.rows_max} rows: add a LIMIT, aggregate, or raise the "
                    "row limit"
                )
            if time.monotonic() > deadline:
                raise QueryFailedError(Failure.INTERRUPTED, "the query timed out")
            # Checked before the batch is copied, because the memory may not hold it twice.
            if out.tell() + pa.ipc.get_record_batch_size(batch) > query.bytes_max:
                raise _TooMuchError(
                    f"the result has more than {query.bytes_max / MIB:.0f} MiB: select fewer columns or rows"
                )
            writer.write_batch(pa.RecordBatch.from_arrays(batch.columns, schema=schema))
    return out.getvalue(), rows


def _listing(metadata: dict[bytes, bytes], *, sees_all: bool) -> tuple[bytes, int]:
    """SHOW TABLES, from the documented tables. DuckDB's own would list internal ones."""
    entries = [
        *((name, "table", what) for name, what in TABLES.items()),
        *((name, "table function", what) for name, what in TABLE_FUNCTIONS.items()),
    ]
    entries = [entry for entry in entries if sees_all or entry[0].partition("(")[0] not in ROOT_ONLY]
    columns = [pa.array(values, pa.string()) for values in zip(*entries, strict=True)]
    fields = [
        pa.field(name, pa.string(), metadata={SQL_TYPE: b"VARCHAR"})
        for name in ("name", "kind", "description")
    ]
    table = pa.table(columns, schema=pa.schema(fields, metadata))
    out = io.BytesIO()
    with pa.ipc.new_stream(out, table.schema) as writer:
        writer.write_table(table)
    return out.getvalue(), table.num_rows
