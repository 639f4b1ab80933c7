"""A member's Raft events on disk: their lines, their bounds, and what is said about those left out."""

from __future__ import annotations

import random
import re
from collections import Counter
from pathlib import Path

import pytest

from etcray.member.consensus import leader_log
from etcray.member.consensus.leader_log import LeaderLog
from etcray.protocol.raft_events import rows_of
from etcray.raft.events import Cause, EventKind, RaftEvent, Role
from etcray.runtime.inventory import OWN_PATHS
from etcray.support.event_log import LINES_MAX, NOTES_MAX
from etcray.support.log_files import EventLogReader
from etcray_storage.protocol.types import NOBODY, Index, MemberId, Term

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)
NAMES = {ONE: "member1", TWO: 'two "words"', THREE: "3"}


def event(kind: EventKind, role: Role, peer: MemberId, term: int, reason: str = "") -> RaftEvent:
    return RaftEvent(kind, Term(term), role, peer, Index(5), Cause(reason))


FOLLOWS = event(EventKind.ROLE, Role.FOLLOWER, ONE, 7)
ALONE = event(EventKind.ROLE, Role.PRE_CANDIDATE, NOBODY, 7, "leader was silent for 812 ms")
LEADS = event(EventKind.ROLE, Role.LEADER, TWO, 8, "elected with 2 of 3 votes")


def opened(directory: Path) -> LeaderLog:
    return LeaderLog(directory, NAMES[TWO], NAMES.__getitem__)


def test_a_change_of_leader_begins_as_in_the_last_release(tmp_path: Path) -> None:
    log = LeaderLog(tmp_path, "member2", NAMES.__getitem__)
    log.note([FOLLOWS, ALONE, LEADS])
    log.close()
    line = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z member2 (.*) role=\S+ index=5 number=\d\n"
    assert re.findall(line, (tmp_path / "leader.log").read_text()) == [
        "follows term=7 leader=member1",
        'leaderless term=7 before=member1 reason="leader was silent for 812 ms"',
        'leads term=8 reason="elected with 2 of 3 votes"',
    ]


def test_the_last_releases_lines_are_rows_and_other_lines_are_not() -> None:
    lines = [
        "2026-12-22T20:56:46.259Z member1 leads term=2",
        '2026-12-22T20:56:46.059Z member1 leaderless term=1 before=member3 reason="a call to it failed"',
        "2026-12-22T20:56:46.300Z member1 omitted of=slow_write times=3",
        "2026-12-22T20:56:46.300Z member1 slow_write seconds=0.412",
        "2026-12-22T20:56:46.300Z member1 vote term=12026-12-22T20:56:47.000Z member1 role",
        "2026-13-22T20:56:46.300Z member1 vote term=1",
    ]
    assert [(row.event, row.term, row.role, row.peer, row.previous_leader) for row in rows_of(lines)] == [
        ("role", 1, None, None, "member3"),
        ("role", 2, "leader", "member1", None),
    ]


@pytest.mark.parametrize("seed", range(5))
def test_each_event_is_a_row_or_counted_and_only_attempts_are_counted(tmp_path: Path, seed: int) -> None:
    """The member restarts at random, and `etcray logs` reads the same."""
    tmp_path = tmp_path / "member"
    tmp_path.mkdir()
    rng, events, log = random.Random(seed), [], opened(tmp_path)
    kinds = [kind for kind in EventKind if kind is not EventKind.ROLE]
    for place in range(500):
        kind = rng.choice([*kinds, *[EventKind.PRE_VOTE_REFUSED] * 10])
        events.append(event(kind, rng.choice(list(Role)), rng.choice([TWO, THREE]), place // 200, 'a "b"\n'))
        log.note(events[-1:])
        if rng.random() < 0.004:
            log.close()
            log = opened(tmp_path)
    rows = rows_of(log.lines())
    found = Counter((row.event, row.term, row.peer) for row in rows if row.event != "omitted")
    omitted = [row for row in rows if row.event == "omitted"]
    assert omitted
    for row in omitted:
        times, *_, kind_name = str(row.reason).split()
        assert kind_name.startswith("pre_") or kind_name == "snapshot_failed"
        assert found[kind_name, row.term, row.peer] >= LINES_MAX
        found[kind_name, row.term, row.peer] += int(times)
    assert found == Counter((one.kind, one.term, NAMES[one.peer]) for one in events)
    assert {(row.member, row.reason) for row in rows if row not in omitted} == {(NAMES[TWO], 'a "b"\n')}
    log.close()
    assert len(rows_of(EventLogReader().read(str(tmp_path.parent), {})[0])) == len(rows)


def test_events_keep_their_order_across_both_files(tmp_path: Path) -> None:
    log, kinds = opened(tmp_path), [EventKind.PRE_VOTE, EventKind.VOTE] * LINES_MAX
    log.note([event(kind, Role.FOLLOWER, ONE, 1) for kind in kinds])
    assert [row.event for row in rows_of(log.lines())] == kinds
    log.close()


def test_endless_attempts_push_out_only_attempts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_log, "BYTES_MAX", 1_000)
    monkeypatch.setattr("etcray.support.event_log.PERIOD_SECONDS", 0.0)
    log = opened(tmp_path)
    log.note([FOLLOWS, ALONE])
    for _ in range(100):
        log.note([event(EventKind.PRE_CAMPAIGN, Role.PRE_CANDIDATE, NOBODY, 7)])
        log.note([event(EventKind.ROLE, role, NOBODY, 7) for role in (Role.FOLLOWER, Role.PRE_CANDIDATE)])
    reasons = {row.reason for row in rows_of(log.lines())}
    log.close()
    assert {ALONE.reason.what, "attempts.log was rotated: older events may have been dropped"} <= reasons
    assert {path.name for path in tmp_path.iterdir()} == {"leader.log", "attempts.log", "attempts.log.1"}
    assert all(path.stat().st_size <= 1_000 for path in tmp_path.iterdir())
    assert all(re.fullmatch(OWN_PATHS, path.name) for path in tmp_path.iterdir())  # `delete` removes them


def test_a_full_queue_is_counted(tmp_path: Path) -> None:
    log = opened(tmp_path)
    log.note([event(EventKind.VOTE, Role.FOLLOWER, ONE, term) for term in range(NOTES_MAX + 7)])
    rows = rows_of(log.lines())
    log.close()
    assert [row.reason for row in rows if row.event != "vote"] == ["7 more of the kind vote"]
    assert len(rows) == NOTES_MAX + 1


def test_a_disk_that_takes_nothing_hurts_nobody(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    log = opened(tmp_path)
    (tmp_path / "leader.log").symlink_to("/dev/full")
    log.note([FOLLOWS, ALONE])
    log.write()
    log.close()
    assert capfd.readouterr().err == ""
