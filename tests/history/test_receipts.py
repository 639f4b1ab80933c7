"""No interface of the history shows a receipt, and the log shows etcray's own keys only when asked."""

from __future__ import annotations

import json
from contextlib import closing
from datetime import UTC, datetime
from random import Random

import pytest
from pyarrow import parquet
from typer.testing import CliRunner

from etcray.cli.history import follow
from etcray.cli.main import app
from etcray.client import Client, Put
from etcray.sql import export
from etcray.sql.export_files import opened
from etcray_storage.query.views import exported, schema
from tests.addons.postgres.serving import serving as serving_store
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.history.served import serving
from tests.suites import seeds

pytestmark = pytest.mark.slow

RECEIPTS = (b"/a/.etcray/1f-2", b"/a-.etcray/694d-10", b"/etcray/receipts/.etcray/7-1", b".etcray/0-0")
SIMILAR = (
    *(b"/a/.etcray/notes", b"/a/.etcray/1f-2/x", b"/a/.etcray/1F-2", b"/a/.etcray/1f-2\n", b"/a/xetcray/1-2"),
    *(b"/a/\xff.etcray/1f-2", b"/etcray/receipts/mine", b"/a/x"),
)
QUERIES = (
    *("FROM history", "FROM history_with_previous", "FROM kv", "FROM kv_at(20)", "FROM changes(10, 30)"),
    *("FROM kv_as_of(make_timestamptz(1150000))", "FROM lifetimes", "FROM prefixes(2)"),
    "FROM history_of('/a/.etcray/1f-2')",
    "FROM history_with_previous ORDER BY mod_revision DESC, key LIMIT 30",
    "FROM change_log(\"show\" := 'all')",
    "FROM change_log(newest := 3)",
)


def generated(seed):
    """A third of the revisions have only receipts."""
    rng, model = Random(seed), Model()
    model.change(dict.fromkeys((*SIMILAR, *RECEIPTS), b"0"))
    while model.revision < 40:
        keys = [*rng.sample(SIMILAR, rng.randrange(3)), *rng.sample(RECEIPTS, rng.randrange(3))]
        model.change({key: rng.choice((None, b"1", b"2")) for key in keys})
    return model


def filled(directory, model):
    store = open_store(directory)
    for after, through in ((1, 15), (15, 30), (30, model.revision)):
        store.seal()
        store.append(model.batch(after, through))
    return closing(store)


@pytest.mark.parametrize("seed", seeds(2, long=20))
def test_every_table_is_as_if_no_receipt_had_been_written(tmp_path, seed):
    model, clean = generated(seed), generated(seed)
    clean.rows = [row for row in clean.rows if row.key not in RECEIPTS]
    limits = {"readable": [(b"/a", b"/b")]} if seed % 2 else {}
    with filled(tmp_path / "with", model) as store, filled(tmp_path / "without", clean) as twin:
        for query in QUERIES:
            found, expected = (sorted(map(repr, rows_of(ask(one, query, **limits)))) for one in (store, twin))
            assert found == expected, query
        for table in ("history", "change_log(\"show\" := 'all')"):
            assert {key for (key,) in rows_of(ask(store, f"SELECT key FROM {table}"))} == set(SIMILAR)


def test_an_export_with_receipts_loses_them_when_it_is_extended(tmp_path, monkeypatch):
    model, directory = generated(0), tmp_path / "export"
    shown = sorted((row.main, row.key) for row in model.rows if row.key not in RECEIPTS)
    with filled(tmp_path / "history", model) as store, opened(directory) as files:
        with monkeypatch.context() as release:
            release.setattr(schema, "is_receipt_sql", lambda _: "false")
            rows = table_of(ask(store, export._ROWS, 1, 20))
        files.add(1, 20, rows, [])
        assert set(parquet.read_table(directory)["key"].to_pylist()) >= set(RECEIPTS)
    with (
        closing(open_store(tmp_path / "history")) as store,
        serving_store(store) as port,
        Client(port.gateway.address, timeout=30) as kv,
        kv.duckdb(directory) as local,
    ):
        assert sorted(local.sql("SELECT mod_revision, key FROM history").fetchall()) == shown
        assert [(one.revision, one.key) for one in kv.changes("", follow=False)] == shown
    assert set(parquet.read_table(directory)["key"].to_pylist()) == set(SIMILAR)


def test_a_time_in_a_gap_is_refused_if_the_revisions_around_it_have_only_receipts(tmp_path):
    model = Model()
    for revision in range(2, 9):  # revision N is at N seconds
        model.change({RECEIPTS[0] if revision in (3, 8) else b"k": b"%d" % revision}, pause_ms=1_000)
    query = "SELECT value_text FROM kv_as_of(?)"
    in_gap, after_gap = (datetime.fromtimestamp(seconds, UTC) for seconds in (5, 9))
    with closing(open_store(tmp_path)) as store:
        store.append(model.batch(1, 3))
        base = store.begin_base(8)
        base.add(model.compacted(8))
        base.finish()
        assert "4 to 7 are missing" in ask(store, query, in_gap.isoformat()).error_message
        assert rows_of(ask(store, query, after_gap.isoformat())) == [("7",)]
        with (
            serving_store(store) as port,
            Client(port.gateway.address, timeout=30) as kv,
            kv.duckdb() as local,
        ):
            assert local.execute(query, ["infinity"]).fetchall() == [("7",)]
            with pytest.raises(exported.DuckDbError, match="4 to 7 are missing"):
                local.execute(query, [in_gap.isoformat()]).fetchall()


def test_the_log_leaves_out_the_own_keys_until_asked_and_says_so(tmp_path, capsys):
    with serving(tmp_path) as served:
        kv = served.kv
        kv.dict("/config/")["k"] = 1
        kv.counter("c").add()
        kv.txn().then(Put("/config/a", ""), Put("/config/b", ""), Put("/etcray/x", "")).commit()

        def log(*words):
            result = CliRunner().invoke(app, ["log", *words, f"--endpoints={served.gateway.address}"])
            assert (result.exit_code, ".etcray/" in result.stdout) == (0, False), result.output
            return result.stdout.count(" /config/"), result.stdout.count(" /etcray/"), result.stderr

        for words in ((), ("/",), ("/", "--since", "1")):
            *counts, notes = log(*words)
            assert (counts, "under /etcray/ (--show etcray)" in notes) == ([3, 0], True)
        assert log("/", "-n", "1")[:2] == (1, 0)
        for words, expected in {
            ("--show", "etcray"): [3, 2],
            ("/etcray/",): [0, 2],
            ("/etcray/counters/", "--since", "1"): [0, 1],
            ("/config/",): [3, 0],
        }.items():
            *counts, notes = log(*words)
            assert (counts, "hidden" in notes) == (expected, False)
        diff = CliRunner().invoke(app, ["diff", "1", "--json", f"--endpoints={served.gateway.address}"])
        assert len(json.loads(diff.stdout)["changes"]) == 5

        followed = follow._without_own_keys(kv.changes("/", follow=False))
        ends = [(b"/config/k", True), (b"/config/a", False), (b"/config/b", True)]
        assert [(one.key, one.ends_revision) for one in followed] == ends
        assert capsys.readouterr().err.count("--show etcray") == 1
