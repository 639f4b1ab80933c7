"""Makes a query about a few revisions cost the same, however long the history is.

DuckDB opens every part, and pushes neither a LIMIT nor a range of revisions through the window and the joins
that find previous values. So small queries run first, over the newest parts and then over more and more:

1. For a lower bound on `committed_at`: its value, which rules out the parts that end earlier.
2. For `ORDER BY mod_revision DESC LIMIT n`: the oldest revision among those n rows.
3. For `history_with_previous` and `changes()`: the row before each wanted change.

The statement itself then runs unchanged, over only the parts that hold these rows. The search reads as far
back as the oldest previous value, and sees only what the user may read. Whatever does not fit these forms
runs over all parts. `changes.limited` does the search for `kubernetes_history`.

A statement about all deletions needs every part, but only the keys that were ever deleted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.query.changes.limited import CANDIDATES, CHEAP_COLUMNS, Limited, limited_pairs
from etcray_storage.query.changes.sources import Sources
from etcray_storage.query.engine import Parser
from etcray_storage.query.messages import Run
from etcray_storage.query.syntax.references import (
    Node,
    Reference,
    arguments_of,
    column_of,
    columns_in,
    conditions_of,
    integer_of,
    is_varying,
    nodes_in,
)
from etcray_storage.query.views.schema import Deletions

WANTED_ROWS_MAX: Final = 10_000
"""The highest LIMIT that is narrowed. Previous values are looked up for this many changes in any history."""
RANGE_SHARE_MAX: Final = 1 / 6
RANGE_ROWS_MAX: Final = 500_000
"""For a range of revisions, they are looked up for this share of the history's changes, up to this number.
With a larger share, pairing all changes costs no more."""
FEW_PARTS: Final = 4
"""With at most this many parts, reading all of them costs less than finding out which are needed."""
SCANNED_PARTS_MAX: Final = 16
SCANNED_ROWS_MAX: Final = 300_000
"""Within both limits, comparing the time of every row costs less than the query that evaluates a bound."""
_GROWTH: Final = 4
_NO_LIMIT: Final = ("", False, 0)

_WANTED: Final = """SELECT key, mod_revision AS main, version, op = 'delete' AS tombstone FROM {source}
    AND mod_revision BETWEEN {first} AND {last} LIMIT {rows}"""
_BEFORE: Final = """SELECT w.*, b.mod_revision AS found,
        CASE WHEN b.op = 'put' AND (w.tombstone OR b.version = w.version - 1) THEN found END AS before_main
    FROM wanted w
    ASOF LEFT JOIN (SELECT key, mod_revision, version, op FROM history SEMI JOIN wanted USING (key)) b
        ON w.key = b.key AND w.main > b.mod_revision"""
PAIR_COLUMNS: Final = ("key", "main", "before_main")


class Ask(Protocol):
    def __call__(self, parts: Sequence[str], sql: str, *, with_tail: bool, **tables: pa.Table) -> pa.Table:
        """A query of `history` over these parts, and of the table `wanted`; or with `pairs`, a query of
        `kubernetes_history`. Raises QueryFailedError."""


class Narrowed(NamedTuple):
    reference: Reference
    """The statement's reference, with the lower bound that a LIMIT implies."""
    parts: list[str]
    pairs: pa.Table | None = None
    """All changes that the statement can select, with `PAIR_COLUMNS`."""
    deletions: Deletions | None = None


