# etcray: pure
"""Which revisions a statement asks for, as far as its syntax tree shows it.

Only conditions that are certain count: comparisons of `mod_revision` or `committed_at` with a constant,
joined by AND, in the WHERE of a SELECT that reads one table. Any other use of a table may read all of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from typing import Any, Final, NamedTuple

from etcray_storage.lineage import ALL_REVISIONS
from etcray_storage.query.engine import QueryParameters

Node = dict[str, Any]

_OPERATORS: Final = {
    "COMPARE_EQUAL": "=",
    "COMPARE_GREATERTHAN": ">",
    "COMPARE_GREATERTHANOREQUALTO": ">=",
    "COMPARE_LESSTHAN": "<",
    "COMPARE_LESSTHANOREQUALTO": "<=",
}
_MIRRORED: Final = str.maketrans("<>", "><")
_TIME_FUNCTIONS: Final = ("now", "trunc", "date_trunc", "make_timestamptz", "epoch_ms")
"""The functions that a constant time expression may call, besides operators and `to_*` functions such as
to_days()."""


class Reference(NamedTuple):
    """One use of a table. The bounds are inclusive."""

    table: str
    select: Node | None = None
    """The SELECT that reads only this table, if there is one."""
    first: int = 0
    last: int = ALL_REVISIONS
    earliest: tuple[Node, ...] = ()
    """Constant expressions that bound `committed_at` from below."""
    latest: tuple[Node, ...] = ()
    """Constant expressions that bound `committed_at` from above."""

    @property
    def has_times(self) -> bool:
        return bool(self.earliest or self.latest)

    @property
    def has_bounds(self) -> bool:
        return self.first > 0 or self.last < ALL_REVISIONS or self.has_times


def nodes_in(tree: Any) -> Iterator[Node]:
    """Without recursion, because a tree may be deep."""
    stack = [tree]
    while stack:
        value = stack.pop()
        if isinstance(value, dict):
            yield value
            stack += value.values()
        elif isinstance(value, list):
            stack += value


def references(tree: Node, tables: Set[str], parameters: QueryParameters) -> list[Reference]:
    """Each use of one of these tables or table functions."""
    nodes = list(nodes_in(tree))
    selects = {id(node["from_table"]): node for node in nodes if node.get("type") == "SELECT_NODE"}
    shadowed = {entry["key"].lower() for node in nodes for entry in node.get("cte_map", {}).get("map", ())}
    shadowed |= {node["cte_name"].lower() for node in nodes if "cte_name" in node}
    found = []
    for node in nodes:
        if (name := _table_name(node)) not in tables:
            continue
        select = selects.get(id(node))
        if (
            select is None
            or name in shadowed
            or node["column_name_alias"]
            or node["sample"]
            or select["sample"]
        ):
            found.append(Reference(name))
        else:
            found.append(_bounded(Reference(name, select), parameters))
    return found


def computes_with(tree: Node, columns: Set[str]) -> bool:
    """Whether the statement does more with one of these columns than to return it."""
    nodes = list(nodes_in(tree))
    outermost = next((node for node in nodes if node.get("type") == "SELECT_NODE"), {})
    returned = {id(node) for node in outermost.get("select_list", ()) if not node["alias"]}
    return any(
        node.get("class") == "COLUMN_REF" and node["column_names"][-1].lower() in columns
        for node in nodes
        if id(node) not in returned
    )


def column_of(node: Node, select: Node) -> str:
    """The name of a column of the SELECT's own table; empty for any other expression."""
    *qualifier, name = (part.lower() for part in node.get("column_names", [""]))
    table = select["from_table"]
    return str(name) if qualifier in ([], [table["alias"].lower() or _table_name(table)]) else ""


def parameter_value(node: Node, parameters: QueryParameters) -> Any:
    """None if the node is no parameter, or has no value."""
    given = parameters.items() if isinstance(parameters, Mapping) else enumerate(parameters, 1)
    return next((value for name, value in given if str(name) == node.get("identifier")), None)


def integer_of(node: Node | None, parameters: QueryParameters) -> int | None:
    """The value of an integer literal or parameter."""
    match node:
        case {"class": "CONSTANT", "literal": {"kind": "INTEGER", "text": str(text)}}:
            return _number(text)
        case {"class": "PARAMETER"} if node is not None:
            value = parameter_value(node, parameters)
            if isinstance(value, dict) and value.get("type") in ("SMALLINT", "INTEGER", "BIGINT"):
                return _number(value["value"])
            return value if type(value) is int else None
    return None


def _number(text: str) -> int | None:
    return int(text) if text.isdecimal() and len(text) <= len(str(ALL_REVISIONS)) else None


def _table_name(node: Node) -> str:
    if node.get("type") == "TABLE_FUNCTION":
        return str(node["function"]["function_name"]).lower()
    return str(node["table_name"]).lower() if node.get("type") == "BASE_TABLE" else ""


def _bounded(reference: Reference, parameters: QueryParameters) -> Reference:
    select = reference.select
    assert select is not None, "bounds come from a SELECT"
    if reference.table in ("prefixes", "lifetimes", "changes"):  # such a column is an outer query's
        return reference
    for left, operator, right in _comparisons(select["where_clause"]):
        column, is_lower, is_upper = column_of(left, select), operator[0] != "<", operator[0] != ">"
        is_strict = operator in ("<", ">")
        if column == "mod_revision" and (number := integer_of(right, parameters)) is not None:
            first = max(reference.first, number + is_strict) if is_lower else reference.first
            last = min(reference.last, number - is_strict) if is_upper else reference.last
            reference = reference._replace(first=first, last=last)
        elif column == "committed_at" and _is_constant(right):
            earliest, latest = (
                reference.earliest + (right,) * is_lower,
                reference.latest + (right,) * is_upper,
            )
            reference = reference._replace(earliest=earliest, latest=latest)
    return reference


def _comparisons(condition: Node | None) -> Iterator[tuple[Node, str, Node]]:
    """The comparisons that every selected row satisfies. A binary one is also yielded with its sides
    swapped."""
    waiting = [condition] if condition else []
    while waiting:
        node = waiting.pop()
        if node["type"] == "CONJUNCTION_AND":
            waiting += node["children"]
        elif node["type"] == "COMPARE_BETWEEN":
            yield node["input"], ">=", node["lower"]
            yield node["input"], "<=", node["upper"]
        elif operator := _OPERATORS.get(node["type"]):
            yield node["left"], operator, node["right"]
            yield node["right"], operator.translate(_MIRRORED), node["left"]


def _is_constant(expression: Node) -> bool:
    return all(
        node["is_operator"] or node["function_name"] in _TIME_FUNCTIONS or node["function_name"][:3] == "to_"
        if node["class"] == "FUNCTION"
        else node["class"] in ("CONSTANT", "PARAMETER", "CAST", "TYPE")
        for node in nodes_in(expression)
        if "class" in node
    )
