"""Why the leader changed, for people."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from etcray.member.consensus import leader_log
from etcray.member.consensus.leader_log import LeaderLog
from etcray.raft.ready import Cause, Role, SoftState
from etcray_storage.protocol.types import NOBODY, MemberId, Term

ONE, TWO = MemberId(1), MemberId(2)
NAMES = {ONE: "member1", TWO: "one of two words"}


def state(role: Role, leader: MemberId, term: int, *cause: object) -> SoftState:
    return SoftState(role=role, leader=leader, term=Term(term), cause=Cause(*cause))  # type: ignore[arg-type]


FOLLOWS = state(Role.FOLLOWER, ONE, 7, "")
ALONE = state(Role.PRE_CANDIDATE, NOBODY, 7, "leader was silent for 812 ms")


def lines_of(directory: Path) -> list[str]:
    return (directory / "leader.log").read_text().splitlines()


def test_each_change_is_a_line_with_time_member_event_and_fields(tmp_path: Path) -> None:
    log = LeaderLog(tmp_path, "member2")
    log.note(FOLLOWS, ALONE)
    log.note(ALONE, state(Role.LEADER, TWO, 8, "elected with 2 of 3 votes"))
    log.note(FOLLOWS, state(Role.FOLLOWER, TWO, 8, "higher term of", TWO))
    log.write(NAMES.__getitem__)
    log.close()
    written = [
        re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z member2 (.*)", x) for x in lines_of(tmp_path)
    ]
    assert [found and found[1] for found in written] == [
        'leaderless term=7 before=member1 reason="leader was silent for 812 ms"',
        'leads term=8 reason="elected with 2 of 3 votes"',
        'follows term=8 leader="one of two words" before=member1 reason="higher term of one of two words"',
    ]


def test_it_stays_small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_log, "BYTES_MAX", 1_000)
    log = LeaderLog(tmp_path, "member2")
    for _ in range(100):
        log.note(FOLLOWS, ALONE)
    log.write(NAMES.__getitem__)
    log.close()
    assert {path.name for path in tmp_path.iterdir()} == {"leader.log", "leader.log.1"}
    assert all(path.stat().st_size <= 1_000 for path in tmp_path.iterdir())


def test_a_disk_that_takes_nothing_hurts_nobody(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    log = LeaderLog(tmp_path, "member2")
    (tmp_path / "leader.log").symlink_to("/dev/full")
    log.note(FOLLOWS, ALONE)
    log.write(NAMES.__getitem__)
    log.close()
    assert capfd.readouterr().err == ""
