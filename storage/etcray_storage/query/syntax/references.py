# etcray: pure
"""Which revisions a statement asks for, as far as its syntax tree shows it.

Only conditions that are certain count: comparisons of `mod_revision` or `committed_at` with a constant,
joined by AND, in the WHERE of a SELECT that reads one table. Any other use of a table may read all of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from enum import Flag, auto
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
_TIME_FUNCTIONS: Final = (
    "year",
    "month",
    "day",
    "now",
    "trunc",
    "date_trunc",
    "make_timestamptz",
    "epoch_ms",
)
"""The functions that a constant time expression may call, besides operators and `to_*` functions such as
to_days()."""
_VARYING: Final = (
    "random", "uuid", "gen_random", "now", "today", "current_", "get_current", "localtime", "transaction_",
    "age", "stats",
)  # fmt: skip
"""The beginnings of the names of functions that may give another result in a second query."""
_LIFE_TIMES: Final = {
    "lifetimes": ("created_at",),
    "locks": ("requested_at", "acquired_at", "ended_at"),
    "attempts": ("started_at", "ended_at"),
}
"""A row of `locks` or `attempts` that ends after a gap is there, with NULL for what the gap hides."""
_UNTIL: Final = {"kv_as_of": (0, "timestamp"), "change_log": (1, "until")}
"""The place and name of the argument after whose time a table function reads nothing."""


class TimeUse(Flag):
    """What a statement does with the times of changes."""

    SHOWN = auto()
    """The statement returns the times by name, without the column `time_source`."""
    BOUNDED = auto()
    """The statement compares the times with the constants in `Reference.earliest` and `Reference.latest`."""
    ORDERED = auto()
    COMPUTED = auto()
    """The statement uses the times in any other way."""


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
    bounded: tuple[Node, ...] = ()
    """The references to the column in these comparisons."""
    until: tuple[Node, ...] = ()
    """The constant argument of a table function that ends its range of times, if there is one."""
    has_one_key: bool = False

    @property
    def has_times(self) -> bool:
        return bool(self.earliest or self.latest)

    @property
    def has_bounds(self) -> bool:
        return self.first > 0 or self.last < ALL_REVISIONS or self.has_times


def nodes_in(tree: Any) -> Iterator[Node]:
    """The walk is not recursive, because a tree may be deep."""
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
        if (name := table_name(node)) not in tables:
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


def is_correlated(tree: Node, function: str, found: Sequence[Reference]) -> bool:
    """Whether the rows of a table function are compared with those of an outer query. `found` are the
    statement's references."""
    subqueries = [node for node in nodes_in(tree) if "EXISTS" in node.get("subquery_type", "")]
    return any(table_name(node) == function for node in nodes_in(subqueries)) or any(
        node.get("class") == "COLUMN_REF" and not (column_of(node, one.select) or _is_field_of_change(node))
        for one in found
        if one.table == function and one.select
        for node in nodes_in(one.select["where_clause"])
    )


def _is_field_of_change(column: Node) -> bool:
    """In the syntax tree, `new_value_json.state` looks like a column of another table."""
    return any(name.lower() in ("old_value_json", "new_value_json") for name in column["column_names"][:-1])


def time_use(tree: Node, columns: Set[str], found: Sequence[Reference], sql: str) -> TimeUse:
    """What the statement does with these columns. `found` are its references."""
    nodes = list(nodes_in(tree))
    outermost = next((node for node in nodes if node.get("type") == "SELECT_NODE"), {})
    shown = TimeUse(0) if "time_source" in sql.lower() else TimeUse.SHOWN
    uses = {id(node): shown for node in outermost.get("select_list", ()) if not node["alias"]}
    uses |= {id(node): TimeUse.BOUNDED for one in found for node in one.bounded}
    uses |= {id(one["expression"]): TimeUse.ORDERED for node in nodes for one in node.get("orders", ())}
    used = TimeUse(0)
    for node in nodes:
        if node.get("class") == "COLUMN_REF" and node["column_names"][-1].lower() in columns:
            used |= uses.get(id(node), TimeUse.COMPUTED)
    return used


def columns_in(tree: Node) -> set[str]:
    return {node["column_names"][-1].lower() for node in nodes_in(tree) if node.get("class") == "COLUMN_REF"}


def columns_read(tree: Node) -> set[str]:
    """The names of the columns in a statement, and `*` if it may read columns without naming them."""
    columns = columns_in(tree)
    for node in nodes_in(tree):
        table = table_name(node)
        is_whole_row = bool(table) and (node["alias"].lower() or table) in columns
        is_unnamed = node.get("class") in ("STAR", "POSITIONAL_REFERENCE") or node.get("column_name_alias")
        if is_whole_row or is_unnamed:
            return columns | {"*"}
    return columns


