"""A cluster with default options is left alone under a busy queue, and keeps serving."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from statistics import median

import psutil
import pytest

from etcray import Cluster
from etcray.client import CompactedError
from etcray_storage.protocol.limits import MIB
from tests.cluster.leaders import kill_leader
from tests.waiting import wait_for

ITEMS, WORKERS, BATCH = 10_000_000, 8, 100
SAMPLES, KILLS = 50, (15, 30, 42)
SECONDS_MAX = 1_700

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long(part="unattended"),
    pytest.mark.timeout(SECONDS_MAX),
    pytest.mark.usefixtures("own_ray"),
]


class Load:
    """Any error ends its thread, and so fails the test: no write may be refused, and no watch cancelled."""

    def __init__(self, kv):
        self.kv, self.done, self.ended = kv, [0] * WORKERS, threading.Event()

    def work(self, number):
        with self.kv.queue(f"jobs{number}", ttl=60) as jobs:
            while self.done[number] < ITEMS // WORKERS and not self.ended.is_set():
                values = [{"image": f"{self.done[number] + one:040}.png"} for one in range(BATCH)]
                if self.done[number] % (20 * BATCH):
                    jobs.put_many(values)
                else:  # each with a key of its own, as `put` gives it
                    self.kv.txn().then(*map(jobs.prepare_put, values)).commit()
                left = BATCH
                while left and not self.ended.is_set():
                    if messages := jobs.get_many(left, timeout=5):
                        assert jobs.ack_many(messages)
                        left -= len(messages)
                self.done[number] += BATCH

    def count_under_a_lock(self):
        for number in count(1):
            with self.kv.lock("/locks/counter", ttl=60):
                assert self.kv.counter("turns").add() == number
            if self.ended.wait(0.1):
                return

    def watch_slowly(self):
        """It reads the counter's changes a second late."""
        with self.kv.watch("/etcray/counters/turns/value", start_revision=1) as changes:
            seen = 0
            while not self.ended.wait(1):
                while batch := changes.next_batch(0.01):
                    for event in batch.events:
                        seen += 1
                        assert int(event.value) == seen
            return seen


def serves_without(cluster, process_id):
    return (
        all(one.phase == "serving" and one.process_id != process_id for one in cluster.status().members)
        or None
    )


def check_history(kv):
    with pytest.raises(CompactedError):
        kv.get("/any", revision=2)
    ((first, last, revisions),) = kv.sql(
        "SELECT min(mod_revision), max(mod_revision), count(DISTINCT mod_revision) FROM history",
        timeout=300,
    ).fetchall()
    assert (first, revisions) == (2, last - 1)
    assert not kv.sql("SELECT * FROM gaps").fetchall()


def test_memory_and_quota_level_off_and_the_history_is_whole(tmp_path):
    with Cluster.launch(name="unattended", data_dir=tmp_path, listen="127.0.0.1:0") as cluster:
        kv, samples, began = cluster.client(timeout=30), [], time.monotonic()
        load = Load(kv)
        with ThreadPoolExecutor(WORKERS + 2) as threads:
            watcher = threads.submit(load.watch_slowly)
            running = [watcher, threads.submit(load.count_under_a_lock)]
            running += (threads.submit(load.work, number) for number in range(WORKERS))
            try:
                for sample in range(1, SAMPLES + 1):
                    while sum(load.done) < sample * ITEMS // SAMPLES:
                        for ended in filter(lambda one: one.done(), running):
                            ended.result()
                        time.sleep(0.2)
                    status = cluster.status()
                    memory = max(psutil.Process(one.process_id).memory_info().rss for one in status.members)
                    samples.append((memory // MIB, kv.status().db_size_in_use // MIB))
                    print(f"{time.monotonic() - began:.0f} s, {sum(load.done):,} items, MiB: {samples[-1]}")
                    if sample in KILLS:
                        wait_for(
                            partial(serves_without, cluster, kill_leader(cluster).process_id), "a restart"
                        )
            finally:
                load.ended.set()
            for one in running:
                one.result()
        assert watcher.result() > 100
        assert all(kv.queue(f"jobs{number}").join(timeout=0) for number in range(WORKERS))
        half = SAMPLES // 2
        for earlier, later in zip(
            zip(*samples[:half], strict=True), zip(*samples[half:], strict=True), strict=True
        ):
            assert median(later[half // 2 :]) < 1.1 * max(earlier), samples  # a rewrite is a brief peak
        check_history(kv)
