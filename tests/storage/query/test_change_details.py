"""Changes between two times, changed JSON paths, lease expiry and lifetimes."""

from __future__ import annotations

import json
import random
from datetime import UTC, datetime, timedelta

import duckdb
import pytest
from typer.testing import CliRunner

from etcray import Client
from etcray.cli.main import app
from etcray_storage.history.retention import Retention
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.query.views.json_paths import JSON_DEPTH_MAX
from etcray_storage.query.views.schema import EXPORT_COLUMNS, NAMES, statements
from tests.addons.console.served import served_console
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.storage.machine_driver import MachineDriver
from tests.storage.tables_model import flush

pytestmark = pytest.mark.slow

ABSENT = object()
NAMES_IN_JSON = ("a", "b", "A", "a.b", 'q"', "", "0", "é", "back\\slash", "x[0]")


def moment(time_ms):
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)


@pytest.fixture(scope="module")
def filled(tmp_path_factory):
    model = Model()
    model.grow(random.Random(2), 120)
    for place, row in enumerate(model.rows):
        if row.tombstone and row.main % 2:
            model.rows[place] = row._replace(author=EXPIRY_AUTHOR)
    store = open_store(tmp_path_factory.mktemp("changes"))
    store.append(model.batch(1, 80))
    store.seal()
    store.append(model.batch(80, model.revision))
    yield store, model
    store.close()


def test_changes_take_times_revisions_and_both_as_text(filled):
    store, model = filled
    first, last = model.rows[30].time_ms, model.rows[130].time_ms
    old, new = (max(row.main for row in model.rows if row.time_ms <= ms) for ms in (first, last))
    sql = "FROM changes(?, ?) ORDER BY key"
    expected = rows_of(ask(store, sql, old, new))
    assert expected
    for bounds in (
        (moment(first), moment(last)),
        (moment(first).isoformat(), new),
        (str(old), str(new)),
        (old, moment(last).replace(tzinfo=None)),
    ):
        assert rows_of(ask(store, sql, *bounds)) == expected
    everything = rows_of(ask(store, sql, 1, model.revision))
    assert rows_of(ask(store, "FROM changes(DATE '1969-01-01', now()) ORDER BY key")) == everything
    assert rows_of(ask(store, "FROM changes(now() - INTERVAL 1 HOUR, 'infinity')")) == []
    assert "yesterday" in ask(store, sql, "yesterday", new).error_message


@pytest.mark.parametrize("readable", [None, [(b"/a", b"/b")]])
def test_a_time_before_retention_is_refused(tmp_path, readable):
    model = Model()
    store = open_store(tmp_path, Retention(revisions=10))
    for _ in range(3):
        after = model.revision
        model.grow(random.Random(after), 20)
        store.append(model.batch(after, model.revision))
        store.seal()
    store.forget()
    answer = ask(store, "FROM changes(?, now())", moment(model.rows[3].time_ms), readable=readable)
    assert answer.error_code == "retention"
    assert rows_of(ask(store, "FROM changes(now(), now())", readable=readable)) == []
    store.close()


