"""Reading the logs of a cluster while they are written."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.support import event_log
from etcray.support.event_log import EventLog
from etcray.support.log_files import EventLogReader, Places, in_order, parse


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_log, "BYTES_MAX", 600)
    monkeypatch.setattr(event_log, "LINES_MAX", 100_000)


def test_each_line_is_read_once_across_rotations(tmp_path: Path) -> None:
    """This holds if the reader polls before two files have filled up."""
    (tmp_path / "member1").mkdir()
    log = EventLog(tmp_path / "member1" / "events.log", "member1")
    places: Places = {}
    read: list[str] = []
    for number in range(300):
        log.note("one", number=number)
        log.write()
        if number % 5 == 0:
            lines, places = EventLogReader().read(str(tmp_path), places)
            read += lines
    log.close()
    lines, places = EventLogReader().read(str(tmp_path), places)
    read += lines
    assert [event.fields["number"] for event in in_order(read)] == list(range(300))
    assert len(read) == 300
    assert len(places) == 2, "of files that are gone nothing is kept"


def test_half_a_line_waits_for_its_end(tmp_path: Path) -> None:
    path = tmp_path / "gateway0.log"
    path.write_text("2026-12-20T10:15:01.123Z gateway0 opened\n2026-12-20T10:15:02")
    first, places = EventLogReader().read(str(tmp_path), {})
    with path.open("a") as file:
        file.write(".000Z gateway0 closed\n")
    second, _ = EventLogReader().read(str(tmp_path), places)
    assert [event.event for event in in_order(first)] == ["opened"]
    assert [event.event for event in in_order(second)] == ["closed"]


def test_logs_of_all_actors_are_found(tmp_path: Path) -> None:
    names = ("member1/leader.log", "member1/leader.log.1", "member2.removed-1/events.log", "supervisor.log")
    for second, name in enumerate(reversed(names)):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"2026-12-20T10:15:0{second}.000Z actor{second} event\n")
    (tmp_path / "member1" / "journal").write_text("2026-12-20T10:15:00.000Z no log\n")
    lines, _ = EventLogReader().read(str(tmp_path), {})
    assert [event.actor for event in in_order(lines)] == ["actor0", "actor1", "actor2", "actor3"]
    assert [event.actor for event in in_order([*lines, *lines], "actor2")] == ["actor2"]


def test_events_of_one_millisecond_keep_their_order_across_files(tmp_path: Path) -> None:
    (tmp_path / "member1").mkdir()
    for name, numbers in (("attempts", (9, 11)), ("leader", (10, 12))):
        text = "".join(f"2026-12-20T10:15:01.123Z member1 {name} number={one}\n" for one in numbers)
        (tmp_path / "member1" / f"{name}.log").write_text(text)
    lines, _ = EventLogReader().read(str(tmp_path), {})
    assert [event.fields["number"] for event in in_order(lines)] == [9, 10, 11, 12]


def test_lines_that_are_not_events_are_skipped() -> None:
    """Earlier releases wrote tracebacks to the supervisor's file."""
    assert parse("2026-12-20 10:15:01 supervisor 4711 ends") is None
    assert parse('  File "actor.py", line 1, in <module>') is None
    assert parse("") is None


@given(
    st.dictionaries(
        st.from_regex(r"[a-z_]{1,8}", fullmatch=True),
        st.text() | st.integers() | st.floats(-1e9, 1e9).map(lambda number: round(number, 3)),
        max_size=4,
    )
)
@pytest.mark.slow
def test_any_text_survives_a_round_trip(fields: dict[str, str | int | float]) -> None:
    line = f"2026-12-20T10:15:01.123Z member1 {event_log.described('event', fields)}"
    event = parse(line)
    assert event is not None
    assert event.fields == fields
    assert "\n" not in line
