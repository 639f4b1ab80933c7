"""Opens the locked DuckDB instances of one query, with the tables as its user may see them."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final, TypeVar

import msgspec
import pyarrow as pa
from pyarrow.compute import is_in
from pyarrow.dataset import Dataset

from etcray_storage.lineage import UnknownTime
from etcray_storage.query.changes.search import Request, Search
from etcray_storage.query.changes.sources import Sources, TailDigests
from etcray_storage.query.checking.dialect import Dialect
from etcray_storage.query.checking.preparing import Prepared
from etcray_storage.query.engine import (
    SCHEMA,
    Failure,
    PythonFunction,
    QueryEngine,
    QueryFailedError,
    Resources,
    Spare,
    VectorFunction,
    failed,
)
from etcray_storage.query.execution.large_values import (
    ValueLookup,
    has_large_values,
    in_small_batches,
    spill_for_joins,
)
from etcray_storage.query.execution.readable import readable_parts, readable_rows
from etcray_storage.query.execution.secrets import Masks
from etcray_storage.query.messages import Run
from etcray_storage.query.views import value_lookup
from etcray_storage.query.views.change_log import SEARCH_FUNCTION
from etcray_storage.query.views.schema import (
    OF_REVISIONS,
    OF_STATES,
    PYTHON_FUNCTIONS,
    WITHHELD_MARK,
    Deletions,
    GapTime,
    statements,
)

ROWS_PER_BATCH: Final = 8_192

_T = TypeVar("_T")


class Instances:
    """All instances of one query share its deadline, its interrupt, and its plan for reading values."""

    def __init__(
        self,
        deadline: float,
        dialect: Dialect,
        tail_digests: TailDigests,
        masks: Masks,
        spare: Spare,
        is_interrupted: Callable[[], bool],
    ) -> None:
        self.deadline = deadline
        self._python_functions = {**PYTHON_FUNCTIONS, **dialect.python_functions}
        self._tail_digests = tail_digests
        self.masks = masks
        self._spare = spare
        self._is_interrupted = is_interrupted
        self._engine: QueryEngine | None = None
        """The instance that runs now, which another thread may interrupt."""
        self._looks_up_values = False
        """Whether the query has changed to the plan of `value_lookup`."""
        self.function_failure: QueryFailedError | None = None
        """DuckDB turns the exception of a Python function into text, so it is kept here."""

    def interrupt(self) -> None:
        engine = self._engine
        if engine is not None:
            engine.interrupt()

    def with_either_plan(self, run: Run, tail: pa.Table, prepared: Prepared, attempt: Callable[[], _T]) -> _T:
        """Let DuckDB join the values, which is many times faster than `value_lookup`. Only if that runs out
        of memory, and large values may be the cause, make a second attempt that looks them up."""
        may_change = prepared.may_read_values and not (self._looks_up_values or run.query.withheld)
        try:
            return attempt()
        except QueryFailedError as error:
            if not may_change or (self.function_failure or error).failure is not Failure.OUT_OF_MEMORY:
                raise
            with self._reading_parts():
                is_hopeless = not has_large_values(run, tail)
            if is_hopeless:
                raise
        self._looks_up_values, self.function_failure = True, None
        return attempt()

    def with_tables(
        self,
        run: Run,
        relations: Mapping[str, pa.Table],
        tables: Set[str],
        may_read_values: bool,
        more: Sequence[str] = (),
        gap_times: Sequence[GapTime] = (),
        unknown_times: Sequence[UnknownTime] = (),
        deletions: Deletions | None = None,
    ) -> AbstractContextManager[QueryEngine]:
        """An instance with these tables as the user may see them, and `more` statements."""
        lookups = self._value_functions(run, relations["tail"]) if self._looks_up_values else {}
        functions = (
            self._functions(partial(self._search, run, relations["tail"], gap_times))
            | lookups
            | self.masks.functions()
        )
        masks_secrets = self._masks_secrets(run, tables)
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
            ancestors=run.lineage.ancestors,
            readable=run.query.readable,
            prefix_gaps=run.prefix_gaps,
            queue_keys=run.queue_keys,
            masks_secrets=masks_secrets,
        )
        if run.query.readable is None:
            made = define(run.parts, request_files=run.request_files)
            return self._begin(run, relations, [*made, *more], [*run.parts, *run.request_files], functions)
        readable = self._readable(run, relations, tables)
        return self._begin(run, readable, [*define((), gap_times=gap_times), *more], (), functions)

    def _masks_secrets(self, run: Run, tables: Set[str]) -> bool:
        if not run.query.masks_secrets or run.query.only_columns or not tables & (OF_REVISIONS | OF_STATES):
            return False
        with self._reading_parts():
            return self.masks.are_needed(run.parts)

    def planner(
        self, run: Run, relations: Mapping[str, pa.Table], tables: Set[str], more: Sequence[str]
    ) -> QueryEngine:
        """An instance without rows, which only finds the types of a statement."""
        made, query = [*statements(tables, (), run.position, ()), *more], run.query
        return QueryEngine(
            _needed(relations, made),
            made,
            (),
            run.memory_mib,
            query.timeout_ms,
            query.time_zone,
            self._functions(None),
            without_rows=True,
        )

    def ask(
        self,
        run: Run,
        relations: Mapping[str, pa.Table | Dataset],
        made: Sequence[str],
        paths: Sequence[str],
        sql: str,
    ) -> pa.Table:
        """Run an internal query, within the timeout of the user's query."""
        with self._begin(run, relations, made, paths, self._python_functions) as engine:
            return engine.run(sql, (), ROWS_PER_BATCH).read_all()

    def sources(self, run: Run, tail: pa.Table) -> Sources:
        return Sources(run, tail, self._tail_digests, self._check)

    @contextmanager
    def _begin(
        self,
        run: Run,
        relations: Mapping[str, pa.Table | Dataset],
        made: Sequence[str],
        paths: Sequence[str],
        functions: Mapping[str, PythonFunction | VectorFunction],
    ) -> Iterator[QueryEngine]:
        """An instance that `interrupt` reaches, with those of the relations that it needs."""
        query = run.query
        needed = _needed(relations, made)
        engine = QueryEngine(
            needed,
            made,
            paths,
            run.memory_mib,
            max(1, math.ceil((self.deadline - time.monotonic()) * 1000)),
            query.time_zone,
            functions,
            resources=Resources(run.threads, run.spill_directory, run.spill_bytes),
            spare=self._spare,
        )
        waiting, self._engine = self._engine, engine  # a probe runs while the statement's instance is open
        try:
            if self._is_interrupted():
                raise QueryFailedError(Failure.INTERRUPTED, "cancelled before it began")
            yield engine
        finally:
            self._engine = waiting
            engine.close()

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
            ids = self.ask(run, narrowed, made, (), "SELECT DISTINCT lease FROM kv")["lease"]
            leases = relations["lease_rows"]
            narrowed["lease_rows"] = leases.filter(is_in(leases["id"], ids.combine_chunks()))
        return narrowed

    def _functions(self, search: Callable[[str], str | None] | None) -> dict[str, PythonFunction]:
        """An instance that only plans has no `search`."""
        return {
            **self._python_functions,
            SEARCH_FUNCTION: (lambda request: search(request) if search else None, ("VARCHAR",)),
        }

    def _search(self, run: Run, tail: pa.Table, gap_times: Sequence[GapTime], request: str) -> str | None:
        """The SQL function behind `change_log`. It returns a line of JSON for each row."""
        with self._reading_parts():
            if run.query.withheld:
                raise QueryFailedError(Failure.INVALID, WITHHELD_MARK)
            sources = self.sources(run, tail)
            search = Search(sources, gap_times, msgspec.json.decode(request, type=Request))
            rows = search.rows()
            self.masks.are_used |= search.has_masked
            return b"\n".join(map(msgspec.json.encode, rows)).decode() or None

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

    def _check(self) -> None:
        """Work in Python calls this regularly, because DuckDB cannot interrupt it."""
        if self._is_interrupted() or time.monotonic() > self.deadline:
            raise QueryFailedError(Failure.INTERRUPTED, "the query was interrupted")

    @contextmanager
    def _reading_parts(self) -> Iterator[None]:
        """Turn an error of Python code that reads the parts into the query's failure."""
        try:
            yield
        except (QueryFailedError, MemoryError) as error:
            self.function_failure = QueryFailedError(failed(error).failure, str(error))
            raise QueryFailedError(self.function_failure.failure, str(error)) from error
        except (pa.ArrowException, OSError) as error:
            is_of_part = str(getattr(error, "filename", None) or ".parquet").endswith(".parquet")
            what = "Failed to read file" if is_of_part else "internal error"  # see `may_be_damage`
            self.function_failure = QueryFailedError(Failure.INVALID, f"{what}: {error}")
            raise QueryFailedError(Failure.INVALID, str(self.function_failure)) from error


def _needed(
    relations: Mapping[str, pa.Table | Dataset], made: Sequence[str]
) -> dict[str, pa.Table | Dataset]:
    """Keep only the relations that the statements use, because registering one takes time."""
    return {
        name: table for name, table in relations.items() if any(f"{SCHEMA}.{name}" in one for one in made)
    }
