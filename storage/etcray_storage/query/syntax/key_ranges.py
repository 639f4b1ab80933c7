# etcray: pure
"""Which keys a statement asks for, as far as its syntax tree shows it.

Only conditions that are certain count: comparisons, IN, LIKE and `starts_with` of `key` or `key_text` with a
constant, joined by AND, OR and NOT, in the WHERE of the SELECT that names the table; and the arguments that
give a table function its keys. Any other use of a table may read all keys. No condition counts in a statement
with COLLATE, because a collation spreads to other operands and across joins.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence, Set
from functools import reduce
from typing import Final, NamedTuple

from etcray_storage.history.horizons import Interval, end_of
from etcray_storage.protocol.own_keys import QUEUES
from etcray_storage.query.engine import QueryParameters
from etcray_storage.query.syntax.references import Node, comparisons, nodes_in, parameter_value, table_name

ALL_KEYS: Final[Sequence[Interval]] = ((b"", b""),)
ALL_QUEUES: Final[Interval] = (QUEUES, end_of(QUEUES))
DEPTH_MAX: Final = 16
INTERVALS_MAX: Final = 256
"""A condition that is nested more deeply, or selects more ranges, counts as selecting all keys."""

_BY_KEY: Final = frozenset(
    {
        *("history", "history_with_previous", "history_of", "kubernetes_history", "lifetimes"),
        *("kv", "kv_at", "kv_as_of", "changes"),
    }
)
"""Each row of these tables depends only on the changes of its own key."""
_SEMAPHORES: Final = (b"/etcray/semaphores/", b"/etcray/semaphores0")
_STARTS_WITH: Final = ("starts_with", "prefix", "^@")
_WILDCARD: Final = re.compile(rb"[%_\\]")


class _Keys(NamedTuple):
    """They include every key for which a condition is true."""

    intervals: Sequence[Interval] = ALL_KEYS
    is_exact: bool = False
    """The condition is false for none of them, so it can be negated."""


def key_ranges(tree: Node, tables: Set[str], parameters: QueryParameters) -> list[Interval] | None:
    """The keys that the statement reads from these tables; None if it names none of them."""
    nodes = list(nodes_in(tree))
    selects = (node for node in nodes if node.get("type") == "SELECT_NODE" and not node["sample"])
    filters = {id(table): one["where_clause"] for one in selects for table in _filtered(one["from_table"])}
    if any(node.get("class") == "COLLATE" for node in nodes):
        filters = {}
    readers = [_Reader(node, parameters) for node in nodes if table_name(node) in tables]
    if not readers:
        return None
    return [interval for one in readers for interval in one.keys(filters.get(id(one.table)))]


def intersection(some: Sequence[Interval], others: Sequence[Interval]) -> list[Interval]:
    pairs = ((max(a, c), min(b, d) or b or d) for a, b in some for c, d in others)
    return list({(start, end): None for start, end in pairs if not end or start < end})


def _filtered(source: Node) -> Iterator[Node]:
    """The tables of a FROM clause whose rows cannot affect the result unless they satisfy the WHERE."""
    waiting = [source]
    while waiting:
        node = waiting.pop()
        if node["type"] != "JOIN":
            yield node
        elif node["ref_type"] in ("REGULAR", "CROSS", "NATURAL") and not (node["sample"] or node["alias"]):
            sides = {"INNER": ("left", "right"), **dict.fromkeys(("LEFT", "SEMI", "ANTI"), ("left",))}
            waiting += (node[side] for side in sides.get(node["join_type"], ()))


class _Reader:
    """One use of a table. It takes the column `by_name`, if given, for the key."""

    def __init__(self, table: Node, parameters: QueryParameters, *, by_name: str = "") -> None:
        self.table: Final = table
        self._name: Final = table_name(table)
        self._parameters: Final = parameters
        self._by_name: Final = by_name

    def keys(self, condition: Node | None) -> Sequence[Interval]:
        found = [ALL_QUEUES] if self._name == "attempts" else self._of_arguments()
        if not condition or self.table["column_name_alias"] or self.table["sample"]:
            return found
        if self._name == "attempts":
            names = _Reader(self.table, self._parameters, by_name="queue")._of(condition, 0).intervals
            return list(map(_keys_of_work_queues, names))
        if self._name == "locks":
            names = _Reader(self.table, self._parameters, by_name="name")._of(condition, 0).intervals
            by_key = list(map(_keys_of_queues, self._of(condition, 0).intervals))
            by_key += [_SEMAPHORES] if intersection(by_key, [_SEMAPHORES]) else []
            return intersection([_SEMAPHORES, *map(_keys_of_locks, names)], by_key)
        return intersection(found, self._of(condition, 0).intervals) if self._name in _BY_KEY else found

    def _of_arguments(self) -> Sequence[Interval]:
        for one in self.table.get("function", {}).get("arguments", ()):
            if (key := _encoded(self._constant(one["expression"]))) is None:
                continue
            if self._name == "history_of" or (self._name, one["name"].lower()) == ("change_log", "one_key"):
                return [(key, key + b"\0")]
            if (self._name, one["name"].lower()) == ("change_log", "prefix"):
                return [(key, end_of(key))]
        return ALL_KEYS

    def _of(self, node: Node, depth: int) -> _Keys:
        if depth > DEPTH_MAX:
            return _Keys()
        if node["type"] in ("CONJUNCTION_AND", "CONJUNCTION_OR", "OPERATOR_NOT"):
            children = [self._of(one, depth + 1) for one in node["children"]]
            if node["type"] == "OPERATOR_NOT":
                return _negated(children[0])
            return reduce(_both if node["type"] == "CONJUNCTION_AND" else _either, children)
        if node["type"] == "COMPARE_IN":
            column, *values = node["children"]
            return reduce(_either, (self._compared(column, "=", one) for one in values))
        if node["class"] == "FUNCTION" and len(node["arguments"]) == 2 and not node["schema"]:
            return self._matched(
                node["function_name"].lower(), *(one["expression"] for one in node["arguments"])
            )
        found = [self._compared(*one) for one in comparisons(node)]
        if node["type"] == "COMPARE_BETWEEN":
            return _both(*found)
        return next((one for one in found if one.is_exact), _Keys())

    def _compared(self, column: Node, operator: str, value: Node) -> _Keys:
        if (key := self._operand(column, value)) is None:
            return _Keys()
        after = key + b"\0"
        start = {"=": key, ">=": key, ">": after}.get(operator, b"")
        end = {"=": after, "<=": after, "<": key}.get(operator, b"")
        return _Keys([] if operator == "<" and not key else [(start, end)], is_exact=True)

    def _matched(self, function: str, column: Node, value: Node) -> _Keys:
        if function not in ("~~", "!~~", *_STARTS_WITH) or (text := self._operand(column, value)) is None:
            return _Keys()
        if self._column(column) != "key_text":
            return _Keys()
        prefix = text if function in _STARTS_WITH else _WILDCARD.split(text)[0]
        found = _Keys([(prefix, end_of(prefix))], function in _STARTS_WITH or text == prefix + b"%")
        return _negated(found) if function == "!~~" else found

    def _column(self, node: Node) -> str:
        *qualifier, name = (part.lower() for part in node.get("column_names", [""]))
        if self._by_name:
            name = "key_text" if name == self._by_name else ""
        return str(name) if qualifier in ([], [self.table["alias"].lower() or self._name]) else ""

    def _operand(self, column: Node, value: Node) -> bytes | None:
        """The bytes with which a key is compared; None if this is no such comparison."""
        name, constant = self._column(column), self._constant(value)
        if name == "key":
            return _as_blob(constant)
        return _encoded(constant) if name == "key_text" and isinstance(constant, str) else None

    def _constant(self, node: Node, depth: int = 0) -> str | bytes | None:
        inner = [one["expression"] for one in node.get("arguments", ())] or filter(None, [node.get("child")])
        values = [self._constant(one, depth + 1) for one in inner] if depth < DEPTH_MAX else []
        match node, values:
            case {"class": "CONSTANT", "literal": {"kind": "STRING", "text": str(text)}}, _:
                return text
            case {"class": "PARAMETER"}, _:
                value = parameter_value(node, self._parameters)
                if isinstance(value, dict):
                    return _cast(value.get("value"), value.get("type", ""))
                return value if isinstance(value, str | bytes) else None
            case {"class": "CAST", "type_expr": {"type_name": str(name)}}, [value]:
                return _cast(value, name)
            case {"function_name": "encode", "schema": ""}, [str(text)]:
                return _encoded(text)
            case {"function_name": "||"}, [str(left), str(right)]:
                return left + right
        return None


def _keys_of_locks(names: Interval) -> Interval:
    """The keys of a lock are below its name and a slash."""
    start, end = names
    if end == start + b"\0":
        return start + b"/", start + b"0"
    return names if end == end_of(start) else ALL_KEYS[0]


def _keys_of_work_queues(names: Interval) -> Interval:
    """Escaping keeps the beginnings of names, but not their order."""
    start, end = names
    prefix = QUEUES + start.replace(b"%", b"%25").replace(b"/", b"%2F")
    if end == start + b"\0":
        return prefix + b"/", prefix + b"0"
    return (prefix, end_of(prefix)) if end == end_of(start) else ALL_QUEUES


def _keys_of_queues(keys: Interval) -> Interval:
    """A lock's key in this range waits for keys that have the same beginning, up to a slash."""
    start, end = keys
    beginnings = (start[: found.end()] for found in re.finditer(b"/", start))
    prefix = max((one for one in beginnings if end and end <= end_of(one)), default=b"")
    return prefix, end_of(prefix)


