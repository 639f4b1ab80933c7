"""No answer of SQL and no export has a value of a Kubernetes Secret, unless it was asked for."""

from __future__ import annotations

import json
import random
from base64 import b64encode

import duckdb
import pyarrow as pa
import pytest
from pyarrow import parquet
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.errors import CommandFailedError
from etcray.sql.export_files import DATABASE, STATE
from etcray_storage.query.execution.instances import Instances
from etcray_storage.query.result_types import SECRETS_MASKED
from etcray_storage.query.views.schema import OF_REVISIONS, OF_STATES
from tests.history.model import ask
from tests.history.served import serving
from tests.history.test_log_arguments import secret
from tests.suites import seeds

pytestmark = pytest.mark.slow

KEY = "/registry/secrets/shop/db"
PLANTED = b"hunter"
TRACES = (PLANTED.decode(), b64encode(PLANTED).decode())

WITH_VALUES = {
    "history": "history",
    "history_with_previous": "history_with_previous",
    "history_of": f"history_of('{KEY}')",
    "kubernetes_history": "kubernetes_history",
    "kv": "kv",
    "kv_at": "kv_at(3)",
    "kv_as_of": "kv_as_of('infinity')",
    "changes": "changes(2, 3)",
    "change_log": "change_log(whole := true, \"show\" := 'all')",
    "raft_log": "raft_log('m1')",
}
WITHOUT_VALUES = ("lifetimes", "locks", "attempts", "leases", "prefixes(9)", "raft_commands('m1')")


def reveals(anything):
    return any(trace in str(anything) for trace in TRACES)


def write_secrets(kv, rng):
    """Two versions of one Secret at revisions 2 and 3, and then all forms in a random order."""
    for password in ("hunter1", "hunter2"):
        kv.put(KEY, secret({"user": "hunter", "password": password}, is_protobuf=True))
    changes = [(b"/registry/secrets/shop/cbor", b"\xd9\xd9\xf7hunter")]
    for key in (b"/registry/secrets/lab/db", b"/custom/db", b"/\xff/db"):
        for is_protobuf in (True, False):
            entries = {f"entry{rng.randrange(3)}": f"hunter\n{rng.random()}" for _ in range(2)}
            changes.append((key, secret(entries, is_protobuf=is_protobuf)))
        changes.append((key, rng.choice([None, b"", b'{"plain": 1}'])))
    for key, value in rng.sample(changes, len(changes)):
        kv.delete(key) if value is None else kv.put(key, value)
    kv.put("/replaced/db", secret({"password": "hunter3"}, is_protobuf=False))
    kv.put("/replaced/db", "text")
    kv.put("/secrets/plain", '{"kind": "Open"}')


def run(served, *arguments):
    given = [*map(str, arguments), f"--endpoints={served.gateway.address}"]
    return CliRunner().invoke(app, given, catch_exceptions=False)


def plans(kv, query):
    """The plan with masks, and that without."""
    explained = f"EXPLAIN {query}"
    return [kv.sql(explained, show_secrets=asks).fetchall()[0][1] for asks in (False, True)]


def seal(served):
    served.kv.sql("SELECT 1")
    served.service._opened.store.seal()


@pytest.fixture(scope="module", params=seeds(1, long=6))
def served(request, tmp_path_factory):
    with serving(tmp_path_factory.mktemp("masked")) as served:
        write_secrets(served.kv, random.Random(request.param))
        yield served


def test_every_table_is_searched():
    names = {*WITH_VALUES, *(source.partition("(")[0] for source in WITHOUT_VALUES), "revision_at"}
    assert names >= OF_REVISIONS | OF_STATES


@pytest.mark.parametrize("place", ["tail", "part"])
def test_no_table_reveals_a_secret_unless_asked(served, place):
    if place == "part":
        seal(served)
    for source in WITH_VALUES.values() if place == "part" else ["history"]:
        masked, shown = (served.kv.sql(f"FROM {source}", show_secrets=asks) for asks in (False, True))
        assert not reveals(masked.fetchall()), source
        assert reveals(shown.fetchall()), source
        assert SECRETS_MASKED in masked.warning, source
        assert SECRETS_MASKED not in shown.warning, source
        assert masked.arrow().schema.equals(shown.arrow().schema), source
        assert source.startswith("raft") or len(masked.fetchall()) == len(shown.fetchall()), source
    for source in WITHOUT_VALUES if place == "part" else ():
        assert not reveals(served.kv.sql(f"FROM {source}").fetchall()), source


def test_values_that_are_looked_up_are_masked_too(served, monkeypatch):
    """A query changes to this plan if its values are too large for DuckDB's joins."""

    def looking_up(instances, _run, _tail, _prepared, attempt):
        instances._looks_up_values = True
        return attempt()

    monkeypatch.setattr(Instances, "with_either_plan", looking_up)
    seal(served)
    for source in ("history_with_previous", "changes(2, 3)"):
        for readable in (None, [(b"/registry/", b"")]):
            answer = ask(
                served.service._opened.store, f"FROM {source}", masks_secrets=True, readable=readable
            )
            rows = pa.ipc.open_stream(answer.arrow).read_all().to_pylist()
            assert "***" in str(rows), source
            assert not reveals(rows), source


