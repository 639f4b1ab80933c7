"""A light load that finds out when one endpoint serves puts, linearizable gets, a watch and lease renewals.

Requests are sent on a schedule, whatever became of the earlier ones, so no client timeout is part of a pause.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import count, pairwise
from time import perf_counter
from typing import Final

from etcray_bench.load.access import connect
from etcray_bench.load.connection import Call
from etcray_storage.proto import rpc_pb2 as rpc

TICK_SECONDS: Final = 0.1
"""The interval between requests of one kind, and so the shortest pause."""
REQUEST_SECONDS_MAX: Final = 5.0
LEASE_SECONDS: Final = 5
RENEW_TICKS: Final = 5
"""Like etcd's Go client, the prober checks twice a second for leases that have used a third of their TTL."""
KINDS: Final = ("put", "get", "watch")


class _Timed(Call):
    def __init__(self, times: list[float]) -> None:
        super().__init__()
        self._times = times

    def answered(self, message: bytes, now: float) -> None:
        self._times.append(now)

    def failed(self, error: str, now: float) -> None:
        """The next request is sent in any case."""


class Prober:
    """The client of one endpoint. All times come from perf_counter."""

    def __init__(self, endpoint: str, leases: Sequence[int]) -> None:
        self._endpoint = endpoint
        self._key = f"availability/{endpoint}".encode()
        self.served: dict[str, list[float]] = {kind: [] for kind in KINDS}
        # The leases are out of step, so that a fault meets them at different ages.
        step = LEASE_SECONDS / 3 / max(1, len(leases))
        self._renewed = {lease: [perf_counter() - at * step] for at, lease in enumerate(leases)}

    async def run(self) -> None:
        """Runs until it is cancelled or the connection is lost. Raises ConnectError."""
        connection = await connect(self._endpoint)
        put = rpc.PutRequest(key=self._key, value=bytes(256)).SerializeToString()
        get = rpc.RangeRequest(key=self._key).SerializeToString()
        watch = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=self._key))
        try:
            connection.open("/etcdserverpb.Watch/Watch", self).send(watch.SerializeToString())
            for tick in count():
                if connection.lost.done():
                    connection.lost.exception()  # the rest of the time counts as a pause
                    return
                connection.expire(perf_counter() - REQUEST_SECONDS_MAX, "timed out")
                connection.begin(_Timed(self.served["put"]), "/etcdserverpb.KV/Put", put)
                connection.begin(_Timed(self.served["get"]), "/etcdserverpb.KV/Range", get)
                for lease, times in self._renewed.items():
                    if tick % RENEW_TICKS == 0 and perf_counter() >= times[-1] + LEASE_SECONDS / 3:
                        renewal = rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString()
                        connection.begin(_Timed(times), "/etcdserverpb.Lease/LeaseKeepAlive", renewal)
                await asyncio.sleep(TICK_SECONDS)
        finally:
            connection.close()

    def received(self, message: bytes, now: float) -> None:
        if rpc.WatchResponse.FromString(message).events:
            self.served["watch"].append(now)

    def has_served_since(self, moment: float) -> bool:
        return all(times and times[-1] > moment for times in self.served.values())


def longest_pause(times: Sequence[float], begin: float, end: float) -> float:
    """The longest interval from `begin` to `end` that has none of these ascending times."""
    return max(b - a for a, b in pairwise([begin, *(one for one in times if begin < one < end), end]))
