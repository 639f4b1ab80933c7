"""Turns a user's statement into the text that runs, and checks that text against the allow list."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from etcray_storage.protocol.limits import HISTORY_QUERY_SQL_BYTES_MAX
from etcray_storage.query.checking.allow_list import Allowed, RefusedError, check
from etcray_storage.query.checking.dialect import Describe, Dialect, require_one
from etcray_storage.query.engine import Parser, QueryEngine, QueryParameters
from etcray_storage.query.messages import Query
from etcray_storage.query.syntax.pivots import PIVOT_VALUES_MAX, value_queries
from etcray_storage.query.syntax.references import (
    Node,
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
    dialect: Dialect
    tree: Node
    """The syntax tree; empty if the statement reads none of the history's rows."""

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


def prepare(parser: Parser, query: Query, dialect: Dialect, describe: Describe) -> Prepared:
    """Raises RefusedError, or QueryFailedError for a syntax error."""
    if len(query.sql.encode(errors="replace")) > HISTORY_QUERY_SQL_BYTES_MAX:
        raise RefusedError(f"a statement may have at most {HISTORY_QUERY_SQL_BYTES_MAX} bytes")
    prefix, rest, wanted = dialect.rewrite(parser, query, describe)
    require_one(parser, prefix + rest)
    tree = parser.tree(rest)
    allowed = check(tree, dialect.names)
    try:
        trees = value_queries(tree, wanted, parser.tree) if wanted else {}
    except (KeyError, RecursionError) as e:
        raise RefusedError("this PIVOT is not supported: list its values with IN (...)") from e
    enums = {name: parser.text(tree) for name, tree in trees.items()}
    for one in (check(parser.tree(text), dialect.names) for text in enums.values()):
        allowed = allowed._replace(
            names=allowed.names | one.names, log_calls=allowed.log_calls + one.log_calls
        )
    if query.readable is not None and allowed.names & ROOT_ONLY:
        name = min(allowed.names & ROOT_ONLY)
        raise RefusedError(f"only users with the role root may query the table {name}")
    tables = allowed.names.union(dialect.tables_for(allowed.names, query))
    definitions = dialect.definitions(allowed.names, query)
    of_rows = allowed.names & (OF_REVISIONS | OF_STATES)
    nodes = msgspec.json.decode(tree) if of_rows else {}
    readers = references(nodes, of_rows, query.parameters)
    only = readers[0] if len(readers) == 1 and readers[0].select and of_rows <= _NARROWED else None
    if "changes" in of_rows and is_correlated(nodes, "changes", readers):
        tables |= {CORRELATED_CHANGES}
    if "revision_at" in of_rows:
        readers.append(Reference("revision_at"))
    only, times = None if enums else only, time_use(nodes, TIME_COLUMNS, readers, rest)
    has_values = may_read_values(of_rows, columns_read(nodes))
    return Prepared(
        prefix + rest, allowed, tables, definitions, enums, readers, only, times, has_values, dialect, nodes
    )


def used_parameters(sql: str, parameters: QueryParameters) -> QueryParameters:
    """DuckDB refuses parameters that a statement does not use."""
    names = {token.text[1:].lower() for token in tokenize(sql) if token.kind == PARAMETER}
    given = parameters.items() if isinstance(parameters, Mapping) else enumerate(parameters, 1)
    return {str(name): value for name, value in given if str(name).lower() in names}
