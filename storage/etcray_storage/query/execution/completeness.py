# etcray: pure
"""Warnings for a result that may lack changes, or have them at wrong times.

A result gets a warning if it can be affected, and only then, as far as the statement's conditions show that.
Its bounds decide first. If they reach a gap or a late change, a small query finds out whether its other
conditions do too. A query for a state needs no warning of a gap, because a state in a gap is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from etcray_storage.history.rows import Gap, merged
from etcray_storage.lineage import ALL_REVISIONS, NO_TIME_MS
from etcray_storage.query.engine import Parser
from etcray_storage.query.execution.wording import only_of
from etcray_storage.query.messages import Run
from etcray_storage.query.syntax.references import (
    Reference,
    TimeUse,
    arguments_of,
    columns_in,
    conditions_of,
    integer_of,
)
from etcray_storage.query.views.schema import OF_REVISIONS, TIME_COLUMNS, WITH_TIMES, GapTime
from etcray_storage.revisions.timeline import Late

GAPS_LISTED_MAX: Final = 5
PROBES_MAX: Final = 4
"""The most small queries for one statement. Beyond them it gets the warning."""

_KEY_COLUMNS: Final = frozenset({"key", "key_text", "kind", "namespace", "name"})
"""All rows of a key have the same values in these columns."""

_FROM_CREATION: Final = """SELECT bool_and(version = 1)
    FROM (SELECT arg_min(version, mod_revision) AS version FROM {source} GROUP BY key)"""

_UNBROKEN: Final = """coalesce((SELECT min(mod_revision) < {first} AND bool_and(op = 'put')
        AND count(DISTINCT create_revision) = 1 AND max(version) - min(version) + 1 = count(*)
    FROM versions WHERE mod_revision <= {last} + 1
        AND mod_revision >= (SELECT max(mod_revision) FROM versions WHERE mod_revision < {first})), false)"""

Probe = Callable[[str], tuple[Any, ...] | None]
"""Returns the one row of a query over the statement's tables, or None if the query fails."""


class TableUse(NamedTuple):
    """A use of a table that reads the history's rows, with its times evaluated."""

    reference: Reference
    earliest_ms: int = -NO_TIME_MS
    latest_ms: int = NO_TIME_MS
    is_exact: bool = True
    """Whether all bounds could be evaluated."""
    until_ms: int = NO_TIME_MS
    """The value of `Reference.until`."""
    limited_first: int = 0
    """The lower bound on revisions that a LIMIT implies."""

    @property
    def first(self) -> int:
        return max(self.reference.first, self.limited_first)

    def reaches(self, first: int, last: int) -> bool:
        return self.first <= last and first <= self.reference.last