class Narrowing:
    """This applies to a statement that reads the history's rows through one reference only."""

    def __init__(
        self,
        run: Run,
        parser: Parser,
        ask: Ask,
        greatest_ms: Callable[[Sequence[Node]], int | None],
        reference: Reference,
    ) -> None:
        assert reference.select is not None, "a reference without a SELECT"
        self._run, self._parser, self._ask, self._greatest_ms = run, parser, ask, greatest_ms
        self._reference, self._select = reference, reference.select

    def narrowed(self) -> Narrowed:
        reference, run = self._reference, self._run
        if reference.table == "changes":
            return Narrowed(reference, self._parts_of_changes())
        if reference.table == "lifetimes":
            return Narrowed(reference, run.parts, deletions=_deletions_in(self._select))
        has_previous = reference.table == "history_with_previous"
        is_repeatable = self._is_repeatable()
        first = reference.first
        if has_previous or self._is_long_scan():
            first = max(first, self._first_within_times())
        if is_repeatable and (has_previous or run.unknown or len(run.parts) > FEW_PARTS):
            reference = reference._replace(first=max(reference.first, self._oldest_within_limit(first)))
        first = max(first, reference.first)
        start, end = self._covering(first, reference.last)
        if not has_previous:
            return Narrowed(reference, run.parts[start:end])
        source = self._source() if is_repeatable else "history WHERE true"
        may_be_few = first or (is_repeatable and self._select["where_clause"] and end > FEW_PARTS)
        rows_max = self._wanted_rows_max(first, reference.last)
        found = self._previous(source, first, reference.last, rows_max) if may_be_few else None
        if found is None:
            return Narrowed(reference, run.parts[:end], deletions=_deletions_in(self._select))
        return Narrowed(reference, run.parts[found[0] : end], found[1].select(PAIR_COLUMNS))

    def of_kubernetes(self, sources: Sources) -> Narrowed | None:
        """This replaces `narrowed` for `kubernetes_history`. Times are in the order of revisions unless a
        clock was wrong."""
        reference, select, run = self._reference, self._select, self._run
        orders = {"mod_revision": "main"} | ({} if run.timeline.suspects else {"committed_at": "time_ms"})
        column, is_descending, rows = _limit_of(select, run)
        if column not in orders or not 0 < rows <= WANTED_ROWS_MAX or not self._is_repeatable():
            return None
        cheap = [one for one in conditions_of(select) if columns_in(one) <= CHEAP_COLUMNS]
        condition = " AND ".join(f"({self._parser.expression(one)})" for one in cheap) or "true"

        def choose(wanted: pa.Table) -> pa.ChunkedArray:
            sql = (
                f"SELECT DISTINCT number FROM {CANDIDATES} AS {self._alias()} WHERE is_unsure OR {condition}"
            )
            return self._ask((), sql, with_tail=False, wanted=wanted)[0].sort() if cheap else wanted["number"]

        def check(parts: Sequence[str], pairs: pa.Table) -> pa.Table:
            sql = f"SELECT key, mod_revision FROM {self._source(reference.table)}"
            return self._ask(parts, sql, with_tail=True, pairs=pairs.select(PAIR_COLUMNS))

        needs_managers = any("field_manager" in columns_in(one) for one in cheap)
        order = rows, orders[column], is_descending
        found = limited_pairs(
            sources, Limited(*order, reference.first, reference.last, needs_managers, choose, check)
        )
        return None if found is None else Narrowed(reference, found[0], found[1].select(PAIR_COLUMNS))

    def _parts_of_changes(self) -> list[str]:
        """The parts that a call of `changes()` needs. All are needed if its range touches a gap, because a
        key's first change after a gap may hide that the key was deleted."""
        run = self._run
        known = sorted(one for one in arguments_of(self._reference, run.query.parameters) if one is not None)
        if len(known) != 2 or len(run.parts) <= FEW_PARTS:
            return run.parts
        first, last = known[0] + 1, known[1]
        if any(gap.first <= last and first <= gap.last + 1 for gap in run.unknown):
            return run.parts
        found = self._previous("history WHERE true", first, last, WANTED_ROWS_MAX)
        return run.parts[0 if found is None else found[0] : self._covering(first, last)[1]]

    def _covering(self, first: int, last: int) -> tuple[int, int]:
        """The slice of the parts that may have rows of these revisions."""
        ranges = self._run.part_ranges
        start = sum(through < first for _, through in ranges)
        return start, max(start, sum(begin <= last for begin, _ in ranges))

    def _is_long_scan(self) -> bool:
        """A statement about one key reads only one row group of each part."""
        start, end = self._covering(self._reference.first, self._reference.last)
        rows = 0 if self._reference.has_one_key else sum(self._run.part_rows[start:end])
        return end - start > SCANNED_PARTS_MAX or rows > SCANNED_ROWS_MAX

    def _first_within_times(self) -> int:
        """No change before this revision satisfies the lower bounds on `committed_at`, even if a clock was
        wrong. The result is 0 if they rule out no part, or cannot be evaluated."""
        run, bounds = self._run, self._reference.earliest
        if not bounds or len(run.part_times) <= FEW_PARTS:
            return 0
        first, earliest_ms = 0, self._greatest_ms(bounds)
        for (_, last), latest_ms in zip(run.part_ranges, run.part_times, strict=True):
            if earliest_ms is None or latest_ms >= earliest_ms:
                break
            first = last + 1
        return first

    def _wanted_rows_max(self, first: int, last: int) -> int:
        """The most changes in this range of revisions for which previous values are looked up."""
        run, end = self._run, self._covering(first, last)[1]
        if not run.parts:
            return WANTED_ROWS_MAX
        last = min(last, run.position)
        if last - first > (last - run.part_ranges[0][0]) * RANGE_SHARE_MAX:
            return WANTED_ROWS_MAX
        return max(WANTED_ROWS_MAX, min(RANGE_ROWS_MAX, int(sum(run.part_rows[:end]) * RANGE_SHARE_MAX)))

    def _oldest_within_limit(self, first: int) -> int:
        """The result is 0 if the statement may need all rows."""
        column, is_descending, rows = _limit_of(self._select, self._run)
        if column != "mod_revision" or not is_descending or not 0 < rows <= WANTED_ROWS_MAX:
            return 0
        start, end = self._covering(first, self._reference.last)
        with_tail = True
        is_one_key = self._reference.table == "history_of"  # it reads one row group of each part
        for begin, through in _backwards(start, end, FEW_PARTS if is_one_key else 1):
            sql = f"SELECT mod_revision FROM {self._source()} ORDER BY 1 DESC LIMIT {rows}"
            found = self._ask(self._run.parts[begin:through], sql, with_tail=with_tail)
            if found.num_rows == rows:
                return int(found[0][-1].as_py())
            rows, with_tail = rows - found.num_rows, False
        return 0

    def _previous(self, source: str, first: int, last: int, rows_max: int) -> tuple[int, pa.Table] | None:
        """The index of the oldest part that is needed, and the wanted changes with their `before_main`. None
        if there are more than `rows_max` changes."""
        parts, (start, end) = self._run.parts, self._covering(first, last)
        sql = _WANTED.format(source=source, first=first, last=last, rows=rows_max + 1)
        wanted = self._ask(parts[start:end], sql, with_tail=True)
        if wanted.num_rows > rows_max:
            return None
        columns = wanted.column_names
        done: list[pa.Table] = []
        for begin, through in _backwards(0, end, end - start + 1):
            found = self._ask(parts[begin:through], _BEFORE, with_tail=not done, wanted=wanted)
            is_open = compute.and_(found["found"].is_null(), compute.not_equal(found["version"], 1))
            done.append(found.filter(compute.invert(is_open)))
            wanted = found.filter(is_open).select(columns)
            if not wanted.num_rows:
                break
        pairs = pa.concat_tables([*done, found.filter(is_open)])
        return self._covering(min(first, compute.min(pairs["found"]).as_py() or first), last)[0], pairs

    def _alias(self) -> str:
        alias = (self._select["from_table"]["alias"] or self._reference.table).replace('"', '""')
        return f'"{alias}"'

    def _source(self, view: str = "history") -> str:
        """FROM and WHERE of the statement, over this view. A condition on other columns fails to bind."""
        table, condition = self._select["from_table"], self._select["where_clause"]
        name = self._parser.expression(table["function"]) if "function" in table else view
        return (
            f"{name} AS {self._alias()} WHERE ({self._parser.expression(condition) if condition else 'true'})"
        )

    def _is_repeatable(self) -> bool:
        """Whether `_source` selects the same rows as the statement. A bound in time may move a little."""
        table, reference = self._select["from_table"], self._reference
        bounds = {id(node) for one in (*reference.earliest, *reference.latest) for node in nodes_in(one)}
        nodes = nodes_in([self._select["where_clause"], table.get("function")])
        return not any(is_varying(node, self._select) and id(node) not in bounds for node in nodes)


