"""A query for a state that the history does not know fails, whatever it does with the rows."""

from __future__ import annotations

import random
from contextlib import closing

import duckdb
import pyarrow.parquet
import pytest

from etcray_storage.query.views import exported, schema
from tests.history.model import Model, ask, open_store, table_of

pytestmark = pytest.mark.slow

# Each revision's number is its time in seconds. Revisions 4 to 6 are missing, and 9 is the newest.
UNKNOWN = ("kv_at(5)", "kv_at(10)", "kv_at(0)", "kv_at((SELECT 5))", "kv_as_of(to_timestamp(5))")
UNKNOWN += ("changes(2, 5)", "changes(5, 8)", "changes(8, 10)", "changes(to_timestamp(5), 8)")
UNKNOWN += ("kv_at(revision_at(to_timestamp(5)))", "(VALUES (8), (5)) given(r), kv_at(r)")
UNKNOWN += ("(VALUES (8), (5)) given(r), changes(r, 9)",)
FILTERS = ("key_text = '/never'", "key = 'zz'::BLOB", "key_text LIKE '/z%'", "key IS NULL")
FILTERS += ("key_text IN ('x', 'y')", "try(key_text::INTEGER) = 1", "octet_length(key) > 99")
SHAPES = (
    "SELECT key FROM {state} WHERE {filter}",
    "SELECT count(*) FROM {state} WHERE {filter}",
    "SELECT * FROM {state} WHERE {filter} ORDER BY key LIMIT 1",
    "SELECT EXISTS (FROM {state} WHERE {filter})",
    "WITH past AS (FROM {state}) SELECT key FROM past WHERE {filter}",
    "SELECT key FROM kv WHERE key NOT IN (SELECT key FROM {state} WHERE {filter})",
    "SELECT key FROM (FROM {state}) JOIN (VALUES ('/never'), ('/nor')) wanted(key_text) USING (key_text)",
    "SELECT (SELECT count(*) FROM {state} WHERE key_text = name) FROM (VALUES ('x'), ('y')) wanted(name)",
)


def queries(seed):
    choose = random.Random(seed)
    for state in UNKNOWN:
        for shape in (SHAPES[0], *choose.sample(SHAPES[1:], 2)):
            yield shape.format(state=state, filter=choose.choice(FILTERS))


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    model = Model()
    for number in range(2, 10):
        model.change({b"/jobs/%d" % (number % 3): b"%d" % number}, pause_ms=1_000)
    with closing(open_store(tmp_path_factory.mktemp("unknown"))) as opened:
        opened.append(model.batch(1, 3))
        base = opened.begin_base(7)
        base.add(model.compacted(7))
        base.finish()
        opened.append(model.batch(7, 9))
        opened.seal()
        yield opened


def test_the_history_refuses_an_unknown_state_with_any_filter(store):
    answered = [sql for sql in queries(1) if ask(store, sql).error_code != "retention"]
    assert answered == []


@pytest.mark.parametrize("copies_rows", [False, True])
def test_an_export_refuses_an_unknown_state_with_any_filter(store, tmp_path, copies_rows):
    columns = "key, value, mod_revision, sub_revision, create_revision, version, lease, op, committed_at"
    rest = "author, lease_expired, time_source, NULL::VARCHAR AS decoded"
    rows = table_of(ask(store, f"SELECT {columns}, {rest} FROM history"))
    pyarrow.parquet.write_table(rows, tmp_path / "rows.parquet")
    snapshot = store.snapshot()
    snapshot.release()
    contents = exported.Contents(tmp_path, ["rows.parquet"], 9, list(snapshot.gaps), [], rows[:0], {}, ())
    with exported.connect(contents, copies_rows=copies_rows) as connection:
        assert connection.sql("FROM kv_at(8) WHERE key_text = '/never'").fetchall() == []
        for sql in queries(2 + copies_rows):
            with pytest.raises(duckdb.Error, match=schema.RETENTION_MARK):
                pytest.fail(f"{sql} gave {connection.sql(sql).fetchall()}")


def test_the_check_leaves_the_types_of_the_columns(store):
    for state in ("kv_at(8)", "kv_as_of(now())"):
        assert table_of(ask(store, f"FROM {state}")).schema.types == (
            table_of(ask(store, "FROM kv")).schema.types
        )
