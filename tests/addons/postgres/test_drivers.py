"""Drivers in other languages, fetched by Maven and by Go."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.addons.postgres.serving import program
from tests.history.endless import ENDLESS

pytestmark = pytest.mark.long(part="clients")

HERE = Path(__file__).parent
JDBC = "org.postgresql:postgresql:42.7.15"
GO_MODULES = ("github.com/lib/pq@v1.10.9", "github.com/jackc/pgx/v5@v5.7.5")


def run(directory, name, *arguments):
    done = subprocess.run([program(name), *arguments], cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@pytest.fixture
def time_ms(connection):
    return connection.execute("SELECT epoch_ms(committed_at) FROM kv").fetchone()[0]


def test_jdbc(port, tmp_path, time_ms):
    run(tmp_path, "mvn", "-q", "dependency:copy", f"-Dartifact={JDBC}", "-DoutputDirectory=.")
    url = f"jdbc:postgresql://127.0.0.1:{port.port}/etcray"
    options = ("-Duser.timezone=GMT+05:30", "-cp", next(tmp_path.glob("*.jar")))
    assert run(tmp_path, "java", *options, HERE / "Probe.java", url, ENDLESS) == [
        "valid true 2",
        "schemas [pg_catalog, public] public",
        "catalogs [etcray]",
        "tables [kv]",
        "columns [int8, timestamptz]",
        "keys []",
        "indexes []",
        "foreign keys []",
        "functions [kv_at]",
        "types true",
        "keywords true",
        f'rows [/a 4 {{"n": 2}} {time_ms} [2] 1.50]',
        "described json",
        "fetched [0, 1, 2, 3, 4]",
        "cancelled ERROR: canceling statement due to user request",
    ]


def test_the_go_drivers_of_grafana(port, tmp_path, time_ms):
    shutil.copy(HERE / "probe.go", tmp_path)
    run(tmp_path, "go", "mod", "init", "probe")
    run(tmp_path, "go", "get", *GO_MODULES)
    run(tmp_path, "go", "mod", "tidy")
    assert run(tmp_path, "go", "run", ".", port.address(sslmode="disable")) == [
        f'{driver} TIMESTAMPTZ {time_ms} /a {{"n": 2}} 0.5' for driver in ("postgres", "pgx")
    ]
