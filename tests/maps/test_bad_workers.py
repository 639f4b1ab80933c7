"""Exactly the bad items fail in the actors of `start_workers` and `drain`."""

import contextvars
import sqlite3

import pytest

from etcray.maps.workers import shortage
from tests import bad_items
from tests.suites import seeds

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("way", ["start_workers", "drain"])
@pytest.mark.parametrize("seed", seeds(1, long=4))
def test_exactly_the_bad_items_fail(cluster, way, seed):
    class Model(bad_items.Model):
        """With one place, its calls need what it has set up in its thread."""

        def __init__(self):
            super().__init__(places)
            self.database, self.setting = sqlite3.connect(":memory:"), contextvars.ContextVar("setting")
            self.setting.set(1)

        def __call__(self, message):
            if places == 1:
                self.database.execute("SELECT ?", [self.setting.get()])
            return super().__call__(message)

    is_drain = way == "drain"  # It has no time limit, and stores no results.
    kinds = [one for one in bad_items.KINDS if not is_drain or one not in ("overlong", "unstorable")]
    items, places = bad_items.mixed(seed, kinds), 1 if is_drain or seed % 2 else 4
    with cluster.client() as kv:
        queue = kv.queue(f"{way}-{seed}", ttl=2, max_attempts=1)
        ids = queue.put_many(items)
        if is_drain:
            with pytest.warns(RuntimeWarning, match="4 dead letters"):
                cluster.drain(Model, queue, max_tasks=1)
        else:
            with cluster.start_workers(Model, queue, concurrency=places, time_limit=bad_items.TIME_LIMIT):
                assert queue.join(120)
        bad_items.check(queue, ids, items)
        queue.delete()


@pytest.mark.filterwarnings("error:.*have not started:RuntimeWarning")
def test_workers_say_which_resource_they_wait_for(cluster, monkeypatch):
    monkeypatch.setattr(shortage, "PATIENCE_SECONDS", 0)
    with cluster.client() as kv, pytest.raises(RuntimeWarning, match="waiting for 1 lathe"):
        cluster.start_workers(print, kv.queue("turning"), ray_options={"resources": {"lathe": 1}})
