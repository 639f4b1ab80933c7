"""A cancellation stops no query but its own, whenever it reaches the worker."""

import random
import threading
from contextlib import closing

import pytest

from etcray_storage.history.rows import empty_sides
from etcray_storage.query.messages import CANCELLED, Query
from etcray_storage.query.workers.pool import QueryPool
from tests.history.model import open_store

pytestmark = pytest.mark.slow


def test_the_next_query_runs(tmp_path):
    rng = random.Random(1)
    with closing(open_store(tmp_path)) as store, closing(QueryPool(tmp_path, 1)) as pool:
        snapshot = store.snapshot()

        def error_of(query_id):
            return pool.run(Query(query_id, "SELECT 1"), snapshot, empty_sides()).error_code

        assert error_of("ended") == ""
        worker = pool._processes[0]
        worker.interrupt("ended")
        assert error_of("next") == ""
        for number in range(10):
            timer = threading.Timer(rng.uniform(0, 0.04), worker.interrupt, [str(number)])
            timer.start()
            assert error_of(str(number)) in ("", CANCELLED)
            timer.join()
            assert error_of(f"after {number}") == ""
        snapshot.release()
