"""Members after a clock was set back, and the condition that reports their clocks."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from etcray.health.rules import of_clocks
from etcray.protocol.spec import Upkeep
from etcray_storage.protocol import versions
from tests.member.local_cluster import LocalCluster

YEAR_NS = 365 * 86_400 * 10**9


@pytest.mark.slow
@pytest.mark.parametrize("version", [versions.CLOCK_STEPS - 1, versions.CLOCK_STEPS])
def test_a_running_leader_follows_its_corrected_clock_or_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    real = time.time_ns
    with LocalCluster(tmp_path, nodes=1, upkeep=Upkeep(cluster_version=version)) as cluster:
        cluster.wait_for_version(version)
        cluster.open_session(1)
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: real() + YEAR_NS)
            cluster.put(1, 1, b"key", b"ahead")
            other = replace(cluster.leader().status(), name="other", role="follower")
        cluster.put(1, 2, b"key", b"corrected")
        leader = cluster.leader().status()
    is_stopped = version < versions.CLOCK_STEPS
    assert (leader.replicated_ms > leader.wall_ms) == is_stopped
    assert ["cluster-version=8" in one.advice for one in of_clocks([leader])] == [True] * is_stopped
    apart = next(of_clocks([leader, other]))
    assert (apart.name, apart.subject) == ("ClockWrong", "other")
    assert "ahead of that of the leader" in apart.message
    assert len(list(of_clocks([leader, replace(other, wall_ms=0)]))) == is_stopped
