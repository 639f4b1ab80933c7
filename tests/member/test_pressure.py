"""By default, old revisions are compacted only when they press on the quota or on memory."""

from __future__ import annotations

import os
import random
import time

import pytest
from msgspec.structs import replace

from etcray.member.maintenance import pressure
from etcray.member.maintenance.pressure import MEMORY_BYTES_MAX, Use, relief_for
from etcray.protocol.spec import Upkeep
from etcray.testing import LocalServer
from etcray_storage.errors import NO_SPACE
from etcray_storage.protocol.limits import MIB
from tests.member.local_cluster import STEADY, LocalCluster
from tests.member.test_alarms import Puts, opened
from tests.waiting import wait_for

QUOTA = 2048 * MIB


@pytest.mark.parametrize("seed", range(20))
def test_a_store_whose_keys_fit_never_fills_and_keeps_most_of_what_it_may(seed):
    rng = random.Random(seed)
    current, old, memory, compactions = int(QUOTA * rng.uniform(0, 0.9)), 0, 0, 0
    step, memory_step = rng.randrange(MIB, QUOTA // 100), rng.choice([0, 10 * MIB])
    for _ in range(2_000):
        old, memory = old + step, memory + memory_step
        assert current + old < QUOTA
        assert memory <= MEMORY_BYTES_MAX + memory_step
        if relief := relief_for(Use(QUOTA, current + old, current, old, memory, is_refusing=False)):
            assert current + old > QUOTA / 2 or memory > MEMORY_BYTES_MAX
            share = min(relief.stored / old, relief.memory / memory if memory else 1)
            assert 0.4 < share < 0.7
            old, memory, compactions = int(old * share), int(memory * share), compactions + 1
    assert compactions


def test_a_full_store_gets_below_the_use_at_which_the_alarm_ends():
    for percent in range(90):
        current = QUOTA * percent // 100
        relief = relief_for(Use(QUOTA, QUOTA + 1, current, QUOTA + 1 - current, 0, is_refusing=True))
        assert (relief.is_urgent, current + relief.stored < QUOTA * 0.9) == (True, True)


def test_old_revisions_never_take_more_memory_than_a_small_quota():
    assert relief_for(Use(128 * MIB, MIB, 0, MIB, 129 * MIB, is_refusing=False)).is_urgent


def test_without_a_quota_only_memory_counts():
    assert relief_for(Use(0, 100 * QUOTA, 0, 100 * QUOTA, MEMORY_BYTES_MAX, is_refusing=False)) is None
    assert relief_for(Use(0, QUOTA, 0, QUOTA, MEMORY_BYTES_MAX + 1, is_refusing=False)).stored == QUOTA


def test_the_newest_revisions_are_spared():
    settling = pressure.Settling(0.0)
    for tenth in range(100):
        settling.note(tenth / 10, 1_000 + tenth)
        assert settling.revision <= 1_000 + tenth - 20
    assert settling.revision >= 1_000 + 99 - 42


@pytest.mark.slow
def test_a_store_that_old_revisions_have_stopped_recovers_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(pressure, "SETTLING_SECONDS", 0.2)
    never = Upkeep(quota_bytes=2 * MIB, keeps_all=True)
    with LocalCluster(tmp_path, nodes=1, timing=STEADY, upkeep=never) as cluster:
        puts, member = Puts(cluster), cluster.spec.members[0].id
        wait_for(lambda: puts.put(b"key", os.urandom(100_000)) == NO_SPACE.number or None, "a full store")
        assert cluster.leader().status().compact_revision < 0
        cluster.store_settings(replace(cluster.spec, upkeep=Upkeep(quota_bytes=2 * MIB)))
        cluster.stop(member)
        cluster.start(member)
        wait_for(lambda: puts.put() == 0 or None, "puts to be taken again")
        status = cluster.leader().status()
        assert 0 < status.compact_revision < status.revision - 3


@pytest.mark.slow
def test_a_revision_is_spared_for_as_long_as_a_scan_reads_it(monkeypatch):
    for name, value in {
        "SETTLING_SECONDS": 0.1,
        "NEW_LEADER_SECONDS": 0,
        "MEMORY_BYTES_MAX": 100_000,
    }.items():
        monkeypatch.setattr(pressure, name, value)
    with LocalServer() as server, server.client() as kv:
        kv.dict("/todo/").set_many(dict.fromkeys(map(str, range(1_000)), 0))
        revision = kv.get_prefix("/todo/", limit=500).revision
        kv.delete("/todo/", prefix=True)
        time.sleep(1)
        assert kv.get("/todo/1", revision=revision)
        monkeypatch.setattr(server._member._require_open().duties, "_reads", pressure.Reads())
        monkeypatch.setattr(pressure, "READ_SECONDS", 0)
        wait_for(lambda: server._member.status().compact_revision > revision or None, "a compaction")


def test_a_watcher_that_catches_up_spares_the_previous_values():
    with LocalServer() as server, server.client() as kv:
        kv.put("key", "1")
        revision, duties = kv.put("key", "2").revision, server._member._require_open().duties
        with kv.watch("key", start_revision=revision, prev_kv=True) as watch:
            assert next(watch).prev_kv.value == b"1"
        wait_for(
            lambda: any(one[1] == revision - 1 for one in list(duties._reads._noted)) or None, "the read"
        )


def test_a_read_spares_its_revision_for_a_while():
    reads, none = pressure.Reads(), 10**18
    found = [
        reads.note(now, oldest) for now, oldest in [(0, 5), (60, 9), (119, none), (121, none), (181, none)]
    ]
    assert found == [5, 5, 5, 9, none]


@pytest.mark.slow
def test_an_idle_member_frees_the_memory_of_all_compacted_changes(tmp_path, monkeypatch):
    monkeypatch.setattr("etcray_storage.mvcc.memory.store.TRIM_STEPS_MAX", 5)
    with LocalCluster(tmp_path, nodes=1) as cluster:
        puts = Puts(cluster)
        for number in range(100):
            puts.put(b"%d" % number)
        puts.delete_all()
        puts.compact(cluster.leader().status().revision)
        index = opened(cluster, cluster.spec.members[0].id).applier.machine._store.index
        wait_for(lambda: not index._newest or None, "an empty index")
