"""The view `attempts` against consumers that know what they did, with the whole history and with parts."""

from __future__ import annotations

import json
import random
from itertools import takewhile

import duckdb
import pytest

from etcray.client import Client
from etcray.client.core import calls
from etcray.client.objects import queue_calls
from etcray.client.objects.queue_items import CONSUMER_GONE
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.query.engine import Parser
from etcray_storage.query.syntax.key_ranges import ALL_QUEUES, key_ranges
from etcray_storage.query.views.schema import EXPORT_COLUMNS, statements
from tests.client.objects.attempts import attempts_of, model_of
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.suites import seeds

pytestmark = pytest.mark.slow

NAMES = ("a", "a/b%2F+")
IDS = ("x/y", "100%", "%2F", "a+12", "~", "é\n'", "+")
KNOWN = ("queue", "id", "attempt", "outcome", "error", "is_dead_letter")
A = b"/etcray/queues/a/"


class Story:
    """Uses the real client, and notes each delivery and how it ended."""

    def __init__(self, client, seed):
        self.client, self.rng, self.rows = client, random.Random(seed), []
        self.handles = {self._handle(name): [] for name in NAMES * 2}
        self._kept = []
        """A message that is dropped unsettled would end its lease."""
        first = client.put("begin", "").revision
        actions = {self.put: 4, self.get: 6, self.settle: 8, self.ack_all: 1, self.cancel: 1}
        actions |= {self.crash: 1, self.close: 1, self.retry: 1}
        for step in range(200):
            action = self.rng.choices([*actions], [*actions.values()])[0]
            (self.delete if step == 150 else action)(self.rng.choice([*self.handles]))
        client.put("end", "")
        with client.watch("", prefix=True, start_revision=first) as watch:
            self.events = [*takewhile(lambda event: event.key != b"end", watch)]
        for queue in self.handles:
            queue.close()
        self.model = model_of(self.events)

    def _handle(self, name):
        return self.client.queue(name, max_attempts=2, retry_delay=0, ttl=600)

    def _end(self, queue, held, outcome, error=None):
        for message, row in [*held]:
            self.handles[queue].remove((message, row))
            row.update(
                outcome=outcome, error=error, is_dead_letter=outcome == "failed" and row["attempt"] == 2
            )

    def put(self, queue):
        kind = self.rng.randrange(3)
        if kind == 0:
            queue.put_many(range(self.rng.randrange(2, 12)))
        else:
            item_id = self.rng.choice(IDS) + "9" * self.rng.randrange(3) if kind == 1 else None
            queue.put({"error": "none"}, id=item_id, priority=self.rng.choice((0, 3)))

    def get(self, queue):
        for message in queue.get_many(self.rng.choice((1, 4, 12)), timeout=0):
            row = dict(
                zip(KNOWN, (queue.name, message.id, message.attempt, "running", None, False), strict=True)
            )
            self.rows.append(row)
            self.handles[queue].append((message, row))

    def settle(self, queue):
        if self.handles[queue]:
            held = self.rng.choice(self.handles[queue])
            message, delay = held[0], self.rng.choice((0, 0, 3600))
            outcome = self.rng.choice(("done", "failed", "failed", "released"))
            error = self.rng.choice(("", f"error {len(self.rows)}")) if outcome == "failed" else None
            if outcome == "done":
                message.ack(queue.prepare_put(1), **self.rng.choice(({}, {"result": 1})))
            elif outcome == "failed":
                message.nack(error, delay)
            else:
                message.release(delay)
            self._end(queue, [held], outcome, error)

    def ack_all(self, queue):
        if held := self.handles[queue][:100]:
            queue.ack_many([message for message, _ in held])
            self._end(queue, held, "done")

    def cancel(self, queue):
        if held := self.handles[queue][-1:]:
            assert queue.cancel(held[0][0].id)
            self._kept += held
            self._end(queue, held, "cancelled")

    def crash(self, queue):
        if held := self.handles[queue]:
            self.client._call(calls.revoke_lease(int(held[0][0]._delivery.key.split(b"/")[5], 16)))
            queue._run(queue_calls.recover(queue._context, queue._layout))
            self._end(queue, held, "failed", CONSUMER_GONE)
            queue.close()

    def close(self, queue):
        queue.close()
        self._end(queue, self.handles[queue], "released")

    def retry(self, queue):
        queue.retry_dead()

    def delete(self, queue):
        queue.delete()
        for one, held in self.handles.items():
            if one.name == queue.name:
                one.close()
                self._end(one, held, "deleted")


@pytest.fixture(scope="module", params=seeds(1, long=15))
def story(request, local_server):
    with Client(local_server.endpoint) as client:
        client.delete("", prefix=True)
        return Story(client, request.param)


@pytest.fixture
def store(tmp_path):
    store = open_store(tmp_path / "store")
    yield store
    store.close()


@pytest.fixture
def whole(story, tmp_path):
    return attempts_of(story.events, tmp_path / "whole")


def fill(store, model, parts=6):
    step = model.revision // parts
    for after in range(1, model.revision, step):
        store.seal()
        store.append(model.batch(after, min(after + step, model.revision)))


def shown(store, condition="true", **limits):
    sql = f"FROM attempts WHERE {condition} ORDER BY start_revision, due_at, id"
    return table_of(ask(store, sql, **limits)).to_pylist()


