"""The command that `etcray recover` prints starts the cluster where it ran."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from etcray.cli.operations.recover import _next_steps
from etcray.protocol.spec import NodePin


@pytest.mark.parametrize(
    ("pin", "command"),
    [(None, "up --name jobs"), (NodePin(hostname="h", address="10.0.0.1"), "up --address auto --name jobs")],
)
def test_a_cluster_of_a_joined_ray_is_started_there(pin, command):
    member = SimpleNamespace(pin=pin, is_learner=False)
    prospect = SimpleNamespace(
        cluster=SimpleNamespace(members=[member]), chosen=SimpleNamespace(name="member1", members=[member])
    )
    assert f"`etcray {command}`" in _next_steps(prospect, " --name jobs", "")[0]
