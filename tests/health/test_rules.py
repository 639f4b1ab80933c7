"""The times of conditions and the facts behind them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from etcray.gateway import request_notes
from etcray.gateway.audit import Answered
from etcray.health import kinds
from etcray.health.alarms import of_memory
from etcray.health.supervised import Copies, Observations, assess
from etcray.health.timeline import Timeline
from etcray.health.unsupervised import with_reads
from etcray_storage.errors import Code
from tests.cli.test_running_clusters import STATUS
from tests.simulation.control_plane.actors import NO_COUNTS

SOME_KINDS = st.sets(st.sampled_from(sorted(kinds.KINDS)))


def names(conditions):
    return [one.name for one in conditions]


@pytest.mark.slow
@given(st.lists(st.tuples(SOME_KINDS, st.integers(0, 700), st.integers(0, 2**40)), max_size=8))
def test_a_condition_dates_from_the_start_of_its_unbroken_run_whatever_the_wall_clock_does(steps):
    timeline, now, begun = Timeline(), 0, {}
    for holding, seconds, wall_ms in steps:
        now += seconds
        begun = {name: begun.get(name, (now, wall_ms)) for name in holding}
        found = timeline.update([kinds.KINDS[name].found() for name in holding], now, wall_ms)
        assert set(names(found)) == holding
        for one in found:
            kind, (since, since_ms) = kinds.KINDS[one.name], begun[one.name]
            assert one.since_ms == since_ms
            assert one.severity == (kind.severity if now - since >= kind.grace_seconds else "info")
        order = [["critical", "warning", "info"].index(one.severity) for one in found]
        assert order == sorted(order)


def test_an_observer_that_has_paused_does_not_claim_that_a_condition_has_lasted():
    timeline, down = Timeline(100), [kinds.MEMBER_DOWN.found()]
    assert [timeline.update(down, now, now)[0].since_ms for now in (1, 90, 300)] == [1, 1, 300]


@given(SOME_KINDS, st.booleans())
def test_the_reads_of_a_command_decide_whether_the_cluster_serves_it(holding, has_succeeded):
    found = with_reads([kinds.KINDS[name].found() for name in holding], {}, has_succeeded=has_succeeded)
    assert kinds.serves(found) == has_succeeded
    assert holding.difference(kinds.STOPS_SERVING) <= set(names(found))


def test_a_history_that_starts_needs_no_person():
    found = kinds.worst_first(assess(STATUS, Observations(copies=Copies(0, 1, is_starting=True))))
    assert [(one.name, one.severity) for one in found] == [
        ("HistoryStarting", "info"),
        ("NoBackupsScheduled", "info"),
    ]


def test_the_source_is_not_blamed_while_the_history_starts():
    status = replace(STATUS, follows="old1:2379")
    for usable, is_blamed in ((0, False), (1, True)):
        found = assess(status, Observations(copies=Copies(usable, 1, is_starting=True)))
        assert ("FollowBehind" in names(found)) == is_blamed


def test_audit_records_that_wait_or_are_dropped_are_reported(monkeypatch):
    notes = request_notes.RequestNotes("gateway0", lambda *_, **__: None)
    record = Answered("", "", "/sql", b"", b"", 0, 0, 0, Code.OK)
    notes.add(record)
    assert not notes.problem
    monkeypatch.setattr(request_notes, "LATE_SECONDS", -1)
    assert notes.problem.startswith("holds 1 audit records")
    monkeypatch.setattr(request_notes, "NOTES_WAITING_MAX", 1)
    notes.add(record)
    assert notes.problem.startswith("has dropped 1 audit records")


@given(
    st.lists(st.tuples(st.sampled_from("ab"), st.integers(1, 999)), max_size=5),
    st.none() | st.integers(0, 500),
)
def test_the_members_of_a_node_share_its_memory(members, free):
    def status(node, size):
        counts = replace(NO_COUNTS, process=replace(NO_COUNTS.process, resident_bytes=size))
        return SimpleNamespace(name="member", host=node, ray_node=node, counts=counts, free_memory_bytes=free)

    taken = {node: sum(size for other, size in members if other == node) for node, _ in members}
    short = [node for node in sorted(taken) if free is not None and taken[node] >= 4 * free]
    assert sorted(one.host for one in of_memory([status(*one) for one in members])) == short
