"""A result has a warning if it can be affected by a gap, a late change or a lag, and only then."""

from __future__ import annotations

from random import Random

import pytest

from etcray_storage.lineage import NO_TIME_MS
from etcray_storage.revisions.timeline import LATE_MAX, Stretch, timeline_of
from tests.history.copied import at, copy_of, warning_of
from tests.history.model import ask, rows_of

pytestmark = pytest.mark.slow

OUTAGES = (range(2, 5), range(10, 14), range(20, 22))
KEYS = {number: b"late" if number in (11, 12) else b"other%d" % (number % 2) for number in range(2, 31)}
KEYS |= {7: b"punctual", 25: b"punctual"}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = copy_of(tmp_path_factory.mktemp("copy"), [{key: b"1"} for key in KEYS.values()], OUTAGES)
    yield store
    store.close()


def test_a_range_of_times_is_right_or_has_a_warning_that_is_needed(store):
    """The copy knows of a late change only that it was committed between the last punctual one and its own
    arrival. A warning is needed if two such times give different answers."""
    rng = Random(4)
    for _ in range(25):
        first, last = sorted(minute + 0.25 for minute in rng.sample(range(-2, 32), 2))
        key = rng.choice([None, "late", "punctual", "other0"])
        sql = """SELECT mod_revision FROM history WHERE committed_at BETWEEN ? AND ? AND key_text LIKE ?
            ORDER BY 1"""
        parameters = at(first), at(last), key or "%"
        chosen = [number for number, written in KEYS.items() if key in (None, written.decode())]
        spans = [
            (one[0] - 1 if one[0] > 2 else -99, one[-1] + 0.5) for one in OUTAGES if set(one) & set(chosen)
        ]
        is_open = any(after < bound < before for after, before in spans for bound in (first, last))
        assert bool(warning_of(store, sql, *parameters)) == is_open, (first, last, key)
        if not is_open:
            assert rows_of(ask(store, sql, *parameters)) == [(one,) for one in chosen if first <= one <= last]


@pytest.mark.parametrize(
    ("sql", "is_affected"),
    [
        ("FROM history ORDER BY committed_at", False),
        ("SELECT committed_at FROM history_of('late')", True),
        ("SELECT committed_at, time_source FROM history_of('late')", False),
        ("SELECT committed_at FROM history_of('punctual')", False),
        ("SELECT date_trunc('hour', committed_at), count(*) FROM history GROUP BY 1", True),
        ("SELECT max(committed_at) FROM history WHERE time_source <> 'late'", False),
        ("SELECT max(committed_at) FROM history WHERE mod_revision > 21", False),
        (f"FROM (SELECT committed_at AS t FROM history) WHERE t BETWEEN '{at(11)}' AND '{at(12)}'", True),
        (f"FROM history a JOIN history b USING (key) WHERE a.committed_at < '{at(12)}'", True),
        (f"FROM kv WHERE committed_at < '{at(13)}'", True),
        (f"FROM history_with_previous WHERE committed_at BETWEEN '{at(11)}' AND '{at(12)}'", True),
        (f"FROM lifetimes WHERE created_at BETWEEN '{at(10)}' AND '{at(12)}'", True),
        (f"FROM lifetimes WHERE created_at > '{at(15)}'", False),
    ],
)
def test_each_use_of_a_late_time(store, sql, is_affected):
    assert ("reached this copy late" in warning_of(store, sql)) == is_affected


def test_a_user_is_not_warned_of_keys_that_are_hidden(store):
    sql = "SELECT max(committed_at) FROM history"
    assert not warning_of(store, sql, readable=[(b"p", b"q")])
    assert "revisions 11 to 12 " in warning_of(store, sql, readable=[(b"l", b"m")])


def test_a_life_has_no_time_that_is_only_an_arrival(store):
    dated = rows_of(ask(store, "SELECT key_text FROM lifetimes WHERE created_at IS NOT NULL"))
    assert dated == [("punctual",)]


def test_the_oldest_late_ranges_are_joined():
    stretches = [Stretch(n, n, n * 1000, n * 1000, is_late=n % 2 == 0) for n in range(2, 2 * LATE_MAX + 6)]
    late = timeline_of(stretches, 10**9).late
    assert (len(late), late[0], late[1]) == (LATE_MAX, (2, 6, -NO_TIME_MS, 6000), (8, 8, 7000, 8000))


@pytest.mark.parametrize(
    ("sql", "is_affected"),
    [
        ("FROM kv", True),
        ("FROM kv_at(9)", False),
        (f"FROM kv_as_of('{at(25)}')", False),
        (f"FROM kv_as_of('{at(31)}')", True),
        (f"SELECT revision_at('{at(31)}')", True),
        ("FROM changes(3, 9)", False),
        ("FROM changes(3, now())", True),
        ("FROM history WHERE mod_revision <= 30", False),
        ("FROM history WHERE mod_revision <= 31", True),
        (f"FROM history WHERE committed_at < '{at(29)}'", False),
        (f"FROM history WHERE committed_at < '{at(31)}'", True),
        (f"FROM change_log(until := '{at(29)}')", False),
        (f"FROM change_log('{at(29)}')", True),
        ("FROM change_log(3, 9)", False),
        ("SELECT 1", False),
    ],
)
def test_a_lag_concerns_only_what_reaches_the_present(store, sql, is_affected):
    assert ("it lags" in warning_of(store, sql, warning="it lags")) == is_affected


def test_the_first_gap_concerns_only_keys_that_lack_their_creation(tmp_path):
    keys = [b"old", b"old", b"once", b"other", b"new", b"new", b"old"]
    store = copy_of(tmp_path, [{key: b"1"} for key in keys], gap=range(2, 5))
    for condition, is_affected in {
        "true": True,
        "key = 'old'": True,
        "key = 'unheard of'": True,
        "key = 'once'": False,
        "key = 'new'": False,
        "key_text LIKE 'n%' AND op = 'put'": False,
        "key_text LIKE 'o%' AND version = 1": True,
        "key = 'new' OR version = 2": True,
        "key = 'new' AND mod_revision >= 3": True,
    }.items():
        assert bool(warning_of(store, f"FROM history WHERE {condition}")) == is_affected, condition
    store.close()


def test_a_later_gap_spares_a_key_exactly_if_it_is_known_to_have_lost_nothing(tmp_path):
    rng, gap, live, changes = Random(2), range(22, 30), set(), []
    keys = [b"%d" % number for number in range(14)]
    for revision in range(2, 40):
        key = rng.choice(keys)
        changes.append({key: None if key in live and rng.random() < 0.3 else b"1"})
        live = live | {key} if changes[-1][key] else live - {key}
        if revision == gap[0] - 1:
            before = live
    store, seen = copy_of(tmp_path, changes, gap=gap), set()
    for key in keys:
        within = [change[key] for change in changes[gap[0] - 2 : gap.stop - 1] if key in change]
        is_whole = key in before and within in ([], [b"1"])
        assert bool(warning_of(store, "FROM history WHERE key = ?", key)) != is_whole, key
        seen.add(is_whole)
    assert seen == {True, False}
    store.close()
