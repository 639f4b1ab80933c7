"""Retention goes by the cluster's time, and not by the clock of the history's machine."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from etcray.history import fetcher as module
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from tests.history.local_history import Workload, catch_up, channels_to
from tests.history.test_fetcher import rows_in
from tests.member.local_cluster import LocalCluster

pytestmark = pytest.mark.slow

YEAR_MS = 365 * 86_400_000


def test_a_clock_that_is_a_year_ahead_drops_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    true_ms = module.wall_ms
    monkeypatch.setattr(module, "wall_ms", lambda: true_ms() + YEAR_MS)
    failures: list[BaseException] = []
    directory = tmp_path / "history"
    directory.mkdir()
    with (
        LocalCluster(tmp_path / "members", nodes=1) as cluster,
        closing(HistoryStore.open(directory, "abc", Retention(), lambda: fetcher.time_ms())) as store,
    ):
        channels, workload = channels_to(cluster), Workload(cluster, 3)
        fetcher = module.Fetcher(store, channels, failures.append)
        # The history has run for long, so that no pause extends the retention.
        monkeypatch.setattr(store._uptime, "until", lambda now_ms: [(0, now_ms)])
        fetcher.set_members(channels.members)
        fetcher.start()
        with closing(fetcher):
            workload.run(30)
            catch_up(cluster, fetcher)
            assert abs(fetcher.time_ms() - true_ms()) < 60_000
            while store.forget(retention=Retention(age_seconds=3_600)):
                pass
            assert rows_in(store) == workload.changes
    assert not failures
