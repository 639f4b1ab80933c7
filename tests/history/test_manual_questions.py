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
from etcray_storage.protocol import lock_holders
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


LOCK_STORY: Final = [
    ("12:00:00", 0xA1, lock_holders.encode("w1", 4711)),
    ("12:00:05", 0xB2, lock_holders.encode("w2", 902)),
    ("12:00:20", 0xC3, b""),
    ("12:00:30", 0xA1, None),
    ("12:00:50", 0xC3, None),
    (EXPIRY, 0xB2, None),
]
"""The leases that ask for a lock, and leave it."""


def change_at(model, time, changes, lease=0):
    at = datetime.fromisoformat(f"2026-03-02 {time}").replace(tzinfo=UTC)
    model.change(changes, int(at.timestamp() * 1000) - model.time_ms, lease)
    if time == EXPIRY:
        model.rows[-1] = model.rows[-1]._replace(author=EXPIRY_AUTHOR)


def told_of_locks(directory):
    model, store = Model(), open_store(directory)
    for time, lease, value in LOCK_STORY:
        change_at(model, time, {b"/locks/report/%x" % lease: value}, lease)
    store.append(model.batch(1, model.revision))
    return store


def told(directory):
    """A store that holds the story, half of it sealed."""
    model = Model()
    for time, changes in STORY:
        encoded = {key.encode(): None if value is None else value.encode() for key, value in changes.items()}
        change_at(model, time, encoded)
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
@pytest.mark.parametrize(("tell", "asked"), [(told, slice(10)), (told_of_locks, slice(10, 11))])
def test_each_question_has_the_manuals_answer_in_all_three_ways(tmp_path, tell, asked):
    *questions, _of_the_audit_log = examples("sql.md", "sql")
    shown = re.findall(r"```text\n(.*?)```", (DOCS / "sql.md").read_text(), re.DOTALL)
    assert len(questions) == len(shown) == 11
    store = tell(tmp_path / "store")
    with serving(store) as port, Client(port.gateway.address) as client:
        command = ["history", "export", str(tmp_path / "export"), f"--endpoints={port.gateway.address}"]
        assert CliRunner().invoke(app, command, catch_exceptions=False).exit_code == 0
        for sql, output in zip(questions[asked], shown[asked], strict=True):
            result = client.sql(sql, time_zone="UTC")
            expected = result.fetchall()
            assert expected, sql
            assert render(result.arrow(), width=0).split() == output.split(), sql
            for printed in (shell(tmp_path / "export/_history.duckdb", sql), port.psql("--csv", "-c", sql)):
                names, *rows = csv.reader(io.StringIO(printed))
                found = [tuple(map(parsed, *pair)) for pair in zip(rows, expected, strict=True)]
                assert (names, found) == (result.columns, expected), sql
    store.close()
