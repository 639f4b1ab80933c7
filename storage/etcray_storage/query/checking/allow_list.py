# etcray: pure
"""Checks a statement's syntax tree against an allow list.

In DuckDB a SELECT can delete, copy and write files, because a common table expression may hold any statement,
and a table name may be a file name. So the whole tree is walked, and every unknown kind of query, table or
expression, and every unknown table or function name, is refused. Additions in a new DuckDB are refused until
they are reviewed.

The tree is the JSON from DuckDB's `json_serialize_sql`.
"""

from __future__ import annotations

import re
from collections.abc import Set
from typing import Any, Final, NamedTuple

import msgspec

from etcray_storage.query.checking.functions import FUNCTIONS, MACROS, TABLE_FUNCTIONS
from etcray_storage.query.views.schema import TABLES

QUERY_NODES: Final = frozenset({"SELECT_NODE", "SET_OPERATION_NODE", "RECURSIVE_CTE_NODE", "CTE_NODE"})

TABLE_NODES: Final = frozenset({"EMPTY", "SUBQUERY", "JOIN", "EXPRESSION_LIST", "COLUMN_DATA", "PIVOT"})
"""Table types allowed besides BASE_TABLE, TABLE_FUNCTION and SHOW_REF, whose names are checked."""

MODIFIERS: Final = frozenset({
    "LIMIT_MODIFIER", "LIMIT_PERCENT_MODIFIER", "DISTINCT_MODIFIER", "ORDER_MODIFIER",
    "ORDER_DEFAULT", "ASCENDING", "DESCENDING", "ORDER_ASCENDING", "ORDER_DESCENDING",
})  # fmt: skip

EXPRESSIONS: Final = frozenset({
    "BETWEEN", "CASE", "CAST", "COLLATE", "COLUMN_REF", "COMPARISON", "CONJUNCTION", "CONSTANT",
    "LAMBDA", "LAMBDA_REF", "OPERATOR", "PARAMETER", "POSITIONAL_REFERENCE", "STAR", "SUBQUERY", "TYPE",
})  # fmt: skip
"""Expression classes allowed besides FUNCTION and WINDOW, whose names are checked."""

_CTE_NAME: Final = re.compile(r"[^\W\d]\w*")
"""A letter first, no dots or slashes: a name like this cannot be a file's."""

_LISTINGS: Final = frozenset({'"tables"', "__show_tables_expanded"})


class RefusedError(Exception):
    """The statement is not allowed; the message says what is."""


class Allowed(NamedTuple):
    """A statement that may run."""

    names: frozenset[str]
    """Tables and table functions that it names, in lower case."""
    lists_tables: bool
    """Whether the statement is SHOW TABLES."""
    texts: frozenset[str] = frozenset()
    """The statement's string literals."""
    log_calls: tuple[tuple[str, list[dict[str, Any]]], ...] = ()
    """The name of each call of raft_log or raft_commands, and its arguments as they are in the tree."""


def check(tree: str, catalog: Set[str] = frozenset()) -> Allowed:
    """Check a statement by its tree. `catalog`: further tables and functions that the caller defines if
    they are among the result's names. Raises RefusedError."""
    try:
        parsed = msgspec.json.decode(tree)
    except (msgspec.DecodeError, RecursionError) as e:
        raise RefusedError("the statement is nested too deeply") from e
    if parsed.get("error"):
        raise RefusedError(
            "only queries can be run here: SELECT, WITH, FROM, VALUES, DESCRIBE, SUMMARIZE, SHOW TABLES "
            "and EXPLAIN"
        )
    statements = parsed["statements"]
    if len(statements) != 1:
        raise RefusedError(f"send one statement at a time, not {len(statements)}")
    return _Walk(catalog).statement(statements[0]["node"])


