"""Whoever waits for a cluster waits as long as it gets on. Pure: reports and times in."""

from __future__ import annotations

import io

import msgspec
import pytest

from etcray.cli.cluster import screen
from etcray.errors import NotReadyError
from etcray.launching.serving.readiness import (
    FOLLOW_SECONDS,
    OTHER_MEMBERS_SECONDS,
    RETRYING_SECONDS,
    STILL_SECONDS,
    Waiting,
    describe_missing,
)
from etcray.protocol.conditions import Condition, Severity
from etcray.protocol.history import SourceStatus
from etcray.protocol.status import ClusterStatus, GatewayReport, HistoryReport, MemberReport, SupervisorReport
from etcray_storage.protocol.types import NOBODY, ClusterId, Index, MemberId, Term
from etcray_storage.support.progress import Progress


def member(
    number: int,
    phase: str = "opening",
    *,
    opening: Progress | None = None,
    problem: str = "",
    applied: int = 0,
) -> MemberReport:
    return MemberReport(
        name=f"member{number}",
        phase=phase,
        problem=problem,
        restarts=0,
        silent_seconds=0.0,
        process_id=0 if phase in ("waiting", "refused") else 100 + number,
        ray_node="",
        id=MemberId(number),
        role="unknown",
        learner=False,
        term=Term(0),
        leader=NOBODY,
        commit_index=Index(0),
        applied_index=Index(0),
        revision=0,
        ready=False,
        opening=opening,
        data_directory="",
        size_bytes=0,
    )


def at(step: int, done: int = 0, worked_seconds: int = 0, doing: str = "reads") -> Progress:
    return Progress(doing=doing, step=step, done=done, worked_seconds=worked_seconds)


def cluster(*members: MemberReport, leader: int = 0, serving: bool = False) -> ClusterStatus:
    gateway = GatewayReport(
        name="gateway0",
        phase="serving",
        problem="",
        restarts=0,
        silent_seconds=0.0,
        process_id=99,
        ray_node="",
        index=0,
        endpoint="127.0.0.1:2379",
    )
    return ClusterStatus(
        name="c",
        cluster_id=ClusterId(1),
        serving=serving,
        ready=serving,
        leader=MemberId(leader),
        endpoints=(),
        members=members,
        gateways=(gateway,),
        history=None,
        supervisor=SupervisorReport(process_id=1, ray_node=""),
    )


def test_a_start_that_takes_hours_is_waited_for_as_long_as_it_gets_on() -> None:
    waiting = Waiting("c", now=0.0)
    now = 0.0
    for worked in range(100):  # a step of which nobody can tell how far it is, on a machine with no time
        now += STILL_SECONDS
        assert not waiting.is_over(cluster(member(1, opening=at(1, worked_seconds=worked))), now)
    for done in range(1, 100):
        now += STILL_SECONDS
        assert not waiting.is_over(cluster(member(1, opening=at(2, done))), now)
    now += STILL_SECONDS
    assert not waiting.is_over(cluster(member(1, "serving")), now)
    now += STILL_SECONDS
    assert waiting.is_over(cluster(member(1, "serving"), leader=1, serving=True), now)


def test_a_start_that_stands_still_is_given_up_and_what_stands_still_is_named() -> None:
    waiting = Waiting("c", now=0.0)
    stuck = cluster(member(1, opening=at(2, 5, doing="loads keys, 40 %")), member(2, "serving"))
    assert not waiting.is_over(stuck, 10.0)
    assert not waiting.is_over(stuck, 10.0 + STILL_SECONDS)
    with pytest.raises(NotReadyError, match="member1 loads keys, 40 %") as raised:
        waiting.is_over(stuck, 11.0 + STILL_SECONDS)
    assert "1 of 2 members are serving" in str(raised.value)
    assert "data is unchanged" in str(raised.value)


def test_a_member_that_ends_and_begins_anew_for_ever_does_not_get_on() -> None:
    waiting = Waiting("c", now=0.0)
    now = 0.0
    with pytest.raises(NotReadyError, match="it was killed"):  # noqa: PT012
        while now < 10 * STILL_SECONDS:
            for status in (
                member(1, "waiting", problem="it was killed"),
                member(1, opening=at(1, worked_seconds=1)),
                member(1, opening=at(2, 70, worked_seconds=3), problem="it was killed"),
                member(1, "waiting", problem="it was killed"),
            ):
                now += 5.0
                waiting.is_over(cluster(status), now)
    assert now < 2 * STILL_SECONDS


