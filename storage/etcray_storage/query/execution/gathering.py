"""Gathers facts about a statement with small queries of its own, before the statement runs."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import suppress
from functools import partial
from typing import Any, Final

import pyarrow as pa

from etcray_storage.history.rows import Gap
from etcray_storage.lineage import NO_TIME_MS
from etcray_storage.query.checking.allow_list import RefusedError
from etcray_storage.query.checking.preparing import Prepared, used_parameters
from etcray_storage.query.engine import (
    Failure,
    Parser,
    QueryEngine,
    QueryFailedError,
    QueryParameters,
    failed,
)
from etcray_storage.query.execution.completeness import TableUse
from etcray_storage.query.execution.constants import Constants
from etcray_storage.query.execution.deciding import with_parts
from etcray_storage.query.execution.instances import ROWS_PER_BATCH, Instances
from etcray_storage.query.execution.narrowing import Narrowed, Narrowing
from etcray_storage.query.messages import Run
from etcray_storage.query.syntax.references import Node, Reference
from etcray_storage.query.views.schema import GapTime, statements

LOCAL_TIMES_MAX: Final = 16
"""At most this many times without a zone are explained in a result."""
TIME_BOUNDS_MAX: Final = 4
"""At most this many bounds on each side of `committed_at` are evaluated, to decide on a warning."""

_LOCAL_TIME: Final = re.compile(r"\s*\d+[-/]\d{1,2}[-/]\d{1,2}([ T]\d{1,2}:\d{1,2}(:\d{1,2}(\.\d+)?)?)?\s*")


_GAP_TIMES: Final = f"""SELECT first_revision AS first, last_revision AS last,
    CASE WHEN first_revision <= 2 THEN -{1 << 62}
        ELSE coalesce(min(store.dated(main, time_ms)) FILTER (main >= first_revision - 1), {1 << 62})
        END AS first_ms,
    coalesce(min(store.dated(main, time_ms)) FILTER (main > last_revision), {1 << 62}) AS end_ms
    FROM gaps LEFT JOIN store.all_rows ON true GROUP BY first_revision, last_revision"""
"""For each gap, the times whose newest revision is in the gap or just before it."""


class Gatherer:
    """Its queries see all parts of the snapshot, even if the statement is narrowed to fewer."""

    def __init__(
        self,
        instances: Instances,
        parser: Parser,
        constants: Constants,
        run: Run,
        relations: Mapping[str, pa.Table],
        prepared: Prepared,
    ) -> None:
        self._instances = instances
        self._parser = parser
        self._constants = constants
        self._run = run
        self._relations = relations
        self._prepared = prepared
        self._settings = [one for one in prepared.definitions if one.startswith("SET ")]

    def gap_times(self) -> list[GapTime]:
        """Computed from all rows, because the numbers and times of revisions are not secret."""
        run = self._run
        if not run.unknown:
            return []
        parts = _parts_around_gaps(run)
        made = statements({"gaps"}, parts, run.position, run.unknown, timeline=run.timeline)
        found = self._instances.ask(run, self._relations, made, parts, _GAP_TIMES).to_pylist()
        return [GapTime(Gap(row["first"], row["last"]), row["first_ms"], row["end_ms"]) for row in found]

    def narrowed(self) -> Narrowed | None:
        """Narrow the statement to the parts that it needs. None if it has to run over all parts; that run
        then reports any error in the statement."""
        run, relations, prepared = self._run, self._relations, self._prepared
        if prepared.only_reader is None or run.query.only_columns:
            return None

        def ask(parts: Sequence[str], sql: str, *, with_tail: bool, **tables: pa.Table) -> pa.Table:
            given = {**relations, **tables, "tail": relations["tail"].slice(0, None if with_tail else 0)}
            names = {"history", *(prepared.tables - {"history_with_previous", "changes"})}
            names -= set() if "pairs" in tables else {"kubernetes_history"}
            return self._side_query(with_parts(run, parts), given, names, sql)

        try:
            narrowing = Narrowing(run, self._parser, ask, self._greatest_ms, prepared.only_reader)
            if prepared.only_reader.table != "kubernetes_history":
                return narrowing.narrowed()
            sources = self._instances.sources(run, relations["tail"])
            return None if run.query.withheld else narrowing.of_kubernetes(sources)
        except (RefusedError, pa.ArrowException, OSError, MemoryError):
            return None
        except QueryFailedError as error:
            if error.failure is Failure.INTERRUPTED:
                raise
            return None

    def table_use(self, engine: QueryEngine, reference: Reference, limited_first: int) -> TableUse:
        """A bound that cannot be evaluated is ignored."""
        run = self._run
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

    def probe(self, gap_times: Sequence[GapTime], sql: str) -> tuple[Any, ...] | None:
        """A `completeness.Probe`. It has an instance of its own, because the statement's may lack parts."""
        if self._run.query.only_columns:
            return None
        try:
            table = self._side_query(self._run, self._relations, self._prepared.tables, sql, gap_times)
        except (QueryFailedError, RefusedError) as error:
            if isinstance(error, QueryFailedError) and error.failure is Failure.INTERRUPTED:
                raise
            return None
        return tuple(column[0].as_py() for column in table.columns)

    def _greatest_ms(self, times: Sequence[Node]) -> int | None:
        """The latest of these constant times; None if one cannot be evaluated."""
        run, parser = self._run, self._parser
        listed = ", ".join(f"({parser.expression(one)})::TIMESTAMPTZ" for one in times)
        planner = partial(self._instances.planner, run, self._relations, frozenset(), self._settings)
        typed = self._prepared.dialect.with_types(
            planner, parser, f"SELECT epoch_ms(greatest({listed}))", run.query
        )
        parameters = used_parameters(typed.sql, typed.parameters)
        found: int | None = self._constants.value(typed.sql, parameters, run.query.time_zone, self._settings)
        return found

    def _side_query(
        self,
        run: Run,
        relations: Mapping[str, pa.Table],
        tables: Set[str],
        sql: str,
        gap_times: Sequence[GapTime] = (),
    ) -> pa.Table:
        """Run a query that is made of parts of the user's statement, with that user's permissions."""
        instances, prepared = self._instances, self._prepared
        more = [*self._settings]
        if "wanted" in relations:
            more.append("CREATE VIEW wanted AS FROM store.wanted")
        planner = partial(instances.planner, run, relations, tables, more)

        def attempt() -> pa.Table:
            with instances.with_tables(
                run, relations, tables, prepared.may_read_values, more, gap_times
            ) as engine:
                try:
                    typed = prepared.dialect.with_types(planner, self._parser, sql, run.query)
                    parameters = used_parameters(typed.sql, typed.parameters)
                    return engine.run(typed.sql, parameters, ROWS_PER_BATCH).read_all()
                except (pa.ArrowException, OSError) as error:
                    raise failed(error) from error

        return instances.with_either_plan(run, relations["tail"], prepared, attempt)


def local_times(engine: QueryEngine, texts: Set[str], parameters: QueryParameters) -> dict[str, str]:
    """The times without a zone that the query is given, and what they mean in the zone of the query."""
    values = parameters.values() if isinstance(parameters, Mapping) else parameters
    given = {*texts, *(value for value in values if isinstance(value, str))}
    found = [text for text in sorted(given) if _LOCAL_TIME.fullmatch(text)][:LOCAL_TIMES_MAX]
    return {text: moment for text in found if (moment := engine.moment(text)) is not None}


def _parts_around_gaps(run: Run) -> list[str]:
    """The parts that `_GAP_TIMES` needs: those that touch a gap, and the next ones. Later parts have later
    times."""
    ends = [last for _, last in run.part_ranges]
    needed: set[int] = set()
    for gap in run.unknown:
        first = gap.last if gap.first <= 2 else gap.first - 1  # a gap at the start has no time of beginning
        needed.update(range(bisect_left(ends, first), bisect_left(ends, gap.last + 1) + 2))
    return [path for place, path in enumerate(run.parts) if place in needed]
