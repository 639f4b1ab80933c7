"""PIVOT gives what DuckDB itself gives, although the sandbox finds its columns in steps of its own."""

from __future__ import annotations

import duckdb
import pytest

from tests.history.model import Model, ask, open_store, rows_of, table_of

PIVOTS = [
    "PIVOT history ON op USING count(*) GROUP BY key_text ORDER BY key_text",
    (
        "PIVOT history ON op IN ('put' AS puts), version USING count(*) AS n, max(version) GROUP BY key_text"
        " ORDER BY 1"
    ),
    "pivot_wider (SELECT key_text, mod_revision * 3 AS r FROM history) on r /* , */ order by key_text;",
    (
        "WITH a AS (FROM history WHERE version < 3), b AS (PIVOT a ON value_text USING count(*) GROUP BY op)"
        " FROM b ORDER BY op"
    ),
    (
        "WITH h AS (FROM history) PIVOT h JOIN kv ON h.key = kv.key ON op || '!' USING count(*)"
        " GROUP BY op ORDER BY 1"
    ),
    (
        "PIVOT history ON op IN (SELECT DISTINCT op FROM history ORDER BY op DESC) USING count(*)"
        " GROUP BY key_text ORDER BY 1"
    ),
    "PIVOT (PIVOT history ON op USING count(*) GROUP BY key_text) ON put USING sum(delete) ORDER BY 1",
    (
        "FROM (SELECT op, key_text FROM history) PIVOT (count(*) FOR op IN ('put')) p"
        " JOIN (SELECT key_text FROM kv) k ON p.key_text = k.key_text ORDER BY 1"
    ),
    "PIVOT history ON (op, version), version = 1 USING count(*) GROUP BY key_text ORDER BY 1",
    "PIVOT (FROM history WHERE false) ON op USING count(*) GROUP BY key_text",
    "UNPIVOT (SELECT key_text, op, value_text FROM history) ON op, value_text ORDER BY ALL",
]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    model = Model()
    for changes in ({b"/a": b"it's"}, {b"/b": b"2"}, {b"/a": b"3"}, {b"/b": None}, {b"/a": b"2"}):
        model.change(changes)
    store = open_store(tmp_path_factory.mktemp("pivot"))
    store.append(model.batch(1, model.revision))
    yield store
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("sql", PIVOTS)
def test_a_pivot_has_the_columns_and_rows_that_duckdb_gives(store, sql):
    with duckdb.connect() as plain:
        for name in ("history", "kv"):
            plain.register(name, table_of(ask(store, f"FROM {name}")))
        expected = plain.sql(sql).to_arrow_table()
    found = table_of(ask(store, sql))
    assert (found.column_names, found.to_pylist()) == (expected.column_names, expected.to_pylist())


def test_a_pivot_may_have_parameters(store):
    sql = "SELECT ? AS x, * FROM (PIVOT (FROM history WHERE key_text = ?) ON op USING count(*) GROUP BY key)"
    assert table_of(ask(store, sql, 7, "/a")).to_pylist() == [{"x": 7, "key": b"/a", "put": 3}]


def test_a_pivot_gets_no_columns_from_keys_that_the_user_may_not_read(store):
    sql = "PIVOT (SELECT key_text FROM history) ON key_text"
    assert table_of(ask(store, sql, readable=[(b"/b", b"/c")])).to_pylist() == [{"/b": 2}]
    assert (
        "role root" in ask(store, "PIVOT kv ON key IN (SELECT key FROM requests)", readable=[]).error_message
    )


@pytest.mark.parametrize(
    ("sql", "words"),
    [
        ("PIVOT range(20000) ON range", "more than 10000 columns"),
        ("PIVOT kv ON key IN (SELECT name FROM duckdb_settings())", "duckdb_settings is not allowed"),
        ("PIVOT kv ON current_setting(key_text)", "current_setting is not allowed"),
        ("CREATE TABLE t AS PIVOT kv ON key", "only queries"),
    ],
)
def test_a_pivot_is_checked_like_any_query(store, sql, words):
    answer = ask(store, sql)
    assert answer.error_code == "refused"
    assert words in answer.error_message


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql", [PIVOTS[0], "SELECT error('ran'), [1] FROM history", "EXPLAIN FROM kv", "DESCRIBE kv"]
)
def test_the_columns_of_a_statement_are_found_without_running_it(store, sql):
    described = ask(store, sql, only_columns=True)
    assert rows_of(described) == []
    if "error" not in sql:
        assert table_of(described).schema == table_of(ask(store, sql)).schema
