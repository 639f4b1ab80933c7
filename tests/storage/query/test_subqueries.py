"""Recursive and correlated subqueries over the history's tables cost what they cost over plain tables."""

from __future__ import annotations

from contextlib import closing

import pytest

from etcray_storage.query.views import schema
from etcray_storage.query.workers.pool import QueryPool
from tests.history.model import Model, ask, open_store, rows_of
from tests.storage.query.test_query_cost import run

pytestmark = pytest.mark.slow

KEYS = 4_000


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("subqueries")


@pytest.fixture(scope="module")
def store(directory):
    """Revisions 2 to 6 write all keys, each into a part of its own. Revision 7 adds a key."""
    model = Model()
    with closing(open_store(directory)) as opened:
        for _ in range(5):
            model.change({b"/registry/pods/a/%d" % number: b"x" for number in range(KEYS)}, pause_ms=1_000)
            opened.append(model.batch(opened.position, model.revision))
            opened.seal()
        model.change({b"new": b"1"})
        opened.append(model.batch(opened.position, model.revision))
        yield opened


def test_a_recursive_query_reads_the_parts(store, directory):
    with closing(QueryPool(directory, workers=1)) as pool:
        for table in ("history", "history_with_previous", "history_of('/registry/pods/a/1')"):
            sql = f"""WITH RECURSIVE back AS (
                SELECT key, version FROM kv WHERE key_text = '/registry/pods/a/1'
                UNION ALL SELECT h.key, h.version FROM back JOIN {table} h
                    ON h.key = back.key AND h.version = back.version - 1)
                SELECT count(*) FROM back"""
            assert rows_of(run(store, pool, sql)) == [(5,)], table


@pytest.mark.parametrize(
    "table",
    [
        "kv_at(5)",
        "kv_as_of(to_timestamp(4))",
        "changes(2, 5)",
        "changes(to_timestamp(2), to_timestamp(4))",
        "kv_at(revision_at(to_timestamp(4)))",
        "(FROM kv_at(5) WHERE value_json IS NULL)",
        "kubernetes_history",
    ],
)
def test_not_exists_does_not_compute_a_table_for_each_row(store, table):
    """That would need a group for each pair of keys, which this memory cannot hold."""
    sql = f"SELECT key FROM kv WHERE NOT EXISTS (SELECT 1 FROM {table} old WHERE old.key = kv.key)"
    assert rows_of(ask(store, sql, memory_mib=64)) == [(b"new",)]


def test_an_argument_of_changes_may_be_a_column_of_the_outer_query(store):
    sql = "SELECT key FROM (VALUES (6, 7)) given(version, create_revision), changes(version, create_revision)"
    assert rows_of(ask(store, sql)) == [(b"new",)]


def test_a_subquery_refuses_an_unknown_revision_in_plain_words(store):
    answer = ask(store, "FROM kv WHERE NOT EXISTS (FROM kv_at(9) old WHERE old.key = kv.key)")
    assert answer.error_code == "retention"
    assert answer.error_message == "revision 9 is in the future: the newest is 7"


@pytest.mark.parametrize("revisions", ["80, 90", "0, 1"])
def test_correlated_changes_refuse_a_revision_even_without_any_rows(tmp_path, revisions):
    sql = (
        f"FROM (VALUES ('a')) given(name) WHERE NOT EXISTS (FROM changes({revisions}) WHERE key_text = name)"
    )
    with closing(open_store(tmp_path)) as empty:
        assert ask(empty, sql).error_code == "retention"


@pytest.mark.parametrize("field", ["new_value_json.state", "c.old_value_json.spec.replicas"])
def test_a_field_of_a_value_is_not_a_column_of_an_outer_query(store, monkeypatch, field):
    monkeypatch.setattr(schema, "_CORRELATED_KEYS", "not to be used")
    assert rows_of(ask(store, f"SELECT key FROM changes(6, 7) c WHERE {field} IS NULL")) == [(b"new",)]
