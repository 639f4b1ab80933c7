"""The rate limiter and a cache beside Redis, with both systems' asyncio clients."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from importlib.util import find_spec
from typing import Any, Final

from etcray.client import GrantedLease
from etcray_bench.catalog import versus_redis_calls as calls
from etcray_bench.catalog.versus_redis_calls import ADMITTED, CACHED_READ, READ, REDIS, REFUSED, WRITE
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings
from etcray_bench.experiments.measuring import used_between
from etcray_bench.experiments.trial import Trial
from etcray_bench.processes import use_of
from etcray_bench.redis_server import DURABLE, find_redis, running_redis
from etcray_bench.results.records import RoleUse, Sample, Value
from etcray_bench.systems.spec import ETCRAY
from etcray_bench.systems.system import System

READS: Final = (READ, CACHED_READ)


def _prepare_etcray(trial: Trial) -> None:
    if trial.point["operation"] == REFUSED:
        trial.client.limiter(calls.LIMITER, calls.RATES[REFUSED], calls.PERIOD_SECONDS).try_acquire()
    elif trial.point["operation"] in READS:
        trial.client.dict(calls.CACHE).set_many(dict.fromkeys(calls.KEYS, calls.VALUE), ttl=calls.TTL_SECONDS)
        if trial.system.spec.history:
            trial.client.sql("SELECT 1")  # waits until the history has caught up


def _prepare_redis(client: Any, operation: Value) -> None:
    client.script_load(calls.GCRA)
    if operation == REFUSED:
        client.eval(calls.GCRA, 1, calls.LIMITER, calls.RATES[REFUSED], calls.PERIOD_SECONDS * 1_000)
    elif operation in READS:
        with client.pipeline() as pipeline:
            for key in calls.KEYS:
                pipeline.set(calls.CACHE + key, json.dumps(calls.VALUE), ex=calls.TTL_SECONDS)
            pipeline.execute()


@contextmanager
def _redis_for(point: PointValues, settings: Settings) -> Iterator[tuple[str, int, dict[str, Value]]]:
    """The URL, the process id and the conditions of a new Redis with the point's data."""
    with running_redis(settings.directory) as server:
        import redis

        client: Any = redis.Redis.from_url(server.url)
        with client:
            _prepare_redis(client, point["operation"])
            conditions: dict[str, Value] = {
                "system": REDIS,
                "members": 1,
                "appendfsync": DURABLE["appendfsync"],
                "redis": str(client.info("server")["redis_version"]),
                "redis_py": redis.__version__,
                "hiredis": find_spec("hiredis") is not None,
            }
        yield server.url, server.process_id, conditions


def revoke_leases(system: System) -> None:
    """A lease that is left, such as that of the receipts, would force a new cluster."""
    with system.client() as client:
        for lease in client.leases():
            GrantedLease(client, lease, 0, 0.0).revoke()


class VersusRedis(Experiment):
    """A point of Redis has the same cluster as the others. It stays idle, as etcd does beside etcray."""

    def makes_sense(self, point: PointValues) -> bool:
        return (point["store"], point["operation"]) != (REDIS, CACHED_READ)

    def check_installed(self, points: Sequence[PointValues]) -> None:
        if any(point["store"] == REDIS for point in points):
            find_redis()

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        measure = self._measure_redis if point["store"] == REDIS else super().measure
        sample = measure(system, point, settings, tell)
        return replace(sample, conditions={**sample.conditions, "value_bytes": calls.VALUE_BYTES})

    def _measure_redis(
        self, system: System, point: PointValues, settings: Settings, tell: Reporter
    ) -> Sample:
        if settings.address:
            raise LaboratoryError("Redis runs on this machine only: leave out --address")
        edges: list[Mapping[str, RoleUse]] = []
        with _redis_for(point, settings) as (url, process_id, conditions):

            def on_edge() -> None:
                edges.append({REDIS: use_of([process_id])})

            sample = self.run_load(system, {**point, calls.REDIS_URL: url}, settings, tell, on_edge)
        return replace(
            sample, system=REDIS, roles=used_between(edges), conditions={**sample.conditions, **conditions}
        )

    def clean_up(self, system: System, point: PointValues) -> None:
        if point["store"] == ETCRAY and point["operation"] != REFUSED:
            revoke_leases(system)
            super().clean_up(system, point)


VERSUS_REDIS = VersusRedis(
    "versus-redis",
    "How fast are the rate limiter and a cache, compared with Redis that syncs every write?",
    variables={
        "operation": [ADMITTED, REFUSED, WRITE, READ, CACHED_READ],
        "clients": [1, 64],
        "members": [3, 1],
        "store": [REDIS, ETCRAY],
    },
    quick={"operation": [ADMITTED, READ], "clients": 64, "members": 3},
    in_turns="store",
    interleaved=False,
    options={"connections": 1},
    workload=calls.limiter_or_cache,
    setup=_prepare_etcray,
    seconds=1.0,
    quick_seconds=1.0,
    plots=[
        Plot("bars", x="operation", lines=("store",)),
        Plot("bars", x="operation", lines=("store",), y="latency_ms_p50"),
    ],
    caption=(
        "Redis is one server with `appendfsync always` and no replica; its limiter is GCRA in Lua. It "
        "is measured again beside each number of etcray's `members`. The callers are tasks of one process, "
        "or of as many as `processes` says, and share its asyncio client and one key of the limiter. The "
        "cache has 1,000 JSON values of 256 bytes with a TTL. etcray's client answers `cached-read` from "
        "memory, and also `refused`, for which it asks the store once a second."
    ),
)
