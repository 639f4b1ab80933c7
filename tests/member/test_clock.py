"""Members after a clock was set back, and the condition that reports their clocks."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from etcray.health.rules import of_clocks
from tests.member.local_cluster import LocalCluster

YEAR_NS = 365 * 86_400 * 10**9


@pytest.mark.slow
def test_a_running_leader_follows_its_corrected_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = time.time_ns
    with LocalCluster(tmp_path, nodes=1) as cluster:
        cluster.open_session(1)
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: real() + YEAR_NS)
            cluster.put(1, 1, b"key", b"ahead")
            other = replace(cluster.leader().status(), name="other", role="follower")
        cluster.put(1, 2, b"key", b"corrected")
        leader = cluster.leader().status()
    assert leader.replicated_ms <= leader.wall_ms
    assert not list(of_clocks([leader]))
    apart = next(of_clocks([leader, other]))
    assert (apart.name, apart.subject) == ("ClockWrong", "other")
    assert "ahead of that of the leader" in apart.message
    assert not list(of_clocks([leader, replace(other, wall_ms=0)]))
