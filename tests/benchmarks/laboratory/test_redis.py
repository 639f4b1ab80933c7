"""The Redis that experiments compare with. `test_experiments_run` runs the comparison."""

from __future__ import annotations

import psutil
import pytest

from etcray_bench import redis_server
from etcray_bench.catalog.registry import find
from etcray_bench.catalog.versus_redis_calls import GCRA
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.runner import Request, run_experiment

NEEDS_REDIS = pytest.mark.long(part="laboratory")


@pytest.mark.parametrize(
    ("program", "advice"), [(None, "Debian: redis-server"), ("redis-server", "pip install redis")]
)
def test_a_missing_redis_is_reported_before_anything_starts(tmp_path, monkeypatch, program, advice):
    monkeypatch.setattr(redis_server.shutil, "which", lambda name: program)
    monkeypatch.setattr(redis_server, "find_spec", lambda name: None)
    with pytest.raises(LaboratoryError, match=advice):
        run_experiment(find("versus-redis"), {}, Request(results=tmp_path / "results.duckdb"))
    assert not list(tmp_path.iterdir())
    find("versus-redis").check_installed([{"store": "etcray"}])


@NEEDS_REDIS
def test_redis_syncs_each_write_limits_calls_and_leaves_nothing(tmp_path):
    import redis

    with redis_server.running_redis(tmp_path) as server, redis.Redis.from_url(server.url) as client:
        assert client.config_get("appendonly") == {"appendonly": "yes"}
        assert client.config_get("appendfsync") == {"appendfsync": "always"}
        waits = [client.eval(GCRA, 1, "key", 3, 3_600_000) for _ in range(5)]
        assert [round(wait / 60e6) for wait in waits] == [0, 0, 0, 20, 20]
    assert not psutil.pid_exists(server.process_id)
    assert not list(tmp_path.iterdir())


@NEEDS_REDIS
def test_a_redis_that_does_not_start_says_why(tmp_path):
    with (
        pytest.raises(LaboratoryError, match=r"(?s)did not start.*sometimes"),
        redis_server.running_redis(tmp_path, {"appendfsync": "sometimes"}),
    ):
        pass
