"""An idle flusher sleeps, and loses no work by it."""

from __future__ import annotations

import queue
import time

import pytest

from etcray.member.maintenance import flusher
from etcray.member.maintenance.flusher import Flusher
from tests.member.local_cluster import STEADY, LocalCluster
from tests.waiting import wait_for


@pytest.fixture(autouse=True)
def always_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(flusher, "LOG_MAINTAIN_SECONDS", 0.001)
    monkeypatch.setattr(flusher, "IDLE_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(flusher, "IDLE_PAUSE_SECONDS", 3_600.0)


def test_an_idle_flusher_polls_when_it_is_woken_and_flushes_when_it_is_closed() -> None:
    done = queue.SimpleQueue()
    one = Flusher(lambda: done.put("flush"), lambda: False, lambda: done.put("poll"), done.put)
    one.start()
    for _ in range(3):
        with pytest.raises(queue.Empty):
            done.get(timeout=0.02)
        one.wake()
        assert done.get(timeout=30) == "poll"
    one.close()
    assert [done.get_nowait() for _ in range(done.qsize())][-1] == "flush"


@pytest.mark.slow
def test_a_write_ends_the_idle_time_of_every_member(tmp_path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(flusher, "IDLE_AFTER_SECONDS", 60.0)
    monkeypatch.setattr(flusher, "LOG_MAINTAIN_SECONDS", 0.01)
    monkeypatch.setattr(flusher, "FLUSH_INTERVAL_SECONDS", 0.0)
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        cluster.open_session(1)
        cluster.wait_until_equal()
        monkeypatch.setattr(flusher, "IDLE_AFTER_SECONDS", 0.0)
        time.sleep(0.3)  # every flusher begins its pause of an hour
        monkeypatch.setattr(flusher, "IDLE_AFTER_SECONDS", 60.0)
        cluster.put(1, 1, b"k", b"v")
        tables = [member._opened.storage.tables for member in cluster.board.members.values()]
        wait_for(lambda: all(one.revision == 2 for one in tables) or None, "the row on every disk")