class _Walk:
    """One traversal of a tree. It uses an explicit stack, so that a deep tree cannot crash the process."""

    def __init__(self, catalog: Set[str]) -> None:
        self._catalog = catalog
        self._names: set[str] = set()
        self._texts: set[str] = set()
        self._log_calls: list[tuple[str, list[dict[str, Any]]]] = []
        self._stack: list[tuple[Any, frozenset[str]]] = []
        """The nodes still to check, each with the names of the common table expressions in its scope."""

    def statement(self, node: dict[str, Any]) -> Allowed:
        listing = node.get("from_table", {})
        if listing.get("type") == "SHOW_REF" and listing.get("table_name") in _LISTINGS:
            return Allowed(frozenset(), lists_tables=True)
        self._stack.append((node, frozenset()))
        while self._stack:
            value, scope = self._stack.pop()
            if isinstance(value, dict):
                self._node(value, scope)
            elif isinstance(value, list):
                self._stack += [(item, scope) for item in value]
        return Allowed(
            frozenset(self._names),
            lists_tables=False,
            texts=frozenset(self._texts),
            log_calls=tuple(self._log_calls),
        )

    def _node(self, node: dict[str, Any], scope: frozenset[str]) -> None:
        kind = node.get("type")
        if "class" in node:
            self._expression(node)
        elif kind == "BASE_TABLE":
            self._base_table(node, scope)
        elif kind == "TABLE_FUNCTION":
            self._table_function(node, scope)
            return
        elif kind == "SHOW_REF":
            if node["show_type"] not in ("DESCRIBE", "SUMMARY") or node["table_name"]:
                raise RefusedError("the only supported SHOW statement is SHOW TABLES")
        elif isinstance(kind, str) and kind not in QUERY_NODES | TABLE_NODES | MODIFIERS:
            raise RefusedError(
                f"{kind} is not allowed: queries are read-only; use SELECT, with joins and set operations"
            )
        if kind == "RECURSIVE_CTE_NODE":
            scope = scope | {_cte_name(node["cte_name"])}
        if "cte_map" in node:
            scope = self._common_tables(node["cte_map"]["map"], scope)
        self._stack += [(value, scope) for key, value in node.items() if key != "cte_map"]

    def _common_tables(self, entries: list[dict[str, Any]], scope: frozenset[str]) -> frozenset[str]:
        """Each common table expression sees the earlier ones, and the query sees all."""
        for entry in entries:
            self._stack.append((entry["value"], scope))
            scope = scope | {_cte_name(entry["key"])}
        return scope

    def _expression(self, node: dict[str, Any]) -> None:
        kind = node["class"]
        if kind in ("FUNCTION", "WINDOW"):
            name = node["function_name"].lower()
            _check_unqualified(node, name, ("", "main"))
            if name in self._catalog or name in MACROS:
                self._names.add(name)
            elif name not in FUNCTIONS:
                raise RefusedError(
                    f"the function {name} is not allowed: it is unknown or not on the allow list"
                )
        elif kind not in EXPRESSIONS:
            raise RefusedError(f"{kind} is not allowed in an expression")
        elif kind == "CONSTANT" and node["literal"]["kind"] == "STRING":
            self._texts.add(node["literal"]["text"])

    def _base_table(self, node: dict[str, Any], scope: frozenset[str]) -> None:
        name = node["table_name"].lower()
        _check_unqualified(node, name, ("",))
        if name in scope:
            return
        if name not in TABLES and name not in self._catalog:
            raise RefusedError(
                f"there is no table {node['table_name']}: the tables are {', '.join(sorted(TABLES))}"
            )
        self._names.add(name)

    def _table_function(self, node: dict[str, Any], scope: frozenset[str]) -> None:
        function = node["function"]
        name = function.get("function_name", "").lower()
        _check_unqualified(function, name, ("",))
        if function.get("class") != "FUNCTION" or not (name in TABLE_FUNCTIONS or name in self._catalog):
            raise RefusedError(
                f"the table function {name} is not allowed: use one of {', '.join(sorted(TABLE_FUNCTIONS))}"
            )
        self._names.add(name)
        if name in ("raft_log", "raft_commands"):
            self._log_calls.append((name, function["arguments"]))
        for part in (function, node):
            self._stack += [(value, scope) for key, value in part.items() if key != "function"]


def _cte_name(name: str) -> str:
    if not _CTE_NAME.fullmatch(name):
        raise RefusedError(
            f"{name!r} is not a valid name for a common table expression: use letters, digits and _"
        )
    return name.lower()


def _check_unqualified(node: dict[str, Any], name: str, schemas: tuple[str, ...]) -> None:
    """DuckDB writes a qualified name twice: in fields, and as a path."""
    catalog = node.get("catalog_name", "") or node.get("catalog", "")
    schema = node.get("schema_name", "") or node.get("schema", "")
    path = node.get("qualified_name", {}).get("path", [])
    if catalog or schema not in schemas or len(path) > 1 + bool(schema) or node.get("at_clause"):
        raise RefusedError(f"write {name} without a catalog, schema or version")
