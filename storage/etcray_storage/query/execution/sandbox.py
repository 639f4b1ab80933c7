"""Checks one query, runs it on a locked instance over one snapshot, and builds the answer.

A failed query is an answer too. Only a bug in the sandbox raises an exception, which ends the worker.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial

import msgspec
import pyarrow as pa

from etcray_storage.history import erasures
from etcray_storage.lineage import UnknownTime
from etcray_storage.query.changes.sources import TailDigests
from etcray_storage.query.checking.allow_list import RefusedError
from etcray_storage.query.checking.dialect import Dialect
from etcray_storage.query.checking.preparing import Prepared, prepare, used_parameters
from etcray_storage.query.engine import Failure, Parser, QueryEngine, QueryFailedError, Spare, failed
from etcray_storage.query.execution import deciding, results, wording
from etcray_storage.query.execution.completeness import Completeness
from etcray_storage.query.execution.constants import Constants
from etcray_storage.query.execution.gathering import Gatherer, local_times
from etcray_storage.query.execution.instances import ROWS_PER_BATCH, Instances
from etcray_storage.query.execution.raft_log import LOG_ROWS_SCHEMA, PAYLOAD_MARK, macros, ranges_of
from etcray_storage.query.execution.secrets import Masks, TailSecrets
from etcray_storage.query.messages import (
    REFUSED,
    TOO_MANY_ROWS,
    UNAVAILABLE,
    LogRange,
    Query,
    QueryAnswer,
    Run,
)
from etcray_storage.query.result_types import PARAMETER_TYPES, SECRETS_MASKED, SQL_TYPE
from etcray_storage.query.views.schema import LATE_TIME, OF_MEMBERS


class Sandbox:
    """Runs queries one at a time, each on a new DuckDB instance."""

    def __init__(self, dialect_of: Callable[[Query], Dialect]) -> None:
        self._dialect_of = dialect_of
        self._parser = Parser()
        self._constants = Constants()
        self._spare = Spare()
        self._running: Instances | None = None
        """It is set while a query runs, so that another thread can call `interrupt`."""
        self._interrupted = False
        self._tail_epoch, self._tail_digests = -1, TailDigests()
        self._tail_secrets = TailSecrets()
        self._described: dict[str, list[tuple[str, str]]] = {}
        """The columns of the tables for which a dialect has asked."""

    def run(self, run: Run, relations: Mapping[str, pa.Table]) -> QueryAnswer:
        """Answer a query. `relations` are the tail and the side tables, as `schema` names them."""
        begun, query = time.monotonic(), run.query
        if run.tail_epoch != self._tail_epoch:  # the old tail may have values that are erased now
            self._tail_epoch, self._tail_digests = run.tail_epoch, TailDigests()
            self._tail_secrets = TailSecrets()
        if query.readable is not None and 0 < query.readable_through < run.position:
            run = msgspec.structs.replace(run, position=query.readable_through)
            if any(gap.first <= run.position <= gap.last for gap in run.gaps):
                return QueryAnswer(UNAVAILABLE, wording.dropped(run.position), run.position)
        dialect, deadline = self._dialect_of(query), begun + query.timeout_ms / 1000
        masks = Masks(relations["tail"], self._tail_secrets)
        self._running = Instances(
            deadline, dialect, self._tail_digests, masks, self._spare, lambda: self._interrupted
        )
        try:
            answer = self._answer(self._running, run, relations, dialect)
        finally:
            self._running = None
        return msgspec.structs.replace(answer, elapsed_ms=(time.monotonic() - begun) * 1000)

    def prepare_for(self, run: Run) -> None:
        """Open the instance for the next query, which is expected to have the limits of this one."""
        self._spare.open(run.threads, run.memory_mib)

    def clear_interrupt(self) -> None:
        """Call this before each query, on the thread that calls `interrupt`. An interrupt can come before its
        query begins or after it has ended, so `run` cannot clear it."""
        self._interrupted = False

    def interrupt(self) -> None:
        """Stop the query that runs or is about to run; from any thread."""
        self._interrupted = True
        running = self._running
        if running is not None:
            running.interrupt()

    def _answer(
        self, instances: Instances, run: Run, relations: Mapping[str, pa.Table], dialect: Dialect
    ) -> QueryAnswer:
        def failure(code: str, message: str, wanted: Sequence[LogRange] = ()) -> QueryAnswer:
            return QueryAnswer(code, message, run.position, 0, 0.0, b"", list(wanted))

        query = run.query
        ranges: list[LogRange] = []
        try:
            prepared = prepare(
                self._parser, query, dialect, partial(self._columns, instances, run, relations)
            )
            run = deciding.with_queues(deciding.with_horizons(run, prepared), prepared)
            if run.dropped and prepared.references and run.position <= run.gaps[0].last:
                return failure(UNAVAILABLE, wording.dropped(run.position))
            ranges = ranges_of(prepared.allowed.log_calls, query.parameters)
            if not run.knows_sides and prepared.allowed.names & OF_MEMBERS:
                return failure(UNAVAILABLE, wording.NO_MEMBER)
            if ranges and not run.has_logs:
                return failure(UNAVAILABLE, wording.NO_LOG_ENTRIES, ranges)
            if prepared.allowed.lists_tables:
                metadata = results.metadata_of(run, [], {})
                arrow, rows = results.listing(metadata, sees_all=query.readable is None)
            else:
                arrow, rows = self._execute(instances, run, relations, prepared)
                if instances.masks.are_used:
                    arrow = results.with_warning(arrow, SECRETS_MASKED)
        except RefusedError as error:
            return failure(REFUSED, str(error))
        except results.TooMuchError as error:
            return failure(TOO_MANY_ROWS, str(error))
        except QueryFailedError as error:
            code, message = wording.explained(
                instances.function_failure or error, run, dialect, is_cancelled=self._interrupted
            )
            return failure(code, message, ranges if PAYLOAD_MARK in message else ())
        return QueryAnswer("", "", run.position, rows, 0.0, arrow)

    def _execute(
        self, instances: Instances, run: Run, relations: Mapping[str, pa.Table], prepared: Prepared
    ) -> tuple[bytes, int]:
        """SQL can raise an error but no warning. So a query that meets an unknown time is run again, without
        that check and with the error's text as its warning."""
        if prepared.allowed.log_calls:
            relations = {"log_rows": LOG_ROWS_SCHEMA.empty_table(), **relations}
            if run.query.masks_secrets and run.has_payloads:
                relations = {**relations, "log_rows": instances.masks.of_log(relations["log_rows"])}
        unknown_times = deciding.unknown_times(run, prepared, int(time.time() * 1000))
        attempt = partial(self._attempt, instances, run, relations, prepared)
        planned = partial(instances.with_either_plan, run, relations["tail"], prepared)
        try:
            return planned(partial(attempt, unknown_times, []))
        except QueryFailedError as error:
            if not (met := [span.text for span in (*unknown_times, LATE_TIME) if span.text in str(error)]):
                raise
        return planned(partial(attempt, [], met))

    def _attempt(
        self,
        instances: Instances,
        run: Run,
        relations: Mapping[str, pa.Table],
        prepared: Prepared,
        unknown_times: Sequence[UnknownTime],
        notes: list[str],
    ) -> tuple[bytes, int]:
        """Gather, decide and act. The facts for the warnings come last, because they need the instance."""
        gatherer = Gatherer(instances, self._parser, self._constants, run, relations, prepared)
        gap_times = gatherer.gap_times() if deciding.needs_gap_times(run.query, prepared) else []
        scope = deciding.scope_of(run, relations, prepared, gatherer.narrowed())
        opening = instances.with_tables(
            scope.run,
            scope.relations,
            prepared.tables,
            prepared.may_read_values,
            scope.definitions,
            gap_times,
            unknown_times,
            scope.deletions,
        )
        with opening as engine, _as_query_failure():
            uses = [gatherer.table_use(engine, one, scope.limited_first) for one in prepared.references]
            completeness = Completeness(scope.run, uses, self._parser, partial(gatherer.probe, gap_times))
            notes = [*notes, *completeness.warnings(gap_times, prepared.time_use)]
            reads_the_present = bool(run.query.warning) and completeness.reads_the_present
            notes += deciding.warnings_of_cluster(run, prepared, reads_the_present=reads_the_present)
            times = local_times(engine, prepared.allowed.texts, run.query.parameters)
            return self._result(instances, engine, scope, prepared, results.metadata_of(run, notes, times))

    def _result(
        self,
        instances: Instances,
        engine: QueryEngine,
        scope: deciding.Scope,
        prepared: Prepared,
        metadata: dict[bytes, bytes],
    ) -> tuple[bytes, int]:
        query = scope.run.query
        prepared.make_enums(engine, query.parameters)
        planner = partial(instances.planner, scope.run, scope.relations, prepared.tables, scope.definitions)
        sql, parameters, types = prepared.dialect.with_types(planner, self._parser, prepared.sql, query)
        if types is not None:
            metadata[PARAMETER_TYPES] = msgspec.json.encode(types)
        if prepared.enums or types is not None:
            parameters = used_parameters(sql, parameters)
        with closing(engine.run(sql, parameters, 0 if query.only_columns else ROWS_PER_BATCH)) as reader:
            return results.collect(reader, query, metadata, instances.deadline)

    def _columns(
        self,
        instances: Instances,
        run: Run,
        relations: Mapping[str, pa.Table],
        name: str,
        arguments: int | None,
    ) -> list[tuple[str, str]]:
        """See `Describe`. Empty if there is no such table, which the statement then reports."""
        source = name if arguments is None else f"{name}({', '.join(['NULL'] * arguments)})"
        if source not in self._described:
            more = [erasures.view(())] if name == "erasures" else macros({name}, True)
            given = {"log_rows": LOG_ROWS_SCHEMA.empty_table(), **relations}
            with closing(instances.planner(run, given, {name}, more)) as engine:
                try:
                    schema = engine.run(f"FROM {source}", (), 0).schema
                except QueryFailedError as error:
                    if error.failure is not Failure.INVALID:
                        raise
                    return []
            self._described[source] = [(one.name, one.metadata[SQL_TYPE].decode()) for one in schema]
        return self._described[source]


@contextmanager
def _as_query_failure() -> Iterator[None]:
    try:
        yield
    except (results.TooMuchError, QueryFailedError, RefusedError):
        raise
    except Exception as error:
        raise failed(error) from error