def _deletions_in(select: Node) -> Deletions | None:
    """The deletions that the conditions require. The result is None if they also select keys, because finding
    the deleted keys would then read more than the statement."""
    if columns_in(select["where_clause"]) & {"key", "key_text"}:
        return None
    is_lifetimes, found = select["from_table"]["table_name"].lower() == "lifetimes", None
    for condition in conditions_of(select):
        if column_of(condition, select) == "lease_expired":
            return Deletions.EXPIRED
        match condition:
            case {"type": "OPERATOR_IS_NOT_NULL", "children": [child]} if is_lifetimes:
                if column_of(child, select) in ("deleted_at", "delete_revision", "duration"):
                    found = Deletions.ALL
            case {"type": "COMPARE_EQUAL", "left": left, "right": {"literal": {"text": "delete"}}}:
                if not is_lifetimes and column_of(left, select) == "op":
                    found = Deletions.ALL
    return found


def _backwards(start: int, end: int, size: int) -> Iterator[tuple[int, int]]:
    """Growing slices of this range, from its end; at least one."""
    while True:
        yield (begin := max(start, end - size)), end
        if begin == start:
            return
        end, size = begin, size * _GROWTH


def _limit_of(select: Node, run: Run) -> tuple[str, bool, int]:
    """The first column of the order, whether it descends, and LIMIT plus OFFSET, if each row of the table
    gives one row of the result."""
    if [one["type"] for one in select["modifiers"]] != ["ORDER_MODIFIER", "LIMIT_MODIFIER"]:
        return _NO_LIMIT
    (order, *_), limit = select["modifiers"][0]["orders"], select["modifiers"][1]
    column = column_of(order["expression"], select)
    if not column:
        return _NO_LIMIT
    is_grouped = select["group_expressions"] or select["aggregate_handling"] != "STANDARD_HANDLING"
    if is_grouped or select["having"] or select["qualify"] or limit["limit_type"] != "ROW_COUNT":
        return _NO_LIMIT
    for node in nodes_in([select["select_list"], select["modifiers"]]):
        is_renamed = (
            node.get("alias", "").lower() == column or node.get("replace_list") or node.get("rename_list")
        )
        is_expanded = node.get("function_name", "").endswith(("unnest", "unlist", "_to_table", "subscripts"))
        if (
            is_renamed
            or is_expanded
            or node.get("class") == "WINDOW"
            or (node.get("columns") is True and node["alias"])
        ):
            return _NO_LIMIT
    count = integer_of(limit["limit"], run.query.parameters)
    offset = integer_of(limit["offset"], run.query.parameters) if limit["offset"] else 0
    if count is None or offset is None or min(count, offset) < 0:
        return _NO_LIMIT
    return column, order["type"] == "DESCENDING", count + offset
