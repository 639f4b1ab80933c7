"""Every table answers on a history of large values that is several times the query's memory."""

from __future__ import annotations

import json
from contextlib import closing
from random import Random

import pytest

from etcray_storage.history import parts
from etcray_storage.history.rows import HistoryBatch
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from etcray_storage.protocol.limits import KIB, MIB, REQUEST_BYTES_MAX
from etcray_storage.query.execution import instances, large_values
from etcray_storage.query.limits import QueryLimits
from etcray_storage.query.workers.pool import QueryPool
from tests.examples.blocks import examples
from tests.history.model import Row, ask, open_store, rows_of, rows_table
from tests.storage.kubernetes.generated import generate, store_of
from tests.storage.query.test_query_cost import run, store  # noqa: F401

pytestmark = pytest.mark.slow

WEB = "/registry/deployments/shop/web"


def write_large(directory, size, keys, versions):
    """Each Deployment gets its versions, in a shuffled order. Then all expire in one revision."""
    rng, opened, revision, rows = Random(size), open_store(directory), 1, []
    text, created = rng.randbytes(500).hex() * (size // 1000), {}
    for version in range(1, versions + 1):
        for number in rng.sample(range(keys), keys):
            revision += 1
            name = f"web-{number}" if number else "web"
            key = f"/registry/deployments/shop/{name}".encode()
            metadata = {"name": name, "namespace": "shop"}
            head = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata}
            value = (
                json.dumps(head | {"spec": {"replicas": version}, "text": "@"}).replace("@", text).encode()
            )
            first = created.setdefault(key, revision)
            rows.append(Row(revision, 0, key, value, first, version, 0, False, revision, ""))
            if len(rows) * size >= 4 * MIB:
                opened.append(HistoryBatch(opened.position, revision, rows_table(rows), []))
                rows = []
    for sub, key in enumerate(created):
        rows.append(Row(revision + 1, sub, key, b"", 0, 0, 0, True, revision + 1, EXPIRY_AUTHOR))
    opened.append(HistoryBatch(opened.position, revision + 1, rows_table(rows), []))
    return opened


def counts(keys, versions):
    """Statements that read the values of `write_large`, and the number that each returns."""
    last, updates = keys * versions + 1, keys * (versions - 1)
    sources = {
        "history_with_previous WHERE op = 'put' AND value <> previous_value": updates,
        "history_with_previous WHERE lease_expired AND previous_value_text LIKE '{%'": keys,
        f"changes({keys + 1}, {last}) WHERE old_value <> new_value": keys,
        f"kv_at({last}) WHERE value_json->>'$.spec.replicas' = '{versions}'": keys,
        f"history_of('{WEB}') WHERE value_text LIKE '{{%'": versions,
        "(SELECT DISTINCT md5(value) FROM history WHERE op = 'put')": keys * versions,
        "kubernetes_history WHERE (previous_object->>'$.spec.replicas') = '1'": keys,
    }
    return {f"SELECT count(*) FROM {source}": count for source, count in sources.items()}


def test_values_of_twice_the_memory_are_compared_without_spilling(tmp_path):
    with closing(write_large(tmp_path, 100 * KIB, 320, 2)) as opened:
        for sql, count in counts(320, 2).items():
            assert rows_of(ask(opened, sql, memory_mib=32)) == [(count,)], sql


def test_large_values_elsewhere_do_not_change_the_plan(tmp_path, monkeypatch):
    monkeypatch.delattr(instances, "ValueLookup")
    with closing(write_large(tmp_path, MIB, 20, 1)) as opened:
        last = opened.position
        rows = [Row(last + n, 0, b"/jobs/1", b"1", last + 1, n, 0, False, last + n, "") for n in (1, 2)]
        opened.append(HistoryBatch(last, last + 2, rows_table(rows), []))
        sql = "SELECT version FROM history_with_previous WHERE key_text < '/k' AND value = previous_value"
        assert rows_of(ask(opened, sql)) == [(2,)]


