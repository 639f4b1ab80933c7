"""Joins the modules of this package into the `Dialect` that the sandbox uses."""

from __future__ import annotations

from collections.abc import Callable, Set

from etcray_storage.addons.postgres import catalog
from etcray_storage.addons.postgres.dialect import to_duckdb
from etcray_storage.addons.postgres.inference import infer
from etcray_storage.addons.postgres.semantics import statements
from etcray_storage.query.checking.allow_list import check
from etcray_storage.query.checking.dialect import Describe, Dialect, Rewritten, Typed, require_one, split
from etcray_storage.query.engine import Parser, QueryEngine, without_explain
from etcray_storage.query.messages import Query


class PostgresDialect(Dialect):
    names = catalog.NAMES.union(statements.PYTHON_FUNCTIONS)
    python_functions = statements.PYTHON_FUNCTIONS

    def rewrite(self, parser: Parser, query: Query, describe: Describe) -> Rewritten:
        spelled, reads_catalog = to_duckdb(query.sql)
        explain, sql, enums = split(spelled)
        require_one(parser, explain + sql)
        given = [None if query.only_columns and isinstance(one, str) else one for one in query.parameters]
        sql = statements.translate(parser, sql, given, describe, is_strict=not reads_catalog)
        return Rewritten(explain, sql, enums)

    def tables_for(self, names: Set[str], query: Query) -> list[str]:
        return catalog.described_tables(names, sees_all=query.readable is None)

    def definitions(self, names: Set[str], query: Query) -> list[str]:
        return [
            *catalog.definitions(names, query.postgres or {}, sees_all=query.readable is None),
            "SET integer_division = true",
            # An instance gets only the functions that its definitions name.
            *(f"-- {name}" for name in names & self.python_functions.keys()),
        ]

    def with_types(self, planner: Callable[[], QueryEngine], parser: Parser, sql: str, query: Query) -> Typed:
        explain, rest = without_explain(sql)
        inferred = infer(planner, parser, rest, list(query.parameters), describes=query.only_columns)
        if inferred.sql != rest:
            check(parser.tree(inferred.sql), self.names)
        return Typed(explain + inferred.sql, inferred.parameters, inferred.types)

    def explained(self, message: str) -> str:
        return statements.explained(message)


def dialect_of(query: Query) -> Dialect:
    return Dialect() if query.postgres is None else PostgresDialect()
