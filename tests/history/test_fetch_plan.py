"""What the plan decides: times and answers in, decisions out."""

from __future__ import annotations

from etcray.history.fetch_plan import (
    AVOID_SECONDS,
    FAR_BEHIND_REVISIONS,
    PACE_SECONDS,
    RETRY_SECONDS_MAX,
    WAIT_SECONDS_MAX,
    FetchPlan,
    Step,
)
from etcray.protocol.member import HistoryRowsReply, Outcome
from etcray_storage.protocol.types import NOBODY, MemberId, Term

A, B, C = MemberId(1), MemberId(2), MemberId(3)


def reply(
    member: MemberId,
    revision: int,
    through: int,
    *,
    leader: MemberId = A,
    compact: int = -1,
    complete: int = 1,
) -> HistoryRowsReply:
    return HistoryRowsReply(
        Outcome.ANSWERED, member, Term(1), leader, revision, through, compact, complete, b""
    )


def plan_of(position: int = 1) -> FetchPlan:
    plan = FetchPlan(position)
    plan.set_members([A, B, C])
    return plan


def test_nobody_is_asked_before_the_members_are_known() -> None:
    assert FetchPlan(1).choose(A, 0.0) == NOBODY


def test_the_newest_rows_come_from_the_leader() -> None:
    plan = plan_of()
    assert plan.answered(C, reply(C, 10, 10, leader=B), 0.0) is Step.APPEND
    plan.position = 10
    assert plan.choose(B, 0.0) == B


def test_far_behind_it_asks_one_that_does_not_lead_and_stays_with_it() -> None:
    plan = plan_of()
    far = 2 + 2 * FAR_BEHIND_REVISIONS
    plan.answered(A, reply(A, far, 2, leader=A), 0.0)
    plan.position = 2
    chosen = plan.choose(A, 0.0)
    assert chosen in (B, C)
    plan.answered(chosen, reply(chosen, far, 100, leader=A), 0.0)
    plan.position = 100
    assert plan.choose(A, 1.0) == chosen


def test_a_member_that_failed_is_left_for_another_and_tried_again_later() -> None:
    plan = plan_of()
    plan.answered(A, reply(A, 1, 1, leader=A), 0.0)
    assert plan.choose(A, 0.0) == A
    plan.failed(A, 0.0)
    others = {plan.choose(A, 0.1), plan.choose(A, AVOID_SECONDS - 0.1)}
    assert A not in others
    plan.answered(B, reply(B, 1, 1, leader=A), 0.0)
    assert plan.choose(A, AVOID_SECONDS + 0.1) == A


def test_a_dead_member_is_not_asked_until_the_members_are_set_again() -> None:
    plan = plan_of()
    plan.answered(B, reply(B, 1, 1, leader=A), 0.0)
    plan.member_died(A)
    assert all(plan.choose(A, now) != A for now in (0.0, 100.0, 1e9))
    plan.set_members([A, B, C])
    plan.answered(B, reply(B, 1, 1, leader=A), 0.0)
    assert plan.choose(A, 0.0) == A


def test_if_all_have_failed_the_one_that_failed_first_is_asked_after_growing_pauses() -> None:
    plan = plan_of()
    pauses = []
    asked = []
    now = 0.0
    for _ in range(30):
        member = plan.choose(A, now)
        asked.append(member)
        pauses.append(plan.failed(member, now))
        now += pauses[-1]
    assert set(asked) == {A, B, C}
    assert pauses[-1] == RETRY_SECONDS_MAX
    assert pauses == sorted(pauses)


def test_rows_that_one_member_lacks_are_asked_of_the_others() -> None:
    plan = plan_of(position=10)
    assert plan.answered(A, reply(A, 100, 60, compact=50, complete=40), 0.0) is Step.ASK_ANOTHER
    assert plan.choose(A, 0.0) == B, "the leader lacks them"
    assert plan.answered(B, reply(B, 100, 60, compact=50, complete=40), 0.0) is Step.ASK_ANOTHER
    assert plan.choose(A, 0.0) == C
    assert plan.answered(C, reply(C, 100, 60, compact=50, complete=1), 0.0) is Step.APPEND
    plan.position = 60
    assert plan.choose(A, 0.0) == A, "what it lacks is behind the position now"
    assert plan.answered(A, reply(A, 100, 100, compact=50, complete=40), 0.0) is Step.APPEND


def test_a_member_that_does_not_answer_is_waited_for_before_a_base_begins() -> None:
    plan = plan_of(position=10)
    lacking = reply(A, 100, 60, compact=50, complete=40)
    assert plan.answered(A, lacking, 0.0) is Step.ASK_ANOTHER
    plan.member_died(C)
    now = 0.0
    while now < WAIT_SECONDS_MAX:
        assert plan.choose(A, now) == B, "the others are known to lack them, or are dead"
        now += max(0.5, plan.failed(B, now))
    assert plan.choose(A, now) == A
    assert plan.answered(A, lacking, now) is Step.BEGIN_BASE


