# etcray: pure
"""Gives LIKE and division the meaning that they have in PostgreSQL. The syntax tree says where they end."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from etcray_storage.query.engine import QueryParameters
from etcray_storage.query.references import Node, nodes_in, parameter_value
from etcray_storage.query.sql_tokens import Edit, edited, tokenize

_LIKE: Final = frozenset({"~~", "!~~", "~~*", "!~~*"})
_NUMERIC_RESULTS: Final = frozenset({"sum", "date_part"})
"""Integers in DuckDB, and numeric in PostgreSQL, where dividing them gives a fraction."""
_NO_LOCATION: Final = 2**64 - 1


class Locations:
    """Converts a syntax tree's byte offsets to the character offsets that edits use."""

    def __init__(self, sql: str) -> None:
        self._bytes = sql.encode()

    def span(self, node: Node) -> tuple[int, int] | None:
        """None for a node that the parser made up."""
        start = node.get("query_location", _NO_LOCATION)
        if start == _NO_LOCATION:
            return None
        end = start + node["query_location_length"]
        return len(self._bytes[:start].decode()), len(self._bytes[:end].decode())


def with_postgres_operators(sql: str, tree: Node, parameters: QueryParameters) -> str:
    """Rewrite LIKE and division in a statement. The engine that runs it must use integer division."""
    return edited(sql, _edits(sql, tree, parameters))


def _edits(sql: str, tree: Node, parameters: QueryParameters) -> Iterator[Edit]:
    calls = [node for node in nodes_in(tree) if node.get("class") == "FUNCTION" and node["is_operator"]]
    calls = [node for node in calls if node["function_name"] in (*_LIKE, "/")]
    if not calls:
        return
    locations, tokens = Locations(sql), tokenize(sql)
    lists = (node["select_list"] for node in nodes_in(tree["statements"]) if "select_list" in node)
    selected = {id(node) for columns in lists for column in columns for node in nodes_in(column)}
    for node in calls:
        right = node["arguments"][-1]["expression"]
        spans = [span for one in nodes_in(right) if (span := locations.span(one))]
        whole = locations.span(node)
        if not spans:
            continue
        before = [token for token in tokens if token.start < min(spans)[0]]
        if node["function_name"] == "/":
            if any(one.get("function_name") in _NUMERIC_RESULTS for one in _operands(node)):
                slash = next((token for token in reversed(before) if token.text == "/"), None)
                yield from [(slash.start, slash.end, " * 1e0 /")] if slash else []
        # ESCAPE would keep a prefix from skipping row groups. A column's name must not depend on a parameter.
        elif whole is not None and _may_escape(right, {} if id(node) in selected else parameters):
            operator = next((one for one in reversed(before) if one.word in ("like", "ilike", "~")), None)
            if operator is not None and operator.text != "~":
                yield whole[1], whole[1], " ESCAPE '\\' "


def _operands(division: Node) -> Iterator[Node]:
    """The division and its operands, recursively through operators and parentheses, but not through casts and
    functions."""
    waiting = [division]
    while waiting:
        yield (node := waiting.pop())
        if node.get("is_operator"):
            waiting += [argument["expression"] for argument in node["arguments"]]


def _may_escape(pattern: Node, parameters: QueryParameters) -> bool:
    while pattern["class"] == "CAST":
        pattern = pattern["child"]
    text = (
        pattern["literal"].get("text")
        if pattern["class"] == "CONSTANT"
        else parameter_value(pattern, parameters)
    )
    return not isinstance(text, str) or "\\" in text
