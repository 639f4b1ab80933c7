"""The kernel accepts connections for a process that is frozen, so a connection proves nothing."""

import socket

import pytest

from etcray.errors import RayError
from etcray.runtime import ray_connection


def test_a_ray_that_accepts_and_stays_silent_is_not_joined(monkeypatch):
    monkeypatch.setattr(ray_connection, "ANSWER_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        address = f"127.0.0.1:{frozen.getsockname()[1]}"
        monkeypatch.setenv("RAY_ADDRESS", address)
        assert ray_connection.started_here() == ""
        with pytest.raises(RayError, match=f"no Ray answers at {address}: timed out"):
            ray_connection._join(address, "")
