"""The view `locks` against contenders that know what they did, with the whole history and with parts."""

from __future__ import annotations

import json
import random
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import duckdb
import pytest

from etcray_storage.history.retention import Retention
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR
from etcray_storage.protocol import lock_holders
from etcray_storage.query.engine import Parser
from etcray_storage.query.syntax.key_ranges import key_ranges
from etcray_storage.query.views.schema import EXPORT_COLUMNS, statements
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.suites import seeds

pytestmark = pytest.mark.slow

NAMES = (b"/a", b"/a/nested", b"/b", b"\xff")
SEMAPHORE = b"/etcray/semaphores/gpu%2F%25/"
PERMITS = 2
LEASES = (0x694D_7A1B_2C3D_4E01, 0x694D_7A1B_2C3D_4E02, 0x694D_7A1B_2C3D_4E03, 26, -26)
COLUMNS = """kind, name, host, pid, outcome, request_revision, acquire_revision, end_revision, fencing_token,
    requested_at, acquired_at, ended_at, epoch_ms(wait) AS wait, epoch_ms(duration) AS duration, key, lease"""


@dataclass(eq=False)
class Request:
    prefix: bytes
    key: bytes
    lease: int
    style: str
    """`python`, `former` for the Python client of 0.3, `etcd`, `election` or `permit`."""
    requested: int
    acquired: int | None = None
    ended: int | None = None
    is_expired: bool = False


class Story:
    """Each contender takes its turn by the rule of its own client."""

    def __init__(self, seed, steps=150):
        self.model, self.requests, self._rng = Model(), [], random.Random(seed)
        for _ in range(steps):
            self._rng.choices((self._ask, self._ask_permit, self._end, self._other), (4, 2, 6, 1))[0]()
            self._give_turns()

    @property
    def _open(self):
        return [one for one in self.requests if one.ended is None]

    def _write(self, changes, lease=0):
        self.model.change(changes, self._rng.randrange(1, 50), lease)
        return self.model.revision

    def _ask(self):
        prefix, lease = self._rng.choice(NAMES) + b"/", self._rng.choice(LEASES)
        style = self._rng.choice(("python", "python", "former", "etcd", "election"))
        value = {"python": lock_holders.encode("höst", abs(lease) % 99), "election": b"node-1"}.get(
            style, b""
        )
        if (key := prefix + b"%x" % lease) not in [one.key for one in self._open]:
            self.requests.append(Request(prefix, key, lease, style, self._write({key: value}, lease)))

    def _ask_permit(self):
        lease, others = self._rng.choice(LEASES), [one for one in self._open if one.style == "permit"]
        if lease in [one.lease for one in others]:
            return
        request = Request(SEMAPHORE, b"", lease, "permit", self.model.revision + 1)
        self.requests.append(request)
        if len(others) >= PERMITS:
            request.key = SEMAPHORE + b"waiters/7-%x-%d" % (lease, request.requested)
            self._write({request.key: lock_holders.encode("höst", abs(lease) % 99)}, lease)

    def _grant(self, request, taken):
        changes = {request.key: None} if request.key else {}
        request.key = min({SEMAPHORE + b"holders/%d" % number for number in range(PERMITS)} - taken)
        changes[request.key] = b"%d" % PERMITS
        changes[request.key.replace(b"holders", b"clients")] = lock_holders.encode(
            "höst", abs(request.lease) % 99
        )
        request.acquired = self._write(changes, request.lease)

    def _end(self):
        if not self._open:
            return
        chosen, is_expired = self._rng.choice(self._open), self._rng.random() < 0.2
        ending = [one for one in self._open if one is chosen or (is_expired and one.lease == chosen.lease)]
        keys = [key for one in ending for key in (one.key, one.key.replace(b"holders", b"clients"))]
        revision = self._write(dict.fromkeys(keys))
        for one in ending:
            one.ended, one.is_expired = revision, is_expired
        self.model.rows = [
            row._replace(author=EXPIRY_AUTHOR) if is_expired and row.main == revision else row
            for row in self.model.rows
        ]

    def _other(self):
        key = self._rng.choice((b"/b/setting", b"/services/%x" % LEASES[0]))
        self._write({key: self._rng.choice((None, b"10.0.0.1"))}, LEASES[0] if b"services" in key else 0)

    def _give_turns(self):
        state = self.model.state(self.model.revision)
        for one in self._open:
            older = [key for key, row in state.items() if row.create_revision < one.requested]
            contenders = [other.key for other in self._open if other.prefix == one.prefix]
            if one.acquired or one.style == "permit":
                continue
            if not any(
                key.startswith(one.prefix) if one.style == "etcd" else key in contenders for key in older
            ):
                one.acquired = self.model.revision
        for one in self._open:
            taken = {other.key for other in self._open if other.style == "permit" and other.acquired}
            if one.style == "permit" and not one.acquired and len(taken) < PERMITS:
                self._grant(one, taken)

    def rows(self):
        return [self._row(one) for one in self.requests if one.style != "election"]

    def _row(self, one):
        times = {row.main: row.time_ms for row in self.model.rows} | {None: None}
        requested, acquired, ended = (times[main] for main in (one.requested, one.acquired, one.ended))
        is_permit, is_named = one.style == "permit", one.style in ("python", "permit")
        end = ("lost" if one.is_expired else "released") if acquired else "gave up"
        return {
            "kind": "permit" if is_permit else "lock",
            "name": "gpu/%" if is_permit else one.prefix[:-1].decode(errors="ignore") or None,
            "host": "höst" if is_named else None,
            "pid": abs(one.lease) % 99 if is_named else None,
            "outcome": end if ended else "held" if acquired else "waiting",
            "request_revision": one.requested,
            "acquire_revision": one.acquired,
            "end_revision": one.ended,
            "fencing_token": one.acquired and (one.acquired if is_permit else one.requested),
            "requested_at": moment(requested),
            "acquired_at": moment(acquired),
            "ended_at": moment(ended),
            "wait": (acquired or ended) and (acquired or ended) - requested,
            "duration": acquired and ended and ended - acquired,
            "key": one.key,
            "lease": one.lease,
        }


