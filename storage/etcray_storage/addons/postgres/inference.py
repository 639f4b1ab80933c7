"""Types for what a PostgreSQL client sends without one: parameters, and quoted literals.

In PostgreSQL they take the type that their place calls for, and are read in its text format. DuckDB's binder
knows that type. It is asked with *probes*: copies of the statement that are only planned, in which the places
in question are parameters, and all other parameters are NULL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

import msgspec

from etcray_storage.addons.postgres.types import BY_DUCKDB_NAME, parse_bytea
from etcray_storage.query.engine import Parser, QueryEngine, QueryFailedError, QueryParameters
from etcray_storage.query.syntax.references import Node, nodes_in, parameter_value
from etcray_storage.query.syntax.sql_tokens import Edit, edited

SINGLE_PROBES_MAX: Final = 32
"""A probe fails if the type of any one place cannot be inferred. Then up to this many places are probed one
by one."""

_NO_LOCATION: Final = 2**64 - 1
_ARITHMETIC: Final = frozenset("+-*/%")
_NULL: Final = {
    "class": "CONSTANT",
    "type": "VALUE_CONSTANT",
    "literal": {"kind": "NULL_LITERAL", "text": ""},
}


class Locations:
    """Converts a syntax tree's byte offsets to the character offsets that edits use."""

    def __init__(self, sql: str) -> None:
        self._bytes = sql.encode()

    def span(self, node: Node) -> tuple[int, int] | None:
        """The result is None for a node that the parser generated, and that has no text."""
        start = node.get("query_location", _NO_LOCATION)
        if start == _NO_LOCATION:
            return None
        end = start + node["query_location_length"]
        return len(self._bytes[:start].decode()), len(self._bytes[:end].decode())


class Inferred(NamedTuple):
    sql: str
    parameters: list[Any]
    types: dict[str, str]
    """DuckDB's names, by the number of a parameter."""


class _Place(NamedTuple):
    name: str
    """The name of the place's parameter in a probe. All places of one parameter have the same name."""
    value: Node
    """A parameter, a string, or a list of strings."""
    within: Node | None = None
    """The ANY(...) or the arithmetic of which it is an operand. DuckDB infers no type through those."""

    @property
    def is_array(self) -> bool:
        return self.within is not None and self.within["class"] == "SUBQUERY"


def infer(
    planner: Callable[[], QueryEngine],
    parser: Parser,
    sql: str,
    parameters: Sequence[Any],
    *,
    describes: bool,
) -> Inferred:
    """Infer the types of untyped parameters and literals. To describe a statement, pass None for each
    parameter without a type. If the returned SQL differs from `sql`, it has to be checked against the allow
    list. `planner` makes an instance with empty tables."""
    if not parameters and sql.isascii() and not any(mark in sql for mark in ("\\", "[", "list_value")):
        return Inferred(sql, [], {})
    tree = msgspec.json.decode(parser.tree(sql))
    places = _places(tree, parameters, describes)
    if not places:
        return Inferred(sql, list(parameters), {})
    with closing(planner()) as engine:
        types = _probe(engine, parser, tree, places)
        if types is None:
            types = {}
            for name in list(dict.fromkeys(place.name for place in places))[:SINGLE_PROBES_MAX]:
                types |= _probe(engine, parser, tree, [one for one in places if one.name == name]) or {}
    values, found, edits, locations = list(parameters), {}, [], Locations(sql)
    for place in (one for one in places if one.name in types):
        kind = types[place.name]
        if place.value["class"] != "PARAMETER":
            edits += [
                edit for text in _strings(place.value) for edit in _typed_literal(text, kind, locations)
            ]
            continue
        if place.within is not None and not place.is_array and kind.startswith("TIME"):
            kind = "INTERVAL"
        number = place.value["identifier"]
        found[number] = f"{kind}[]" if place.is_array else kind
        given = parameters[int(number) - 1]
        values[int(number) - 1] = [None] if describes and place.is_array else _typed(given, kind)
    return Inferred(edited(sql, edits), values, found)


def _places(tree: Node, parameters: QueryParameters, describes: bool) -> list[_Place]:
    within: dict[int, Node] = {}
    places: list[_Place] = []
    for node in nodes_in(tree):  # parents come first
        if (items := _items_of_any(node)) is not None:
            within[id(items)] = node
        elif node.get("is_operator") and node["function_name"] in _ARITHMETIC and len(node["arguments"]) == 2:
            within |= {id(argument["expression"]): node for argument in node["arguments"]}
        place = _Place(f"place{len(places)}", node, within.get(id(node)))
        if node.get("class") == "PARAMETER":
            value = parameter_value(node, parameters)
            is_given = node["identifier"].isdecimal() and 0 < int(node["identifier"]) <= len(parameters)
            if place.is_array:
                is_open = isinstance(value, list) and all(isinstance(one, str | None) for one in value)
            else:
                is_open = value is None if describes else _may_be_bytea(value)
            if is_given and is_open:
                places.append(place._replace(name=f"parameter{node['identifier']}"))
        elif place.is_array and _strings(node):
            places.append(place)
            within |= {id(text): {"class": "listed"} for text in _strings(node)}
        elif (
            place.within is None
            and node.get("class") == "CONSTANT"
            and _may_be_bytea(node["literal"].get("text"))
        ):
            places.append(place)
    return places


