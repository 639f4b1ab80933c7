"""The examples of the manual's page, and `log` and `diff`, on the recorded changes."""

from __future__ import annotations

import json
import shlex
from datetime import UTC, datetime

import pytest
from typer.testing import CliRunner

from etcray import Client
from etcray.cli.main import app
from tests.addons.console.served import served_console
from tests.examples.blocks import example, examples
from tests.history.model import ask, table_of
from tests.manual.markdown import DOCS
from tests.storage.kubernetes.scenario import recorded
from tests.storage.kubernetes.test_sql import WEB, recorded_model, store_of

pytestmark = pytest.mark.slow

NOON_MS = int(datetime(2026, 3, 2, 12, tzinfo=UTC).timestamp() * 1000)
VERSIONS = [record for record in recorded() if record.key == WEB.decode()]


def as_text(table):
    rows = [table.column_names, *([str(cell) for cell in row.values()] for row in table.to_pylist())]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "".join("  ".join(map(str.ljust, row, widths)).rstrip() + "\n" for row in rows)


def answers(directory):
    model = recorded_model()
    model.rows = [row._replace(time_ms=NOON_MS + row.time_ms // 1000 * 1000) for row in model.rows]
    store = store_of(directory, model)
    queries = examples("kubernetes-history.md", "sql")
    found = [
        table_of(ask(store, f"SELECT coalesce(COLUMNS(*)::VARCHAR, 'NULL') FROM ({sql})")) for sql in queries
    ]
    names = [table_of(ask(store, f"DESCRIBE {sql}"))["column_name"].to_pylist() for sql in queries]
    store.close()
    return [as_text(table.rename_columns(own)) for table, own in zip(found, names, strict=True)]


def test_the_page_shows_the_answers_to_its_queries(tmp_path):
    page = (DOCS / "kubernetes-history.md").read_text()
    for answer in answers(tmp_path):
        assert answer.count("\n") > 1
        assert f"```text\n{answer}```" in page


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """A function that runs a command, and the revisions of the Deployment. Queries run in a real worker."""
    with (
        served_console(tmp_path_factory.mktemp("commands")) as cluster,
        Client(cluster.address, timeout=60.0) as client,
    ):

        def run(*arguments):
            result = CliRunner().invoke(app, [*arguments, f"--endpoints={cluster.address}"])
            assert result.exit_code == 0, result.output
            return result.stdout

        yield run, [client.put(WEB, record.value).revision for record in VERSIONS]


def shown(place, revision, *, with_managers=False):
    found = json.loads(json.dumps(VERSIONS[place].shown))
    found["metadata"]["resourceVersion"] = str(revision)
    if not with_managers:
        del found["metadata"]["managedFields"]
    return found


def test_the_commands_of_the_page(served):
    run, revisions = served
    lines = example("kubernetes-history.md", "etcray log /registry").splitlines()
    log, values, diff = (run(*shlex.split(line, comments=True)[1:]).splitlines() for line in lines)
    assert log[-2].endswith("v2  Deployment  by kubectl  spec.replicas: 2 → 5")
    assert [json.loads(line[line.index("{") :]) for line in reversed(values)] == [
        shown(place, revision) for place, revision in enumerate(revisions)
    ]
    assert json.loads("".join(line.removeprefix("    + ") for line in diff[1:])) == shown(-1, revisions[-1])


def test_diff_shows_the_changed_fields_and_json_the_whole_objects(served):
    run, (first, second, *_) = served
    assert run("diff", str(first), str(second)).splitlines()[1:] == ["    spec.replicas: 2 → 5"]
    [change] = json.loads(run("diff", str(first), str(second), "--json"))["changes"]
    assert change["old_value_json"] == shown(0, first, with_managers=True)
    assert change["new_value_json"] == shown(1, second, with_managers=True)
    oldest = json.loads(run("log", WEB.decode(), "--json"))["changes"][-1]
    assert oldest["value_json"] == change["old_value_json"]
