"""The members' side: newest events in memory, and the past from the tables."""

from __future__ import annotations

import threading
from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from etcray.member.feeds.event_ring import EventRing, RingAnswer
from etcray.support.waiters import run
from etcray_storage.mvcc.memory.change import Change, Changes

from .truth import fields, packed


def entry(first: int, revisions: int, changes_each: int = 1, size: int = 10) -> Changes:
    return packed(
        Change(main, n, 0, b"key%d" % n, b"p" * size, b"")
        for main in range(first, first + revisions)
        for n in range(changes_each)
    )


def mains(changes: list[Change]) -> list[int]:
    return [change.main for change in changes]


def plain(answer) -> tuple[object, ...]:
    return (*answer[:3], fields(answer.changes))


def poll(ring: EventRing, after: int, bytes_max: int = 1000, wait_seconds: float = 0.0) -> RingAnswer | None:
    return run(ring.wait_for(after, bytes_max, wait_seconds))


def test_poll_behind_the_floor_reports_missed_events() -> None:
    ring = EventRing(10, 4)
    ring.append(entry(11, 2), 12, 5)
    found = poll(ring, 9)
    assert found is not None
    assert (found.revision, found.compact_revision, found.missed, found.changes) == (12, 5, True, [])


def test_poll_of_a_member_that_lags_behind_is_refused() -> None:
    assert poll(EventRing(10, -1), 11) is None


def test_poll_without_events_returns_empty_at_the_same_position() -> None:
    found = poll(EventRing(10, -1), 10, wait_seconds=0.01)
    assert found is not None
    assert (found.revision, found.missed, found.changes) == (10, False, [])


def test_waiting_poll_is_woken_by_an_event_and_by_the_end() -> None:
    ring = EventRing(1, -1)
    answers: list[object] = []
    news = entry(2, 1)

    def apply() -> None:
        ring.append(news, 2, -1)
        ring.notify()

    acts: list[Callable[[], None]] = [apply, ring.close]
    for act in acts:
        waiter = threading.Thread(
            target=lambda: answers.append(poll(ring, len(answers) + 1, wait_seconds=30.0))
        )
        waiter.start()
        act()
        waiter.join(10)
        assert not waiter.is_alive()
    assert plain(answers[0]) == (2, -1, False, fields(news))
    assert answers[1] is None


def test_waiting_poll_holds_no_thread_and_is_answered_by_the_appender() -> None:
    ring = EventRing(1, -1)
    steps = ring.wait_for(1, 1000, 30.0)
    waiter = next(steps).waiter
    news = entry(2, 1)
    ring.append(news, 2, -1)
    assert not waiter.is_resolved, "nobody is woken while the entry is being applied"
    found: list[object] = []

    def go_on() -> None:
        try:
            next(steps)
        except StopIteration as end:
            found.append(end.value)

    waiter.then(go_on)
    ring.notify()
    assert list(map(plain, found)) == [(2, -1, False, fields(news))]
    ring.notify()


def test_poll_that_timed_out_is_forgotten() -> None:
    ring = EventRing(1, -1)
    poll(ring, 1, wait_seconds=0.01)
    assert not ring._waiting


def test_a_revision_is_never_cut_however_large_it_is() -> None:
    ring = EventRing(1, -1)
    ring.append(entry(2, 3, changes_each=5, size=1000), 4, -1)
    found = poll(ring, 1, 1)
    assert found is not None
    assert (found.revision, mains(found.changes)) == (2, [2] * 5)


def test_installed_snapshot_leaves_nothing_from_before() -> None:
    ring = EventRing(1, -1)
    ring.append(entry(2, 3), 4, -1)
    ring.reset(50, 40)
    found = poll(ring, 4)
    assert found is not None
    assert (found.revision, found.compact_revision, found.missed) == (50, 40, True)
    ring.append(entry(51, 1), 51, 40)
    found = poll(ring, 50)
    assert found is not None
    assert mains(found.changes) == [51]


def test_old_events_are_dropped_at_either_bound() -> None:
    by_revisions = EventRing(1, -1, revisions_max=10)
    by_bytes = EventRing(1, -1, bytes_max=10_000)
    for first in range(2, 202, 2):
        for ring in (by_revisions, by_bytes):
            ring.append(entry(first, 2, size=500), first + 1, -1)
    assert by_revisions._floor == 201 - 10
    assert by_bytes._bytes <= 10_000
    assert by_bytes._floor > 180


@given(
    sizes=st.lists(st.tuples(st.integers(1, 4), st.integers(1, 3)), max_size=30),
    after=st.integers(1, 100),
    bytes_max=st.integers(1, 3000),
    revisions_max=st.integers(1, 60),
)
def test_polls_in_turn_bring_everything_above_the_floor_once(
    sizes: list[tuple[int, int]], after: int, bytes_max: int, revisions_max: int
) -> None:
    ring = EventRing(1, -1, revisions_max=revisions_max)
    truth: list[Change] = []
    revision = 1
    for revisions, changes_each in sizes:
        changes = entry(revision + 1, revisions, changes_each)
        revision += revisions
        ring.append(changes, revision, -1)
        truth += changes
    position = after
    came: list[Change] = []
    while True:
        found = poll(ring, position, bytes_max)
        if after > revision:
            assert found is None
            return
        assert found is not None
        if found.missed:
            assert position == after < ring._floor
            return
        came += found.changes
        if found.revision == position:
            break
        position = found.revision
    assert fields(came) == fields(change for change in truth if change.main > after)
    assert position == revision
