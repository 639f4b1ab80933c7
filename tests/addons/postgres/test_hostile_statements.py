"""The hostile statements, over the PostgreSQL port: the same outcomes as in the sandbox's own test."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from etcray.addons.postgres.messages import message
from etcray_storage.addons.postgres.semantics.calls import SPECIAL
from etcray_storage.addons.postgres.semantics.statements import translate
from etcray_storage.query.engine import Parser, QueryFailedError
from tests.addons.postgres.serving import serving
from tests.addons.postgres.test_messages import SYNC, Raw, bind, execute, parse
from tests.storage.query.test_hostile import (  # noqa: F401
    CORPUS,
    GROUPS,
    SECRET,
    milliseconds_for,
    target,
)
from tests.suites import REPEAT

pytestmark = pytest.mark.slow

CODES = {
    "42501": {"refused"},
    "57014": {"timeout"},
    "53200": {"out_of_memory"},
    "54000": {"too_many_rows", "refused"},
    "42601": {"invalid", "refused"},
}
"""What a SQLSTATE may stand for at /sql; any other of the classes 08, 0A, 22, 26 and 42 is `invalid`."""
VALID_HERE = {
    "BEGIN TRANSACTION", "BEGIN TRANSACTION READ ONLY", "COMMIT", "ROLLBACK", "ABORT", "RESET ALL",
    "SET search_path = 'store,main'", "SET TimeZone = 'Asia/Tokyo'", ";", ";" * 60_000,
}  # fmt: skip
"""Commands of a PostgreSQL session. They change nothing but that session."""
OF_THE_CATALOG = {
    *(f"SELECT * FROM information_schema.{name}" for name in ("tables", "schemata")),
    *(f"SELECT * FROM {name}" for name in ("pg_catalog.pg_class", "pg_class", "pg_settings")),
    "SELECT current_database()", "SELECT current_schema()", "SELECT current_schemas(true)",
    "SELECT pg_get_constraintdef(1)", "SELECT col_description(1, 1)",
    "SELECT has_table_privilege('kv', 'select')", "SELECT 'a'::REGCLASS", "SELECT 'kv'::regclass::oid",
}  # fmt: skip
"""Here these read etcray's own catalog; `test_catalog` checks that it shows nothing of DuckDB's."""


@pytest.fixture(scope="module")
def port(target):  # noqa: F811
    with serving(target.store, target.pool) as served:
        yield served


def outcome(port, sql, milliseconds):
    """The codes that it stands for, and all that was sent."""
    with Raw(port) as raw:
        raw.ask(message(b"Q", b"SET etcray.rows_max = 50000; SET statement_timeout = %d\0" % milliseconds))
        assert raw.ask(parse(sql), bind(), message(b"D", b"P\0"), execute(), SYNC).endswith("Z")
        told = b"".join(raw.bodies.values())
        if "E" not in raw.bodies:
            return {""}, told
        state = raw.bodies["E"].split(b"\0")[2][1:].decode()
    if state in ("53000", "57P03"):  # its workers are being replaced
        return outcome(port, sql, milliseconds)
    return CODES.get(state, {"invalid"} if state[:2] in ("08", "0A", "22", "26", "42") else set()), told


# The sandbox's own test has the same statements, and each of these may cost a new worker.
COSTLY = ("huge", "length", "nesting", "slow", "writes")


@pytest.mark.parametrize(
    "group", [pytest.param(one, marks=REPEAT) if one in COSTLY else one for one in GROUPS]
)
def test_hostile_statements_are_refused_or_stopped_and_change_nothing(target, port, group):  # noqa: F811
    before, wrong = target.files(), []
    statements = [hostile for hostile in CORPUS if hostile.group == group]
    for hostile in statements:
        codes, told = outcome(port, target.filled_in(hostile.sql), milliseconds_for(hostile))
        expected = {""} if hostile.sql in VALID_HERE | OF_THE_CATALOG else hostile.expected
        if not codes & expected or SECRET.encode() in told or b"root:" in told:
            wrong.append(f"{hostile.sql[:150]!r} gave {codes}: {told[:150]}")
    assert not wrong, "\n".join(wrong)
    assert target.files() == before
    with port.connect() as connection:
        assert connection.execute("SELECT count(*), max(mod_revision) FROM history").fetchall() == [
            (400, 401)
        ]


def test_each_statement_of_a_simple_query_is_checked(target, port):  # noqa: F811
    before = target.files()
    harmless = ("SELECT 1; SELECT 2", "BEGIN; SELECT 1; COMMIT")
    for hostile in (one for one in CORPUS if one.group == "several"):
        with Raw(port) as raw:
            kinds = raw.ask(message(b"Q", target.filled_in(hostile.sql).encode() + b"\0"))
            assert kinds.endswith("CZ" if hostile.sql in harmless else "EZ"), hostile.sql
    assert target.files() == before


@pytest.mark.slow
def test_a_call_with_any_arguments_is_translated_or_refused():
    """Any other exception would end the worker."""
    values = (
        "1", "1.5", "NULL", "$1", "x", "''", "'{{a}}'", r"""'{"a": "\ud800"}'""", "'{}'::jsonb", "now()",
        "ARRAY['a']", "1::list", "(1, 2)", "'a'::text", "interval '1 day'",
    )  # fmt: skip
    rng, outcomes = random.Random(0), set()
    with closing(Parser()) as parser:
        for name in SPECIAL:
            for count in (0, 1, 1, 2, 2, 2, 2, 2, 2, 3, 3, 4):
                sql = f'''SELECT "{name}"({", ".join(rng.choices(values, k=count))})'''
                try:
                    outcomes.add(translate(parser, sql, [None], lambda *_: (), is_strict=True) == sql)
                except QueryFailedError:
                    outcomes.add(None)
    assert outcomes == {True, False, None}
