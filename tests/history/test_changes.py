"""The change feed: every change once and in order, with its previous value, whatever happens meanwhile."""

import asyncio
import json
import pickle
import random
import threading
from itertools import takewhile

import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    FutureRevisionError,
    HistoryGapError,
    Put,
    SqlError,
    UnavailableError,
    changes,
)
from etcray.client.changes import ChangeCursor
from etcray.client.generated import change_feed
from etcray.protocol.erasing import EraseRequest
from etcray_storage.errors import Code
from tests.history.local_history import ServiceChannel, Workload, serving_history
from tests.history.model import Model, ask, drop_through, open_store, table_of
from tests.history.served import serving

pytestmark = pytest.mark.slow


def with_previous(rows, prefix=b"", since=0):
    """From (revision, key, value or None), as `seen`."""
    state, found = {}, []
    for revision, key, value in sorted(rows):
        if revision > since and key.startswith(prefix):
            found.append((revision, key, value, *state.get(key, (None, 0))))
        state[key] = (None, 0) if value is None else (value, revision)
    return found


def seen(feed):
    return [(one.revision, one.key, one.value, one.previous_value, one.previous_revision) for one in feed]


def of_model(model):
    return [(row.main, row.key, None if row.tombstone else row.value) for row in model.rows]


def drain(store, cursor):
    while not cursor.is_caught_up:
        sql, parameters = cursor.query()
        for name, value in parameters.items():
            sql = sql.replace(f"${name}", f"unhex('{value.hex()}')")
        answer = ask(store, sql, rows_max=cursor.rows_max)
        rows = [tuple(row.values()) for row in table_of(answer).to_pylist()]
        cursor.add(rows, len(answer.arrow), answer.revision)
        while change := cursor.take():
            assert (
                cursor.revision >= change.revision
                if change.ends_revision
                else cursor.revision < change.revision
            )
            yield change


@pytest.mark.parametrize(("prefix", "since", "rows"), [(b"", 0, 3), (b"/a", 7, 2), (b"\xff", 11, 4)])
def test_pages_that_split_revisions_give_every_change_once(tmp_path, monkeypatch, prefix, since, rows):
    monkeypatch.setattr(changes, "PAGE_ROWS_FIRST", rows)
    monkeypatch.setattr(changes, "PAGE_ROWS_MAX", rows)
    model, store = Model(), open_store(tmp_path)
    model.grow(random.Random(rows), 24)
    store.append(model.batch(1, 15))
    store.seal()
    store.append(model.batch(15, model.revision))
    cursor = ChangeCursor(prefix, since)
    found = list(drain(store, cursor))
    assert seen(found) == with_previous(of_model(model), prefix, since) != []
    following = [*(one.revision for one in found[1:]), None]
    assert [one.ends_revision for one in found] == [
        a.revision != b for a, b in zip(found, following, strict=True)
    ]
    assert cursor.revision == model.revision
    store.close()


def test_a_feed_stops_at_a_gap_or_at_pruned_revisions_and_says_where_to_go_on(tmp_path):
    model, store = Model(), open_store(tmp_path)
    model.grow(random.Random(1), 40)
    store.append(model.batch(1, 10))
    base = store.begin_base(20)
    base.add(model.compacted(20))
    base.finish()
    store.append(model.batch(20, 30))
    store.seal()
    store.append(model.batch(30, model.revision))
    found = []
    with pytest.raises(HistoryGapError, match="revisions 11 to 20") as gap:
        found.extend(drain(store, ChangeCursor(b"", 0)))
    assert seen(found) == [row for row in with_previous(of_model(model)) if row[0] <= 10]
    assert pickle.loads(pickle.dumps(gap.value)).last_revision == 20
    assert seen(drain(store, ChangeCursor(b"", 20))) == with_previous(of_model(model), since=20)

    drop_through(store, 30)
    with pytest.raises(HistoryGapError) as pruned:
        list(drain(store, ChangeCursor(b"", 29)))
    assert (pruned.value.first_revision, pruned.value.last_revision) == (30, 30)
    assert seen(drain(store, ChangeCursor(b"", 30))) == with_previous(of_model(model), since=30)
    with pytest.raises(FutureRevisionError, match="the cluster is at 41"):
        list(drain(store, ChangeCursor(b"", 42)))
    store.close()


def test_compacted_then_live_changes_across_a_failover_and_a_restart_of_the_history(tmp_path, monkeypatch):
    monkeypatch.setattr(change_feed, "RETRY_SECONDS", 0.05)
    with serving(tmp_path, nodes=3) as served:
        kv, workload, found = served.kv, Workload(served.cluster, 5), []
        workload.run(60)
        kv.sql("SELECT 1")
        workload.compact(workload.model.revision)
        feed = kv.changes("/k/")
        found.append(next(feed))

        def consume():
            found.extend(takewhile(lambda change: change.key != b"/k/end", feed))

        consumer = threading.Thread(target=consume, daemon=True)
        consumer.start()
        workload.run(30, compacts=True)
        leader = served.cluster.leader().spec.id
        served.cluster.stop(leader)
        workload.run(30)
        served.service.close()
        workload.run(30)
        with serving_history(served.cluster, tmp_path / "history") as again:
            served.gateway.server.sql.channel = ServiceChannel(again)
            workload.run(30)
            kv.put("/k/end", "")
            consumer.join(120)
            expected = with_previous([change[:3] for change in workload.changes])
            assert seen(found) == expected
            middle = expected[len(expected) // 2][0]
            resumed = seen(kv.changes("/k/", since=middle, follow=False))
            assert resumed[:-1] == [row for row in expected if row[0] > middle]


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("changes")) as served:
        yield served


