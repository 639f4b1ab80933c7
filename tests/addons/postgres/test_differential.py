"""Drivers and their SQL get the same from the port as from a real PostgreSQL that holds the same rows.

Each question runs twice: at the port with the answer that is written here, and in the long run at PostgreSQL.
"""

from __future__ import annotations

import asyncio
import io
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path

import asyncpg
import pandas as pd
import psycopg
import pytest
import sqlalchemy as sa

from etcray_storage.addons.postgres.semantics.calls import SPECIAL
from etcray_storage.addons.postgres.semantics.signatures import REFUSED, SIGNATURES
from etcray_storage.query.checking.functions import FUNCTIONS
from tests.addons.postgres.expressions import ZONE, agree, answers, columns_of, every_form
from tests.addons.postgres.serving import program, serving
from tests.history.model import Model, open_store

pytestmark = pytest.mark.slow

CHANGES = [
    (b"/a_b", b'{"n": 1}'),
    (b"/axb", b'a,"b"\n\t\\'),
    ("/é".encode(), b""),
    (b"\xff\0", b"\xfe"),
    (b"/axb", None),
]
"""Revisions 2 to 6."""
TABLE = """CREATE TABLE history (key bytea, value bytea, key_text text, value_text text, value_json json,
    mod_revision bigint, sub_revision integer, create_revision bigint, version bigint, lease bigint, op text,
    committed_at timestamptz, author text, lease_expired boolean, time_source text)"""

RECORDED = json.loads(Path(__file__).with_name("answers.json").read_text())
"""PostgreSQL 15's answers: to statements, and to a sample of the generated expressions."""


def uri(port):
    return f"postgresql://ann@127.0.0.1:{port}/postgres"


@pytest.fixture(scope="module")
def etcray(tmp_path_factory):
    model = Model()
    for key, value in CHANGES:
        model.change({key: value})
    store = open_store(tmp_path_factory.mktemp("differential"))
    store.append(model.batch(1, model.revision))
    with serving(store) as served:
        yield uri(served.port)
    store.close()


