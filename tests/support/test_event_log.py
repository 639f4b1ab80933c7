"""One actor's event log: events are written, within limits on their rate and size."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from etcray.support import event_log
from etcray.support.event_log import EventLog, beside
from etcray.support.log_files import parse
from tests.this_thread import patch_in_this_thread


def written(path: Path) -> list[dict[str, object]]:
    events = [parse(line) for line in path.read_text().splitlines()]
    return [{"event": event.event, **event.fields} for event in events if event is not None]


def test_values_come_back_as_they_were(tmp_path: Path) -> None:
    log = EventLog(tmp_path / "events.log", "member 2")
    strange = 'a "key"\n\x1b[2J = b c=1'
    log.note("slow", key=strange, seconds=0.25, count=3, name="17", empty="", plain="member1")
    log.close()
    (line,) = (tmp_path / "events.log").read_text().splitlines()
    event = parse(line)
    assert event is not None
    assert (event.actor, event.event) == ("member 2", "slow")
    assert event.fields == {
        "key": strange,
        "seconds": 0.25,
        "count": 3,
        "name": "17",
        "empty": "",
        "plain": "member1",
    }
    assert line.isprintable(), "a terminal would obey it"


def test_a_flood_is_counted_and_hides_nothing_else(tmp_path: Path) -> None:
    log = EventLog(tmp_path / "events.log", "member1")
    for number in range(500):
        log.note("slow", number=number)
    log.note("alarm", alarm="NOSPACE")
    log.close()
    found = written(tmp_path / "events.log")
    assert [event["number"] for event in found if event["event"] == "slow"] == list(
        range(event_log.LINES_MAX)
    )
    assert {"event": "alarm", "alarm": "NOSPACE"} in found
    assert found[-1] == {"event": "omitted", "of": "slow", "times": 500 - event_log.LINES_MAX}


def test_after_the_flood_events_are_written_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1_000_000.0
    patch_in_this_thread(monkeypatch, event_log.time, "time", lambda: now)
    log = EventLog(tmp_path / "events.log", "member1")
    for _ in range(event_log.LINES_MAX + 5):
        log.note("slow")
    log.write()
    now += event_log.PERIOD_SECONDS
    log.note("slow", again=1)
    log.write()
    log.close()
    *_, summary, last = written(tmp_path / "events.log")
    assert summary == {"event": "omitted", "of": "slow", "times": 5}
    assert last == {"event": "slow", "again": 1}


def test_the_log_is_rotated_at_its_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_log, "BYTES_MAX", 2_000)
    log = EventLog(tmp_path / "events.log", "member1")
    for number in range(200):
        log.note(f"event_{number}", text="x" * 100)
    log.close()
    assert {path.name for path in tmp_path.iterdir()} == {"events.log", "events.log.1"}
    assert all(path.stat().st_size <= 2_000 for path in tmp_path.iterdir())


def test_events_of_many_threads_are_written_in_the_background(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_log, "LINES_MAX", 1_000)
    looks = []
    log = EventLog(tmp_path / "events.log", "gateway0")
    log.start(lambda: looks.append(1))
    threads = [
        threading.Thread(target=lambda who=who: [log.note("one", who=who, at=at) for at in range(50)])
        for who in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    while not looks:
        threading.Event().wait(0.01)
    log.close()
    log.note("late")
    log.close()
    found = written(tmp_path / "events.log")
    assert sorted((event["who"], event["at"]) for event in found) == [
        (who, at) for who in range(4) for at in range(50)
    ]


def test_a_failing_write_raises_no_error(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "events.log").symlink_to("/dev/full")
    log = EventLog(tmp_path / "events.log", "member1")
    log.note("slow")
    log.close()
    nowhere = EventLog(beside(str(tmp_path / "events.log" / "no-directory"), "gateway0"), "gateway0")
    nowhere.note("slow")
    nowhere.close()
    assert capfd.readouterr().err == ""