def _items_of_any(node: Node) -> Node | None:
    """The parser turns ANY(items) into ANY(SELECT unnest(items))."""
    match node:
        case {"class": "SUBQUERY", "subquery_type": "ANY", "subquery": {"node": {"select_list": [only]}}}:
            if only.get("function_name") == "unnest" and len(only["arguments"]) == 1:
                items: Node = only["arguments"][0]["expression"]
                return items
    return None


def _strings(node: Node) -> list[Node]:
    """The node if it is a string, or its items if it is a list of strings."""
    is_list = node.get("function_name") == "list_value"
    items = [argument["expression"] for argument in node["arguments"]] if is_list else [node]
    return items if all(one.get("literal", {}).get("kind") == "STRING" for one in items) else []


def _may_be_bytea(text: object) -> bool:
    """Whether this is bytea text that needs converting. DuckDB reads ASCII without backslashes as the same
    bytes as PostgreSQL does."""
    return isinstance(text, str) and ("\\" in text or not text.isascii()) and _bytes(text) is not None


def _bytes(text: str) -> bytes | None:
    """The result is None for a text that PostgreSQL refuses. Such a text is left to DuckDB, which has its own
    escapes."""
    with suppress(ValueError):
        return parse_bytea(text.encode())
    return None


def _typed(value: Any, kind: str) -> Any:
    if isinstance(value, list):
        return [_typed(item, kind) for item in value]
    if not isinstance(value, str) or kind in ("VARCHAR", "DECIMAL") or kind not in BY_DUCKDB_NAME:
        return value
    return data if kind == "BLOB" and (data := _bytes(value)) is not None else {"type": kind, "value": value}


def _typed_literal(node: Node, kind: str, locations: Locations) -> list[Edit]:
    span, data = locations.span(node), _bytes(node["literal"]["text"])
    if span is None or kind in ("VARCHAR", "DECIMAL") or kind not in BY_DUCKDB_NAME:
        return []
    if kind == "BLOB" and data is not None:
        return [(*span, f" unhex('{data.hex()}') ")]
    return [(span[1], span[1], f"::{kind} ")]


def _probe(
    engine: QueryEngine, parser: Parser, tree: Node, places: Sequence[_Place]
) -> dict[str, str] | None:
    """The inferred type of each place, by its name; None if the binder cannot infer one of them."""
    replaced: dict[int, Node] = {
        id(node): _NULL for node in nodes_in(tree) if node.get("class") == "PARAMETER"
    }
    for place in places:
        parameter = {"class": "PARAMETER", "type": "VALUE_PARAMETER", "identifier": place.name}
        replaced[id(place.value)] = parameter
        if place.within is not None and place.is_array:
            equal = {"class": "COMPARISON", "type": "COMPARE_EQUAL", "left": place.within["child"]}
            replaced[id(place.within)] = {**equal, "right": parameter}
        elif place.within is not None:
            operands = [argument["expression"] for argument in place.within["arguments"]]
            replaced[id(place.within)] = {
                "class": "OPERATOR",
                "type": "OPERATOR_COALESCE",
                "children": operands,
            }
    try:
        plan = msgspec.json.decode(
            engine.plan(parser.text(msgspec.json.encode(_copy(tree, replaced)).decode()))
        )
    except (QueryFailedError, RecursionError):
        return None
    if plan.get("error"):
        return None
    bound = (node for node in nodes_in(plan) if node.get("expression_class") == "BOUND_PARAMETER")
    return {node["identifier"]: _type_name(node["return_type"]) for node in bound}


def _copy(value: Any, replaced: Mapping[int, Node]) -> Any:
    if isinstance(value, dict):
        node = {"alias": value.get("alias", ""), **replaced[id(value)]} if id(value) in replaced else value
        return {name: _copy(item, replaced) for name, item in node.items()}
    return [_copy(item, replaced) for item in value] if isinstance(value, list) else value


def _type_name(kind: Node) -> str:
    return f"{_type_name(kind['type_info']['child_type'])}[]" if kind["id"] == "LIST" else str(kind["id"])
