"""The supervisor notices that Ray's head does not answer."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from etcray.health.supervised import SILENT_SECONDS
from etcray.supervisor.placement import machines as module
from etcray.supervisor.placement.machines import Machines


def test_the_head_is_reported_while_polls_hang_or_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now))
    warned: list[bool] = []

    def time_out() -> list[dict[str, Any]]:
        clock.now += 0.6 * SILENT_SECONDS
        warned.append(machines.head_silent_seconds >= SILENT_SECONDS)
        raise TimeoutError

    runtime = SimpleNamespace(draining_nodes=frozenset, live_nodes=time_out)
    machines = Machines(runtime)
    for _ in range(2):
        with pytest.raises(TimeoutError):
            machines.poll()
    assert warned == [False, True]
    runtime.live_nodes = list
    machines.poll()
    clock.now += 2 * SILENT_SECONDS
    assert not machines.head_silent_seconds
