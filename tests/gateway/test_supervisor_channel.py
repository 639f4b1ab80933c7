"""A gateway goes on serving while it looks up the supervisor."""

import asyncio

import pytest

from etcray.gateway import actor
from etcray.gateway.operations.feed import SupervisorUnreachableError
from etcray.supervisor.actor import Supervisor


@pytest.mark.parametrize("fails", [False, True])
def test_the_class_is_imported_before_ray_takes_its_lock(monkeypatch, fails):
    steps = []

    def import_module(name):
        steps.append(name)
        if fails:
            raise AttributeError("another version is installed")

    monkeypatch.setattr(actor, "import_module", import_module)
    monkeypatch.setattr(actor.ray_runtime, "find_actor", lambda _: steps.append("lookup"))
    with pytest.raises(SupervisorUnreachableError):
        asyncio.run(actor.RaySupervisorChannel("default").status())
    assert steps == [Supervisor.__module__, "lookup"]
