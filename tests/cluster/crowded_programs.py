"""What `test_crowded_ray` runs on its host."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from itertools import islice

import pyarrow as pa
import ray

from etcray import Client

VALUES, VALUE_BYTES = 20, 300_000


def fill_object_store() -> list[object]:
    """As another job would. The objects stay in memory while the result is kept."""
    ray.init("auto", log_to_driver=False)
    held = []
    for size in (5_000_000, 150_000):
        with suppress(ray.exceptions.OutOfDiskError, ray.exceptions.ObjectStoreFullError):
            for _ in range(100):
                held.append(ray.get(ray.put(pa.array([bytes(size)]))))
            raise AssertionError("the object store does not get full")
    return held


def use_beside_a_full_object_store(endpoint: str) -> None:
    held = fill_object_store()
    values = {f"/large/{number:02}".encode(): os.urandom(VALUE_BYTES) for number in range(VALUES)}
    with Client(endpoint, timeout=60.0) as client:
        for key, value in values.items():
            client.put(key, value)
        assert {pair.key: pair.value for pair in client.get_prefix("/large/")} == values
        with client.watch("/large/", prefix=True, start_revision=1) as watch:
            assert {event.kv.key: event.kv.value for event in islice(watch, VALUES)} == values
        rows = client.sql("SELECT key, value FROM history WHERE key_text LIKE '/large/%'")
        assert dict(tuple(row) for row in rows) == values
        assert client.put("/large/00", "small", prev_kv=True).prev_kv.value == values[b"/large/00"]
    del held


def put(endpoint: str) -> None:
    """Within less time than a connection with Ray's own settings takes to fail."""
    with Client(endpoint, timeout=60.0) as client:
        client.put("/small", "value")
        assert list(client.sql("SELECT 1 FROM history WHERE key_text = '/small'"))


if __name__ == "__main__":
    {"use": use_beside_a_full_object_store, "put": put}[sys.argv[1]](sys.argv[2])