@pytest.fixture(scope="module")
def postgresql(etcray):
    """Filled by a binary COPY from the port. PostgreSQL refuses to run as root."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    programs = Path(found or pytest.skip("no PostgreSQL server")).parent
    user = {"user": "nobody"} if os.getuid() == 0 else {}
    with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
        probe.close()
        if user:
            shutil.chown(directory, **user)

        def run(name, *arguments):
            command = [programs / name, "-D", f"{directory}/data", *arguments]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=directory, timeout=120, **user)

        run("initdb", "-Uann", "-Atrust", "-EUTF8", "--locale=C.UTF-8", "--no-sync")
        run("pg_ctl", "start", "-l", "log", "-o", f"-h 127.0.0.1 -p {port} -k {directory} -F -c TimeZone=UTC")
        try:
            with psycopg.connect(uri(port)) as target:
                target.execute(TABLE)
                with target.cursor().copy("COPY history FROM STDIN (FORMAT binary)") as copy:
                    copy.write(copied(etcray, "COPY history TO STDOUT (FORMAT binary)"))
            yield uri(port)
        finally:
            run("pg_ctl", "stop", "-m", "immediate")


@pytest.fixture(params=["etcray", pytest.param("postgresql", marks=pytest.mark.long(part="clients"))])
def server(request):
    return request.getfixturevalue(request.param)


def connected(server):
    return psycopg.connect(server, autocommit=True, options=f"-c TimeZone={ZONE}")


def test_statements_have_the_recorded_answers(server):
    with connected(server) as connection:
        for sql, expected in RECORDED["statements"].items():
            found = columns_of(connection, sql)
            assert len(found) == len(expected), sql
            assert all(map(agree, expected, found)), (sql, found)


def test_expressions_have_the_recorded_answers(server):
    expected = RECORDED["expressions"]
    with connected(server) as connection:
        found = answers(connection, list(expected), together=40)
    assert not {
        sql: one for sql, one in found.items() if isinstance(one, str) or not agree(expected[sql], one)
    }


@pytest.mark.long(part="clients")
@pytest.mark.parametrize(("seed", "depth"), [(1, 0), (2, 0), (3, 1), (4, 2)])
def test_generated_expressions_give_postgresqls_answer_or_an_error(etcray, postgresql, seed, depth):
    with connected(postgresql) as reference, connected(etcray) as connection:
        expected = answers(reference, list(every_form(seed, depth)), together=1)
        accepted = [sql for sql, one in expected.items() if not isinstance(one, str)]
        found = answers(connection, accepted, together=6)
    answered = {sql: one for sql, one in found.items() if not isinstance(one, str)}
    assert not {sql: (expected[sql], one) for sql, one in answered.items() if not agree(expected[sql], one)}
    assert len(answered) > 0.7 * len(accepted)


@pytest.mark.long(part="clients")
def test_no_function_that_postgresql_has_keeps_duckdbs_meaning_unreviewed(postgresql):
    with connected(postgresql) as connection:
        names = connection.execute("SELECT proname FROM pg_proc UNION SELECT oprname FROM pg_operator")
        shared = {name for (name,) in names} & FUNCTIONS
    no_calls = {"<", "<=", "=", ">", ">=", "->", "version"}
    assert shared - {*SIGNATURES, *SPECIAL, *REFUSED} == no_calls


@pytest.mark.parametrize(
    "sql",
    [
        "op::char(5)",
        "committed_at::timestamp(0)",
        "committed_at AT TIME ZONE '+02'",
        "extract(century from committed_at)",
        r"op ~ '\bput'",
        "regexp_replace(op, 'p|pu', '')",
        "regexp_matches(op, 'p')",
        "format('%s', op)",
        "to_char(committed_at, 'DDth')",
        "(version / 3.0)::text",
        "value_json::jsonb || '{}'",
        "value_json::jsonb FROM history ORDER BY 1 --",
        "1 UNION SELECT '10'",
        "'101'::bit",
        "greatest(interval '36 hours', interval '1 day')",
        "('1/2/' || 2020 + version)::date",
        r"op ~ (op || '\b')",
    ],
)
def test_what_would_differ_is_refused(etcray, sql):
    with connected(etcray) as connection, pytest.raises(psycopg.errors.FeatureNotSupported):
        connection.execute(f"SELECT {sql} FROM history")


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT value_json->>'$.n', value_json->'/n' FROM kv_at(2)", ("1", 1)),
        (
            "SELECT value_json @> '{\"n\": 1}', value_json #>> '{n}' FROM kv_at(2)",
            (True, "1"),
        ),
        (
            "FROM kv SELECT count() WHERE regexp_matches(key_text, '\\ba') = regexp_full_match('', '.*')",
            (1,),
        ),
        (
            "SELECT list_transform(generate_series(1, 2), lambda op: op * 2), length([1]) FROM kv_at(2)",
            ([2, 4], 1),
        ),
        (
            "SELECT unnest(generate_series(3, 3)), format('{}!', 1), round(2.55::DOUBLE * 2, 1)",
            (3, "1!", 5.1),
        ),
        ("SELECT sum(len(op)) / 2, arg_max(op, mod_revision) SIMILAR TO 'del%' FROM history", (9.0, True)),
        (
            "SELECT * EXCLUDE (a) FROM (SELECT 1 AS a, to_char(strptime('2026-03', '%Y-%m'), 'Mon'))",
            ("Mar",),
        ),
        (
            "SELECT repeat('*', version), value_json LIKE '%n%', version || version FROM kv_at(2)",
            ("*", True, "11"),
        ),
        ("PIVOT (SELECT trim(op) AS op FROM history) ON op USING count(*)", (1, 4)),
        (
            "FROM changes(2, 4) SELECT count() WHERE key_text SIMILAR TO '/%' AND len(key_text) = ANY('{4}')",
            (1,),
        ),
    ],
)
def test_what_only_duckdb_or_etcray_has_keeps_its_meaning(etcray, sql, expected):
    with connected(etcray) as connection:
        assert connection.execute(sql).fetchall() == [expected]


def test_patterns_formats_and_paths_may_be_parameters(server):
    sql = """SELECT to_char(date_trunc($1, timestamp '2026-03-02 10:20'), $2), value_json ->> $3,
        value_json #>> $4, value_json::jsonb @> $5, key_text SIMILAR TO $6, substr(key_text, $7),
        version / 2.0 > $8 FROM history WHERE mod_revision = 2"""
    given = "hour", "HH24:MI", "n", ["n"], '{"n": 1.0}', "%\\_b", 3, 0

    async def ask():
        async with asyncpg.create_pool(server, min_size=1, max_size=1) as pool:
            return tuple(await pool.fetchrow(sql, *given))

    assert asyncio.run(ask()) == ("10:00", "1", "1", True, True, "_b", True)


def copied(server, sql):
    with psycopg.connect(server) as connection, connection.cursor().copy(sql) as copy:
        return b"".join(map(bytes, copy))


@pytest.mark.parametrize(
    ("condition", "parameters", "revisions"),
    [
        (r"key = '\x2f615f62'", None, [2]),
        (r"key_text <> 'é' AND key IN ('\xff00', '/é', '\057axb')", None, [3, 4, 6]),
        (r"key_text = '\x2f615f62'", None, []),
        ("key = %s OR value = %s", [r"\xff00", r"\x"], [4, 5, 6]),
        ("key = %s AND length(%s) = 4", ["/é", r"\x00"], [4]),
        ("key = ANY(%s)", [[r"\xff00", "/a_b"]], [2, 5]),
        ("mod_revision = ANY(%s) OR mod_revision = ANY('{5}')", [["2", "3"]], [2, 3, 5]),
        ("mod_revision <> ALL(%s)", [[2, 3, 4]], [5, 6]),
        (r"key_text LIKE '/a\_b'", None, [2]),
        (r"key_text <> 'é' AND key_text NOT ILIKE ('/A' || '\_b') AND op = 'put'", None, [3, 4]),
        ("key_text LIKE %s || 'b'", [r"/a\_"], [2]),
        ("key_text LIKE %s OR value_text LIKE %s", [r"/a\_b", "%\\\\"], [2, 3]),
        ("key_text LIKE '/a#_b' ESCAPE '#'", None, [2]),
        ("mod_revision / 2 = 2", None, [4, 5]),
        ("mod_revision = (SELECT sum(mod_revision) / (count(*) + 3) * 2 FROM history)", None, [5]),
        ("CAST(mod_revision + 16777217 AS FLOAT) = 16777219::float8", None, [2]),
        ("mod_revision / CAST(0.0001 AS NUMERIC) = 30000", None, [3]),
    ],
)
def test_conditions_select_the_same_rows(server, condition, parameters, revisions):
    with psycopg.connect(server) as connection:
        sql = f"SELECT mod_revision FROM history WHERE {condition} ORDER BY 1"
        assert [one for (one,) in connection.execute(sql, parameters)] == revisions


@pytest.mark.parametrize(
    ("sql", "oids"),
    [
        ("op FROM history WHERE key_text = $1 AND mod_revision > $2 AND key = $3", [25, 20, 17]),
        (
            "$1, version + $2 FROM history WHERE committed_at < $3 AND op LIKE $4 LIMIT $5",
            [25, 20, 1184, 25, 20],
        ),
        ("op FROM history WHERE version = ANY($1) AND key <> ALL($2) AND op = ANY($3)", [1016, 1001, 1009]),
        (
            "op FROM history WHERE sub_revision BETWEEN $1 AND $2 AND committed_at + $3 > now()",
            [23, 23, 1186],
        ),
    ],
)
def test_parameters_are_described_with_the_same_types(server, sql, oids):
    with psycopg.connect(server) as connection:
        # The blocking forms hold the GIL, which the gateway in this process needs.
        connection.pgconn.send_prepare(b"s", f"SELECT {sql}".encode())
        connection.wait(psycopg.generators.execute(connection.pgconn))
        connection.pgconn.send_describe_prepared(b"s")
        (described,) = connection.wait(psycopg.generators.execute(connection.pgconn))
        assert [described.param_type(place) for place in range(described.nparams)] == oids


def test_asyncpg_with_a_pool_parameters_and_arrays(server):
    sql = """SELECT key, ARRAY[mod_revision, version] FROM history
        WHERE mod_revision = ANY($1) AND key <> $2 AND committed_at < $3 ORDER BY 1"""

    async def ask():
        async with asyncpg.create_pool(server, min_size=1, max_size=1) as pool:
            return [await pool.fetch(sql, [2, 3, 5], b"/axb", datetime.now(UTC)) for _ in range(2)]

    for rows in asyncio.run(ask()):
        assert list(map(tuple, rows)) == [(b"/a_b", [2, 1]), (b"\xff\0", [5, 1])]


def test_sqlalchemy_reflects_and_pandas_reads(server):
    engine = sa.create_engine(server.replace("postgresql:", "postgresql+psycopg:"))
    try:
        history = sa.Table("history", sa.MetaData(), autoload_with=engine)
        types = [str(history.c[name].type) for name in ("key", "value_json", "mod_revision", "op")]
        assert types == ["BYTEA", "JSON", "BIGINT", "TEXT"]
        number = history.c.mod_revision
        query = sa.select(number // 2, number / 2).where(
            history.c.key_text.startswith("/é", autoescape=True) | (number == 5)
        )
        assert pd.read_sql(query.order_by(number), engine).to_numpy().tolist() == [[2, 2], [2, 2.5]]
        assert pd.read_sql("history", engine).shape == (len(CHANGES), len(history.c))
    finally:
        engine.dispose()


ARROW_CLIENTS = """
import sys, adbc_driver_postgresql.dbapi, polars
sql = "SELECT key, mod_revision, value_text, committed_at FROM history WHERE mod_revision % 3 = 2 ORDER BY 2"
for engine in ("connectorx", "adbc"):
    print([row[:3] for row in polars.read_database_uri(sql, sys.argv[1], engine=engine).rows()])
