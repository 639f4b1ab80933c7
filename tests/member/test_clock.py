"""A real member and its history while the wall clock is wrong."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from etcray.health.rules import of_clocks
from tests.history.local_history import following
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

YEAR_NS = 365 * 86_400 * 10**9


@pytest.mark.slow
@pytest.mark.parametrize(("step_ns", "how"), [(YEAR_NS, "365d ahead of"), (-YEAR_NS, "365d behind")])
def test_a_step_is_a_condition_and_moves_neither_revisions_nor_retention(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step_ns: int, how: str
) -> None:
    real = time.time_ns
    with LocalCluster(tmp_path, nodes=1) as cluster:
        cluster.open_session(1)
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: real() + step_ns)
            cluster.put(1, 1, b"key", b"value")
            status = cluster.leader().status()
            with following(cluster, tmp_path / "history") as (store, fetcher):
                wait_for(lambda: store.position == status.revision, "the history")
                times_ms = status.replicated_ms, fetcher.time_ms()
        assert not list(of_clocks([cluster.leader().status()]))
    assert all(abs(time_ms - real() // 10**6) < 3_600_000 for time_ms in times_ms)
    (wrong,) = of_clocks([status])
    assert (wrong.name, wrong.subject) == ("ClockWrong", status.name)
    assert f"is {how} the cluster's time" in wrong.message
