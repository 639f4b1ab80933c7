"""Locks and elections ignore other keys below their name, and wait for every contender."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from etcray.client import Client, Put
from etcray.client.core import recipes
from etcray_bench.etcd import EtcdCluster
from tests.client.test_locks import end, etcdctl, first_line, until_queued


def add_neighbours(kv: Client, draw: random.Random, lease: int) -> None:
    """Ordinary keys and those of longer names. Keys of one transaction share their create revision."""
    names = ["model", "", "0", "cafe", "z", "2026/1f", f"2026/{lease:x}", *(f"n{n}" for n in range(20))]
    chosen = draw.sample(names, draw.choice([0, 1, 7, 8, 9, 25]))
    kv.txn().then(*(Put(f"data/{name}", "x", lease=draw.choice([0, lease])) for name in chosen)).commit()


@pytest.mark.slow
def test_only_contenders_count(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recipes, "PAGE_KEYS", 7)
    lease = client.lease(60)
    for seed in range(12):
        draw = random.Random(seed)
        client.delete("data/", prefix=True)
        add_neighbours(client, draw, lease.id)
        assert client.election("data").leader() is None
        with client.lock("data", timeout=0) as held:
            add_neighbours(client, draw, lease.id)
            assert not client.lock("data").acquire(0)
            leader = client.election("data").leader()
            assert leader is not None
            assert leader.key == held.key
        with client.lock("data", timeout=0):
            pass
    lease.revoke()


def test_a_waiter_behind_other_keys_gets_its_turn(client: Client) -> None:
    waiter = client.lock("data")
    with ThreadPoolExecutor(1) as pool, client.lock("data/2026"):
        with client.lock("data", timeout=0):
            client.txn().then(*(Put(f"data/n{n}", "") for n in range(20))).commit()
            waiting = pool.submit(waiter.acquire, 20)
            until_queued(client, "data", 23)
            assert not waiting.done()
            released_after = client.put("mark", "").revision
        assert waiting.result()
        assert waiter.revision > released_after
        waiter.release()


def test_an_observer_sees_only_leaders(client: Client) -> None:
    client.put("top/old", "no")
    with ThreadPoolExecutor(1) as pool, closing(client.election("top").observe()) as leaders:
        seen = pool.submit(next, leaders)
        with client.election("top/sub") as nested, client.election("top") as election:
            nested.campaign("no")
            election.campaign("me")
            assert seen.result(10).value == b"me"


@pytest.mark.parametrize("name", ["{:x}", "{:d}", "694d77aa9e38260f"], ids=["hex", "decimal", "resumed"])
def test_the_keys_of_other_clients_are_contenders(client: Client, name: str) -> None:
    lease = client.lease(60)
    client.put("data/" + name.format(lease.id), "", lease=lease)
    assert not client.lock("data").acquire(0)
    lease.revoke()


def test_etcdctl_holds_the_lock_behind_other_keys(store: Client, etcd: EtcdCluster) -> None:
    theirs = etcdctl(etcd, "lock", "data")
    try:
        assert first_line(theirs).startswith("data/")
        store.txn().then(*(Put(f"data/n{n}", "") for n in range(20))).commit()
        assert not store.lock("data").acquire(0)
    finally:
        end(theirs)
    with store.lock("data", timeout=10):
        pass