def test_a_member_that_starts_after_the_quorum_is_awaited_briefly_and_one_with_a_problem_is_not() -> None:
    def with_third(third: MemberReport) -> ClusterStatus:
        return cluster(member(1, "serving"), member(2, "serving"), third, leader=1, serving=True)

    waiting = Waiting("c", now=0.0)
    assert not waiting.is_over(with_third(member(3)), 10.0)
    assert waiting.is_over(with_third(member(3, "serving")), 10.5)
    assert waiting.is_over(with_third(member(3, "waiting", problem="its node is gone")), 10.5)
    assert waiting.is_over(with_third(member(3)), 10.0 + OTHER_MEMBERS_SECONDS)
    assert Waiting("c", now=0.0, limit_seconds=2.0).is_over(with_third(member(3)), 2.0)


def test_without_any_answer_the_supervisor_is_named() -> None:
    waiting = Waiting("c", now=0.0)
    assert not waiting.is_over(None, STILL_SECONDS)
    with pytest.raises(NotReadyError, match="its supervisor has not answered"):
        waiting.is_over(None, STILL_SECONDS + 1)


def test_a_limit_that_was_given_is_one_whatever_moves() -> None:
    waiting = Waiting("c", now=0.0, limit_seconds=300.0)
    assert not waiting.is_over(cluster(member(1)), 300.0)  # nothing has moved for long: that does not count
    with pytest.raises(NotReadyError, match="not ready after 300 s: member1 reads"):
        waiting.is_over(cluster(member(1, opening=at(1))), 301.0)


def test_refusals_that_leave_no_majority_end_the_waiting_at_once() -> None:
    waiting = Waiting("c", now=0.0)
    refused = [member(number, "refused", problem=f"disk {number} is damaged") for number in (1, 2)]
    assert not waiting.is_over(cluster(refused[0], member(2), member(3)), 1.0)
    with pytest.raises(NotReadyError, match="2 of 3 members cannot be opened: member1: disk 1 is damaged"):
        waiting.is_over(cluster(*refused, member(3)), 2.0)


def test_what_stops_a_member_is_told_while_it_is_tried_again() -> None:
    busy = "StorageBusyError: a.duckdb is open in python3 (PID 7)"
    for again in (member(1, "waiting", problem=busy), member(1, problem=busy)):
        for process_id in (0, 5):
            tried = msgspec.structs.replace(again, process_id=process_id)
            assert busy in describe_missing(cluster(tried))
            assert busy in tried.explanation


def test_damaged_disks_without_a_majority_are_for_a_recovery() -> None:
    damaged = msgspec.structs.replace(member(1, "refused", problem="it is damaged"), quarantined=True)
    with pytest.raises(NotReadyError, match=r"damaged\. `etcray recover --name c --data-dir \S+` shows what"):
        Waiting("c", now=0.0).is_over(cluster(damaged), 1.0)


def test_what_is_missing_is_told_for_each_part() -> None:
    unborn = msgspec.structs.replace(member(2), process_id=0)
    assert describe_missing(cluster(member(1, opening=at(1, doing="reads its log")), unborn)) == (
        "member1 reads its log; Ray is starting member2; 0 of 2 members are serving, and there is no leader"
    )


def test_lines_of_a_start_say_what_is_missing_and_then_what_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(screen, "MISSING_SECONDS", 0.0)
    out = io.StringIO()
    lines = screen.open_screen(out, "./data", as_json=False)
    lines.step("starting")
    for _ in range(3):
        lines.show(cluster(member(1, "waiting"), member(2, "waiting")))
    serving = cluster(member(1, "serving"), member(2, "serving"), leader=1, serving=True)
    lines.show(serving)
    told = [line.partition(" ")[2] for line in out.getvalue().splitlines()]
    assert told[:2] == [
        "starting",
        "waiting: Ray is starting member1, member2; 0 of 2 members are serving, and there is no leader",
    ]
    assert told[2].startswith("cluster c ")
    lines.show(cluster(member(1, "serving"), member(2, "waiting"), leader=1, serving=True))
    assert out.getvalue().splitlines()[-1].endswith(" member2 is waiting")


