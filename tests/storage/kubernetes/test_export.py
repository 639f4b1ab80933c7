"""The recorded objects through real members: in an export, and under redaction."""

from __future__ import annotations

import duckdb
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.sql.export_files import DATABASE
from tests.examples.blocks import examples
from tests.history.test_secrets import serving
from tests.storage.kubernetes.scenario import recorded

pytestmark = pytest.mark.slow


def test_an_export_answers_the_manuals_queries_and_has_no_redacted_secret(tmp_path):
    newest = "'infinity'::TIMESTAMPTZ"  # an export does not know the state of `now()`
    queries = [
        sql.replace("'2026-03-02 12:00:20+00'", newest) for sql in examples("kubernetes-history.md", "sql")
    ]
    everything = ("kubernetes_history", "history_with_previous", f"changes(1, {newest})")
    queries += [f"FROM {source}" for source in everything]
    with serving(tmp_path / "live") as served:
        served.redact("/registry/secrets/")
        for record in recorded():
            served.kv.put(record.key, record.value) if record.value else served.kv.delete(record.key)
        command = ["history", "export", str(tmp_path / "export"), f"--endpoints={served.gateway.address}"]
        assert CliRunner().invoke(app, [*command, "--show-secrets"], catch_exceptions=False).exit_code == 0
        with duckdb.connect(tmp_path / "export" / DATABASE, read_only=True) as stock:
            for query in queries:
                sql = f"SELECT COLUMNS(*)::VARCHAR FROM ({query}) ORDER BY ALL"
                answer = served.kv.sql(sql, show_secrets=True).fetchall()
                assert stock.execute(sql).fetchall() == answer != []
                assert "not a real one" not in str(answer)
    assert any(b"not a real one" in (record.value or b"") for record in recorded())
