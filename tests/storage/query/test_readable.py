"""A user sees the history of the keys that he may read, and nothing tells him of others.

Two histories that differ in all that he may not read answer him in the same words.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pyarrow as pa
import pytest

from etcray_storage.history.rows import LEASES_SCHEMA, empty_sides
from etcray_storage.history.store import HistoryStore
from etcray_storage.query.messages import Query, QueryAnswer
from etcray_storage.query.workers.pool import QueryPool
from tests.history.curious import TABLES, statements
from tests.history.model import Model, Row, ask, open_store, rows_of, table_of

pytestmark = pytest.mark.slow

READABLE = [(b"/mine/", b"/mine0"), (b"shared", b"shared\0")]
MANY_RANGES = [
    *((b"/mine%06d" % n, b"/mine%06d~" % n) for n in range(20_000)),
    *[(b"/mine/3", b"/mine/5"), (b"/mine0", b"/mine0\0"), (b"i", b"m"), (b"s", b"")],
]
"""More than can be compared with each key."""
HIDDEN = ("/her/secret", "/her/other", "/mine", "/mine0", "/miner", "shared\0", "share", "\0", "hidden")
REVISIONS = 220
SEALED = 120
STATEMENTS = statements()
_TIMES = re.compile(r"\d[\d.]* ?(s|ms|µs)\b")
_FRAMES = re.compile("[\\s─-╿]+")


class Secrets(NamedTuple):
    """What differs: in each revision, who changes how many of the hidden keys to what, with which lease."""

    word: str
    keys: int
    lease: int


HERS = Secrets("sesame", 3, 1001)
OTHERS = Secrets('{"secret": 17}', 1, 1500)


def rows_of_both(secrets: Secrets) -> list[Row]:
    """In every revision something happens to hidden keys, and in some to others, after that."""
    hidden, seen = Model(), Model()
    rows = []
    for number in range(REVISIONS - 1):
        keys = [HIDDEN[(number * place) % len(HIDDEN)].encode() for place in range(1, secrets.keys + 1)]
        gone = number % 9 == 0 and secrets is HERS
        hidden.revision = seen.revision = number + 1
        hidden.time_ms = seen.time_ms = 1_000 + 7 * number
        value = None if gone else f"{secrets.word} {number}".encode()
        hidden.change(dict.fromkeys(keys, value), lease=secrets.lease + number % 3)
        changes = {b"/mine/%d" % (number % 7): None if number % 5 == 0 else b"%d" % number}
        if number % 4 == 0:
            seen.change({**changes, b"shared": b"s"}, lease=number % 3)
        made = [row for model in (hidden, seen) for row in model.rows if row.main == number + 2]
        rows += [
            row._replace(sub=sub, author="me" if row in seen.rows else secrets.word)
            for sub, row in enumerate(made)
        ]
    return rows


def store_of(directory: Path, rows: list[Row]) -> HistoryStore:
    """With a part and a tail."""
    model, store = Model(), open_store(directory)
    model.rows = rows
    store.append(model.batch(1, SEALED))
    store.seal()
    store.append(model.batch(SEALED, REVISIONS))
    return store


def leases_of(secrets: Secrets) -> pa.Table:
    """Those of the hidden keys, and 1 and 2."""
    ids = [secrets.lease, 1, secrets.lease + 1, 2, secrets.lease + 9]
    return pa.table([ids, [60] * len(ids), [50_000] * len(ids)], schema=LEASES_SCHEMA)


Both = tuple[HistoryStore, HistoryStore]


@pytest.fixture(scope="module")
def stores(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Both]:
    directory = tmp_path_factory.mktemp("stores")
    both = (
        store_of(directory / "hers", rows_of_both(HERS)),
        store_of(directory / "others", rows_of_both(OTHERS)),
    )
    yield both
    for store in both:
        store.close()


def told(answer: QueryAnswer) -> object:
    """All of an answer but how long it took, which also moves the frames of a plan."""
    if answer.error_code:
        return answer.error_code, answer.error_message
    table = table_of(answer)
    if "explain_value" in table.column_names:
        return [_FRAMES.sub(" ", _TIMES.sub("", str(row))) for row in table.to_pylist()]
    return table.schema.metadata, table.schema, table.to_pylist()


def test_there_are_200_questions() -> None:
    assert len(set(STATEMENTS)) == len(STATEMENTS) >= 200


@pytest.mark.parametrize("sql", STATEMENTS)
def test_nothing_tells_of_a_key_that_a_user_may_not_read(stores: Both, sql: str) -> None:
    first, second = (
        ask(store, sql, readable=READABLE, leases=leases_of(secrets))
        for store, secrets in zip(stores, (HERS, OTHERS), strict=True)
    )
    assert told(first) == told(second)


def test_the_questions_tell_much_to_who_may_read_all(stores: Both) -> None:
    asked = STATEMENTS[::9]
    answers = [
        told(ask(store, sql, leases=leases_of(secrets)))
        for store, secrets in zip(stores, (HERS, OTHERS), strict=True)
        for sql in asked
    ]
    pairs = zip(answers[: len(asked)], answers[len(asked) :], strict=True)
    assert sum(one != other for one, other in pairs) > len(asked) / 2


def test_he_sees_his_keys_as_if_there_were_no_others(
    stores: Both, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """But for their order within a revision."""
    mine = [row for row in rows_of_both(HERS) if row.key.startswith(b"/mine/") or row.key == b"shared"]
    alone = store_of(tmp_path, mine)
    request.addfinalizer(alone.close)
    for table in (*TABLES, "changes(50, 200)", "prefixes(1)"):
        what = "* EXCLUDE (sub_revision)" if table in TABLES else "*"
        sql = f"SELECT {what} FROM {table} ORDER BY ALL"
        seen = rows_of(ask(stores[0], sql, readable=READABLE))
        assert seen == rows_of(ask(alone, sql))
        assert seen or "her" in table


@pytest.mark.parametrize(
    ("readable", "expected"),
    [
        ([], set()),
        ([(b"", b"/mine\0")], {b"\0", b"/her/secret", b"/her/other", b"/mine"}),
        ([(b"/mine0", b"/miner")], {b"/mine0"}),
        ([(b"/miner", b"")], {b"/miner", b"hidden", b"share", b"shared", b"shared\0"}),
        ([(b"share", b"share\0"), (b"\0", b"\0\0")], {b"share", b"\0"}),
        ([(b"%06d" % n, b"%06d\0" % n) for n in range(9_000)], set()),
        ([(b"%06d" % n, b"%06d~" % n) for n in range(500)] + [(b"h", b"i")], {b"hidden"}),
        (MANY_RANGES, {b"/mine/3", b"/mine/4", b"/mine0", b"share", b"shared", b"shared\0"}),
    ],
)
def test_all_kinds_of_intervals_are_understood(
    stores: Both, readable: list[tuple[bytes, bytes]], expected: set[bytes]
) -> None:
    answer = ask(stores[0], "SELECT DISTINCT key FROM history", readable=readable)
    assert {key for (key,) in rows_of(answer)} == expected


def test_what_is_newer_than_his_permission_is_not_shown(stores: Both) -> None:
    def asked(sql: str, through: int) -> QueryAnswer:
        return ask(stores[0], sql, readable=READABLE, readable_through=through)

    for through in (60, SEALED + 30):
        seen = asked("SELECT max(mod_revision), count(*) FROM history", through)
        until = f"SELECT max(mod_revision), count(*) FROM history WHERE mod_revision <= {through}"
        assert rows_of(seen) == rows_of(asked(until, 0))
        assert seen.revision == through
        assert rows_of(asked("FROM kv ORDER BY key", through)) == rows_of(
            asked(f"FROM kv_at({through}) ORDER BY key", 0)
        )
    assert "the newest is 60" in asked("FROM kv_at(61)", 60).error_message


def test_leases_are_those_of_his_keys(stores: Both) -> None:
    sql = "SELECT id, keys FROM leases ORDER BY id"
    assert rows_of(ask(stores[0], sql, readable=READABLE, leases=leases_of(HERS))) == [(1, 2), (2, 1)]
    assert len(rows_of(ask(stores[0], sql, leases=leases_of(HERS)))) == 5


def test_a_time_in_a_gap_is_refused_although_he_sees_no_row_near_it(tmp_path: Path) -> None:
    model, store = Model(), open_store(tmp_path)
    for number in range(2, 41):
        model.change({b"mine" if number in (5, 35) else b"hidden": b"%d" % number}, pause_ms=1_000)
    store.append(model.batch(1, 10))
    builder = store.begin_base(30)
    builder.add(model.compacted(30))
    builder.finish()
    store.append(model.batch(30, 40))
    codes = {}
    for second in (3, 9, 10, 11, 20, 30, 31, 32, 40):
        sql = f"SELECT value_text FROM kv_as_of(make_timestamptz({second}500000::BIGINT))"
        answers = [ask(store, sql, readable=readable) for readable in (None, [(b"mine", b"mine\0")])]
        assert answers[0].error_code == answers[1].error_code, answers[1]
        codes[second] = answers[1].error_code or rows_of(answers[1])
    assert codes[9] == codes[31] == [("5",)]
    assert codes[20] == "retention"
    assert codes[40] == [("35",)]
    late = ask(store, "FROM kv", readable=[(b"mine", b"mine\0")], readable_through=20)
    assert late.error_code == "unavailable"
    store.close()


def test_a_worker_answers_him_too(stores: Both) -> None:
    pool = QueryPool(stores[0].directory, workers=1)
    snapshot = stores[0].snapshot()
    try:
        sql = "SELECT count(*), count(DISTINCT key) FROM history"
        query = Query("mine", sql, readable=READABLE)
        assert rows_of(pool.run(query, snapshot, empty_sides())) == [(108, 8)]
        query = Query("many", "SELECT count(DISTINCT key) FROM history", readable=MANY_RANGES)
        assert rows_of(pool.run(query, snapshot, empty_sides())) == [(6,)]
    finally:
        snapshot.release()
        pool.close()
