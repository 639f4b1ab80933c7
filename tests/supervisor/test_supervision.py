"""What the supervisor decides: times and facts in, decisions out."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.supervisor.supervision import (
    PAUSE_FIRST_SECONDS,
    PAUSE_MAX_SECONDS,
    REFUSED_PAUSE_SECONDS,
    STEADY_SECONDS,
    ActorState,
    Phase,
    pause_after,
)


def serving() -> ActorState:
    state = ActorState()
    state.created(0.0)
    state.opened(0.0)
    return state


def test_an_actor_is_due_at_once_when_new_and_after_its_first_death() -> None:
    assert (ActorState().is_alive, ActorState().due) == (False, 0.0)
    state = serving()
    state.died("killed", 100.0)
    assert (state.phase, state.due) == (Phase.WAITING, 100.0)


def test_an_actor_that_keeps_dying_is_created_after_growing_pauses() -> None:
    state = serving()
    now, pauses = 100.0, []
    for _ in range(12):
        state.died("again", now)
        pauses.append(round(state.due - now, 6))
        now = state.due
        state.created(now)
    assert pauses[:4] == [0.0, PAUSE_FIRST_SECONDS, 2 * PAUSE_FIRST_SECONDS, 4 * PAUSE_FIRST_SECONDS]
    assert pauses[-1] == PAUSE_MAX_SECONDS


def test_serving_for_a_while_resets_the_backoff() -> None:
    state = serving()
    for _ in range(5):
        state.died("again", 1.0)
        state.created(20.0)
    state.opened(20.0)
    state.died("later", 20.0 + STEADY_SECONDS)
    assert state.due == 20.0 + STEADY_SECONDS


def test_a_refusal_is_shown_and_tried_again_rarely() -> None:
    state = ActorState()
    state.created(0.0)
    state.refused("the log is damaged", 1.0)
    assert (state.problem, state.is_alive, state.due) == (
        "the log is damaged",
        False,
        1.0 + REFUSED_PAUSE_SECONDS,
    )


def test_only_the_latest_generation_is_current_and_only_while_it_lives() -> None:
    state = serving()
    state.died("killed", 1.0)
    assert not state.is_current(1)
    state.created(1.0)
    assert (state.is_current(1), state.is_current(2), state.restarts) == (False, True, 1)


def test_a_death_that_is_reported_twice_counts_once() -> None:
    state = serving()
    state.died("its process ended", 50.0)
    state.died("Ray says so too", 51.0)
    assert (state.deaths_in_a_row, state.problem) == (1, "its process ended")


def test_silence_is_measured_and_is_not_a_death() -> None:
    state = serving()
    state.answered("status", 3.0)
    assert (state.silent_seconds(63.0), state.is_alive) == (60.0, True)


def test_opening_what_does_not_exist_is_a_defect() -> None:
    with pytest.raises(AssertionError, match="opened while waiting"):
        ActorState().opened(0.0)


@given(st.integers(min_value=1, max_value=10_000))
def test_pauses_grow_and_are_bounded(deaths: int) -> None:
    assert 0.0 <= pause_after(deaths) <= pause_after(deaths + 1) <= PAUSE_MAX_SECONDS