def test_lifetimes_run_from_each_creation_to_its_delete(filled):
    store, model = filled
    lives, current = [], {}
    for row in model.rows:
        if row.version == 1:
            current[row.key] = {
                "key": row.key,
                "create_revision": row.main,
                "created_at": moment(row.time_ms),
            }
            current[row.key] |= dict.fromkeys(("delete_revision", "deleted_at", "duration", "lease_expired"))
            lives.append(current[row.key])
        life = current[row.key]
        life["is_current"] = not row.tombstone
        if row.tombstone:
            life |= {"delete_revision": row.main, "deleted_at": moment(row.time_ms)}
            life["duration"] = life["deleted_at"] - life["created_at"]
            life["lease_expired"] = row.author == EXPIRY_AUTHOR
        else:
            life |= {"writes": row.version, "lease": row.lease}
    sql = "SELECT * EXCLUDE (key_text) FROM lifetimes ORDER BY create_revision, key"
    found = table_of(ask(store, sql)).to_pylist()
    for life in found:
        life["duration"] = life["duration"] and timedelta(microseconds=life["duration"].nanoseconds // 1000)
    assert found == sorted(lives, key=lambda life: (life["create_revision"], life["key"]))
    assert {life["lease_expired"] for life in lives} == {None, True, False}


def test_an_export_gives_the_same_answers_without_python_functions(filled):
    store, model = filled
    with duckdb.connect() as stock:
        stock.register("exported", table_of(ask(store, f"SELECT {EXPORT_COLUMNS} FROM history")))
        stock.execute("SET TimeZone = 'UTC'; CREATE SCHEMA store")
        names = NAMES - {"leases", "members", "compactions", "requests", "change_log", "raft_events"}
        for statement in statements(names, (), model.revision, (), exported="exported"):
            stock.execute(statement)
        for source in ("history_with_previous", "lifetimes", "kv", "changes('1970-01-01 00:00:02', 100)"):
            sql = f"SELECT COLUMNS(*)::VARCHAR FROM {source} ORDER BY ALL"
            assert stock.execute(sql).fetchall() == rows_of(ask(store, sql)) != []


def a_document(rng, depth=3):
    kind = rng.randrange(5 if depth else 1)
    if kind == 0:
        return rng.choice([None, 2, "2", "", "null", "{", "[1]", True, 1.5, [], {}])
    if kind < 4:
        return {name: a_document(rng, depth - 1) for name in rng.sample(NAMES_IN_JSON, rng.randrange(4))}
    return [a_document(rng, depth - 1) for _ in range(rng.randrange(4))]


def edited(rng, document):
    if rng.random() < 0.15:
        return a_document(rng, 2)
    if isinstance(document, list):
        return [edited(rng, item) for item in document if rng.random() < 0.9] + [None] * (rng.random() < 0.2)
    if isinstance(document, dict):
        kept = {name: edited(rng, value) for name, value in reversed(document.items()) if rng.random() < 0.9}
        return kept | ({rng.choice(NAMES_IN_JSON): None} if rng.random() < 0.2 else {})
    return document


def differences(old, new, path="$"):
    if isinstance(old, dict) and isinstance(new, dict):
        for name in sorted(old.keys() | new.keys()):
            step = name if name in ("a", "b", "A") else json.dumps(name, ensure_ascii=False)
            yield from differences(old.get(name, ABSENT), new.get(name, ABSENT), f"{path}.{step}")
    elif isinstance(old, list) and isinstance(new, list):
        for place in range(max(len(old), len(new))):
            items = (side[place] if place < len(side) else ABSENT for side in (old, new))
            yield from differences(*items, f"{path}[{place}]")
    elif old != new:
        yield path, "added" if old is ABSENT else "removed" if new is ABSENT else "changed", old, new


def test_changed_paths_are_those_of_a_recursive_comparison(tmp_path):
    rng, model, pairs = random.Random(4), Model(), []
    for number in range(300):
        old = a_document(rng)
        pairs.append((old, edited(rng, old)))
        for document, indent in zip(pairs[-1], (None, 1), strict=True):
            model.change(
                {b"%03d" % number: json.dumps(document, indent=indent, ensure_ascii=not indent).encode()}
            )
    store = open_store(tmp_path)
    store.append(model.batch(1, model.revision))
    sql = """SELECT changed_paths(previous_value_json, value_json) FROM history_with_previous
        ORDER BY mod_revision"""
    expected = [list(differences(*pair)) for pair in pairs]
    found = [paths for (paths,) in rows_of(ask(store, sql))]
    assert found[0::2] == [None] * len(pairs)
    assert found[1::2] == [[path for path, *_ in one] for one in expected]
    sql = """SELECT key_text::INTEGER, c.* FROM history_with_previous,
        json_changes(previous_value_json, value_json) AS c ORDER BY key, path"""
    assert [
        (number, path, change, *(ABSENT if side is None else json.loads(side) for side in sides))
        for number, path, change, *sides in rows_of(ask(store, sql))
    ] == [
        (number, *row) for number, one in enumerate(expected) for row in sorted(one, key=lambda row: row[0])
    ]
    store.close()


def test_changed_paths_of_unusual_documents(filled):
    deep = ["[" * 100 + digit + "]" * 100 for digit in "12"]
    sql = """SELECT changed_paths(?, ?), changed_paths('{"a": 1, "a": 2}', '{"a": 3}'),
        changed_paths(NULL, '1'),
        changed_paths('{"n": 12345678901234567890123}', '{"n": 12345678901234567890124}')"""
    assert rows_of(ask(filled[0], sql, *deep)) == [(["$" + "[0]" * JSON_DEPTH_MAX], ["$"], None, ["$.n"])]
    sql = "FROM json_changes('[1, null]', '[2]')"
    assert rows_of(ask(filled[0], sql)) == [("$[0]", "changed", "1", "2"), ("$[1]", "removed", "null", None)]


def test_the_mark_of_an_expiry_is_in_no_hash(tmp_path):
    """Members of earlier versions write the rows of a revoked lease, and are compared with the others."""
    found = []
    for end, author in ((MachineDriver.expire, EXPIRY_AUTHOR), (MachineDriver.revoke, "")):
        driver = MachineDriver()
        driver.grant(7)
        driver.put(b"key", lease=7)
        end(driver, 7)
        rows = list(driver.machine.take_flush().rows)
        assert rows[-1].author == author
        tables = Tables.open(tmp_path / end.__name__)
        tables.stage(flush(1, rows))
        tables.write()
        found.append((driver.machine.changes.encoded, tables.hash_kv(0)))
        tables.close()
    assert found[0] == found[1]


def test_only_an_expired_lease_marks_its_deletes(tmp_path):
    with served_console(tmp_path) as cluster, Client(cluster.address, timeout=30.0) as client:
        revoked, kept, expiring = client.lease(600), client.lease(600), client.lease(2)
        client.put("/expired", "x", lease=expiring.id)
        client.put("/revoked", "x", lease=revoked.id)
        revision = client.put("/deleted", "x", lease=kept.id).revision
        revoked.revoke()
        client.delete("/deleted")
        next(iter(client.watch("/expired", start_revision=revision)))
        client.put("/later", "x")
        client.delete("/later")
        sql = "SELECT key_text, lease_expired, author FROM history WHERE op = 'delete' ORDER BY key"
        assert client.sql(sql).fetchall() == [
            *(("/deleted", False, ""), ("/expired", True, ""), ("/later", False, ""), ("/revoked", False, ""))
        ]
        log = CliRunner().invoke(app, ["log", "--prefix", "/", f"--endpoints={cluster.address}"]).stdout
        assert [line.split()[3] for line in log.splitlines() if "(lease expired)" in line] == ["/expired"]
        assert client.sql("SELECT key_text, lease FROM lifetimes WHERE lease_expired").fetchall() == [
            ("/expired", expiring.id)
        ]
