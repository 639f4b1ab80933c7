"""Translates queries: finds the columns in the scope of each expression, and the columns of each result."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Final

import msgspec

from etcray_storage.addons.postgres.dialect import OPERATORS
from etcray_storage.addons.postgres.semantics import documents, patterns
from etcray_storage.addons.postgres.semantics.expressions import ANY_NAME, Column, Expressions, Scope
from etcray_storage.addons.postgres.semantics.patterns import UnsupportedError
from etcray_storage.addons.postgres.semantics.values import (
    FOREIGN,
    UNKNOWN,
    Builder,
    common_kind,
    kind_of,
    mixed,
)
from etcray_storage.query.checking.dialect import Describe
from etcray_storage.query.engine import Failure, Parser, PythonFunction, QueryFailedError, QueryParameters
from etcray_storage.query.syntax.references import Node, nodes_in
from etcray_storage.query.views.schema import NAMES


def _strict(function: Callable[..., str | None]) -> PythonFunction:
    """Wrap a function of texts so that, as in SQL, it returns NULL if any argument is NULL."""

    @wraps(function)
    def call(*given: str | None) -> str | None:
        return None if None in given else function(*given)

    return call, ["VARCHAR"] * function.__code__.co_argcount


PYTHON_FUNCTIONS: Final = {
    "postgres_regex": _strict(patterns.regex),
    "postgres_similar": _strict(patterns.similar),
    "postgres_format_number": _strict(patterns.format_number),
    "postgres_jsonb": _strict(documents.jsonb),
    "postgres_json_part": _strict(documents.part),
    "postgres_json_relates": _strict(documents.relates),
}
"""Translated statements call these functions."""

_UNSUPPORTED: Final = re.compile(r"convert string '(.* is not supported)' to BOOL|UnsupportedError: (.*)")
_FOREIGN: Final = (Column("", ANY_NAME, FOREIGN),)
_Tables = Mapping[str, Sequence[Column]]


def translate(
    parser: Parser, sql: str, parameters: QueryParameters, describe: Describe, *, is_strict: bool
) -> str:
    """The statement with PostgreSQL's meaning. Raises QueryFailedError for what is not supported."""
    try:
        tree = msgspec.json.decode(parser.tree(sql))
        if tree.get("error") or len(tree["statements"]) != 1:
            return sql  # the allow list says why
        before = _encoded(tree)
        _Translation(Builder(parser, is_strict=is_strict), parameters, describe, tree).query(
            tree["statements"][0]["node"], [], {}
        )
        after = _encoded(tree)
    except UnsupportedError as error:
        raise QueryFailedError(Failure.INVALID, f"Not implemented Error: {error}") from error
    except (RecursionError, msgspec.DecodeError) as error:
        raise QueryFailedError(Failure.INVALID, "the statement is nested too deeply") from error
    return sql if after == before else parser.text(after)


def explained(message: str) -> str:
    """The error of a translated statement, without DuckDB's words if a value was not supported."""
    found = _UNSUPPORTED.search(message)
    return f"Not implemented Error: {found[1] or found[2]}" if found else message


def _copied(node: Node) -> Node:
    copy: Node = msgspec.json.decode(msgspec.json.encode(node))
    return copy


def _encoded(tree: Node) -> str:
    """Encode the tree without the types of sort keys, and without the schema by which `dialect` marks
    calls."""
    tree = _copied(tree)
    for node in nodes_in(tree):
        if "null_order" in node:
            node.pop("kind", None)
        elif node.get("schema") == "main":
            node.update(schema="", qualified_name={"path": [node["function_name"]]})
    return msgspec.json.encode(tree).decode()


def _named(columns: Sequence[Column], table: str, aliases: Sequence[str]) -> list[Column]:
    """The columns as a table has them. A quoted literal has become text."""
    if any(one.name == ANY_NAME for one in columns) and aliases:
        columns = _FOREIGN
    names = (
        [*aliases, *(one.name for one in columns[len(aliases) :])] if columns is not _FOREIGN else [ANY_NAME]
    )
    kinds = ["text" if one.kind == UNKNOWN else one.kind for one in columns]
    return [Column(table.lower(), name, kind) for name, kind in zip(names, kinds, strict=False)]


def _reference(*names: str) -> Node:
    return {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [name for name in names if name]}