def test_the_asyncio_feed_waits_for_live_changes(served):
    async def follow():
        async with AsyncClient(served.gateway.address) as kv:
            first = (await kv.put("/async/a", "1")).revision
            feed = kv.changes("/async/")
            assert (await anext(feed)).text == "1"
            assert await feed.poll(0.01) is None
            waiting = asyncio.ensure_future(anext(feed))
            await kv.put("/other", "x")
            await kv.delete("/async/a")
            change = await waiting
            assert (change.is_delete, change.value, change.previous_text) == (True, None, "1")
            assert feed.revision == change.revision == first + 2
            assert len([change async for change in kv.changes("/async/", follow=False)]) == 2

    asyncio.run(follow())


def test_polling_without_waiting_finds_a_new_change(served):
    feed = served.kv.changes("/poll/")
    assert feed.poll(0) is None
    served.kv.put("/poll/a", "1")
    assert next(filter(None, (feed.poll(0.01) for _ in range(10_000)))).key == b"/poll/a"


def test_erased_values_are_none(served):
    revision = served.kv.put("/erased", "old").revision
    served.kv.put("/erased", "new")
    served.service.erase(EraseRequest(key=b"/erased"))
    assert seen(served.kv.changes("/erased", follow=False)) == [
        (revision, b"/erased", None, None, 0),
        (revision + 1, b"/erased", b"new", None, revision),
    ]


def test_pages_shrink_when_the_result_is_too_large(served, monkeypatch):
    served.kv.txn().then(*(Put(f"/large/{number}", "v") for number in range(5))).commit()
    sql = served.kv.sql

    def limited(query, parameters, rows_max, **options):
        if rows_max > 10:
            raise SqlError(Code.RESOURCE_EXHAUSTED, "too large", "too_many_rows")
        return sql(query, parameters, rows_max=rows_max, **options)

    monkeypatch.setattr(served.kv, "sql", limited)
    assert [one.ends_revision for one in served.kv.changes("/large/", follow=False)] == [*[False] * 4, True]


def test_wrong_arguments_and_an_absent_history_are_errors(served, monkeypatch):
    for since in (-1, "5", None):
        with pytest.raises(ValueError, match="since"):
            served.kv.changes("/", since=since)
    monkeypatch.setattr(served.gateway.server.sql, "channel", None)
    monkeypatch.setattr(served.gateway.server.sql, "is_kept", False)
    with pytest.raises(UnavailableError, match="without history"):
        next(served.kv.changes("/"))


def test_the_command_prints_changes_with_their_previous_values(served, monkeypatch):
    first = served.kv.put("/cli/a", "one").revision
    served.kv.put("/cli/a", "two")
    served.kv.delete("/cli/a")
    feed = Client.changes
    monkeypatch.setattr(Client, "changes", lambda *given, since: feed(*given, since=since, follow=False))

    def run(*options):
        command = ["log", "--follow", "/cli/", *options, f"--endpoints={served.gateway.address}"]
        return CliRunner().invoke(app, command, catch_exceptions=False).stdout.splitlines()

    ends = ["/cli/a  v1  one", "/cli/a  v2  two  (was: one)", "/cli/a  deleted  (was: two)"]
    assert [line[line.index("/cli/") :] for line in run()] == ends
    assert len(run("-n", "1")) == 1
    second, _ = map(json.loads, run("--json", "--since", str(first)))
    assert (second["value"], second["previous_value"], second["ends_revision"]) == ("two", "one", True)


def test_a_user_follows_only_a_prefix_that_is_wholly_readable_and_only_while_it_is(tmp_path):
    with serving(tmp_path) as served:
        auth, address = served.kv.auth, served.gateway.address
        for name in ("root", "ann"):
            auth.add_user(name, name)
        auth.grant_role("root", "root")
        auth.add_role("ann")
        auth.grant_permission("ann", "read", "/ann/", prefix=True)
        auth.grant_role("ann", "ann")
        auth.enable()
        with (
            Client(address, user="root", password="root") as root,
            Client(address, user="ann", password="ann") as ann,
        ):
            root.txn().then(Put("/ann/a", "1"), Put("/bob/a", "1")).commit()
            feed = ann.changes("/ann/")
            change = next(feed)
            assert (change.key, change.author, change.ends_revision) == (b"/ann/a", "root", True)
            for prefix in ("/", "/bob/"):
                with pytest.raises(AccessDeniedError):
                    next(ann.changes(prefix))
            root.put("/ann/a", "2")
            assert next(feed).previous_text == "1"
            root.auth.revoke_role("ann", "ann")
            root.put("/ann/a", "3")
            with pytest.raises(AccessDeniedError):
                next(feed)
            root.auth.grant_role("ann", "ann")
            assert next(feed).text == "3"