@pytest.mark.long(part="gigabytes")
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("size", "keys", "versions"), [(1500 * KIB, 350, 3), (10 * MIB, 1, 150)])
def test_the_default_memory_answers_the_manuals_questions(tmp_path, size, keys, versions):
    with (
        closing(write_large(tmp_path, size, keys, versions)) as opened,
        closing(QueryPool(tmp_path, workers=1, limits=QueryLimits())) as pool,
    ):
        for sql, count in counts(keys, versions).items():
            assert rows_of(run(opened, pool, sql)) == [(count,)], sql
        if size > REQUEST_BYTES_MAX:  # the manual asks for more memory to compare such documents
            return
        for question in (*examples("sql.md", "sql"), *examples("kubernetes-history.md", "sql")):
            sql = (
                question.replace("/jobs/17/state", WEB).replace("/jobs/%/state", "%").replace("/jobs/%", "%")
            )
            rows_of(run(opened, pool, sql))
        for rows in (100, 200, 300, 400):
            answer = run(opened, pool, f"SELECT value_text FROM history WHERE op = 'put' LIMIT {rows}")
            assert "MiB" in answer.error_message, "a result that is too large names the limit that it exceeds"


def check_lookups(monkeypatch, opened, sql, slice_bytes=2_000, **options):
    """Returns the rows, which must be the same whether the values are joined or looked up."""
    joined = rows_of(ask(opened, sql, **options))
    values, vectors = large_values.ValueLookup.values, []

    def recording(*arguments):
        vectors.append(values(*arguments))
        return vectors[-1]

    def second_plan(self, _run, _tail, _prepared, attempt):
        self._looks_up_values = True
        return attempt()

    with monkeypatch.context() as patch:
        patch.setattr(large_values.ValueLookup, "values", recording)
        patch.setattr(instances.Instances, "with_either_plan", second_plan)
        patch.setattr(large_values, "SLICE_SHARE_MAX", slice_bytes / (256 * MIB))
        patch.setattr(large_values, "CACHE_SHARE_MAX", 1e-3)
        found = rows_of(ask(opened, sql, **options))
    assert sorted(found, key=repr) == sorted(joined, key=repr), sql
    assert found, sql
    assert vectors, sql
    assert all(len(one) == 1 or one.total_values_length <= slice_bytes for one in vectors), sql
    return found


@pytest.mark.parametrize(
    "readable",
    [pytest.param(None, marks=pytest.mark.long(part="larger")), [(b"/a", b"/b"), (b"cold", b"cole")]],
    ids=["root", "user"],
)
def test_lookups_give_the_rows_of_joins_around_a_gap(store, monkeypatch, readable):  # noqa: F811
    for source in (
        "history_with_previous",
        "history_with_previous WHERE mod_revision BETWEEN 138 AND 155",
        "history_with_previous WHERE key_text = '/a/x' AND op = 'put' AND lease = 9 AND version < 9",
        "kv a JOIN kv_at(50) b USING (key)",
        "changes(30, 251)",
        "(VALUES (9), (99)) wanted(revision), LATERAL (FROM kv_at(wanted.revision))",
    ):
        check_lookups(monkeypatch, store, f"FROM {source}", 8, readable=readable)


@pytest.mark.long(part="larger")
@pytest.mark.parametrize("seed", range(3))
def test_lookups_give_the_rows_of_joins_for_kubernetes(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(parts, "HISTORY_ROW_GROUP_ROWS", 16)
    rng = Random(seed)
    with closing(store_of(tmp_path, generate(rng, 150)[0], rng)) as opened:
        for limit in ("", "ORDER BY mod_revision, key LIMIT 9 OFFSET 50"):
            sql = f"SELECT key, kind, namespace, object, previous_object FROM kubernetes_history {limit}"
            check_lookups(monkeypatch, opened, sql)


def test_the_versions_of_a_key_stay_in_order_across_vectors(tmp_path, monkeypatch):
    values = Random(1).choices([b"", b"x" * 150, DROPPED_VALUE, None], k=4_200)
    rows = [
        Row(main, 0, b"k", value, 2, main - 1, 0, False, main, "") for main, value in enumerate(values, 2)
    ]
    with closing(open_store(tmp_path)) as opened:
        opened.append(HistoryBatch(1, rows[-1].main, rows_table(rows), []))
        found = check_lookups(monkeypatch, opened, "SELECT mod_revision, value FROM history_of('k')")
    assert [revision for revision, _ in found] == [row.main for row in rows]
