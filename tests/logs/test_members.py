"""The events that members log."""

from __future__ import annotations

import os
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from etcray.member.event_notes import EventNotes
from etcray.protocol.member import SLOW_CALL_SECONDS
from etcray.protocol.spec import Timing
from etcray.support.log_files import Event, EventLogReader, in_order
from etcray_storage.proto.rpc_pb2 import NOSPACE
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES
from tests.member.local_cluster import STEADY, LocalCluster
from tests.waiting import wait_for

SLOW_SECONDS = 2 * SLOW_CALL_SECONDS
PATIENT = Timing(heartbeat_ms=50, election_ms=2_000)
"""A slow disk costs no leader."""


def events_of(directory: Path, actor: str | None = None) -> list[Event]:
    return in_order(EventLogReader().read(str(directory), {})[0], actor)


def wait_for_event(directory: Path, event: str, by: str | None = None, **fields: Any) -> Event:
    def find() -> Event | None:
        found = [one for one in events_of(directory, by) if one.event == event]
        return next((one for one in found if fields.items() <= one.fields.items()), None)

    return wait_for(find, f"{event} in the logs")


@pytest.mark.slow
def test_a_slow_disk_shows_in_the_log_and_in_the_reply(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = os.pwritev

    def slow(*arguments: Any) -> int:
        time.sleep(SLOW_SECONDS)
        return write(*arguments)

    with LocalCluster(tmp_path, timing=PATIENT) as cluster:
        cluster.open_session(7)
        leader = cluster.leader()
        monkeypatch.setattr(os, "pwritev", slow)
        reply = cluster.put(7, 1, b"a", b"1")
        monkeypatch.setattr(os, "pwritev", write)
        assert reply.stages is not None
        assert list(reply.stages) == ["log", "sync", "apply"]
        assert reply.stages["sync"] > SLOW_CALL_SECONDS
        wait_for(lambda: slowest_write(tmp_path) >= SLOW_SECONDS or None, "the slow write in the logs")
        wait_for_event(tmp_path, "leads", by=leader.spec.name)


def slowest_write(directory: Path) -> float:
    """On a busy machine others are slow, too."""
    writes = [event.fields["seconds"] for event in events_of(directory) if event.event == "slow_write"]
    return max(map(float, writes), default=0.0)


@pytest.mark.slow
def test_membership_changes_are_logged(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        added = cluster.grow("m4")
        wait_for_event(tmp_path, "learner_added", by="m1", id=f"{added:x}")
        wait_for_event(tmp_path, "member_started", by="m1", member="m4")
        wait_for_event(tmp_path, "member_promoted", by="m1", member="m4")
        assert cluster.remove(added) == 0
        cluster.wait_until_removed(added)
        wait_for_event(tmp_path, "member_removed", by="m1", member="m4")
    by_m1 = [event.event for event in events_of(tmp_path, "m1")]
    order = ["opened", "learner_added", "member_started", "member_promoted", "member_removed", "closed"]
    assert [event for event in by_m1 if event in order] == order


@pytest.mark.slow
def test_an_alarm_is_logged_when_raised_and_cleared_but_not_after_a_restart(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        short = cluster.spec.members[1]
        cluster.room[short.id] = DISK_FREE_LOW_BYTES // 2
        wait_for_event(tmp_path, "alarm", by="m1", alarm="NOSPACE", member=short.name)
        cluster.stop(cluster.spec.members[0].id)
        cluster.start(cluster.spec.members[0].id)
        del cluster.room[short.id]
        wait_for_event(tmp_path, "alarm_over", by="m1", alarm="NOSPACE", member=short.name)
    assert [event.event for event in events_of(tmp_path, "m1")].count("alarm") == 1


def test_short_lived_changes_are_logged_and_replayed_ones_are_not(
    tmp_path: Path,
) -> None:
    def state(index: int, alarms: tuple, name: str | None, *, is_learner: bool = True) -> SimpleNamespace:
        members = () if name is None else (SimpleNamespace(id=4, name=name, is_learner=is_learner),)
        return SimpleNamespace(applied_index=index, alarms=alarms, members=members)

    full = ((1, NOSPACE),)
    (tmp_path / "m1").mkdir()
    notes = EventNotes(tmp_path / "m1", "m1", state(5, full, None), 6, str)
    notes.compare(state(6, (), None))
    notes.compare(state(7, full, None))
    notes.compare(state(8, (), None))
    notes.compare(state(20, (), "m4"))  # a snapshot
    notes.compare(state(21, (), "m4", is_learner=False))
    notes.compare(state(22, (), None))
    notes.close()
    assert [one.event for one in events_of(tmp_path)] == [
        "alarm",
        "alarm_over",
        "learner_added",
        "member_started",
        "member_promoted",
        "member_removed",
        "closed",
    ]
