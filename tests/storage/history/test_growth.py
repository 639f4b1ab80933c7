"""The predicted growth of the history."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray_storage.history.growth import DAY_MS, HOUR_MS, growth_in_a_week
from etcray_storage.history.manifest import Part
from etcray_storage.history.retention import Retention

NOW, MINUTE_MS, SIZE = 1_000 * DAY_MS, 60_000, 1_000_000


def parts_of(ages_ms, size=SIZE):
    """Parts of 100 revisions each."""
    times = enumerate(sorted(NOW - age for age in ages_ms))
    return [Part(f"{n}", n * 100 + 1, n * 100 + 100, time_ms, 100, size, 0) for n, time_ms in times]


def growth(parts, **retention):
    return growth_in_a_week(parts, Retention(**retention), NOW)


@given(st.integers(0, 5 * DAY_MS), st.lists(st.integers(0, 2 * HOUR_MS)), st.booleans())
def test_a_bulk_load_of_two_hours_changes_no_prediction(ago, offsets, has_others):
    others = parts_of(range(0, 6 * DAY_MS, HOUR_MS)) if has_others else []
    load = parts_of([ago + offset for offset in offsets], 1_000 * SIZE)
    assert growth(others + load) == growth(others)


@given(st.integers(1, 600), st.integers(4, 9))
def test_steady_writes_are_continued(minutes, days):
    ages = range(0, days * DAY_MS if minutes > 10 else days * HOUR_MS, minutes * MINUTE_MS)
    expected = 7 * 24 * 60 / minutes * SIZE
    assert 0.65 * expected <= growth(parts_of(ages)) <= 4 / 3 * expected  # only whole parts count


def test_a_daily_job_counts_and_writes_that_have_ended_do_not():
    assert growth(parts_of(range(9 * HOUR_MS, 4 * DAY_MS, DAY_MS))) == pytest.approx(7 * SIZE, abs=1)
    assert growth(parts_of(range(HOUR_MS, DAY_MS, MINUTE_MS))) == 0


@pytest.mark.parametrize(
    ("retention", "parts"),
    [
        ({"bytes": 30 * SIZE}, 20),
        ({"bytes": SIZE}, 0),
        ({"age_seconds": 24 * 3_600}, 14),
        ({"age_seconds": 90 * 24 * 3_600}, 168),
        ({"revisions": 1_500}, 5),
        ({"revisions": 1_500, "bytes": 12 * SIZE}, 2),
    ],
)
def test_a_retention_limits_the_growth(retention, parts):
    hourly = parts_of(range(0, 10 * HOUR_MS, HOUR_MS))
    assert growth(hourly, **retention) == pytest.approx(parts * SIZE, abs=1)


DAY = 24 * 3_600


@pytest.mark.parametrize(
    ("retention", "days", "parts"),
    [
        ({"prefixes": (("/cache/", DAY),)}, 50, 16.8),
        ({"prefixes": (("/cache/", 30 * DAY),)}, 50, 16.8),
        ({"prefixes": (("/cache/", 30 * DAY),)}, 28, 168),
        ({"prefixes": (("/cache/", DAY), ("/unused/", 7 * DAY))}, 50, 16.8),
        ({"prefixes": (("/cache/", DAY), ("/unused/", 30 * DAY))}, 50, 16.8),
        ({"prefixes": (("/cache/", DAY),), "age_seconds": 30 * DAY}, 30, 0),
        ({"prefixes": (("/cache/", DAY),), "revisions": 100}, 50, 0),
        ({"prefixes": (("/cache/", DAY), ("/config/", None)), "revisions": 100}, 50, 16.8),
        ({"prefixes": (("/cache/", DAY), ("/config/", None)), "bytes": SIZE}, 50, 16.8),
    ],
)
def test_only_what_outlasts_the_retention_of_a_prefix_grows(retention, days, parts):
    """Nine tenths of the writes go to the first prefix."""
    thinned_ms = min(days * DAY_MS, retention["prefixes"][0][1] * 1_100)
    young, old = range(0, thinned_ms, HOUR_MS), range(thinned_ms, days * DAY_MS, HOUR_MS)
    found = growth(parts_of(old, SIZE // 10) + parts_of(young), **retention)
    assert found == pytest.approx(parts * SIZE, abs=SIZE / 2)
