"""psycopg and psql: transactions, prepared statements, cursors, settings, limits and cancellation."""

from __future__ import annotations

import signal
import subprocess
import threading

import psycopg
import pytest
from psycopg import errors
from psycopg.pq import TransactionStatus

from etcray.addons.postgres import queries
from etcray.addons.postgres.messages import message
from tests.addons.postgres.serving import Port, program
from tests.addons.postgres.test_messages import Raw
from tests.gateway.serving import ServingGateway
from tests.history.endless import ENDLESS
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def test_psql_runs_several_statements_of_one_string(port):
    script = "SELECT ';' AS a; /* ; */ SET application_name = 'x;'; SHOW application_name; SELECT $$;$$;;"
    assert port.psql("-Atq", "-c", script).split() == [";", "x;", ";"]
    assert port.psql("-c", "SELECT key, key_text, version, value_json FROM kv", "--csv").splitlines() == [
        "key,key_text,version,value_json",
        '\\x2f61,/a,2,"{""n"": 2}"',
    ]


def test_a_failed_transaction_takes_nothing_until_it_is_rolled_back(port):
    with port.connect(autocommit=False) as connection:
        connection.execute("SET statement_timeout = '2min'")
        with pytest.raises(errors.SyntaxError), connection.transaction():
            connection.execute("SELEC 1")
        assert connection.execute("SHOW statement_timeout").fetchall() == [("120000",)]
        with pytest.raises(errors.InsufficientPrivilege, match="only queries"):
            connection.execute("DELETE FROM history")
        assert connection.info.transaction_status is TransactionStatus.INERROR
        with pytest.raises(errors.InFailedSqlTransaction):
            connection.execute("SELECT 1")
        connection.rollback()
        assert connection.execute("SHOW statement_timeout").fetchall() == [("30000",)]
        connection.execute("SET LOCAL TIME ZONE 'Asia/Tokyo'")
        assert connection.info.parameter_status("TimeZone") == "Asia/Tokyo"
        connection.commit()
        assert connection.info.parameter_status("TimeZone") == "UTC"


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", errors.FeatureNotSupported),
        ("SET memory_limit = '1TB'", errors.UndefinedObject),
        ("SET statement_timeout = '25h'", errors.InvalidParameterValue),
        ("SET client_encoding TO latin1", errors.InvalidParameterValue),
        ("SET TIME ZONE '../x'", errors.InvalidParameterValue),
        ("SET session_authorization = root", errors.InvalidParameterValue),
        ("SET ROLE root", errors.SyntaxError),
        ("SAVEPOINT a", errors.NoActiveSqlTransaction),
        ("FETCH 1 FROM nothing", errors.InvalidCursorName),
        ("FETCH BACKWARD 1 FROM nothing", errors.FeatureNotSupported),
        ("DECLARE c CURSOR WITH HOLD FOR DELETE FROM kv", errors.InsufficientPrivilege),
        ("FROM kv_at(99)", errors.NumericValueOutOfRange),
        ("FROM range(100001)", errors.ProgramLimitExceeded),
        ("SELECT error(chr(0))", psycopg.ProgrammingError),
    ],
)
def test_an_error_has_its_sqlstate_and_the_session_goes_on(connection, sql, error):
    with pytest.raises(error):
        connection.execute(sql)
    assert connection.execute("SHOW server_version_num").fetchall() == [("140000",)]


def test_a_prepared_statement_runs_once_for_each_execution(port, connection):
    before = port.channel.count
    for revision, count in ((2, 1), (3, 2), (5, 1)):
        assert connection.execute("SELECT count(*) FROM kv_at(%s)", [revision], prepare=True).fetchone() == (
            count,
        )
    assert port.channel.count == before + 3
    connection.execute("DEALLOCATE ALL")


def test_a_pipeline_stops_at_its_first_error(connection):
    def send():
        with connection.pipeline():
            for value in ("1", "x", "3"):
                cursors.append(connection.execute("SELECT %s::INTEGER", [value]))

    cursors = []
    with pytest.raises(errors.InvalidTextRepresentation):
        send()
    assert cursors[0].fetchall() == [(1,)]
    assert connection.execute("SELECT %s", [4]).fetchall() == [(4,)]


