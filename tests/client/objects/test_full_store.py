"""The client's own protocols on a store that is over its quota."""

from __future__ import annotations

import msgspec
import pytest

from etcray import Worker
from etcray.client import ExhaustedError, Put
from etcray.protocol.spec import Upkeep
from etcray.testing import LocalServer
from etcray_storage.protocol.limits import DISK_FREE_ENOUGH_BYTES, DISK_FREE_LOW_BYTES, MIB
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def limit_queues(server: LocalServer, quota_bytes: int) -> None:
    member, upkeep = (
        server._member,
        Upkeep(quota_bytes=16 * MIB, prefix_quotas=(("/etcray/queues/", quota_bytes),)),
    )
    member.set_overrides(msgspec.structs.replace(member.cluster, upkeep=upkeep).overrides)
    wait_for(lambda: member._require_open().duties.applier.machine.prefix_quotas or None, "the quota")


def test_a_crawler_neither_buys_room_with_a_traceback_nor_stores_one_for_a_refusal() -> None:
    with LocalServer() as server, server.client().queue("q", max_attempts=2, retry_delay=0) as queue:
        queue.put_new(range(100))
        limit_queues(server, 1_500)
        with pytest.raises(OSError, match="down"), queue.get(timeout=30):
            raise OSError("down") from ValueError("x" * 500)
        with pytest.raises(ExhaustedError, match="no room in queue 'q'"), queue.get(timeout=30) as message:
            message.ack(*queue.prepare_put_new(["a", "b"]))
        (letter,) = queue.dead_letters()
        assert ("no room" in letter.error, letter.traceback) == (True, "")


@pytest.mark.parametrize("is_alarmed", [True, False], ids=["alarm", "prefix quota"])
def test_workers_empty_a_pipeline_that_refuses_producers(is_alarmed: bool) -> None:
    with LocalServer() as server:
        producer, opened = server.client(), server._member._require_open()
        queue, machine = producer.queue("a/b", max_attempts=2), opened.duties.applier.machine
        queue.put_many(range(20))
        for name in ("named", "cancelled", "bad"):
            queue.put(name, id=name)
        if is_alarmed:
            opened.alarms._live_bytes = lambda: 1 << 40
            wait_for(lambda: machine.over_quota or None, "the alarm")
        else:
            limit_queues(server, 1_500)
        kv = server.client()
        queue, following = kv.queue("a/b", max_attempts=2), kv.queue("next")
        with pytest.raises(ExhaustedError, match="no room in queue 'a/b'"):
            queue.put("x" * 1_000)
        with pytest.raises(ExhaustedError, match="no room in queue 'a/b'"):
            kv.txn().then(queue.prepare_put("x" * 1_000)).commit()
        assert queue.cancel("cancelled")
        queue.get(timeout=30).release()
        queue.get(timeout=30).ack(following.prepare_put(1), Put("/done", "1"))
        queue.get(timeout=30)
        server.expire_lease(kv.get_prefix("/etcray/queues/a%2Fb/consumers/").kvs[0].lease)

        def work(message):
            if message.value == "bad":
                raise ValueError("x" * 5_000)
            return message.value

        with Worker(server.client().queue("a/b", max_attempts=2), work, concurrency=4, rate=1_000):
            assert queue.join(60)
        assert queue.result("named") == "named"
        queue.discard_all()
        assert [queue.status(one).state for one in ("named", "bad")] == ["unknown", "failed"]
        assert [letter.id for letter in queue.dead_letters()] == ["bad"]
        assert queue.retry_dead() == 1
        following.get(timeout=30).ack()
        assert bool(machine.over_quota) == is_alarmed


def test_a_full_disk_goes_before_the_quota_until_it_has_enough_space() -> None:
    with LocalServer() as server:
        opened, queue = server._member._require_open(), server.client().queue("q")
        alarms, machine = opened.alarms, opened.duties.applier.machine
        queue.put(1)
        alarms._live_bytes, alarms._free_bytes = lambda: 1 << 40, lambda: 0
        wait_for(lambda: (machine.low_on_space and not machine.over_quota) or None, "the disk's alarm")
        alarms._free_bytes = lambda: DISK_FREE_LOW_BYTES + 1
        alarms.do_round()
        with pytest.raises(ExhaustedError, match="database space exceeded"):
            queue.get(timeout=0)
        alarms._free_bytes = lambda: DISK_FREE_ENOUGH_BYTES
        wait_for(lambda: machine.over_quota or None, "the quota's alarm")
        queue.get(timeout=30).ack()
