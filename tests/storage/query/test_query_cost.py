"""A query reads only the parts that it needs, and spills within its limits."""

from __future__ import annotations

import random
import threading
from contextlib import closing

import msgspec
import pytest

from etcray.config.option_table import options_from
from etcray.config.options import in_force
from etcray_storage.history import erasing
from etcray_storage.history.rows import empty_sides
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from etcray_storage.protocol.limits import MIB
from etcray_storage.query.execution import constants, gathering, instances, narrowing
from etcray_storage.query.limits import QueryLimits
from etcray_storage.query.messages import Query
from etcray_storage.query.workers.pool import QueryPool
from tests.history.local_history import ask_sql, serving_history
from tests.history.model import Model, ask, open_store, rows_of
from tests.member.local_cluster import LocalCluster
from tests.storage.history.test_store import warning_of
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

NEWEST = "ORDER BY mod_revision DESC, key LIMIT"
SORT = (
    "SELECT count(*), max(n) FROM (SELECT row_number() OVER (ORDER BY md5(range::TEXT)) AS n FROM range({}))"
)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """Twelve parts, a tail, and a gap from 41 to 49. `cold` is written at 2, and again at 250."""
    model, opened = Model(), open_store(tmp_path_factory.mktemp("cost"))
    model.change({b"cold": b"first"})
    model.grow(random.Random(3), 247)
    model.change({b"cold": b"second"})
    model.grow(random.Random(4), 15)
    for through in range(20, 241, 20):
        if through == 60:
            base = opened.begin_base(50)
            base.add(model.compacted(50))
            base.finish()
        opened.append(model.batch(opened.position, through))
        opened.seal()
    opened.append(model.batch(240, model.revision))
    yield opened
    opened.close()


@pytest.mark.long(part="costly")
@pytest.mark.parametrize("readable", [None, [(b"/a", b"/b"), (b"cold", b"cole")]], ids=["root", "user"])
@pytest.mark.parametrize(
    ("sql", "parts_max"),
    [
        (f"FROM history {NEWEST} 5 OFFSET 2", 0),
        (f"FROM history_of('/a/x') {NEWEST} 8", 3),
        (f"FROM history_with_previous h WHERE h.key_text LIKE '/a%' {NEWEST} 20", 4),
        (f"FROM history_with_previous {NEWEST} 40", 13),
        ("FROM history_with_previous WHERE mod_revision BETWEEN 38 AND 55", 5),
        ("FROM history_with_previous WHERE op = 'delete' OR key_text = 'cold'", 13),
        ("FROM history_with_previous WHERE committed_at > to_timestamp(4.5)", 13),
        ("FROM changes(199, 201)", 7),
        ("FROM changes(251, 245)", 13),
        ("FROM changes(30, 70)", 13),
        (f"FROM history_with_previous WHERE previous_value_text = 'one' {NEWEST} 9", 13),
        (f"SELECT key, mod_revision, count(*) OVER () FROM history {NEWEST} 3", 13),
        (f"SELECT key, -version AS mod_revision FROM history {NEWEST} 3", 13),
        (f"SELECT key, mod_revision, unnest(range(version % 2)) FROM history {NEWEST} 30", 13),
    ],
)
def test_fewer_parts_give_the_same_rows(store, monkeypatch, sql, parts_max, readable):
    opened, with_tables = [], instances.Instances.with_tables

    def counting(self, run, *arguments):
        opened.append(len(run.parts))
        return with_tables(self, run, *arguments)

    monkeypatch.setattr(instances.Instances, "with_tables", counting)
    found = rows_of(ask(store, sql, readable=readable))
    assert opened[-1] <= parts_max
    monkeypatch.setattr(gathering.Gatherer, "narrowed", lambda *_: None)
    assert sorted(found, key=repr) == sorted(rows_of(ask(store, sql, readable=readable)), key=repr)
    assert found or readable


@pytest.mark.parametrize("seed", seeds(1, long=12))
def test_times_ranges_and_deletions_give_the_same_rows(tmp_path, monkeypatch, seed):
    rng, model = random.Random(seed), Model()
    model.grow(rng, 100)
    model.time_ms -= 700  # a clock is set back
    model.grow(rng, 100)
    model.rows = [
        row._replace(author=EXPIRY_AUTHOR) if row.tombstone and rng.random() < 0.2 else row
        for row in model.rows
    ]
    border = rng.choice([row.time_ms for row in model.rows if row.main in (80, 100, 180)])
    since = f"committed_at >= make_timestamptz({border}000)"
    expected = {
        f"history WHERE {since}": lambda one: len(one.parts) < 10,
        f"history_with_previous WHERE {since} {NEWEST} 3": lambda one: one.pairs is not None,
        "history WHERE committed_at > current_timestamp - INTERVAL 5 MINUTES": lambda one: not one.parts,
        "history_with_previous WHERE mod_revision > 180": lambda one: len(one.pairs) > 20,
        "history_with_previous WHERE op = 'delete'": lambda one: one.deletions,
        "history_with_previous WHERE lease_expired": lambda one: one.deletions or len(one.pairs) < 9,
        "lifetimes WHERE deleted_at IS NOT NULL": lambda one: one.deletions,
        "lifetimes WHERE lease_expired": lambda one: one.deletions,
        "lifetimes WHERE lease_expired OR is_current": lambda one: not one.deletions,
    }
    results, narrowed = [], gathering.Gatherer.narrowed

    def recording(*arguments):
        results.append(narrowed(*arguments))
        return results[-1]

    monkeypatch.setattr(narrowing, "WANTED_ROWS_MAX", 8)
    monkeypatch.setattr(narrowing, "SCANNED_ROWS_MAX", 100)
    with closing(open_store(tmp_path)) as opened:
        for through in range(20, 201, 20):
            opened.append(model.batch(opened.position, through))
            opened.seal()
        opened.append(model.batch(200, 201))
        for source, is_narrowed in expected.items():
            monkeypatch.setattr(gathering.Gatherer, "narrowed", recording)
            found = rows_of(ask(opened, f"FROM {source}"))
            assert is_narrowed(results[-1]), source
            monkeypatch.setattr(gathering.Gatherer, "narrowed", lambda *_: None)
            assert sorted(found, key=repr) == sorted(rows_of(ask(opened, f"FROM {source}")), key=repr), source