def test_rows_of_a_member_that_comes_back_in_time_leave_no_gap() -> None:
    plan = plan_of(position=10)
    assert plan.answered(A, reply(A, 100, 60, compact=50, complete=40), 0.0) is Step.ASK_ANOTHER
    assert plan.answered(B, reply(B, 100, 60, compact=50, complete=40), 0.0) is Step.ASK_ANOTHER
    plan.failed(C, 0.1)
    assert plan.choose(A, WAIT_SECONDS_MAX - 0.1) == C
    assert plan.answered(C, reply(C, 100, 60, compact=50), WAIT_SECONDS_MAX - 0.1) is Step.APPEND


def test_rows_that_all_members_lack_are_replaced_by_the_base_of_the_one_that_lacks_least() -> None:
    plan = plan_of(position=10)
    for member, complete in ((A, 40), (B, 30)):
        lacking = reply(member, 100, 60, compact=50, complete=complete)
        assert plan.answered(member, lacking, 0.0) is Step.ASK_ANOTHER
    assert plan.answered(C, reply(C, 100, 60, compact=50, complete=50), 0.0) is Step.BEGIN_BASE
    request = plan.request()
    assert (plan.choose(A, 0.0), request.after_revision, request.base_revision) == (B, 0, 30)
    assert plan.answered(B, reply(B, 100, 20, compact=50, complete=30), 0.0) is Step.ADD_TO_BASE
    assert plan.request().after_revision == 20
    position_report = plan.position_report()
    assert (position_report.bytes_max, position_report.base_revision) == (0, 30)
    assert plan.answered(B, reply(B, 120, 30, compact=70, complete=30), 0.0) is Step.FINISH_BASE
    plan.position = 30
    request = plan.request()
    assert (request.after_revision, request.base_revision) == (30, 0)


def test_a_base_whose_member_is_silent_for_long_or_removed_is_given_up() -> None:
    for is_removed in (False, True):
        plan = plan_of(position=10)
        plan.set_members([A])
        assert plan.answered(A, reply(A, 100, 60, compact=50, complete=40), 7.0) is Step.BEGIN_BASE
        plan.failed(A, 7.0 + WAIT_SECONDS_MAX - 0.1)
        assert plan.choose(A, 7.0 + WAIT_SECONDS_MAX) == A
        assert plan.base_revision == 40
        if is_removed:
            plan.set_members([B])
        else:
            plan.failed(A, 7.0 + WAIT_SECONDS_MAX)
        assert plan.base_revision == 0
        assert plan.request().base_revision == 0


def test_a_late_answer_of_a_former_member_is_no_reason_for_a_base() -> None:
    plan = plan_of(position=10)
    plan.set_members([A])
    assert plan.answered(B, reply(B, 100, 60, compact=50, complete=1), 0.0) is Step.APPEND
    assert plan.answered(A, reply(A, 100, 60, compact=50, complete=40), 0.0) is Step.BEGIN_BASE
    assert plan.base_revision == 40


def test_no_row_is_missing_right_behind_the_position() -> None:
    plan = plan_of(position=10)
    plan.set_members([A])
    assert plan.answered(A, reply(A, 100, 60, compact=90, complete=11), 0.0) is Step.APPEND
    assert plan.answered(A, reply(A, 100, 60, compact=90, complete=12), 0.0) is Step.BEGIN_BASE


def test_a_base_that_was_compacted_away_is_abandoned() -> None:
    plan = plan_of(position=10)
    plan.set_members([A])
    plan.answered(A, reply(A, 100, 60, compact=50, complete=40), 0.0)
    assert plan.answered(A, reply(A, 100, 30, compact=80, complete=80), 0.0) is Step.ABANDON_BASE
    assert plan.request().base_revision == 0
    assert plan.answered(A, reply(A, 100, 60, compact=80, complete=80), 0.0) is Step.BEGIN_BASE
    assert plan.base_revision == 80


def test_calls_are_paced_only_when_there_is_nothing_left_to_fetch() -> None:
    plan = plan_of()
    plan.answered(A, reply(A, 100, 50), 0.0)
    plan.position = 50
    assert plan.pause(7.0, 7.01) == 0.0
    plan.answered(A, reply(A, 100, 100), 0.0)
    plan.position = 100
    assert plan.pause(7.0, 7.01) == 7.0 + PACE_SECONDS - 7.01
    assert plan.pause(7.0, 9.0) == 0.0