class _Translation:
    """Changes the tree of one statement in place."""

    def __init__(self, builder: Builder, parameters: QueryParameters, describe: Describe, tree: Node) -> None:
        self._builder = builder
        self._parameters = parameters
        self._describe = describe
        self._names = {name.lower() for node in nodes_in(tree) for name in node.get("column_names", ())}

    def _expressions(self, scope: Scope, tables: _Tables) -> Expressions:
        return Expressions(
            self._builder, self._parameters, scope, lambda node, outer: self.query(node, outer, tables)
        )

    def query(self, node: Node, outer: Scope, tables: _Tables) -> list[Column]:
        """Translate a query, and return its columns. `tables` are the common table expressions."""
        for entry in node.get("cte_map", {}).get("map", ()):
            columns = self.query(entry["value"]["query_node"], outer, tables)
            tables = {**tables, entry["key"].lower(): _named(columns, "", entry["value"]["aliases"])}
        scope: Scope = [_FOREIGN]
        if node["type"] == "SELECT_NODE":
            scope = [self._table(node["from_table"], outer, tables), *outer]
            columns = self._select(node, scope, tables)
        elif node["type"] == "RECURSIVE_CTE_NODE":
            first = self.query(node["left"], outer, tables)
            own = {**tables, node["cte_name"].lower(): _named(first, "", node["aliases"])}
            columns = self._united([first, self.query(node["right"], outer, own)])
            if self._builder.is_strict and any(one.kind == "inexact" for one in columns):
                raise UnsupportedError("a numeric column in a recursive query", "cast it to bigint or float")
        elif node["type"] == "SET_OPERATION_NODE":
            columns = self._united([self.query(child, outer, tables) for child in node["children"]])
            columns = list(_FOREIGN) if "BY_NAME" in node["setop_type"] else columns
        else:
            return list(_FOREIGN)
        expressions = self._expressions(scope, tables)
        for modifier in node["modifiers"]:
            expressions.inside(modifier, ("orders",))
            for order in modifier.get("orders", ()):
                value, given = expressions.value(order["expression"]), order["expression"]
                keys = (given.get("column_names"), given.get("literal", {}).get("text"))
                selected = (
                    one for place, one in enumerate(columns, 1) if [one.name] in keys or str(place) in keys
                )
                expressions.order(
                    order, value._replace(kind=next((one.kind for one in selected), value.kind))
                )
        return columns

    def _united(self, results: Sequence[Sequence[Column]]) -> list[Column]:
        if any(len(one) != len(results[0]) or ANY_NAME in (column.name for column in one) for one in results):
            return list(_FOREIGN)
        columns = []
        for found in zip(*results, strict=True):
            kind = common_kind([one.kind for one in found])
            if (
                kind not in ("text", FOREIGN)
                and "quoted" in (one.table for one in found)
                and self._builder.is_strict
            ):
                raise UnsupportedError(f"a quoted literal as {kind} in a set operation", "cast it")
            columns.append(Column("", found[0].name, mixed(kind)))
        return columns

    def _select(self, node: Node, scope: Scope, tables: _Tables) -> list[Column]:
        expressions = self._expressions(scope, tables)
        columns: list[Column] = []
        items: list[Node] = []
        for item in node["select_list"]:
            if item["class"] == "STAR":
                listed, written = self._star(item, node["from_table"], scope[0])
                expressions.inside(item)
                columns, items = [*columns, *listed], [*items, *written]
                continue
            original = _copied(item)
            value = expressions.value(item)
            if value.kind == "set" and self._builder.is_strict:
                raise UnsupportedError("regexp_matches outside a condition", "use ~ or regexp_extract")
            has_star = any(one.get("class") == "STAR" for one in nodes_in(original) if one.get("columns"))
            if not original["alias"] and not has_star and value.node != original:
                value.node["alias"] = self._name_of(original)
            name = ANY_NAME if has_star else original["alias"] or original.get("column_names", [""])[-1]
            columns.append(
                Column("quoted" if value.kind == UNKNOWN and value.text is not None else "", name, value.kind)
            )
            items.append(value.node)
        node["select_list"] = items
        expressions.inside(node, ("select_list", "from_table", "cte_map", "modifiers"))
        return columns

    def _name_of(self, original: Node) -> str:
        """The name that DuckDB gives the column without the translation."""
        name = self._builder.parser.expression(msgspec.json.decode(_encoded(original)))
        for written, parsed in OPERATORS.items():
            name = name.replace(f" {parsed} ", f" {written} ")
        return "to_char" if original.get("function_name") == "to_char" else name

    def _star(
        self, star: Node, table: Node, columns: Sequence[Column]
    ) -> tuple[Sequence[Column], list[Node]]:
        """The columns of `*`. They are written out where DuckDB would list others, or in another order."""
        if any(
            star[name]
            for name in ("columns", "exclude_list", "replace_list", "qualified_exclude_list", "rename_list")
        ):
            return _FOREIGN, [star]
        name = star["relation_name"].lower()
        listed = [one for one in columns if (one.table == name if name else one.is_listed)]
        differs = not all(one.is_listed for one in columns) and not name
        differs |= table.get("function", {}).get("function_name") == "json_each"
        names = [(one.table, one.name.lower()) for one in listed]
        if differs and all(one not in ("", ANY_NAME) for _, one in names) and len(set(names)) == len(names):
            return listed, [{**_reference(one.table, one.name), "alias": ""} for one in listed]
        return listed or _FOREIGN, [star]

    def _table(self, node: Node, outer: Scope, tables: _Tables) -> list[Column]:
        kind, name = node["type"], ""
        columns: Sequence[Column] = _FOREIGN
        if kind == "EMPTY":
            return []
        if kind == "JOIN":
            columns = self._join(node, outer, tables)
            if not node["alias"]:
                return columns
        elif kind == "BASE_TABLE":
            name = node["table_name"].lower()
            columns = tables[name] if name in tables else self._described(name, None)
        elif kind == "SUBQUERY":
            columns = self.query(node["subquery"]["node"], outer, tables)
        elif kind == "EXPRESSION_LIST":
            columns = self._values(node, self._expressions(outer, tables))
        elif kind == "TABLE_FUNCTION" and "function_name" in node["function"]:
            name = node["function"]["function_name"].lower()
            columns = self._function(node, name, self._expressions(outer, tables))
        elif kind == "PIVOT":
            self._expressions([self._table(node["source"], outer, tables)], tables).inside(node, ("source",))
        elif kind == "SHOW_REF" and node.get("query"):
            self.query(node["query"], outer, tables)
        return _named(columns, node["alias"] or name, node.get("column_name_alias", ()))

    def _described(self, name: str, arguments: int | None) -> Sequence[Column]:
        described = self._describe(name, arguments) if name in NAMES else ()
        return [Column("", column, kind_of(type_name)) for column, type_name in described] or _FOREIGN

    def _values(self, node: Node, expressions: Expressions) -> Sequence[Column]:
        rows = [list(map(expressions.value, row)) for row in node["values"]]
        if len(set(map(len, rows))) > 1:
            return _FOREIGN
        unified = [expressions.unified(column) for column in zip(*rows, strict=True)]
        node["values"] = [
            [one.node for one in row] for row in zip(*(values for values, _ in unified), strict=True)
        ]
        return [Column("", f"col{place}", mixed(kind)) for place, (_, kind) in enumerate(unified)]

    def _function(self, node: Node, name: str, expressions: Expressions) -> Sequence[Column]:
        function = node["function"]
        if name not in ("generate_series", "unnest"):
            expressions.inside(function)
            if name == "json_each":
                return [Column("", "key", "text"), Column("", "value", "json")]
            return self._described(name, len(function["arguments"]))
        value = expressions.value(function)
        node["function"] = {**value.for_duckdb, "alias": ""}
        if node["alias"] and not node["column_name_alias"] and name not in self._names:
            node["column_name_alias"] = [node["alias"]]  # as in PostgreSQL, where it also names the column
        numbers = [Column("", "ordinality", "int8")] if node["with_ordinality"] == "WITH_ORDINALITY" else []
        return _FOREIGN if value.kind == FOREIGN else [Column("", name, value.kind), *numbers]

    def _join(self, node: Node, outer: Scope, tables: _Tables) -> list[Column]:
        """PostgreSQL lists the columns of USING first."""
        left = self._table(node["left"], outer, tables)
        right = self._table(node["right"], [left, *outer], tables)
        self._expressions([[*left, *right], *outer], tables).inside(node, ("left", "right"))
        if node["join_type"] in ("SEMI", "ANTI"):
            return left
        shared = [name.lower() for name in node["using_columns"]]
        if node["ref_type"] == "NATURAL":
            others = {one.name.lower() for one in right if one.is_listed} - {"", ANY_NAME}
            shared = [one.name.lower() for one in left if one.is_listed and one.name.lower() in others]
        both = [*left, *right]
        merged = [
            Column("", name, common_kind([one.kind for one in both if one.name.lower() in (name, ANY_NAME)]))
            for name in shared
        ]
        return [
            *merged,
            *(one._replace(is_listed=one.is_listed and one.name.lower() not in shared) for one in both),
        ]
