"""The manual's ten questions: through /sql, psql and a stock DuckDB on an export, all with the answers shown.

The data is a small story of jobs at fixed times, and the recorded versions of a Deployment.
"""

from __future__ import annotations

import csv
import io
import re
from datetime import UTC, datetime, timedelta
from typing import Final

import pytest
from typer.testing import CliRunner

from etcray import Client
from etcray.cli.history.tables import render
from etcray.cli.main import app
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from tests.addons.postgres.serving import serving
from tests.examples.blocks import examples
from tests.history.model import Model, open_store
from tests.history.test_export import shell
from tests.manual.markdown import DOCS
from tests.storage.kubernetes.scenario import recorded

STORY: Final[list[tuple[str, dict[str, str | None]]]] = [
    ("11:58:03", {"/jobs/17/state": '{"state": "queued"}', "/jobs/17/owner": "ann"}),
    ("11:58:20", {"/jobs/18/state": '{"state": "queued"}', "/jobs/18/owner": "bob"}),
    ("11:59:01", {"/workers/w1": '{"job": 17}', "/jobs/17/state": '{"state": "running", "on": "w1"}'}),
    ("11:59:30", {"/config/retries": "3"}),
    ("12:00:10", {"/workers/w2": '{"job": 18}', "/jobs/18/state": '{"state": "running", "on": "w2"}'}),
    ("12:01:45", {"/workers/w1": None}),
    ("12:01:46", {"/jobs/17/state": '{"state": "lost"}'}),
    ("12:01:52", {"/config/retries": "5"}),
    ("12:02:07", {"/jobs/17/state": '{"state": "running", "on": "w2"}'}),
    ("12:07:31", {"/jobs/18/state": None, "/jobs/18/owner": None, "/workers/w2": '{"job": 17}'}),
    ("12:09:12", {"/jobs/17/state": '{"state": "done", "on": "w2"}'}),
]
"""Of 2 March 2026: one transaction after the other, from revision 2 on; None deletes."""
EXPIRY: Final = "12:01:45"


def told(directory):
    """A store that holds the story, half of it sealed."""
    model = Model()
    for time, changes in STORY:
        at = datetime.fromisoformat(f"2026-03-02 {time}").replace(tzinfo=UTC)
        encoded = {key.encode(): None if value is None else value.encode() for key, value in changes.items()}
        model.change(encoded, pause_ms=int(at.timestamp() * 1000) - model.time_ms)
        if time == EXPIRY:
            model.rows[-1] = model.rows[-1]._replace(author=EXPIRY_AUTHOR)
    for record in recorded():
        if record.key == "/registry/deployments/shop/web":
            model.change({record.key.encode(): record.value}, pause_ms=60_000)
    store = open_store(directory)
    store.append(model.batch(1, 6))
    store.seal()
    store.append(model.batch(6, model.revision))
    return store


def parsed(text, like):
    """A cell of psql or of the DuckDB shell, as a value of this kind."""
    match like:
        case None:
            return text or None
        case bool():
            return {"t": True, "true": True, "f": False, "false": False}[text]
        case datetime():
            return datetime.fromisoformat(text)
        case timedelta():
            return datetime.strptime(text, "%H:%M:%S") - datetime(1900, 1, 1)
        case list():
            return re.split(", ?", text[1:-1])
    return type(like)(text)


@pytest.mark.slow
def test_each_question_has_the_manuals_answer_in_all_three_ways(tmp_path):
    *questions, _of_the_audit_log = examples("sql.md", "sql")
    shown = re.findall(r"```text\n(.*?)```", (DOCS / "sql.md").read_text(), re.DOTALL)
    assert len(questions) == len(shown) == 10
    store = told(tmp_path / "store")
    with serving(store) as port, Client(port.gateway.address) as client:
        command = ["history", "export", str(tmp_path / "export"), f"--endpoints={port.gateway.address}"]
        assert CliRunner().invoke(app, command, catch_exceptions=False).exit_code == 0
        for sql, output in zip(questions, shown, strict=True):
            result = client.sql(sql, time_zone="UTC")
            expected = result.fetchall()
            assert expected, sql
            assert render(result.arrow(), width=0).split() == output.split(), sql
            for printed in (shell(tmp_path / "export/_history.duckdb", sql), port.psql("--csv", "-c", sql)):
                names, *rows = csv.reader(io.StringIO(printed))
                found = [tuple(map(parsed, *pair)) for pair in zip(rows, expected, strict=True)]
                assert (names, found) == (result.columns, expected), sql
    store.close()