def _cast(value: object, kind: str) -> str | bytes | None:
    if kind.upper() in ("BLOB", "BYTEA"):
        return _as_blob(value)
    return value if kind.upper() in ("VARCHAR", "TEXT") and isinstance(value, str) else None


def _as_blob(value: object) -> bytes | None:
    """A text with escapes is not decoded."""
    if isinstance(value, str):
        return value.encode() if value.isascii() and "\\" not in value else None
    return value if isinstance(value, bytes) else None


def _encoded(value: str | bytes | None) -> bytes | None:
    return value.encode(errors="surrogatepass") if isinstance(value, str) else value


def _limited(intervals: Sequence[Interval], *sources: _Keys) -> _Keys:
    is_exact = all(one.is_exact for one in sources)
    return _Keys(intervals, is_exact) if len(intervals) <= INTERVALS_MAX else _Keys()


def _both(one: _Keys, other: _Keys) -> _Keys:
    return _limited(intersection(one.intervals, other.intervals), one, other)


def _either(one: _Keys, other: _Keys) -> _Keys:
    return _limited([*one.intervals, *other.intervals], one, other)


def _negated(keys: _Keys) -> _Keys:
    if not keys.is_exact:
        return _Keys()
    outside = ([(b"", start)] * bool(start) + [(end, b"")] * bool(end) for start, end in keys.intervals)
    return reduce(_both, (_Keys(one, is_exact=True) for one in outside), _Keys(is_exact=True))
