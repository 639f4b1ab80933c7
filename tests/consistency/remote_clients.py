"""`python -m tests.consistency.remote_clients HOST...` records a history on hosts that run etcray and etcd.

It also sends a write to each store on each host at a fixed rate, and prints when one is acknowledged. After
SIGINT it runs both checkers on etcray's history, and fails if they find a violation."""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from contextlib import closing, suppress

import uvloop

from etcray_storage.errors import Code
from etcray_storage.proto import rpc_pb2 as rpc
from tests.consistency.additions import as_transactions
from tests.consistency.clients import connect
from tests.consistency.mix import EVERYTHING
from tests.consistency.recorder import DEADLINE_SECONDS, Clients, Truth
from tests.consistency.revision_checker import check_revisions
from tests.consistency.search_checker import check_windows
from tests.waiting import until_next_tick

PORTS = {"etcray": 2379, "etcd": 2479}
PROBE_SECONDS = 0.2
REST_SECONDS = 30.0
WRITE = rpc.DeleteRangeRequest(key=b"/absent").SerializeToString()
"""It goes through the Raft log, but makes no revision, so the history need not have it."""


async def probe(store: str, host: str) -> None:
    def on_end(_message: bytes, code: int, _text: str, _now: float) -> None:
        nonlocal served_at
        if code == Code.OK:
            served_at = time.monotonic()
            print(f"served {store} {host} {served_at:.3f}")

    while True:
        with suppress(OSError), closing(await connect(f"{host}:{PORTS[store]}")) as line:
            served_at = time.monotonic()
            while not line.is_lost and time.monotonic() < served_at + DEADLINE_SECONDS:
                line.call("/etcdserverpb.KV/DeleteRange", WRITE, on_end)
                await asyncio.sleep(until_next_tick(PROBE_SECONDS) + 0.002)
        await asyncio.sleep(PROBE_SECONDS)


async def record(hosts: list[str]) -> None:
    endpoints, interrupted = [f"{host}:{PORTS['etcray']}" for host in hosts], asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, interrupted.set)
    clients, truth = Clients(endpoints, seed=1, count=6, pause_seconds=0.5), Truth(endpoints)
    probes = [asyncio.create_task(probe(store, host)) for store in PORTS for host in hosts]
    await clients.open()
    truth.open()
    await clients.ask_until_answered(EVERYTHING)
    clients.run()
    while not interrupted.is_set():
        await clients.rest()
        with suppress(TimeoutError):
            await asyncio.wait_for(interrupted.wait(), REST_SECONDS)
    for task in probes:
        task.cancel()
    clients.stop()
    await clients.idle()
    await truth.reached((await clients.ask_until_answered(EVERYTHING)).revision)
    await clients.close()
    await truth.close()

    operations = as_transactions(clients.operations, truth.events)
    verdict = check_revisions(operations, truth.events)
    report = check_windows(operations, truth.events, verdict.applied, EVERYTHING)
    print(f"checked: {verdict.describe()}; {len(report.illegal)} of {report.windows} windows illegal")
    assert verdict.ok
    assert report.ok


if __name__ == "__main__":
    uvloop.run(record(sys.argv[1:]))
