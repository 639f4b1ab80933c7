"""The benchmarks' watchers: what they count is what was delivered, and what is wrong is noticed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from etcray_bench.load import CheckFailedError, Load
from etcray_bench.load.driver import Driver
from etcray_bench.load.keys import Values
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.watch_idle import run_idle
from etcray_bench.load.watching import Watchers, WatchStream, has_events, split
from etcray_storage.proto import kv_pb2, rpc_pb2
from tests.benchmarks.load.test_workloads import run_answered


def response(watch_id: int, *events: tuple[int, bytes, bytes]) -> bytes:
    return rpc_pb2.WatchResponse(
        header=rpc_pb2.ResponseHeader(cluster_id=2**63, member_id=5, revision=9, raft_term=2),
        watch_id=watch_id,
        events=[
            kv_pb2.Event(kv=kv_pb2.KeyValue(key=key, value=value, mod_revision=revision))
            for revision, key, value in events
        ],
    ).SerializeToString()


@pytest.mark.slow
@pytest.mark.parametrize("watchers_per_stream", [1, 7])
def test_every_watcher_gets_every_event(server: str, watchers_per_stream: int) -> None:
    load = Load(
        endpoints=(server,),
        workload="watch",
        watchers=20,
        clients=3,
        watchers_per_stream=watchers_per_stream,
        connections=2,
        seconds=0.3,
        warmup_seconds=0.1,
        keys=10,
        prefix="watch-load/",
    )
    result, _, _ = run_answered(load)
    assert result.operations > 0
    assert result.checked.events >= result.operations
    assert result.checked.events == 20 * result.checked.puts
    assert result.by_operation.keys() == {"delivery", "put"}
    assert result.latency == result.by_operation["delivery"].latency
    assert 0 < result.latency_ms["p50"] <= result.latency_ms["p99"]


@pytest.mark.slow
def test_idle_watchers_are_all_there_and_told_of_their_key_only(server: str) -> None:
    measured = iter([{"all": 1_000}, {"all": 5_000}])
    result = run_idle([server], 700, 3, lambda: next(measured))
    assert result.events_checked == 50
    assert (result.bytes_before, result.bytes_after) == ({"all": 1_000}, {"all": 5_000})


@pytest.mark.parametrize("watch_id", [0, 1, 127, 128, 16_383, 16_384, 2**40])
def test_a_response_is_cut_behind_its_watch_id(watch_id: int) -> None:
    message = response(watch_id, (7, b"k", b"v"), (8, b"k", b"w"))
    found, tail = split(message)
    assert (found, has_events(tail)) == (watch_id, True)
    assert rpc_pb2.WatchResponse.FromString(tail).events == rpc_pb2.WatchResponse.FromString(message).events


def test_what_is_no_event_is_told_apart() -> None:
    created = rpc_pb2.WatchResponse(header=rpc_pb2.ResponseHeader(revision=3), watch_id=4, created=True)
    watch_id, tail = split(created.SerializeToString())
    assert (watch_id, has_events(tail)) == (4, False)
    created.canceled = True
    with pytest.raises(CheckFailedError, match="unexpected watch response"):
        has_events(split(created.SerializeToString())[1])


def with_one_put_under_way(check: Callable[[Watchers, WatchStream, bytes, bytes], None]) -> None:
    """Two watchers of one writer that has sent its first put."""

    async def run() -> None:
        load = Load(endpoints=("127.0.0.1:1",), workload="watch", watchers=2, clients=1, value_bytes=30)
        driver = Driver(load, [0], 0, 1)
        watchers = Watchers(load, Ledger(load.keys), 10, driver)
        driver.clients[0].missing = 3
        check(watchers, WatchStream(watchers, 2), b"bench/00000000", Values(load).value(0, 0, 30))

    asyncio.run(run())


def test_an_event_counts_once_for_each_watcher() -> None:
    def check(watchers: Watchers, stream: WatchStream, key: bytes, value: bytes) -> None:
        for watch_id in (1, 0):
            stream.received(response(watch_id, (11, key, value)), 1.0)
        assert (stream.seen, watchers.changes) == ([1, 1], [(11, 0, 0)])

    with_one_put_under_way(check)


def test_repeated_and_missing_events_fail_the_check() -> None:
    def check(watchers: Watchers, stream: WatchStream, key: bytes, value: bytes) -> None:
        first, second = (11, key, value), (12, key, value)
        stream.received(response(0, first), 1.0)
        with pytest.raises(CheckFailedError, match="watcher 0 expected change 2, but got 1"):
            stream.received(response(0, first), 1.0)
        with pytest.raises(CheckFailedError, match="revision 11 arrived after one of 11"):
            stream.received(response(0, first, second), 1.0)
        with pytest.raises(CheckFailedError, match="two watchers saw different events"):
            stream.received(response(1, second), 1.0)

    with_one_put_under_way(check)


def test_an_altered_event_fails_the_check() -> None:
    def check(watchers: Watchers, stream: WatchStream, key: bytes, value: bytes) -> None:
        later = value[:19] + b"1" + value[20:]
        for event, found in (
            ((11, key, later), "nobody waits for put 1 of 0"),
            ((11, key, value[:-1]), "29 bytes that were never written"),
            ((11, b"other", value), "other"),
        ):
            with pytest.raises(CheckFailedError, match=found):
                stream.received(response(0, event), 1.0)
            watchers.changes.clear()

    with_one_put_under_way(check)
