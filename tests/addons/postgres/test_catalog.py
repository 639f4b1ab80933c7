"""What clients ask about the tables."""

from __future__ import annotations

import psycopg
import pytest
from psycopg.types import TypeInfo

from etcray_storage.addons.postgres import catalog as postgres_catalog
from etcray_storage.query.views import schema

pytestmark = pytest.mark.slow


def rows(port, command):
    return [line.split("|") for line in port.psql("-Atq", "-c", command).splitlines()]


def test_psql_lists_and_describes(port):
    assert {row[1]: row[-1] for row in rows(port, "\\dt+")} == schema.TABLES
    assert [row[1] for row in rows(port, "\\d")] == sorted(schema.TABLES)
    assert [row[1] for row in rows(port, "\\dt public.k?")] == ["kv"]
    columns = {row[0]: row[1] for row in rows(port, "\\d+ history")}
    assert list(columns) == [row[0] for row in rows(port, "DESCRIBE history")]
    assert [columns[name] for name in ("key", "value_json", "mod_revision", "committed_at")] == [
        "bytea", "json", "bigint", "timestamp with time zone",
    ]  # fmt: skip
    assert ["public", "changes", "TABLE"] in [row[:3] for row in rows(port, "\\df")]
    for command, name in (("\\l", "etcray"), ("\\dn", "public"), ("\\du", "ann")):
        assert [row[0] for row in rows(port, command)] == [name]
    assert rows(port, "\\dv") == rows(port, "\\di") == []


def test_the_catalog_gives_the_types_that_results_have(connection):
    sql = """SELECT relname, array_agg(atttypid ORDER BY attnum) FROM pg_catalog.pg_attribute
        JOIN pg_class c ON c.oid = attrelid GROUP BY relname"""
    listed = connection.execute(sql).fetchall()
    assert len(listed) == len(schema.TABLES)
    for table, oids in listed:
        assert [column.type_code for column in connection.execute(f"FROM public.{table}").description] == oids


def test_drivers_learn_about_the_session_and_about_types(connection):
    sql = "SELECT pg_catalog.version(), current_schema(), current_user, current_database()"
    cursor = connection.execute(sql)
    version, *others = cursor.fetchone()
    assert version.startswith("PostgreSQL 14.0 (etcray), DuckDB v")
    assert others == ["public", "ann", "etcray"]
    assert [column.name for column in cursor.description][:2] == ["version", "current_schema"]
    found = TypeInfo.fetch(connection, "json")
    assert (found.oid, found.array_oid) == (114, 199)
    assert TypeInfo.fetch(connection, "hstore") is None
    assert connection.execute("SELECT 1 AS user, 'pg_catalog.' ORDER BY user").fetchall() == [
        (1, "pg_catalog.")
    ]


def test_queries_of_the_kinds_that_grafana_sends(connection):
    def ask(sql):
        return connection.execute(sql).fetchall()

    path = "string_to_array(current_setting('search_path'), ',')"
    on_path = f"""quote_ident(table_schema) IN (
        SELECT CASE WHEN trim(p[n]) = '"$user"' THEN user ELSE trim(p[n]) END
        FROM generate_series(array_lower({path}, 1), array_upper({path}, 1)) as n, {path} p)"""
    assert ask("SELECT current_setting('server_version_num')::int/100") == [(1400,)]
    assert ask("SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'") == []
    tables = ask(f"SELECT quote_ident(table_name) FROM information_schema.tables WHERE {on_path} ORDER BY 1")
    assert tables == [(name,) for name in sorted(schema.TABLES)]
    for table in ("gaps", "public.gaps"):
        assert (
            ask(f"""SELECT quote_ident(column_name), data_type FROM information_schema.columns
            WHERE CASE WHEN array_length(parse_ident('{table}'), 1) = 2
            THEN table_name = (parse_ident('{table}'))[2] ELSE table_name = '{table}' AND {on_path} END""")
            == [
                ("first_revision", "bigint"),
                ("last_revision", "bigint"),
            ]
        )
    assert ask("""SELECT floor(extract(epoch from committed_at)/1e12)*1e12 AS "time", count(*) FROM history
        WHERE committed_at BETWEEN '1970-01-01T00:00:00.5Z' AND '2100-01-01T00:00:00Z' GROUP BY 1""") == [
        (0, 4)
    ]


def test_every_catalog_table_can_be_read_and_shows_nothing_of_duckdb(port, connection):
    names = [name.replace("information_schema_", "information_schema.") for name in postgres_catalog.TABLES]
    everything = " UNION ALL ".join(f"SELECT t::VARCHAR FROM {name} t" for name in names)
    shown = str(connection.execute(everything).fetchall())
    assert "committed_at" in shown
    for word in ("arrow_", "store", "allowed_paths", "time_ms", str(port.channel.store.directory)):
        assert word not in shown
    for sql in (
        "SELECT current_setting('allowed_paths')",
        "SELECT \"current_setting\"('allowed_paths')",
        "SELECT main.current_setting('allowed_paths')",
        "FROM system.pg_catalog.pg_settings",
        "FROM pg_catalog.pg_prepared_statements",
        "FROM pg_catalog.duckdb_settings()",
        "FROM information_schema.views",
    ):
        with pytest.raises(psycopg.ProgrammingError):
            connection.execute(sql)