def moment(time_ms):
    return time_ms and datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)


def shown(store, **limits):
    return table_of(ask(store, f"SELECT {COLUMNS} FROM locks", **limits)).to_pylist()


def assert_never_wrong(found, story):
    """Each row is a true one, with NULL for some columns. A waiter's key may stand for its permit's."""
    true_rows = story.rows()
    permits = [row for row in found if row["kind"] == "permit"]
    turns = {row["request_revision"]: row["acquire_revision"] for row in true_rows}
    shown_turns = [row["acquire_revision"] or turns[row["request_revision"]] for row in permits]
    assert all(shown_turns.count(turn) == 1 for turn in shown_turns if turn), "a request has two rows"
    for row in found:
        known = {name: value for name, value in row.items() if value is not None}
        if b"/waiters/" in row["key"] and row["outcome"] is None:
            del known["key"]
        assert any(known.items() <= true.items() for true in true_rows), row


@pytest.fixture(params=seeds(1, long=15))
def story(request):
    return Story(request.param)


@pytest.fixture
def store(tmp_path):
    store = open_store(tmp_path)
    yield store
    store.close()


def fill(store, story):
    store.append(story.model.batch(1, 60))
    store.seal()
    store.append(story.model.batch(60, story.model.revision))


def test_the_whole_history_tells_all_but_which_rule_an_unnamed_client_follows(store, story):
    fill(store, story)
    found, expected = shown(store), story.rows()
    assert len(found) == len(expected) > 30
    assert_never_wrong(found, story)
    unknown = [row for row in expected if row not in found]
    assert all(row["host"] is None and row["name"] in ("/a", "/b") for row in unknown)
    assert rows_of(ask(store, "FROM locks WHERE is_certain <> (host IS NOT NULL)")) == []
    with duckdb.connect() as stock:
        stock.register("exported", table_of(ask(store, f"SELECT {EXPORT_COLUMNS} FROM history")))
        stock.execute("SET TimeZone = 'UTC'; CREATE SCHEMA store")
        for statement in statements({"locks"}, (), story.model.revision, (), exported="exported"):
            stock.execute(statement)
        sql = "SELECT COLUMNS(*)::VARCHAR FROM locks ORDER BY ALL"
        assert stock.execute(sql).fetchall() == rows_of(ask(store, sql))


def test_a_gap_hides_only_what_happened_in_it(store, story):
    model = story.model
    for after, through, compacted in ((1, 30, 42), (42, 60, 75)):
        store.append(model.batch(after, through))
        base = store.begin_base(compacted)
        base.add(model.compacted(compacted))
        base.finish()
    store.append(model.batch(75, model.revision))
    for limits in ({}, {"readable": [(b"/", b"")]}):
        found = shown(store, **limits)
        assert_never_wrong(found, story)
        later = [row for row in story.rows() if row["request_revision"] > 75 and row["host"]]
        assert later
        assert [row for row in later if row not in found] == []
    assert b"lacks revisions 31 to 41, 61 to 74" in ask(store, "FROM locks").arrow


