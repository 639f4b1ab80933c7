"""A run directory of the test's own: that is where members' sockets are."""

from __future__ import annotations

from tests.transport.conftest import own_run_directory

__all__ = ["own_run_directory"]