def is_varying(node: Node, select: Node) -> bool:
    """Whether this node of a condition may mean something else in another query of the SELECT's table."""
    table = select["from_table"]
    names = [name.lower() for name in node.get("column_names", [node.get("function_name", "")])]
    return (
        node.get("class") in ("SUBQUERY", "STAR", "POSITIONAL_REFERENCE")
        or ("column_names" in node and names == [table["alias"].lower() or table_name(table)])
        or names[-1].startswith(_VARYING)
    )


def conditions_of(select: Node) -> list[Node]:
    """The conditions that every selected row satisfies, and that another query can repeat."""
    conjuncts = _conjuncts(select["where_clause"])
    return [one for one in conjuncts if not any(is_varying(node, select) for node in nodes_in(one))]


def arguments_of(reference: Reference, parameters: QueryParameters) -> list[int | None]:
    """The unnamed arguments of a table function; None for those that are not integers."""
    function = reference.select["from_table"].get("function", {}) if reference.select else {}
    arguments = function.get("arguments", ())
    return [integer_of(one["expression"], parameters) for one in arguments if not one["name"]]


def column_of(node: Node, select: Node) -> str:
    """The name of a column of the SELECT's own table; empty for any other expression."""
    *qualifier, name = (part.lower() for part in node.get("column_names", [""]))
    table = select["from_table"]
    return str(name) if qualifier in ([], [table["alias"].lower() or table_name(table)]) else ""


def parameter_value(node: Node, parameters: QueryParameters) -> Any:
    """The result is None if the node is not a parameter, or has no value."""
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


def table_name(node: Node) -> str:
    if node.get("type") == "TABLE_FUNCTION":
        return str(node["function"]["function_name"]).lower()
    return str(node["table_name"]).lower() if node.get("type") == "BASE_TABLE" else ""


def _bounded(reference: Reference, parameters: QueryParameters) -> Reference:
    select = reference.select
    assert select is not None, "bounds come from a SELECT"
    if reference.table in _UNTIL:
        place, name = _UNTIL[reference.table]
        arguments = enumerate(select["from_table"].get("function", {}).get("arguments", ()))
        found = [one["expression"] for at, one in arguments if (one["name"].lower() or at) in (place, name)]
        reference = reference._replace(until=tuple(filter(_is_constant, found)))
    if reference.table in ("prefixes", "changes", "change_log"):  # such a column is an outer query's
        return reference
    if reference.table in _LIFE_TIMES:  # a life that began after a time has no earlier changes
        bounds = comparisons(select["where_clause"])
        later = [
            right
            for left, sign, right in bounds
            if sign[0] != "<" and column_of(left, select) in _LIFE_TIMES[reference.table]
        ]
        return reference._replace(earliest=tuple(filter(_is_constant, later)))
    if reference.table == "history_of":
        reference = reference._replace(has_one_key=True)
    for left, operator, right in comparisons(select["where_clause"]):
        column, is_lower, is_upper = column_of(left, select), operator[0] != "<", operator[0] != ">"
        is_strict = operator in ("<", ">")
        if column == "mod_revision" and (number := integer_of(right, parameters)) is not None:
            first = max(reference.first, number + is_strict) if is_lower else reference.first
            last = min(reference.last, number - is_strict) if is_upper else reference.last
            reference = reference._replace(first=first, last=last)
        elif column == "committed_at" and _is_constant(right):
            earliest, latest = (
                reference.earliest + ((right,) if is_lower else ()),
                reference.latest + ((right,) if is_upper else ()),
            )
            reference = reference._replace(
                earliest=earliest, latest=latest, bounded=(*reference.bounded, left)
            )
        elif column in ("key", "key_text") and operator == "=" and _is_constant(right):
            reference = reference._replace(has_one_key=True)
    return reference


def _conjuncts(condition: Node | None) -> Iterator[Node]:
    waiting = [condition] if condition else []
    while waiting:
        node = waiting.pop()
        if node["type"] == "CONJUNCTION_AND":
            waiting += node["children"]
        else:
            yield node


def comparisons(condition: Node | None) -> Iterator[tuple[Node, str, Node]]:
    """The comparisons that every selected row satisfies. A binary one is also yielded with its sides
    swapped."""
    for node in _conjuncts(condition):
        if node["type"] == "COMPARE_BETWEEN":
            yield node["input"], ">=", node["lower"]
            yield node["input"], "<=", node["upper"]
        elif operator := _OPERATORS.get(node["type"]):
            yield node["left"], operator, node["right"]
            yield node["right"], operator.translate(_MIRRORED), node["left"]


def _is_constant(expression: Node) -> bool:
    return all(
        node["is_operator"] or node["function_name"] in _TIME_FUNCTIONS or node["function_name"][:3] == "to_"
        if node["class"] == "FUNCTION"
        else node["class"] in ("CONSTANT", "PARAMETER", "CAST", "TYPE", "CASE", "COMPARISON", "CONJUNCTION")
        or ".".join(node.get("column_names", ())).lower() in ("current_timestamp", "current_date")
        for node in nodes_in(expression)
        if "class" in node
    )