def test_a_permit_that_was_granted_in_a_gap_has_one_row(store):
    story = Story(0)
    waited = next(
        one for one in story.requests if one.style == "permit" and (one.acquired or 0) > one.requested + 1
    )
    store.append(story.model.batch(1, waited.requested))
    base = store.begin_base(waited.acquired)
    base.add(story.model.compacted(waited.acquired))
    base.finish()
    store.append(story.model.batch(waited.acquired, story.model.revision))
    found = shown(store)
    assert waited.acquired in [row["fencing_token"] for row in found]
    assert_never_wrong(found, story)


def test_a_user_who_reads_a_part_of_a_queue_is_told_no_turn_from_it(store, story):
    fill(store, story)
    first = b"/a/%x" % LEASES[0]
    readable = [(first, first + b"\0"), (b"/b/", b"/b0"), (SEMAPHORE + b"holders/", SEMAPHORE + b"holders0")]
    found = shown(store, readable=readable)
    assert_never_wrong(found, story)
    assert all(any(start <= row["key"] < end for start, end in readable) for row in found)
    of_b = [row for row in shown(store) if row["name"] == "/b"]
    assert of_b
    assert [row for row in of_b if row not in found] == []


def test_an_erased_value_names_no_holder_and_may_be_an_election(store):
    model = Model()
    model.change({b"/a/1a": DROPPED_VALUE}, lease=26)
    store.append(model.batch(1, model.revision))
    sql = "SELECT kind, name, host, outcome, is_certain FROM locks"
    assert rows_of(ask(store, sql)) == [(None, "/a", None, "held", False)]


def test_keys_that_are_rewritten_or_are_etcrays_own_are_no_locks(store):
    model = Model()
    for key, values in {b"/beat/1a": [b"", b""], b"/vote/1a": [b"", b"me"], b"/etcray/x/1a": [b""]}.items():
        for value in values:
            model.change({key: value}, lease=26)
    model.change({b"/plain/0": b""})
    model.change({b"/other/1b": b""}, lease=26)
    store.append(model.batch(1, model.revision))
    assert rows_of(ask(store, "FROM locks")) == []


def test_a_lock_that_another_user_deleted_was_lost(store):
    model = Model()
    for author in ("me", "root"):
        model.change({b"/a/1a": b""}, lease=26)
        model.change({b"/a/1a": None})
        model.rows[-1] = model.rows[-1]._replace(author=author)
    store.append(model.batch(1, model.revision))
    sql = "SELECT author, outcome, lease_expired FROM locks ORDER BY request_revision"
    assert rows_of(ask(store, sql)) == [("me", "released", False), ("me", "lost", False)]


def test_retention_of_another_prefix_does_not_affect_a_lock_that_is_asked_by_name():
    parser = Parser()
    for condition, expected in {
        "name = '/a'": [(b"/a/", b"/a0")],
        "name IN ('/a', '/b') AND pid = 1": [(b"/a/", b"/a0"), (b"/b/", b"/b0")],
        "name LIKE '/locks/%'": [(b"/locks/", b"/locks0")],
        "name < '/a!'": [(b"", b"")],
    }.items():
        tree = json.loads(parser.tree(f"FROM locks WHERE {condition}"))
        assert key_ranges(tree, {"locks"}, ()) == [
            (b"/etcray/semaphores/", b"/etcray/semaphores0"),
            *expected,
        ]
    for condition, expected in {
        "key_text = '/a/1a'": (b"/a/", b"/a0"),
        "key_text LIKE '/locks/%'": (b"/locks/", b"/locks0"),
        "key_text LIKE '/locks/a/1%' AND name LIKE '/locks/%'": (b"/locks/a/", b"/locks/a0"),
    }.items():
        assert key_ranges(json.loads(parser.tree(f"FROM locks WHERE {condition}")), {"locks"}, ()) == [
            expected
        ]


def test_a_question_about_a_time_that_retention_dropped_gets_a_warning(tmp_path):
    story, store = Story(0), open_store(tmp_path, Retention(revisions=40))
    for after in range(1, 81, 20):
        store.append(story.model.batch(after, after + 20))
        store.seal()
    store.append(story.model.batch(81, story.model.revision))
    store.forget()
    assert_never_wrong(shown(store), story)
    early, late = (f"'{moment(story.model.rows[place].time_ms)}'" for place in (5, -5))
    for condition, warns in {
        f"acquired_at <= {early} AND coalesce(ended_at, 'infinity') > {early}": True,
        "fencing_token = 5": True,
        f"acquired_at > {late}": False,
        "name = '/a'": True,
    }.items():
        assert (b"lacks revisions" in ask(store, f"FROM locks WHERE {condition}").arrow) == warns, condition
    store.close()
