"""The unmeasured setup and teardown of a load: delete old keys, preload keys, and revoke leases."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

import msgspec

from etcray_bench.load.clients import Steps, Stepwise, Writer
from etcray_bench.load.driver import Driver
from etcray_bench.load.errors import LoadError
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.messages import DELETE_RANGE, LEASE_REVOKE, delete, keys_at_once, lease_request
from etcray_bench.load.mixes import Mix
from etcray_bench.load.operations import Operations
from etcray_bench.load.options import WRITERS_MAX, Load
from etcray_bench.load.single_key import revision_of

PRELOADERS: Final = 4
"""Concurrent clients of the preload. More would run into the limits of a store's queues."""
REVOKERS: Final = 64
REQUEST_SECONDS_MAX: Final = 120.0
"""The timeout of a request. It is long because a single request may delete a million keys."""

Thing = TypeVar("Thing")


async def empty_and_preload(load: Load, ledger: Ledger, on_progress: Callable[[int], None]) -> int:
    """Delete the keys under the prefix, and preload keys into the store and the ledger if the load needs
    them. Returns the store's revision afterwards."""
    operations = Operations(load, ledger, random.Random(load.seed))
    space = operations.space
    step = keys_at_once(space, operations.values)
    revisions: list[int] = []

    def empty(writer: Writer, prefix: bytes) -> Steps:
        revisions.append(revision_of((yield DELETE_RANGE, delete(prefix, space.end))))

    def preload(writer: Writer, first: int) -> Steps:
        last = min(first + step, load.keys)
        yield from operations.put_many(writer, range(first, last))
        on_progress(last)

    await _do_all(load, 1, [space.prefix], empty)
    if load.is_preloaded:
        await _do_all(load, PRELOADERS, range(0, load.keys, step), preload)
    return max(revisions + list(ledger.revisions))


async def revoke_all(load: Load, ledger: Ledger) -> None:
    """Revoke the leases that the run has left."""

    def revoke(writer: Writer, lease: int) -> Steps:
        revision_of((yield LEASE_REVOKE, lease_request(lease)))

    leases = ledger.leases - ledger.revoked - ledger.uncertain_leases
    if leases:
        await _do_all(load, REVOKERS, list(leases), revoke)


async def _do_all(
    load: Load, clients_max: int, things: Sequence[Thing], do: Callable[[Writer, Thing], Steps]
) -> None:
    """Run `do` for each of `things`, on up to `clients_max` clients. Raises LoadError if a request fails."""
    left = iter(things)

    def work(writer: Writer) -> Steps:
        for thing in left:
            yield from do(writer, thing)

    calm = msgspec.structs.replace(
        load, rate=None, processes=1, tolerate_failures=False, request_seconds_max=REQUEST_SECONDS_MAX
    )
    first = WRITERS_MAX + 1
    driver = Driver(calm, range(first, first + min(clients_max, len(things))), 0, 1)
    driver.workload = Mix({"preparation": 1.0}, [Stepwise("preparation", work)], random.random)
    try:
        await driver.connect()
        driver.begin(0.0)
        driver.stop()  # each goes on with the one operation that it has begun
        await asyncio.wait([driver.broken, driver.drained], return_when=asyncio.FIRST_COMPLETED)
        if driver.broken.done():
            driver.broken.result()
    finally:
        driver.close()
    if driver.recorder.failures:
        raise LoadError(f"a setup or verification request failed: {next(iter(driver.recorder.failures))}")