def test_a_short_history_is_scanned_without_a_query_for_the_time(store, monkeypatch):
    monkeypatch.delattr(narrowing.Narrowing, "_first_within_times")
    assert rows_of(ask(store, "FROM history WHERE committed_at > to_timestamp(1)"))


def test_time_bounds_share_an_instance_until_their_zone_or_settings_differ():
    evaluator, midnight = constants.Constants(), "SELECT epoch_ms('1970-01-01'::TIMESTAMPTZ)"
    assert evaluator.value(midnight, (), "UTC", ()) == 0
    engine, first = evaluator._engine, evaluator.value("SELECT epoch_us(now())", (), "UTC", ())
    assert evaluator.value("SELECT epoch_us(now())", (), "UTC", ()) > first
    assert evaluator.value("SELECT $1 / 2", [3], "UTC", ()) == 1.5
    assert evaluator._engine is engine
    assert evaluator.value("SELECT $1 / 2", [3], "UTC", ["SET integer_division = true"]) == 1
    assert evaluator.value(midnight, (), "Europe/Berlin", ()) == -3_600_000
    assert evaluator.value("SELECT 'noon'::TIMESTAMPTZ", (), "Europe/Berlin", ()) is None
    assert evaluator.value(midnight, (), "Nowhere", ()) is None
    assert evaluator.value(midnight, (), "UTC", ()) == 0


def test_the_newest_changes_warn_only_if_they_reach_a_gap(store):
    assert warning_of(ask(store, f"FROM history {NEWEST} 20")) == ""
    assert "41 to 49" in warning_of(ask(store, f"FROM history {NEWEST} 2000"))


def run(store, pool, sql):
    snapshot = store.snapshot()
    try:
        return pool.run(Query("query", sql, timeout_ms=120_000), snapshot, empty_sides())
    finally:
        snapshot.release()


@pytest.mark.long(part="costly")
def test_a_query_spills_up_to_its_limit(tmp_path):
    store = open_store(tmp_path)
    for spill_mib, threads, code in ((0, 1, "out_of_memory"), (2, 1, "out_of_memory"), (1024, 2, "")):
        limits = QueryLimits(memory_bytes=64 * MIB, spill_bytes=spill_mib * MIB, threads=threads)
        pool = QueryPool(tmp_path, workers=1, limits=limits)
        try:
            answer = run(store, pool, SORT.format(1_200_000))
            assert answer.error_code == code, answer.error_message
            assert not list(tmp_path.glob("spill/*/*"))
        finally:
            pool.close()
    assert rows_of(answer) == [(1_200_000, 1_200_000)]
    store.close()


def test_an_erasure_knows_of_spill_files_and_none_outlasts_its_worker(tmp_path):
    store = open_store(tmp_path)
    pool = QueryPool(tmp_path, workers=1, limits=QueryLimits(memory_bytes=64 * MIB))
    query = threading.Thread(target=run, args=(store, pool, SORT.format(10**9)))
    query.start()
    try:
        (spilled, *_) = wait_for(lambda: list(tmp_path.glob("spill/0/*")) or None, "a spill file")
        assert (spilled.stat().st_mode & 0o077, store.files_in_use) == (0, [])
        erasing.request_erasure(store, b"a", is_prefix=False, before=9, requested_by="", now_ms=1)
        erasing.erase_due(store)
        assert store.files_in_use == [str(tmp_path / "spill")]
    finally:
        pool.close()
        query.join()
    assert (store.files_in_use, list(tmp_path.glob("spill/*/*"))) == ([], [])
    store.close()
    for path in (spilled, spilled.with_name("mine")):  # as after a crash
        path.write_text("")
    open_store(tmp_path).close()
    assert [path.name for path in tmp_path.glob("spill/*/*")] == ["mine"]


def test_the_options_reach_the_queries(tmp_path):
    options = options_from({"sql_memory_bytes": "64M", "sql_spill_bytes": 0, "sql_time_limit": "2h"})
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        limits = in_force(cluster.spec, options, tmp_path).query_limits
        assert limits == QueryLimits(memory_bytes=64 * MIB, spill_bytes=0, seconds=7_200)
        cluster.spec = msgspec.structs.replace(cluster.spec, query_limits=limits)
        with serving_history(cluster, tmp_path / "history") as service:
            reply = ask_sql(service, SORT.format(10**8), timeout_ms=10**9)
    assert "limit of 64 MiB, with 0 MiB to spill to" in reply.error_message