def test_a_mask_is_no_value_but_shows_what_changed(served):
    query = """SELECT value, value_text, value_json->>'$.data', changed_paths(previous_value_json, value_json)
        FROM history_with_previous WHERE mod_revision = 3"""
    ((value, text, data, paths),) = served.kv.sql(query).fetchall()
    assert (value, text, json.loads(data)) == (None, None, {"user": "***", "password": "*** (after)"})
    assert paths == ["$.data.password", "$.metadata.resourceVersion"]
    for query in (
        "SELECT * EXCLUDE (object, previous_object) FROM kubernetes_history ORDER BY ALL",
        "FROM prefixes(1)",
        "FROM history WHERE key_text = '/secrets/plain'",
    ):
        masked = served.kv.sql(query)
        assert (masked.fetchall(), masked.warning) == (served.kv.sql(query, show_secrets=True).fetchall(), "")


def test_conditions_and_columns_still_reach_the_files(served):
    seal(served)
    for source in ("value_json FROM history", "value FROM kv", "object FROM kubernetes_history"):
        masked, shown = plans(served.kv, f"SELECT {source} WHERE key_text = '{KEY}'")
        assert masked.count("Filters:") == shown.count("Filters:") > 0, source
    assert "value" not in plans(served.kv, "SELECT version FROM history WHERE mod_revision > 3")[0]


def test_a_history_without_secrets_has_no_masks_in_its_plans(tmp_path):
    with serving(tmp_path) as served:
        served.kv.put("/secrets/a", '{"kind": "Secret"}')
        seal(served)
        served.kv.put("/secrets/b", "Secret")
        masked, shown = plans(served.kv, "FROM history")
        assert masked == shown
        served.kv.put(KEY, secret({"password": "hunter2"}, is_protobuf=True))
        assert not reveals(served.kv.sql("FROM history").fetchall())


def test_an_export_says_that_it_is_masked(served, tmp_path):
    masked, shown = tmp_path / "masked", tmp_path / "shown"
    assert "lacks the values of Kubernetes Secrets" in run(served, "history", "export", masked).stderr
    assert not run(served, "history", "export", shown, "--show-secrets").stderr.count("Warning")
    for directory, is_masked in ((masked, True), (shown, False)):
        state = json.loads((directory / STATE).read_text())
        assert (state["format"], state["has_masked_secrets"]) == (2 if is_masked else 1, is_masked)
        rows = [parquet.read_table(path).to_pylist() for path in directory.glob("*.parquet")]
        assert reveals(rows) != is_masked
    with duckdb.connect(masked / DATABASE, read_only=True) as connection:
        query = "SELECT kind, object->>'$.data.password' FROM kubernetes_history WHERE mod_revision = 3"
        assert connection.sql(query).fetchall() == [("Secret", "***")]
    with pytest.raises(CommandFailedError, match="Secrets are masked"):
        run(served, "history", "export", masked, "--show-secrets")
    with pytest.warns(RuntimeWarning, match="show_secrets=True"), served.kv.duckdb() as connection:
        assert not reveals(connection.sql("SELECT value, value_json FROM history").fetchall())


def test_an_export_with_the_values_is_not_continued_with_masks(served, tmp_path):
    run(served, "history", "export", tmp_path, "--to=2", "--show-secrets")
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    with pytest.raises(CommandFailedError, match="give --show-secrets"):
        run(served, "history", "export", tmp_path)
    with pytest.raises(CommandFailedError, match="show_secrets=True"):
        served.kv.duckdb(tmp_path)
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before
    assert "Warning" not in run(served, "history", "export", tmp_path, "--to=3", "--show-secrets").stderr

    state = json.loads((tmp_path / STATE).read_text())
    del state["shows_secrets"]  # as 0.3 wrote it, whose scheduled jobs have no such option
    (tmp_path / STATE).write_text(json.dumps(state))
    assert "lacks the values of Kubernetes Secrets" in run(served, "history", "export", tmp_path).stderr
    assert reveals(parquet.read_table(min(tmp_path.glob("*.parquet"))).to_pylist())


@pytest.mark.parametrize(
    "command",
    [
        ("log", "/registry/secrets/shop/cbor", "--values"),
        ("log", "/", "--prefix", "--values"),
        ("log", "/", "--prefix", "--values", "--since=1", "--show=all"),
        ("diff", "1"),
    ],
)
def test_log_and_diff_mask_what_sql_masks(served, command):
    masked = run(served, *command)
    assert (masked.exit_code, "***" in masked.output, reveals(masked.output)) == (0, True, False)
    assert SECRETS_MASKED not in masked.output
    assert reveals(run(served, *command, "--show-secrets").output)


def test_commands_mask_what_they_print_and_write_back_real_values(served):
    kv, query = served.kv, "SELECT value_json FROM history"
    assert not reveals(run(served, "sql", query, "--format=csv").output)
    assert reveals(run(served, "sql", query, "--format=csv", "--show-secrets").output)
    first, second = (change.value for change in kv.changes(KEY, since=0, follow=False))
    assert first == secret({"user": "hunter", "password": "hunter1"}, is_protobuf=True)
    undone = run(served, "history", "restore", f"{KEY}@2").output
    assert not reveals(undone)
    assert "is restored to its value at revision 2 (a Secret, which is not shown)" in undone
    assert kv.get(KEY).value == first
    kv.plan_restore("/registry/secrets/shop/d", 3).apply()
    assert kv.get(KEY).value == second
