"""When a machine's gateway is stopped, and when it returns."""

from __future__ import annotations

from itertools import pairwise

from etcray.supervisor.gateways.idle_machines import BACKOFF_MAX, SETTLE_SECONDS, IdleMachines, Machine

HEAD = Machine(is_in_use=True, is_serving=True)
UNUSED = Machine(is_serving=True)


def idle_since_30():
    policy = IdleMachines(30)
    for now, wanted in ((0, set()), (29, set()), (30, {"a"})):
        assert policy.update({"head": HEAD, "a": UNUSED}, now) == wanted
    return policy


def test_any_use_restarts_the_timeout():
    policy = IdleMachines(30)
    for now, machine, wanted in (
        (0, UNUSED, set()),
        (20, HEAD, set()),
        (49, UNUSED, set()),
        (50, UNUSED, {"a"}),
    ):
        assert policy.update({"head": HEAD, "a": machine}, now) == wanted


def test_a_machine_stays_idle_until_work_comes():
    policy = idle_since_30()
    assert policy.update({"head": HEAD, "a": Machine()}, 32) == {"a"}, "Ray has yet to notice"
    assert policy.update({"head": HEAD, "a": Machine(idle_seconds=967)}, 1000) == {"a"}
    assert policy.update({"head": HEAD, "a": Machine(is_in_use=True)}, 1001) == set()


def test_a_task_between_two_observations_is_work():
    assert idle_since_30().update({"head": HEAD, "a": Machine(idle_seconds=0.5)}, 100) == set()


def test_the_gateways_of_two_clusters_do_not_keep_each_other():
    policy = idle_since_30()
    for now in range(31, 60):
        assert policy.update({"head": HEAD, "a": Machine(is_shared=True)}, now) == {"a"}
    assert policy.update({"head": HEAD, "a": Machine(idle_seconds=40)}, 100) == {"a"}


def test_work_that_only_ray_sees_stops_the_gateway_more_and_more_rarely():
    policy, idle, stops = IdleMachines(30), frozenset(), []
    for now in range(3000):
        before, idle = idle, policy.update({"head": HEAD, "a": Machine(is_serving=not idle)}, now)
        if idle and not before:
            stops.append(now)
    served = [later - earlier - SETTLE_SECONDS - 1 for earlier, later in pairwise(stops)]
    assert served[:5] == [60, 120, 240, 30 * BACKOFF_MAX, 30 * BACKOFF_MAX]


def test_one_gateway_always_remains():
    policy = IdleMachines(30)
    for now in (0, 30, 31):
        idle = policy.update({"a": UNUSED, "b": UNUSED, "refused": Machine(idle_seconds=9)}, now)
    assert idle == {"b", "refused"}
    quiet = Machine(idle_seconds=9)
    assert policy.update({"b": quiet, "refused": quiet}, 40) == {"refused"}, "a is gone"
