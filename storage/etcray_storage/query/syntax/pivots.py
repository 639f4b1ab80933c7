# etcray: pure
"""PIVOT whose columns come from the data.

DuckDB runs such a statement as several: one creates an enum type of the values, the last uses it. It shows no
syntax tree for these, so the allow list could not check them. The same steps are therefore taken here:

1. `with_enums` names an enum type wherever a PIVOT lists no values. That statement has a tree.
2. `value_queries` derives from the tree one query for the values of each type.
3. The sandbox checks and runs these like any other query, creates the types, and runs the statement.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from etcray_storage.query.syntax.sql_tokens import Edit, Token, closing_of, edited, tokenize

PIVOT_VALUES_MAX: Final = 10_000
"""A PIVOT may have this many distinct values of one expression after ON."""

_ENUM: Final = "etcray_pivot_"
_PIVOT: Final = ("pivot", "pivot_wider")
_ENDS_STATEMENT: Final = frozenset({";", "union", "except", "intersect"})
_ENDS_COLUMNS: Final = frozenset({"using", "group", "order", "limit", "offset", "fetch"})
_BEGINS_QUERY: Final = frozenset({"select", "from", "with", "values"})
_VALUES: Final = "SELECT DISTINCT CAST(x AS VARCHAR) FROM t WHERE x IS NOT NULL ORDER BY 1"

Node = dict[str, Any]


class WithEnums(NamedTuple):
    sql: str
    enums: dict[str, str]
    """This maps each enum's name to the subquery that the user gave for its values, or to an empty string."""


def with_enums(sql: str) -> WithEnums:
    """The statement is returned unchanged if it needs none."""
    tokens = tokenize(sql) if "pivot" in sql.lower() else []
    if not any(token.word in _PIVOT for token in tokens):
        return WithEnums(sql, {})
    unnumbered = [token for token in tokens if token.text == "?"]
    numbered = edited(sql, [(one.start, one.end, f"${n} ") for n, one in enumerate(unnumbered, 1)])
    tokens = tokenize(numbered)
    edits: list[Edit] = []
    enums: dict[str, str] = {}
    for first, end in _pivot_columns(tokens):
        name, last = f"{_ENUM}{len(enums)}", tokens[end - 1]
        depth = tokens[first].depth
        listed = [i for i in range(first, end - 1) if tokens[i].word == "in" and tokens[i].depth == depth]
        if not listed:
            start = tokens[first].start
            edits += [(start, start, " ("), (last.end, last.end, f") IN {name} ")]
            enums[name] = ""
        elif listed[-1] + 2 < end and tokens[listed[-1] + 2].word in _BEGINS_QUERY:
            opening = tokens[listed[-1] + 1]
            edits.append((opening.start, last.end, f" {name} "))
            enums[name] = numbered[opening.start : last.end]
    return WithEnums(edited(numbered, edits) if enums else sql, enums)


def _pivot_columns(tokens: Sequence[Token]) -> Iterator[tuple[int, int]]:
    """For each expression after the ON of a PIVOT statement, its start and exclusive end in `tokens`."""
    for place, pivot in enumerate(tokens[:-1]):
        if pivot.word not in _PIVOT or _is_clause(tokens, place):
            continue
        end = place + 1
        while end < len(tokens) and tokens[end].depth >= pivot.depth:
            if tokens[end].depth == pivot.depth and tokens[end].word in (*_ENDS_STATEMENT, *_PIVOT):
                break
            end += 1
        own = [index for index in range(place, end) if tokens[index].depth == pivot.depth]
        first = max((index + 1 for index in own if tokens[index].word == "on"), default=end)  # after any join
        end = next((index for index in own if index >= first and tokens[index].word in _ENDS_COLUMNS), end)
        for index in [*(index for index in own if first <= index < end and tokens[index].text == ","), end]:
            if first < index:
                yield first, index
            first = index + 1


def _is_clause(tokens: Sequence[Token], place: int) -> bool:
    """The form of the SQL standard, PIVOT (... FOR ... IN ...), which always lists its values."""
    if tokens[place + 1].text != "(":
        return False
    inside = tokens[place + 2 : closing_of(tokens, place + 1)]
    return any(token.word == "for" and token.depth == tokens[place].depth + 1 for token in inside)


def value_queries(tree: str, enums: dict[str, str], tree_of: Callable[[str], str]) -> dict[str, str]:
    """By the name of the enum, the tree of the query for its values. Each may use the enums before it."""
    found: dict[str, str] = {}
    for pivot, column, scopes in _pivots(_root(tree), ()):
        name = column["pivot_enum"]
        if name not in enums or name in found:
            continue
        if enums[name]:
            query = _root(tree_of(f"SELECT CAST(#1 AS VARCHAR) FROM {enums[name]} WHERE #1 IS NOT NULL"))
        else:
            query = _substituted(_root(tree_of(_VALUES)), column["pivot_expressions"][0])
            query["from_table"] = pivot["source"]
        for entries in reversed(scopes):
            outer = _root(tree_of("FROM (SELECT 1)"))
            outer["from_table"]["subquery"]["node"], outer["cte_map"] = query, {"map": entries}
            query = outer
        found[name] = msgspec.json.encode({"error": False, "statements": [{"node": query}]}).decode()
    return found


def _root(tree: str) -> Node:
    """Raises KeyError for a statement that has no tree."""
    node: Node = msgspec.json.decode(tree)["statements"][0]["node"]
    return node


Scopes = tuple[list[Node], ...]
"""The common table expressions that are visible at a place, from the outermost WITH inwards."""


def _pivots(value: Any, scopes: Scopes) -> Iterator[tuple[Node, Node, Scopes]]:
    """Yield each column of each PIVOT, with the PIVOT and its scopes. A PIVOT comes after the PIVOTs that it
    reads from."""
    if isinstance(value, list):
        for item in value:
            yield from _pivots(item, scopes)
    elif isinstance(value, dict):
        entries = value.get("cte_map", {}).get("map", [])
        for place, entry in enumerate(entries):
            yield from _pivots(entry["value"], (*scopes, entries[:place]) if place else scopes)
        scopes = (*scopes, entries) if entries else scopes
        yield from _pivots([item for key, item in value.items() if key != "cte_map"], scopes)
        if value.get("type") == "PIVOT":
            yield from ((value, column, scopes) for column in value["pivots"])


def _substituted(value: Any, expression: Node) -> Any:
    """Replace every column reference in the value by the expression."""
    if isinstance(value, list):
        return [_substituted(item, expression) for item in value]
    if not isinstance(value, dict):
        return value
    if value.get("class") == "COLUMN_REF":
        return expression
    return {key: _substituted(item, expression) for key, item in value.items()}