def assert_never_wrong(found, whole):
    """Each row is a true one, with NULL for some columns."""
    assert 0 < len(found) <= len(whole)
    for row in found:
        known = {name: value for name, value in row.items() if value is not None}
        assert any(known.items() <= true.items() for true in whole), row


def test_the_view_agrees_with_the_consumers(story, whole):
    def by_item(rows):
        return sorted(([row[name] for name in KNOWN] for row in rows), key=lambda row: row[:2])

    assert by_item(whole) == by_item(story.rows)
    assert {"done", "failed", "released"} <= {row["outcome"] for row in whole}
    times = {row.main: row.time_ms for row in story.model.rows}
    for row in whole:
        assert round(row["started_at"].timestamp() * 1000) == times[row["start_revision"]]
        assert (row["ended_at"] is None) == (row["outcome"] == "running")
        assert (
            row["ended_at"] is None or round(row["ended_at"].timestamp() * 1000) == times[row["end_revision"]]
        )


def test_filters_and_exports_give_the_same_rows(store, story, whole):
    fill(store, story.model)
    middle = whole[len(whole) // 2]["started_at"]
    for condition, holds in {
        "queue = 'a/b%2F+'": lambda row: row["queue"] == NAMES[1],
        "queue IN ('a', 'z')": lambda row: row["queue"] == "a",
        "queue LIKE 'a/%'": lambda row: row["queue"] == NAMES[1],
        "queue <> 'a' OR attempt = 2": lambda row: row["queue"] != "a" or row["attempt"] == 2,
        "queue = 'a' AND queue = 'b'": lambda row: False,
        f"ended_at > '{middle}'": lambda row: row["ended_at"] and row["ended_at"] > middle,
    }.items():
        assert shown(store, condition) == [*filter(holds, whole)], condition
    both = "SELECT (SELECT count(*) FROM attempts WHERE queue = 'a'), (SELECT count(*) FROM attempts)"
    assert rows_of(ask(store, both)) == [(sum(row["queue"] == "a" for row in whole), len(whole))]
    with duckdb.connect() as stock:
        stock.register("exported", table_of(ask(store, f"SELECT {EXPORT_COLUMNS} FROM history")))
        stock.execute("SET TimeZone = 'UTC'; CREATE SCHEMA store")
        for statement in statements({"attempts", "locks"}, (), story.model.revision, (), exported="exported"):
            stock.execute(statement)
        sql = "SELECT COLUMNS(*)::VARCHAR FROM attempts ORDER BY ALL"
        assert stock.execute(sql).fetchall() == rows_of(ask(store, sql))


def test_a_gap_hides_only_what_happened_in_it(store, story, whole):
    model, after = story.model, 1
    for through, compacted in ((1, 25), (50, 75), (100, 125)):
        if through > after:
            store.append(model.batch(after, through))
        base = store.begin_base(compacted)
        base.add(model.compacted(compacted))
        base.finish()
        after = compacted
    store.append(model.batch(after, model.revision))
    found = shown(store)
    assert_never_wrong(found, whole)
    assert [row for row in whole if row["start_revision"] > after and row not in found] == []
    assert b"lacks revisions" in ask(store, "FROM attempts").arrow


def test_a_user_is_told_no_outcome_from_keys_that_are_missing(store, story, whole):
    fill(store, story.model)
    assert shown(store, readable=[(A, A[:-1] + b"0")]) == [row for row in whole if row["queue"] == "a"]
    for end in (b"b", b"e", b"s"):
        assert_never_wrong(shown(store, readable=[(A, A + end)]), whole)


def test_erased_values_leave_null(store, story, whole):
    rng, erased = random.Random(0), Model()
    erased.revision = story.model.revision
    erased.rows = [
        row if row.tombstone or rng.random() < 0.5 else row._replace(value=DROPPED_VALUE)
        for row in story.model.rows
    ]
    fill(store, erased)
    found = shown(store)
    assert len(found) == len(whole)
    assert_never_wrong(found, whole)


def test_consumers_that_write_no_records_and_foreign_keys(store):
    model, name = Model(), b"1700000000000000000-00ab"
    model.change({A + b"active/1a/0/" + name + b"+2": b'{"items":[{"value":1},{"value":2}],"attempts":1}'})
    model.change({A + b"active/1a/0/" + name + b"+2": None})
    model.change({A + b"active/1a/1/odd": b"\xff", A + b"active/short": b"{}", A + b"\xff": b""})
    fill(store, model, 1)
    assert rows_of(ask(store, "SELECT id, attempt, outcome FROM attempts ORDER BY id")) == [
        ("1700000000000000000-00ab", 1, "done"),
        ("1700000000000000001-00ab", 1, "done"),
        ("odd", None, "running"),
    ]


def test_a_filter_on_the_queue_selects_its_keys():
    for condition, expected in {
        "queue = 'a/b'": (b"/etcray/queues/a%2Fb/", b"/etcray/queues/a%2Fb0"),
        "queue LIKE 'a%' AND attempt = 1": (b"/etcray/queues/a", b"/etcray/queues/b"),
        "queue > 'a'": ALL_QUEUES,
        "id = 'a'": ALL_QUEUES,
    }.items():
        tree = json.loads(Parser().tree(f"FROM attempts WHERE {condition}"))
        assert key_ranges(tree, {"attempts"}, []) == [expected]
