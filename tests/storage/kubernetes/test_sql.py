"""Kubernetes objects in SQL, on the recorded changes."""

from __future__ import annotations

import json

import duckdb
import pytest

from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.query.views.schema import EXPORT_COLUMNS, statements
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.storage.kubernetes.scenario import recorded, stored_part

pytestmark = pytest.mark.slow

WEB = b"/registry/deployments/shop/web"
OTHERS = {
    b"/text": b"plain",
    b"/manifests/other": b'{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}}',
    b"/registry/secrets/shop/encrypted": b"k8s:enc:aescbc:v1:key1:\xff",
    b"/registry/pods/shop/broken": b"k8s\x00\x0a\x7f",
}


def recorded_model():
    model = Model()
    model.change(OTHERS)
    for record in recorded():
        model.revision = record.revision - 1
        model.change({record.key.encode(): record.value}, pause_ms=1000)
    return model


def store_of(directory, model):
    """With half of the rows in a part."""
    store, middle = open_store(directory), model.rows[len(model.rows) // 2].main
    store.append(model.batch(1, middle))
    store.seal()
    store.append(model.batch(middle, model.revision))
    return store


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = store_of(tmp_path_factory.mktemp("kubernetes"), recorded_model())
    yield store
    store.close()


def check_view(rows, records):
    """`rows` are those of kubernetes_history, as dictionaries."""
    by_revision, before = {row["mod_revision"]: row for row in rows}, {}
    for record in records:
        row, shown = by_revision[record.revision], record.shown or before[record.key]
        for column, expected in (("object", record.shown), ("previous_object", before.get(record.key))):
            found = row[column] and json.loads(row[column])
            if found and shown["kind"] == "Cart":  # stored as JSON, which is left as it is
                found["metadata"]["resourceVersion"] = expected["metadata"]["resourceVersion"]
            assert found == stored_part(expected)
        metadata = shown["metadata"]
        assert [
            row[name] for name in ("api_version", "kind", "namespace", "name", "uid", "field_manager")
        ] == [
            *(
                shown["apiVersion"],
                shown["kind"],
                metadata.get("namespace"),
                metadata["name"],
                metadata["uid"],
            ),
            record.manager,
        ]
        before[record.key] = record.shown


def test_the_view_has_what_kubectl_showed_and_who_changed_it(store):
    rows = table_of(ask(store, "FROM kubernetes_history")).to_pylist()
    assert len(rows) == len(recorded()) + 2  # the encrypted and the broken one
    check_view(rows, recorded())


def test_changed_paths_leave_out_the_bookkeeping(store):
    sql = "SELECT changed_paths FROM kubernetes_history WHERE key = ? ORDER BY mod_revision LIMIT 3"
    assert rows_of(ask(store, sql, WEB)) == [
        (None,),
        (["$.metadata.generation", "$.spec.replicas"],),
        (["$.metadata.generation", "$.spec.template.spec.containers[0].image"],),
    ]


def test_every_table_decodes(store):
    first, *_, last = (record for record in recorded() if record.key == WEB.decode())
    for source, shown in (
        ("value_json FROM kv", last.shown),
        (f"value_json FROM kv_at({first.revision})", first.shown),
        ("value_json FROM kv_as_of(now())", last.shown),
        (f"old_value_json FROM changes({first.revision}, now())", first.shown),
        (f"new_value_json FROM changes({first.revision}, now())", last.shown),
        ("arg_min(value_json, mod_revision) FROM history", first.shown),
    ):
        [(found,)] = rows_of(ask(store, f"SELECT {source} WHERE key = ?", WEB))
        assert json.loads(found) == shown
    sql = "SELECT key FROM kv WHERE value_json IS NULL"
    assert {key for (key,) in rows_of(ask(store, sql))} == OTHERS.keys() - {b"/manifests/other"}


def test_a_user_sees_only_permitted_objects(store):
    readable = [(b"/registry/deployments/", b"/registry/deployments0")]
    for source in ("kubernetes_history", "lifetimes", "changes('1970-01-01', now())"):
        assert rows_of(ask(store, f"SELECT DISTINCT key FROM {source}", readable=readable)) == [(WEB,)]
    probe = "FROM kubernetes_history WHERE CASE WHEN kind = 'Secret' THEN error(object::VARCHAR) END"
    assert "password" in ask(store, probe).error_message
    assert rows_of(ask(store, probe, readable=readable)) == []


@pytest.mark.parametrize(
    "call",
    ["decode_kubernetes(value, 1)", "identify_kubernetes(value)", "store.value_json(value, 1, NULL)"],
)
def test_internal_functions_are_refused(store, call):
    assert ask(store, f"SELECT {call} FROM history").error_code == "refused"


def test_a_removed_value_shows_nowhere(tmp_path):
    model = recorded_model()
    revisions = [row.main for row in model.rows if row.key == WEB]
    model.rows = [row._replace(value=None) if row.main == revisions[1] else row for row in model.rows]
    store = store_of(tmp_path, model)
    sql = """SELECT object IS NULL, previous_object IS NULL, changed_paths FROM kubernetes_history
        WHERE mod_revision IN (?, ?) ORDER BY mod_revision"""
    assert rows_of(ask(store, sql, *revisions[1:3])) == [(True, False, None), (False, True, None)]
    store.close()


@pytest.mark.parametrize("value", [None, DROPPED_VALUE, b"k8s:enc:aescbc:v1:key1:\xff"])
def test_objects_without_a_readable_value_keep_their_rows(store, tmp_path, value):
    model = recorded_model()
    model.rows = [row if row.tombstone else row._replace(value=value) for row in model.rows]
    without = store_of(tmp_path, model)
    sql = """SELECT key, mod_revision, op, nullif(kind, 'Cart'), namespace, name FROM kubernetes_history
        ORDER BY ALL"""  # the key of a custom resource does not tell its kind
    assert rows_of(ask(without, sql)) == rows_of(ask(store, sql))
    without.close()


def test_an_export_gives_the_same_view_without_python_functions(store):
    with duckdb.connect() as stock:
        stock.register("exported", table_of(ask(store, f"SELECT {EXPORT_COLUMNS} FROM history")))
        stock.execute("SET TimeZone = 'UTC'; CREATE SCHEMA store")
        for statement in statements(
            {"kubernetes_history"}, (), recorded()[-1].revision, (), exported="exported"
        ):
            stock.execute(statement)
        sql = "SELECT COLUMNS(*)::VARCHAR FROM kubernetes_history ORDER BY ALL"
        assert stock.execute(sql).fetchall() == rows_of(ask(store, sql)) != []