def test_an_actor_that_was_reported_as_opening_is_reported_as_serving():
    out = io.StringIO()
    lines = screen.open_screen(out, "./data", as_json=False)
    for added in ([], [member(2)], [member(2, "serving")]):
        lines.show(cluster(member(1, "serving"), *added, leader=1, serving=True))
    assert [line.split()[-1] for line in out.getvalue().splitlines() if "member2" in line] == [
        "opening",
        "serving",
    ]


def test_a_warning_is_repeated_for_a_new_cause_but_not_for_a_new_figure():
    first, later, other = (
        [Condition(name="MemberDown", severity=Severity.WARNING, message=message)]
        for message in ("member1 is silent for 5 s", "member1 is silent for 6.5 s", "member1 has died")
    )
    assert screen.condition_changes(first, later) == []
    assert screen.condition_changes(first, other) == [screen.condition_line(*other)]


def test_a_new_cause_in_parentheses_is_told():
    denied, missing = (
        [Condition(name="BackupFailing", severity=Severity.WARNING, message=f"the upload failed ({error})")]
        for error in ("AccessDenied", "NoSuchBucket")
    )
    assert screen.condition_changes(denied, missing) == [screen.condition_line(*missing)]


def test_the_changing_errors_of_a_host_that_is_down_are_one_line_of_the_log():
    silent, unroutable = (
        [Condition(name="LinkBroken", severity=Severity.WARNING, message=f"cannot reach member2 ({error})")]
        for error in ("timed out", "[Errno 113] No route to host")
    )
    assert len(screen.condition_changes([], silent)) == 1
    assert screen.condition_changes(silent, unroutable) == []


def copy_in(state: str, problem: str = "") -> ClusterStatus:
    """A serving cluster with `--follow`. Without a state, its history has not opened."""
    numbers = {"revision": 0, "lag_revisions": 0, "lag_seconds": 0.0, "is_late": True}
    follow = SourceStatus(endpoints="old:2379", state=state, problem=problem, **numbers) if state else None
    common = {"problem": "", "restarts": 0, "silent_seconds": 0.0, "process_id": 1, "ray_node": ""}
    history = HistoryReport(name="history", phase="serving", directory="", follow=follow, **common)
    serving = cluster(member(1, "serving"), leader=1, serving=True)
    return msgspec.structs.replace(serving, history=history, follows="old:2379")


@pytest.mark.parametrize("begun", ["copying", "following"])
def test_a_copy_is_waited_for_until_it_has_begun_also_after_a_short_failure(begun: str) -> None:
    waiting = Waiting("c", 0.0)
    for now, state in enumerate(("", "connecting", "retrying", "connecting", "connecting", "retrying")):
        assert not waiting.is_over(copy_in(state), now)
    assert waiting.is_over(copy_in(begun), 6.0)
    assert not waiting.warning


@pytest.mark.parametrize(
    ("state", "problem", "seconds", "why"),
    [
        ("", "", FOLLOW_SECONDS, "the history has not started yet. etcray keeps trying"),
        ("connecting", "", FOLLOW_SECONDS, "it has not answered yet. etcray keeps trying"),
        ("retrying", "authentication failed", RETRYING_SECONDS, "authentication failed. etcray keeps trying"),
        ("diverged", "it was restored", 0.0, "it was restored"),
    ],
)
def test_the_wait_for_a_source_ends_with_a_warning(
    state: str, problem: str, seconds: float, why: str
) -> None:
    waiting = Waiting("c", 0.0)
    assert waiting.is_over(copy_in(state, problem), 0.0) == (not seconds)
    assert waiting.is_over(copy_in(state, problem), seconds)
    assert waiting.warning.startswith(f"warning: not following old:2379: {why}")


def test_the_hints_for_a_copy_only_read() -> None:
    _, etcdctl, _, python = screen.how_to_connect(copy_in(""))
    assert ' get "" --prefix' in etcdctl
    assert ".get_prefix(" in python
    assert python.startswith("  in Python: from etcray import")


def test_a_history_without_a_process_is_described_in_plain_lines() -> None:
    status = copy_in("")
    assert status.history is not None
    opening = msgspec.structs.replace(status.history, phase="opening", process_id=0)
    lines = screen.describe(msgspec.structs.replace(status, history=opening), "")
    assert "history is opening: Ray is starting its process" in lines
    assert "the history has no retention limit" in lines