with adbc_driver_postgresql.dbapi.connect(sys.argv[1]) as connection, connection.cursor() as cursor:
    cursor.execute("SELECT key_text FROM history WHERE mod_revision = $1", (2,))
    print(cursor.fetchall())
"""


def test_adbc_and_polars(server):
    """In another process, because they hold the GIL."""
    done = subprocess.run(
        [sys.executable, "-c", ARROW_CLIENTS, server], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    expected = [(b"/a_b", 2, '{"n": 1}'), (b"\xff\0", 5, None)]
    assert done.stdout.splitlines() == [str(expected), str(expected), "[('/a_b',)]"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", b'/axb\ta,"b"\\n\\t\\\\\n/\xc3\xa9\t\n\\N\t\\N\n'),
        ("WITH CSV HEADER", b'k,v\n/axb,"a,""b""\n\t\\"\n/\xc3\xa9,""\n,\n'),
        (
            "(FORMAT csv, DELIMITER ';', NULL '-', ESCAPE '\\')",
            b'/axb;"a,\\"b\\"\n\t\\\\"\n/\xc3\xa9;\n-;-\n',
        ),
    ],
)
def test_copy_writes_the_same_bytes(server, options, expected):
    rows = "SELECT key_text AS k, value_text AS v FROM history WHERE mod_revision IN (3, 4, 5) ORDER BY key"
    assert copied(server, f"COPY ({rows}) TO STDOUT {options}") == expected


def test_psql_copies_a_table(server):
    command = [program("psql"), "-Xq", server, "-c", "\\copy history (mod_revision, op) TO STDOUT CSV HEADER"]
    printed = subprocess.run(command, capture_output=True, check=True, timeout=120).stdout
    assert sorted(pd.read_csv(io.BytesIO(printed)).mod_revision) == [2, 3, 4, 5, 6]


@pytest.mark.parametrize(
    "sql",
    [
        "COPY history FROM STDIN",
        "COPY history TO 'file'",
        "COPY (DELETE FROM history) TO STDOUT",
        "COPY history TO STDOUT (FORMAT parquet)",
        "COPY history TO STDOUT (FORMAT binary, HEADER)",
        "COPY history TO STDOUT (DELIMITER 'ab')",
        "COPY (",
    ],
)
def test_any_other_copy_is_refused(etcray, sql):
    with pytest.raises(psycopg.Error, match=r"COPY|only queries"):
        copied(etcray, sql)


def test_a_json_column_holds_only_json(etcray):
    texts = ["nan", "[-Infinity, inf, 1 , ]", '{"a": "nan,]",}', '{"a":  1}']
    with psycopg.connect(etcray) as connection:
        found = connection.execute("SELECT unnest(%s)::JSON", [texts]).fetchall()
    assert [one for (one,) in found] == ["NaN", ["-Infinity", "Infinity", 1], {"a": "nan,]"}, {"a": 1}]