def test_a_cursor_gives_a_large_result_in_pieces_and_then_frees_it(port):
    with port.connect(autocommit=False, options="-c etcray.rows_max=200000") as connection:
        with connection.cursor("My cursor") as cursor:
            cursor.execute("SELECT range, [{'n': range}] FROM range(%s)", [120_000])
            assert cursor.fetchmany(2) == [(0, [{"n": 0}]), (1, [{"n": 1}])]
            cursor.scroll(114_998)
            assert [number for number, _ in cursor.fetchall()] == list(range(115_000, 120_000))
            assert port.gateway.server.sql_server.shared.held_bytes > 1_000_000
        assert port.gateway.server.sql_server.shared.held_bytes < 1_000
    wait_for(lambda: port.gateway.server.sql_server.shared.held_bytes == 0)
    assert port.psql("-At", "-vFETCH_COUNT=2", "-c", "SELECT * FROM range(5)").split() == list("01234")


def test_open_results_are_limited_but_do_not_stop_small_queries(port, connection, monkeypatch):
    monkeypatch.setattr(queries, "HELD_BYTES_MAX", 3_000_000)
    large = "CURSOR WITH HOLD FOR SELECT repeat('x', 2000000)"
    connection.execute(f"DECLARE a {large}")
    with port.connect() as other:
        with pytest.raises(errors.OutOfMemory, match="close cursors"):
            other.execute(f"DECLARE a {large}")
        assert other.execute("SELECT 1").fetchall() == [(1,)]
        connection.execute("DISCARD ALL")
        other.execute(f"DECLARE a {large}")


def test_a_query_ends_by_a_cancel_request_or_by_its_timeout(port, connection):
    def cancel():
        wait_for(lambda: bool(port.channel.running))
        connection.cancel_safe()

    wait_for(lambda: not port.channel.running)  # a query of an earlier test may still be ending
    thread = threading.Thread(target=cancel)
    thread.start()
    with pytest.raises(errors.QueryCanceled, match="user request"):
        connection.execute(f"SET statement_timeout = 0; {ENDLESS}")
    thread.join()
    wait_for(lambda: not port.channel.running)
    connection.cancel_safe()  # with nothing to cancel
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
    with pytest.raises(errors.QueryCanceled, match="timeout"):
        connection.execute(f"SET statement_timeout = 300; {ENDLESS}")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_query_ends_when_psql_is_interrupted_or_killed(port, number):
    command = [program("psql"), "-X", port.address(options="-c statement_timeout=0"), "-c", ENDLESS]
    wait_for(lambda: not port.channel.running)  # a query of an earlier test may still be ending
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as psql:
        try:
            wait_for(lambda: bool(port.channel.running))
        finally:
            psql.send_signal(number)
        assert number is signal.SIGKILL or "canceling statement" in psql.stderr.read()
    wait_for(lambda: not port.channel.running)


def test_a_warning_is_a_notice(connection):
    notices = []
    connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    connection.execute("FROM requests")
    assert "--audit" in notices[0]


def test_a_query_waits_for_a_history_that_is_starting(port, connection, monkeypatch):
    sql, channel = port.gateway.server.sql, port.channel
    monkeypatch.setattr(sql, "channel", None)
    with pytest.raises(psycopg.OperationalError, match="starting or restarting"):
        connection.execute("SET statement_timeout = 300; FROM kv")
    timer = threading.Timer(0.3, setattr, (sql, "channel", channel))
    timer.start()
    connection.execute("RESET statement_timeout")
    assert connection.execute("SELECT count(*) FROM kv").fetchall() == [(1,)]
    timer.join()


def test_a_gateway_says_that_it_has_no_history_and_that_it_stops():
    with ServingGateway() as gateway:
        raw = Raw(Port(gateway))
        assert raw.ask(message(b"Q", b"FROM kv\0")) == "EZ"
        assert b"without history" in raw.bodies["E"]
    with raw:
        assert raw.ask() == "E"
        assert b"57P01" in raw.bodies["E"]
