"""The workload of `versus_redis`. It runs in the load generator's process, and checks every answer."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any, Final

from etcray.client import AsyncClient
from etcray_bench.load.own import Worker

REDIS: Final = "redis"
REDIS_URL: Final = "redis_url"
"""The entry of a worker's point that has the server's address."""

ADMITTED: Final = "admitted"
REFUSED: Final = "refused"
WRITE: Final = "write"
READ: Final = "read"
CACHED_READ: Final = "cached-read"

LIMITER: Final = "api"
RATES: Final = {ADMITTED: 10**9, REFUSED: 1}
PERIOD_SECONDS: Final = 3_600
CACHE: Final = "cache/"
KEYS: Final = tuple(map(str, range(1_000)))
VALUE_BYTES: Final = 256
VALUE: Final = "x" * (VALUE_BYTES - len('""'))
TTL_SECONDS: Final = 3_600

GCRA: Final = """
local rate, period_ms = tonumber(ARGV[1]), tonumber(ARGV[2])
local time = redis.call('TIME')
local now = time[1] * 1e6 + time[2]
local due = math.max(tonumber(redis.call('GET', KEYS[1]) or 0), now) + math.ceil(period_ms * 1e3 / rate)
local wait = due - now - period_ms * 1e3
if wait > 0 then return wait end
redis.call('SET', KEYS[1], string.format('%.0f', due), 'PX', period_ms)
return 0
"""
"""The generic cell rate algorithm. Returns the microseconds until a retry, or 0 if the call is admitted."""

RunOperation = Callable[[str], Awaitable[bool]]
"""Does one operation, for which it may use the cache key. Returns whether the answer is the expected one."""


def _of_etcray(client: AsyncClient, operation: str) -> RunOperation:
    limiter = client.limiter(LIMITER, RATES.get(operation, 1), PERIOD_SECONDS)
    entries = client.dict(CACHE).cached() if operation == CACHED_READ else client.dict(CACHE)

    async def decide(_: str) -> bool:
        return (await limiter.try_acquire()).allowed == (operation == ADMITTED)

    async def write(key: str) -> bool:
        await entries.set(key, VALUE, ttl=TTL_SECONDS)
        return True

    async def read(key: str) -> bool:
        return bool(await entries.get(key) == VALUE)

    return decide if operation in RATES else write if operation == WRITE else read


@cache
def _redis_client(url: str) -> Any:
    """All callers share it, and its pool has a connection for each. It ends with the generator's process."""
    import redis.asyncio

    return redis.asyncio.Redis.from_url(url, max_connections=2**16)


def _of_redis(url: str, operation: str) -> RunOperation:
    client = _redis_client(url)
    script = client.register_script(GCRA)

    async def decide(_: str) -> bool:
        wait = await script([LIMITER], [RATES[operation], PERIOD_SECONDS * 1_000])
        return bool(wait == 0) == (operation == ADMITTED)

    async def write(key: str) -> bool:
        return bool(await client.set(CACHE + key, json.dumps(VALUE), ex=TTL_SECONDS))

    async def read(key: str) -> bool:
        return bool(json.loads(await client.get(CACHE + key)) == VALUE)

    return decide if operation in RATES else write if operation == WRITE else read


async def limiter_or_cache(client: AsyncClient, worker: Worker) -> None:
    state, operation = vars(worker), worker.point["operation"]
    if worker.step == 0:
        url = worker.point.get(REDIS_URL)
        state["call"] = _of_redis(url, operation) if url else _of_etcray(client, operation)
    if not await state["call"](worker.random.choice(KEYS)):
        raise ValueError(f"a wrong answer in the operation {operation!r}")
