"""Incremental exports and `Client.duckdb()`: their tables equal the history's after every run."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import subprocess
import sys
from pathlib import Path

import duckdb
import msgspec
import pyarrow as pa
import pytest
from pyarrow import parquet
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.client import AsyncClient, Client
from etcray.errors import CommandFailedError
from etcray.sql import export as exporting
from etcray.sql.export_files import DATABASE, STATE, TEMPORARY, opened
from etcray.support.tick_clock import wall_ms
from etcray_storage.history import erasing
from etcray_storage.lineage import Lineage
from etcray_storage.query.views import schema
from etcray_storage.query.workers.pool import QueryPool
from tests.addons.postgres.serving import serving
from tests.history.model import KEY_COLUMNS, Model, drop_through, open_store
from tests.history.test_users import served  # noqa: F401
from tests.history.test_wrong_clocks import BOOT_IN_1970, HOUR, YEAR, World, text_of
from tests.storage.kubernetes.samples import field, stored

pytestmark = pytest.mark.slow

PAIRS = f"SELECT {', '.join(KEY_COLUMNS)} FROM"


class History:
    """A store behind a gateway, the model of its rows, and a directory to export it to."""

    def __init__(self, store, address, directory):
        self.store, self.address, self.directory = store, address, directory
        self.model = Model()

    def write(self, *changes, grow=0):
        for change in changes:
            self.model.change(change)
        self.model.grow(random.Random(self.model.revision), grow)
        self.store.append(self.model.batch(self.store.position, self.model.revision))
        self.store.seal()

    def erase(self, key, before=2**62):
        erasing.request_erasure(self.store, key, is_prefix=True, before=before, requested_by="", now_ms=1)
        erasing.erase_due(self.store)

    def drop_old_parts(self):
        drop_through(self.store, self.store.manifest.parts[-2].last_revision)

    def run(self, *options):
        arguments = [
            "history",
            "export",
            str(self.directory),
            f"--endpoints={self.address}",
            "--json",
            *options,
        ]
        return CliRunner().invoke(app, arguments, catch_exceptions=False)

    def export(self, *options):
        result = self.run(*options)
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    def refusal(self, *options):
        before = self.files()
        with pytest.raises(CommandFailedError) as refused:
            self.run(*options)
        assert self.files() == before
        return str(refused.value)

    def files(self):
        return {path.name: path.read_bytes() for path in self.directory.glob("*.parquet")}

    def rows(self, sql):
        with duckdb.connect(self.directory / DATABASE, read_only=True) as connection:
            return connection.sql(sql).fetchall()


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    """One worker for all tests, which therefore have their stores in one place."""
    directory = tmp_path_factory.mktemp("exported") / "store"
    open_store(directory).close()
    workers = QueryPool(directory, workers=1)
    yield directory, workers
    workers.close()


@pytest.fixture
def history(pool, tmp_path):
    directory, workers = pool
    for path in [path for path in directory.rglob("*") if path.is_file()]:
        path.unlink()
    store = open_store(directory)
    with serving(store, workers) as port:
        yield History(store, port.gateway.address, tmp_path / "it's [an] export")
    store.close()


def shell(database, *arguments):
    """The stock DuckDB shell, from the package duckdb-cli."""
    program = Path(sys.executable).with_name("duckdb")
    command = [program, "-no-init", "-bail", "-csv", "-nullvalue", "", database, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, cwd="/", env={"TZ": "UTC"})
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long(part="costly")
@pytest.mark.parametrize("error_ms", [YEAR, BOOT_IN_1970])
def test_an_export_refuses_the_times_that_a_wrong_clock_hides(history, error_ms):
    world = World(now_ms=wall_ms() - HOUR)
    for error in (0, error_ms, 0):
        world.write(3, error)
    history.model = world.model
    history.write()

    def revision_at(revision):
        return history.rows(
            f"SELECT max(mod_revision) FROM kv_as_of('{text_of(world.moments()[revision - 2])}')"
        )

    for last, known in ((4, [2, 3]), (6, [2, 3]), (10, [2, 3, 8, 10])):
        history.export(f"--to={last}")
        assert [revision_at(one) for one in known] == [[(one,)] for one in known]
        for unknown in (5, 7):
            with pytest.raises(duckdb.Error, match="is not known"):
                revision_at(unknown)
    logged = CliRunner().invoke(app, ["log", "price", f"--endpoints={history.address}"])
    assert logged.stderr == "Warning: a clock may have been wrong at revisions 5 to 7\n"


def test_a_second_run_adds_only_what_is_new_and_every_table_equals_the_historys(history, monkeypatch):
    monkeypatch.setattr(exporting, "BYTES_PER_FILE", 150)
    assert history.export()["files"] == []
    assert history.rows("FROM kv") == []
    history.write(grow=20)
    assert len(history.export()["files"]) > 1
    before = history.files()
    history.write({b"/pod": stored("v1", "Pod", field(1, field(1, b"a")))}, grow=5)
    assert history.export()["from_revision"] == 22
    assert before.items() < history.files().items()
    assert history.export()["rows"] == 0
    assert parquet.read_table(history.directory).num_rows == len(history.model.rows)

    calls = (
        "kv_at(9)",
        "kv_as_of('1970-01-01 00:00:01.2+00')",
        "changes(5, 25)",
        "history_of('/pod')",
        "prefixes(1)",
    )
    with Client(history.address) as client, duckdb.connect(history.directory / DATABASE) as local:
        local.execute("SET TimeZone = 'UTC'")
        for table in (*(schema.TABLES.keys() - schema.ROOT_ONLY - schema.NOT_EXPORTED), *calls):
            sql = f"SELECT t::VARCHAR FROM {table} t ORDER BY 1"
            assert local.sql(sql).fetchall() == client.sql(sql, time_zone="UTC").fetchall(), table
    assert history.export()["rows"] == 0  # opening it has changed nothing


def test_the_shell_opens_it_from_anywhere_and_after_a_move(history, tmp_path):
    history.write({b"/a": b'{"n": 1}'}, {b"/a": None})
    history.export()
    sql = "SELECT key_text, value_json->>'n' AS n FROM kv_at(2)"
    assert shell(history.directory / DATABASE, sql) == "key_text,n\n/a,1\n"
    moved = Path(shutil.move(history.directory, tmp_path / "moved"))
    assert shell(moved / DATABASE, f"SET VARIABLE export_directory = '{moved}'", sql) == "key_text,n\n/a,1\n"


@pytest.mark.parametrize("unseen", [1, 12])
def test_it_keeps_what_retention_drops_and_learns_of_deletions_that_it_missed(history, unseen):
    history.write({b"/gone": b"1", b"/stays": b"2"}, grow=10)
    history.export()
    history.write({b"/gone": None}, grow=unseen - 1)
    base = history.model.revision
    history.write(grow=3)
    history.drop_old_parts()
    history.export("--rows-per-file=3")
    for revision in (5, 12, base, history.model.revision):
        assert set(history.rows(f"{PAIRS} kv_at({revision})")) == history.model.pairs(revision)
    assert history.rows("FROM gaps") == ([(13, base - 1)] if unseen > 1 else [])
    assert history.export()["rows"] == 0


def test_erased_and_redacted_values_leave_every_file(history):
    secret = stored("v1", "Secret", field(1, field(1, b"sesame-1")))
    history.write({b"/s/a": secret, b"/s/b": b"current", b"/r": b"sesame-2", b"/other": b"old"})
    history.export()
    history.write({b"/s/a": b"sesame-3", b"/other": b"new"})
    history.export("--from=1")  # an overlapping file
    history.write({b"/s/a": b"newer"})
    history.write({b"/x": b""})
    history.drop_old_parts()  # the export has the only copy of the first values
    (history.directory / TEMPORARY).write_bytes(b"sesame-4")
    history.erase(b"/s/")
    erasing.adopt(history.store, (), [b"/r"], 1)
    erasing.erase_due(history.store)

    assert history.export("--to=3")["erased_values"] == 5
    for path in history.directory.iterdir():
        content = str(parquet.read_table(path).to_pylist()).encode() if path.suffix == ".parquet" else b""
        assert b"sesame" not in content + path.read_bytes(), path
    assert history.export()["erased_values"] == 0
    assert history.rows("SELECT key_text, value_text FROM history ORDER BY key, mod_revision") == [
        *(("/other", "old"), ("/other", "new"), ("/r", None)),
        *(("/s/a", None), ("/s/a", None), ("/s/a", "newer"), ("/s/b", "current"), ("/x", "")),
    ]
    assert len(json.loads((history.directory / STATE).read_text())["erasures"]) == 2


def test_an_erasure_with_a_limit_spares_later_values(history):
    history.write(*({b"/s": value} for value in (b"1", b"2", b"3")))
    history.export()
    history.erase(b"/s", before=3)
    history.export()
    assert history.rows("SELECT value_text FROM history ORDER BY mod_revision") == [(None,), ("2",), ("3",)]


def test_a_part_of_the_history_has_no_states_until_it_is_completed(history):
    history.write(grow=20)
    history.export("--from=10", "--to=15")
    assert history.rows("SELECT min(mod_revision), max(mod_revision) FROM history") == [(10, 15)]
    for table in ("kv", "kv_at(12)", "kv_as_of(now())", "changes(11, 12)"):
        with pytest.raises(duckdb.Error, match="lacks revisions 1 to 9"):
            history.rows(f"FROM {table}")
    assert len(history.export()["files"]) == 2
    assert set(history.rows(f"{PAIRS} kv")) == history.model.pairs(21)


def test_files_of_the_released_export_are_continued_and_get_the_new_columns(history):
    history.write({b"/pod": stored("v1", "Pod", field(1, field(1, b"a")))})
    columns = (
        "key, value, mod_revision, sub_revision, create_revision, version, lease, op, committed_at, author"
    )
    history.directory.mkdir()
    with Client(history.address) as client:
        old = client.sql(f"SELECT {columns} FROM history").arrow()
    parquet.write_table(old, history.directory / "history-000000000001-000000000002.parquet")
    (history.directory / STATE).write_text('{"format":1,"erasures":[],"databases":[]}')
    history.write({b"/a": b"1"})
    history.export()
    assert history.rows("SELECT value_json->>'kind' FROM history ORDER BY mod_revision") == [
        ("Pod",),
        (None,),
    ]


def test_it_does_not_mix_histories_and_replaces_nothing_of_the_users(history):
    history.write(grow=5)
    history.export()
    with opened(history.directory):
        assert "another export" in history.refusal()
    with duckdb.connect(history.directory / DATABASE) as connection:
        connection.execute("CREATE TABLE mine AS SELECT 1")
    assert "changes that etcray did not make" in history.refusal()
    assert history.rows("FROM mine") == [(1,)]
    (history.directory / DATABASE).unlink()
    history.export()

    (file,) = history.directory.glob("*.parquet")
    parquet.write_table(parquet.read_table(file).slice(1), file)
    assert "of another cluster" in history.refusal()
    file.rename(file.with_name("history-000000000001-000000000099.parquet"))
    assert "from before a restore" in history.refusal()
    (history.directory / STATE).write_text('{"format": 3}')
    assert "upgrade etcray" in history.refusal()


def forget_lineage(history):
    """As an earlier etcray left it."""
    state = json.loads((history.directory / STATE).read_text())
    del state["lineage"], state["permissions"]
    (history.directory / STATE).write_text(json.dumps(state))


@pytest.mark.parametrize("is_old", [False, True])
def test_another_cluster_is_refused_although_it_has_pruned_all_that_could_be_compared(history, is_old):
    history.write({b"/a": b"first-1"}, {b"/a": b"first-2"})
    history.export()
    if is_old:
        forget_lineage(history)
    history.store.clear()
    history.store._manifest = msgspec.structs.replace(history.store.manifest, cluster_id="beef")
    history.model = Model()
    history.write(*({b"/a": b"second-%d" % number} for number in range(8)))
    history.write({b"/b": b""})
    history.drop_old_parts()
    history.erase(b"/a")
    assert ("no change in common" if is_old else "of another cluster, cafe") in history.refusal()


def test_an_export_without_a_lineage_is_recognized_by_a_change_that_retention_kept(history):
    history.write({b"/stays": b""}, grow=3)
    history.export()
    forget_lineage(history)
    history.write(grow=5)
    history.write(grow=1)
    history.drop_old_parts()
    history.export()
    assert json.loads((history.directory / STATE).read_text())["lineage"]["cluster_id"] == "cafe"


def test_it_is_private_and_has_no_state_of_a_later_time(history):
    history.write(*({b"/a": b"%d" % number} for number in range(3)))
    history.export("--to=3")
    paths = (history.directory, *history.directory.iterdir())
    assert {path.stat().st_mode & 0o077 for path in paths} == {0}
    for known in ("make_timestamptz(1020000)", "'infinity'"):
        assert history.rows(f"SELECT value_text FROM kv_as_of({known})") == [("1",)]
    with pytest.raises(duckdb.Error, match=r"this export ends at 1970-01-01 00:00:01\.020"):
        history.rows("FROM kv_as_of(make_timestamptz(1021000))")


def test_a_local_connection_has_the_users_rows_and_joins_with_dataframes(served, tmp_path):  # noqa: F811
    import pandas as pd

    async def asynchronous():
        async with AsyncClient(served.address, user="root", password="root-canary") as root:
            return await root.duckdb()

    teams = pd.DataFrame({"author": ["ann", "root"], "team": ["data", "ops"]})
    sql = "SELECT key_text, team FROM history JOIN teams USING (author) ORDER BY mod_revision"
    with Client(served.address, user="ann", password="ann-canary") as ann:
        for directory in (None, tmp_path, tmp_path):
            with ann.duckdb(directory) as local:
                assert local.sql(sql).fetchall() == [("/ann/state", team) for team in teams.team]
                assert local.sql("SELECT count(*) FROM members").fetchall() == [(1,)]
    with asyncio.run(asynchronous()) as local:
        assert local.sql("SELECT value_text FROM kv WHERE key_text = '/secret'").fetchall() == [("of root",)]


def test_a_result_is_an_arrow_stream_and_a_table_in_a_notebook(history):
    import polars as pl

    with Client(history.address) as client:
        result = client.sql("""SELECT range AS n, '<script>' AS "a&b" FROM range(30)""")
    assert pa.table(result).equals(result.arrow())
    assert pl.DataFrame(result).shape == (30, 2)
    with duckdb.connect() as local:
        assert local.sql("SELECT sum(n) FROM result").fetchall() == [(435,)]
    shown = result._repr_html_()
    assert shown.count("<tr>") == 21
    assert "<th>a&amp;b</th>" in shown
    assert "<td>19</td><td>&lt;script&gt;</td>" in shown
    assert "30 rows, 20 shown; revision 1" in shown


def test_a_revision_that_exceeds_a_result_is_read_in_pieces(history, monkeypatch):
    monkeypatch.setattr(exporting, "BYTES_PER_FILE", 2_000)
    sizes, ask = [], exporting.Export._ask

    def counting(self, sql, parameters):
        answer = ask(self, sql, parameters)
        sizes.append(answer.arrow().num_rows)
        return answer

    monkeypatch.setattr(exporting.Export, "_ask", counting)
    keys = [b"/k/%03d" % number for number in range(60, 0, -1)]
    history.write({b"a": b"1"}, dict.fromkeys(keys, b"v"), dict.fromkeys(keys), {b"a": b"2"})
    history.export()
    assert max(sizes) < 20
    exported = history.rows("SELECT mod_revision, key FROM history ORDER BY mod_revision, sub_revision")
    assert exported == [(row.main, row.key) for row in history.model.rows]


def test_neither_an_export_nor_a_command_has_a_state_at_a_skipped_revision(history):
    history.write({b"/a": b"1"})
    history.store.ancestors = Lineage("a").restored(2, 0, 0, 100)
    history.model.revision = 102
    history.write({b"/a": b"2"})
    history.export()
    with duckdb.connect(history.directory / DATABASE, read_only=True) as database:
        values = [database.sql(f"SELECT value FROM kv_at({at})").fetchall()[0][0] for at in (2, 102, 103)]
        assert values == [b"1", b"1", b"2"]
        with pytest.raises(duckdb.Error, match="skipped from revision 2 to 102"):
            database.sql("FROM kv_at(3)").fetchall()
    for words in ("history restore /a@3 --dry-run", "history restore --prefix /@3 --dry-run", "diff 3"):
        result = CliRunner().invoke(app, [*words.split(), f"--endpoints={history.address}"])
        assert "skipped from revision 2 to 102" in str(result.exception), words
