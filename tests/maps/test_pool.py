"""What a pool asks of Ray when it is closed."""

import itertools
from contextlib import nullcontext, suppress
from types import SimpleNamespace
from unittest import mock

import pytest
from ray import exceptions

from etcray.maps import MapError
from etcray.maps.workers.actor import Stopped
from etcray.maps.workers.pool import Pool, RayAccess

pytestmark = pytest.mark.slow


def ray_with(states):
    """A task's reference is its work, which is its index in `states`."""

    def wait(tasks, **_):
        ended = [task for task in tasks if states[task] != "running"]
        return ended, [task for task in tasks if task not in ended]

    def get(task):
        if states[task] == "lost":
            raise exceptions.WorkerCrashedError
        return Stopped(MapError("the code was edited")) if states[task] == "stopped" else task

    function = SimpleNamespace(remote=lambda _program, work: work)
    return mock.Mock(exceptions=exceptions, wait=wait, get=get, remote=lambda **_: lambda _: function)


def test_closing_cancels_the_running_tasks_and_none_that_was_seen_to_end():
    """Ray can abort the program that cancels a task which has just ended."""
    for states in itertools.product(("running", "done", "stopped", "lost"), repeat=3):
        ray = ray_with(states)
        pool = Pool(RayAccess(lambda ray=ray: nullcontext(ray), {}, False), "job", abs, mock.Mock(), 3)
        for task in range(3):
            pool.submit(task, task)
        with suppress(MapError):
            pool.collect()
        pool.close()
        running = [task for task, state in enumerate(states) if state == "running"]
        assert ray.cancel.mock_calls == [mock.call(task) for task in running], states