class Completeness:
    """The warnings of one statement."""

    def __init__(self, run: Run, asked: Sequence[TableUse], parser: Parser, probe: Probe) -> None:
        self._run, self._asked, self._parser, self._probe = run, asked, parser, probe
        self._of_changes = [one for one in asked if one.reference.table in OF_REVISIONS]
        self._probes = 0

    def warnings(self, gap_times: Sequence[GapTime], time_use: TimeUse) -> list[str]:
        found = [*self._of_gaps(gap_times), *self._of_restores()]
        if time_use & (TimeUse.BOUNDED | TimeUse.ORDERED | TimeUse.COMPUTED):
            found += self._of_wrong_clocks()
        if time_use & (TimeUse.SHOWN | TimeUse.BOUNDED | TimeUse.COMPUTED):  # they arrive in the right order
            found += self._of_late_changes(time_use)
        return found

    @property
    def reads_the_present(self) -> bool:
        """Whether revisions that the history does not have yet could change the result."""
        return not all(map(self._is_past, self._asked))

    def _is_past(self, asked: TableUse) -> bool:
        run, reference = self._run, asked.reference
        if reference.table in OF_REVISIONS:
            # An export asks for revision 0 to learn whether the copy is behind its source.
            return 0 < reference.last <= run.position or asked.latest_ms < run.timeline.newest_ms
        if reference.table == "changes":
            return [type(one) for one in arguments_of(reference, run.query.parameters)] == [int, int]
        if any(
            (integer_of(one, run.query.parameters) or ALL_REVISIONS) <= run.position
            for one in reference.until
        ):
            return True
        return reference.table == "kv_at" or asked.until_ms < run.timeline.newest_ms

    # --- gaps -------------------------------------------------------------------------------------

    def _of_gaps(self, gap_times: Sequence[GapTime]) -> list[str]:
        run = self._run
        found: list[Gap] = []
        for one in self._of_changes:
            known = (*run.gaps, *run.imports)
            found += self._affecting(one, merged(gap for gap in known if _reaches(one, gap, gap_times)))
        if not (gaps := merged(found)):
            return []
        listed = ", ".join(f"{gap.first} to {gap.last}" for gap in gaps[:GAPS_LISTED_MAX])
        more = f" and {len(gaps) - GAPS_LISTED_MAX} more gaps" if len(gaps) > GAPS_LISTED_MAX else ""
        keys = only_of(run) if gaps[0].first == 1 else ""
        return [f"the history lacks revisions {listed}{more}: see the table gaps{keys}"]

    def _affecting(self, asked: TableUse, gaps: list[Gap]) -> list[Gap]:
        """Leave out the gaps in which the selected keys lost no change.

        A gap at the start of the history does not matter if the history has the creation of every selected
        key, unless retention may have dropped whole lives of keys. A later gap does not matter to a query for
        one key whose versions are consecutive across it."""
        reference = asked.reference
        source = self._source(reference, lambda columns: columns <= _KEY_COLUMNS, needs_condition=True)
        if source is None or not gaps:
            return gaps
        is_start = gaps[0].first <= 2 and not reference.has_bounds and not self._run.forgets
        if is_start and self._ask(_FROM_CREATION.format(source=source)) == (True,):
            gaps = gaps[1:]
        closed = [gap for gap in gaps if gap.first > 2 and gap.last < self._run.position][-GAPS_LISTED_MAX:]
        if not closed or not reference.has_one_key:
            return gaps
        checks = ", ".join(_UNBROKEN.format(first=gap.first, last=gap.last) for gap in closed)
        versions = f"SELECT mod_revision, op, create_revision, version FROM {source}"
        answers = self._ask(f"WITH versions AS ({versions}) SELECT {checks}") or ()
        harmless = [gap for gap, is_unbroken in zip(closed, answers, strict=False) if is_unbroken]
        return [gap for gap in gaps if gap not in harmless]

    # --- times ------------------------------------------------------------------------------------

    def _of_restores(self) -> list[str]:
        return [
            span.text
            for span in self._run.timeline.restores
            for one in self._of_changes
            if one.reference.has_times and one.earliest_ms < span.before_ms and span.after_ms < one.latest_ms
        ]

    def _of_wrong_clocks(self) -> list[str]:
        return [
            f"the times of some changes are not known: {suspect.reason}"
            for suspect in self._run.timeline.suspects
            if any(
                one.reaches(suspect.first, suspect.last)
                and one.earliest_ms < span.before_ms
                and span.after_ms < one.latest_ms
                for one in self._asked
                if one.reference.table in WITH_TIMES
                for span in suspect.unknown_times
            )
        ][-GAPS_LISTED_MAX:]

    def _of_late_changes(self, time_use: TimeUse) -> list[str]:
        found = []
        for one in self._asked:
            runs = [late for late in self._run.timeline.late if _is_affected(one, late, time_use)]
            if runs and (revisions := self._late_revisions(one, runs)):
                found.append(
                    f"the times of some changes are not known: revisions {revisions} reached this copy late, "
                    "and committed_at has the time of their arrival (time_source = 'late')"
                )
        return found[:GAPS_LISTED_MAX]

    def _late_revisions(self, asked: TableUse, runs: Sequence[Late]) -> str:
        """The range of the late revisions that the statement's other conditions select; empty for none."""
        first, last = runs[0].first, runs[-1].last
        source = self._source(asked.reference, TIME_COLUMNS.isdisjoint)
        if source is not None:
            if asked.reference.table == "lifetimes":
                source = f"(SELECT unnest([create_revision, delete_revision]) AS mod_revision FROM {source})"
            else:
                source = f"(SELECT mod_revision FROM {source} AND time_source = 'late')"
            within = " OR ".join(
                f"mod_revision BETWEEN {max(a.first, asked.first)} AND {a.last}" for a in runs
            )
            sql = f"SELECT min(mod_revision), max(mod_revision) FROM {source} WHERE {within}"
            first, last = self._ask(sql) or (first, last)
        return "" if first is None else f"{first} to {last}"

    # --- small queries ----------------------------------------------------------------------------

    def _source(
        self, reference: Reference, accepts: Callable[[set[str]], bool], *, needs_condition: bool = False
    ) -> str | None:
        """Return the statement's table and WHERE clause as SQL, for use in a probe.

        A condition is kept only if `accepts` returns true for its columns, so the probe may select more rows
        than the statement. The result is None if the table cannot be probed, or if `needs_condition` is set
        and nothing limits the rows."""
        if reference.select is None or reference.table not in WITH_TIMES:
            return None
        kept = [one for one in conditions_of(reference.select) if accepts(columns_in(one))]
        if needs_condition and not kept and reference.table != "history_of":
            return None
        table = reference.select["from_table"]
        name = self._parser.expression(table["function"]) if "function" in table else reference.table
        alias = (table["alias"] or reference.table).replace('"', '""')
        conditions = "".join(f" AND ({self._parser.expression(one)})" for one in kept)
        return f'{name} AS "{alias}" WHERE true{conditions}'

    def _ask(self, sql: str) -> tuple[Any, ...] | None:
        self._probes += 1
        return self._probe(sql) if self._probes <= PROBES_MAX else None


def _is_affected(asked: TableUse, late: Late, time_use: TimeUse) -> bool:
    """A statement is not affected if its bounds enclose all times at which these revisions may have been
    committed."""
    table = asked.reference.table
    if table not in WITH_TIMES or not asked.reaches(late.first, late.last):
        return False
    if late.before_ms < asked.earliest_ms or asked.latest_ms <= late.after_ms:
        return False
    if table in ("lifetimes", "locks", "attempts"):  # they show NULL for such a time
        return bool(time_use & (TimeUse.BOUNDED | TimeUse.COMPUTED))
    is_enclosed = asked.is_exact and asked.earliest_ms <= late.after_ms and late.before_ms < asked.latest_ms
    return not is_enclosed or bool(time_use & (TimeUse.SHOWN | TimeUse.COMPUTED))


def _reaches(asked: TableUse, gap: Gap, gap_times: Sequence[GapTime]) -> bool:
    """Whether the query's bounds reach into the gap. The revision just after a gap counts too: its state is
    known, but not all changes that led to it."""
    return asked.reaches(gap.first, gap.last + 1) and all(
        first_ms <= asked.latest_ms and asked.earliest_ms <= end_ms
        for whole, first_ms, end_ms in gap_times
        if whole.first <= gap.first <= whole.last
    )
