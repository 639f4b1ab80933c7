"""The causes of deaths, from Ray's errors and records. `test_ray_failures` has the real monitor."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from ray.core.generated.common_pb2 import ActorDiedErrorContext
from ray.exceptions import ActorDiedError, OutOfMemoryError

from etcray.protocol.status import Death
from etcray.runtime.ray_deaths import DEATHS_MAX, death_of, latest
from etcray.runtime.ray_private import ActorProcess, WorkerExit
from etcray.runtime.ray_runtime import Failure, failure_of, problem_of

LOST_NODE = {"Alive": False, "DeathReasonMessage": "preempted"}


@pytest.mark.parametrize("sizes", ["3.90GB / 4.00GB", "3.90GB used / 4.00GB limit"])
def test_a_kill_by_the_memory_monitor_is_a_death_and_shows_no_command_line(sizes):
    error = OutOfMemoryError(f"killed due to the node running low on memory. {sizes}\n7 train --token secret")
    assert failure_of(error) is Failure.DEAD
    assert problem_of(error) == "Ray's memory monitor killed it, because its node used 3.90 of 4.00 GiB"


def test_any_other_cause_is_passed_on():
    context = ActorDiedErrorContext(actor_id=bytes(16), pid=7, error_message="A new cause.\nIts details.")
    assert problem_of(ActorDiedError(context)) == "A new cause."


def test_the_lines_that_identify_an_actor_are_never_taken_for_the_cause():
    context = ActorDiedErrorContext(actor_id=bytes(16))
    assert problem_of(ActorDiedError(context)).startswith("The actor died unexpectedly")


@pytest.mark.parametrize(
    ("detail", "node", "cause"),
    [
        (None, {"Alive": True}, None),
        (None, {}, None),
        (None, LOST_NODE, "its Ray node has ended: preempted"),
        ("killed by `ray.kill`", LOST_NODE, None),
        ("A new cause.", LOST_NODE, "A new cause."),
    ],
)
def test_only_an_unplanned_end_is_a_death(detail, node, cause):
    death = death_of(ActorProcess("gateway/0", "w", "n", 7, 1), detail and WorkerExit(1, detail), node)
    assert (death and (death.name, death.cause)) == (cause and ("gateway0", cause))


@given(st.lists(st.tuples(st.integers(0, 2 * DEATHS_MAX), st.integers(0, 9))), st.integers(0, 20))
def test_the_result_does_not_depend_on_when_the_head_was_asked(drawn, cut):
    deaths = [
        Death(name=f"member{name}", node="a", process_id=process, time_ms=at, cause="")
        for process, (name, at) in enumerate(drawn)
    ]
    found = latest((), deaths)
    assert found == latest(found, deaths) == latest(latest((), deaths[:cut]), deaths[cut:])
    assert len(found) == min(DEATHS_MAX, len({one.name for one in deaths}))
    assert not any(one.name == kept.name and one.time_ms > kept.time_ms for one in deaths for kept in found)
