"""The pages about the PostgreSQL port, exports and parameters, on one cluster."""

import re

import pytest

from tests.examples.blocks import example
from tests.gateway.postgres.serving import program

pytestmark = pytest.mark.cluster


def test_psql_psycopg_and_duckdb_read_the_history_of_a_real_cluster(machine, one_member):
    program("psql")
    assert re.search(r"2 \| greeting \| hello", machine.run(example("sql-tools.md", "--listen-sql")))
    assert machine.python(example("sql-tools.md", "import psycopg")) == "[('greeting', b'hello')]\n"

    assert re.search(r"greeting +│ hello", machine.run(example("sql-tools.md", "etcray history export")))
    assert re.search(r"│ +1 │", machine.run(example("sql-tools.md", "export_directory")))
    assert machine.python(example("sql-tools.md", "kv.duckdb()")) == "[('web', 1)]\n"
    assert machine.python(example("sql-tools.md", "import duckdb")) == "[('greeting',)]\n"
    assert "greeting\n(1 row" in machine.python(example("sql.md", "kv_as_of(?)"))

    machine.run("etcray put greeting canary-1; etcray put greeting new; etcray history export ./moved")
    values = "SELECT value_text FROM history"
    readers = (f"psql -h 127.0.0.1 -c '{values}'", f"duckdb ./moved/_history.duckdb -c '{values}'")
    assert all("canary-1" in machine.run(reader) for reader in readers)
    machine.run("etcray history erase greeting; etcray history export ./moved")
    for printed in map(machine.run, readers):
        assert "new" in printed
        assert "canary-1" not in printed


@pytest.mark.long(part="ray-libraries")
def test_ray_data_reads_an_export(serving):
    serving.run("etcray put a 1; etcray put b 1; etcray history export ./export")
    serving.run("etcray put a 2; etcray del a; etcray history export ./export; etcray down")
    assert "[(b'a', 3), (b'b', 1)]" in serving.python(example("sql-tools.md", "ray.data.read_parquet"))
