"""Turns a user's statement into the text that runs, and checks that text against the allow list."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import msgspec

from etcray_storage.limits import HISTORY_QUERY_SQL_BYTES_MAX
from etcray_storage.query.checking.allow_list import Allowed, RefusedError, check
from etcray_storage.query.engine import (
    Failure,
    Parser,
    QueryEngine,
    QueryFailedError,
    QueryParameters,
    without_explain,
)
from etcray_storage.query.messages import Query
from etcray_storage.query.postgres import catalog as postgres_catalog
from etcray_storage.query.postgres.dialect import to_duckdb
from etcray_storage.query.postgres.inference import Inferred, infer
from etcray_storage.query.postgres.semantics.statements import PYTHON_FUNCTIONS, Describe, translate
from etcray_storage.query.syntax.pivots import PIVOT_VALUES_MAX, value_queries, with_enums
from etcray_storage.query.syntax.references import (
    Reference,
    TimeUse,
    columns_read,
    is_correlated,
    references,
    time_use,
)
from etcray_storage.query.syntax.sql_tokens import PARAMETER, tokenize
from etcray_storage.query.views.schema import (
    CORRELATED_CHANGES,
    OF_REVISIONS,
    OF_STATES,
    ROOT_ONLY,
    TIME_COLUMNS,
    may_read_values,
)

_ROWS_PER_BATCH: Final = 2_048
_NARROWED: Final = frozenset(
    {"history", "history_with_previous", "history_of", "changes", "kubernetes_history", "lifetimes"}
)
_OF_POSTGRES: Final = postgres_catalog.NAMES.union(PYTHON_FUNCTIONS)


class Prepared(NamedTuple):
    """A statement that may run."""

    sql: str
    allowed: Allowed
    tables: frozenset[str]
    """The names of `schema` that have to be defined for it."""
    definitions: list[str]
    """These trusted statements define the other objects that the statement needs."""
    enums: dict[str, str]
    """By name, the checked query for the values of each enum type that its PIVOTs need."""
    references: list[Reference]
    """The statement's references to the tables that read the history's rows."""
    only_reader: Reference | None
    """The only reference that reads the history's rows, if it is one that `narrowing` knows."""
    time_use: TimeUse
    may_read_values: bool

    def make_enums(self, engine: QueryEngine, parameters: QueryParameters) -> None:
        """Raises RefusedError, and what a query raises."""
        for name, sql in self.enums.items():
            values: dict[str, None] = {}
            with engine.run(sql, used_parameters(sql, parameters), _ROWS_PER_BATCH) as reader:
                for batch in reader:
                    values |= dict.fromkeys(batch.column(0).to_pylist())
                    if len(values) > PIVOT_VALUES_MAX:
                        raise RefusedError(
                            f"PIVOT would make more than {PIVOT_VALUES_MAX} columns: filter the rows, or "
                            "list the values with IN (...)"
                        )
            engine.create_enum(name, list(values))


def prepare(parser: Parser, query: Query, describe: Describe) -> Prepared:
    """Raises RefusedError, or QueryFailedError for a syntax error."""
    sql = query.sql
    if len(sql.encode(errors="replace")) > HISTORY_QUERY_SQL_BYTES_MAX:
        raise RefusedError(f"a statement may have at most {HISTORY_QUERY_SQL_BYTES_MAX} bytes")
    catalog: frozenset[str] = frozenset()
    if query.postgres is not None:
        (sql, reads_catalog), catalog = to_duckdb(sql), _OF_POSTGRES
    prefix, rest = without_explain(sql)
    rest, wanted = with_enums(rest)
    if query.postgres is not None:
        _require_one(parser, prefix + rest)
        given = [None if query.only_columns and isinstance(one, str) else one for one in query.parameters]
        rest = translate(parser, rest, given, describe, is_strict=not reads_catalog)
    _require_one(parser, prefix + rest)
    tree = parser.tree(rest)
    allowed = check(tree, catalog)
    try:
        trees = value_queries(tree, wanted, parser.tree) if wanted else {}
    except (KeyError, RecursionError) as e:
        raise RefusedError("this PIVOT is not supported: list its values with IN (...)") from e
    enums = {name: parser.text(tree) for name, tree in trees.items()}
    for one in (check(parser.tree(text), catalog) for text in enums.values()):
        allowed = allowed._replace(
            names=allowed.names | one.names, log_calls=allowed.log_calls + one.log_calls
        )
    if query.readable is not None and allowed.names & ROOT_ONLY:
        name = min(allowed.names & ROOT_ONLY)
        raise RefusedError(f"only users with the role root may query the table {name}")
    sees_all = query.readable is None
    tables = allowed.names.union(postgres_catalog.described_tables(allowed.names, sees_all=sees_all))
    definitions = postgres_catalog.definitions(allowed.names, query.postgres or {}, sees_all=sees_all)
    of_rows = allowed.names & (OF_REVISIONS | OF_STATES)
    nodes = msgspec.json.decode(tree) if of_rows else {}
    readers = references(nodes, of_rows, query.parameters)
    only = readers[0] if len(readers) == 1 and readers[0].select and of_rows <= _NARROWED else None
    if "changes" in of_rows and is_correlated(nodes, "changes", readers):
        tables |= {CORRELATED_CHANGES}
    if "revision_at" in of_rows:
        readers.append(Reference("revision_at"))
    if query.postgres is not None:
        definitions.append("SET integer_division = true")
        definitions += [f"-- {name}" for name in allowed.names & PYTHON_FUNCTIONS.keys()]
    only, times = None if enums else only, time_use(nodes, TIME_COLUMNS, readers, rest)
    has_values = may_read_values(of_rows, columns_read(nodes))
    return Prepared(prefix + rest, allowed, tables, definitions, enums, readers, only, times, has_values)


def with_types(planner: Callable[[], QueryEngine], parser: Parser, sql: str, query: Query) -> Inferred:
    """A prepared statement of the PostgreSQL port, and its parameters, with the types that they lacked."""
    prefix, rest = without_explain(sql)
    inferred = infer(planner, parser, rest, list(query.parameters), describes=query.only_columns)
    if inferred.sql != rest:
        check(parser.tree(inferred.sql), _OF_POSTGRES)
    return inferred._replace(sql=prefix + inferred.sql)


def _require_one(parser: Parser, sql: str) -> None:
    try:
        count = parser.count(sql)
    except QueryFailedError as e:
        if e.failure is Failure.DENIED:
            raise RefusedError(f"this kind of statement is not allowed: only queries are ({e})") from e
        raise
    if count != 1:
        raise RefusedError(f"send one statement at a time, not {count}")


def used_parameters(sql: str, parameters: QueryParameters) -> QueryParameters:
    """DuckDB refuses parameters that a statement does not use."""
    names = {token.text[1:].lower() for token in tokenize(sql) if token.kind == PARAMETER}
    given = parameters.items() if isinstance(parameters, Mapping) else enumerate(parameters, 1)
    return {str(name): value for name, value in given if str(name).lower() in names}
