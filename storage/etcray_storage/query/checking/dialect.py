"""The places at which another SQL dialect may differ from DuckDB's."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from types import MappingProxyType
from typing import NamedTuple

from etcray_storage.query.checking.allow_list import RefusedError
from etcray_storage.query.engine import (
    Failure,
    Parser,
    PythonFunction,
    QueryEngine,
    QueryFailedError,
    QueryParameters,
    without_explain,
)
from etcray_storage.query.messages import Query
from etcray_storage.query.syntax.pivots import with_enums

Describe = Callable[[str, int | None], Sequence[tuple[str, str]]]
"""The names and DuckDB types of the columns of a table, or of a table function with so many arguments."""


class Rewritten(NamedTuple):
    explain: str
    """The EXPLAIN in front of the statement, if it has one."""
    sql: str
    enums: dict[str, str]
    """See `with_enums`."""


class Typed(NamedTuple):
    sql: str
    parameters: QueryParameters
    types: dict[str, str] | None = None
    """DuckDB's names, by the number of a parameter. None if the dialect infers no types."""


class Dialect:
    """DuckDB's own SQL. Another dialect is a subclass, which the worker's entry point hands in."""

    names: frozenset[str] = frozenset()
    """The further tables and functions that a statement may use."""
    python_functions: Mapping[str, PythonFunction] = MappingProxyType({})

    def rewrite(self, parser: Parser, query: Query, describe: Describe) -> Rewritten:
        """The statement in DuckDB's SQL. It is not trusted: the allow list is applied to the result."""
        return split(query.sql)

    def tables_for(self, names: Set[str], query: Query) -> list[str]:
        """The history's tables that must be defined before the `definitions` of these names."""
        return []

    def definitions(self, names: Set[str], query: Query) -> list[str]:
        """The trusted statements that run before a statement with these names."""
        return []

    def with_types(self, planner: Callable[[], QueryEngine], parser: Parser, sql: str, query: Query) -> Typed:
        """A checked statement and its parameters, with the types that they lacked."""
        return Typed(sql, query.parameters)

    def explained(self, message: str) -> str:
        """DuckDB's error message, as the user should read it."""
        return message


def split(sql: str) -> Rewritten:
    explain, rest = without_explain(sql)
    return Rewritten(explain, *with_enums(rest))


def require_one(parser: Parser, sql: str) -> None:
    try:
        count = parser.count(sql)
    except QueryFailedError as e:
        if e.failure is Failure.DENIED:
            raise RefusedError(f"this kind of statement is not allowed: only queries are ({e})") from e
        raise
    if count != 1:
        raise RefusedError(f"send one statement at a time, not {count}")
