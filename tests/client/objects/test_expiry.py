"""TTLs and limiters through the clients, on etcray and on etcd."""

import asyncio
import pickle
import random
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from etcray.client import AsyncClient, CodecError, RateLimitedError
from etcray.client.objects import updates
from etcray.testing import LocalServer
from etcray_storage.protocol import deadlines
from tests.waiting import wait_for


def seconds_left(kv, key):
    return deadlines.time_ms_of(kv.get(key).lease) / 1000 - time.time()


def test_every_write_takes_a_ttl(kv):
    entries, queue = kv.dict("/d/"), kv.queue("q")
    queue.put(1)
    entries.set("set", 1, ttl=100)
    entries.set_many({"many": 1}, ttl=100)
    entries.modify("modify", abs, 1, ttl=100)
    assert entries.setdefault("default", 1, ttl=100) == 1
    assert entries.setdefault("default", 2, ttl=5_000) == 1
    kv.txn().then(entries.prepare_set("txn", 1, ttl=100)).commit()
    with queue:
        queue.get().ack(entries.prepare_set("ack", 1, ttl=100))
    entries.modify("set", abs)
    assert len(entries) == 6
    assert all(60 < seconds_left(kv, f"/d/{key}") <= 100 for key in entries)
    entries["set"] = 2
    assert kv.get("/d/set").lease == 0


def test_later_additions_keep_the_deadline_of_a_counter(kv):
    counter, key = pickle.loads(pickle.dumps(kv.counter("c", ttl=100))), "/etcray/counters/c/value"
    with counter._client:
        counter.add()
    deadline = kv.get(key).lease
    assert 60 < seconds_left(kv, key) <= 100
    assert (kv.counter("c", ttl=5_000).add(), kv.counter("c").add(), kv.counter("c").add(2**70)) == (
        2,
        3,
        2**70 + 3,
    )
    assert kv.get(key).lease == deadline


def test_an_overdue_entry_is_missing_for_every_call_before_the_store_deletes_it(kv):
    entries, overdue = kv.dict("/d/"), kv.lease(600, deadlines.at(time.time_ns() // 10**6 - 1))
    entries["kept"] = 1
    cached = entries.cached()
    for check in (
        lambda d: d.get("k") is None and "k" not in d and d.get_many(["k"]) == {},
        lambda d: (len(d), list(d), d.snapshot()) == (1, ["kept"], {"kept": 1}),
        lambda d: d.pop("k", None) is None,
        lambda d: not d.delete("k"),
        lambda d: d.setdefault("k", 2) == 2,
        lambda d: d.setdefault("k", 2, ttl=60) == 2,
        lambda d: d.modify("k", abs, 2) == 2 == d["k"],
    ):
        for handle in (entries, cached):
            kv.put("/d/k", "1", lease=overdue)
            assert check(handle)
    cached.close()
    kv.put("/etcray/counters/c/value", "7", lease=overdue)
    assert (kv.counter("c").get(), kv.counter("c", ttl=60).add()) == (0, 1)


def test_many_entries_share_few_leases_and_a_watch_sees_them_expire(kv):
    entries, before = kv.dict("/d/"), len(kv.leases())
    for number in range(200):
        entries.set(str(number), 1, ttl=600)
    assert len(kv.leases()) - before < 60
    with entries.watch("brief") as changes:
        entries.set("brief", 1, ttl=0.1)
        assert [next(changes).is_delete for _ in range(2)] == [False, True]


@pytest.mark.slow
def test_a_backlog_is_deleted_in_small_revisions():
    with LocalServer() as server, (kv := server.client()).watch("/d/k", prefix=True) as watch:
        kv.dict("/d/").set_many({f"k{number}": 1 for number in range(5_000)}, ttl=0.001)
        assert not kv.dict("/d/")
        revisions = [event.revision for event in islice(watch, 10_000) if event.is_delete]
        assert len(set(revisions)) >= 5


def test_users_with_different_permissions_share_a_deadline():
    with LocalServer() as server:
        root, deadline = server.client(user="root", password="p"), deadlines.at(2**43)
        for name in ("root", "a", "b"):
            root.auth.add_user(name, "p")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
            root.auth.grant_permission(name, "readwrite", f"/{name}/", prefix=True)
        root.auth.enable()
        for name in "ab":
            server.client(user=name, password="p").put(f"/{name}/k", "", lease=deadline)
        assert root.get("/a/k").lease == root.get("/b/k").lease == deadline


def test_a_limiter_counts_each_key_and_cost_and_tells_when_to_retry(kv):
    limiter = kv.limiter("api", 10, per=600)
    assert [limiter.try_acquire("a", cost=4).remaining for _ in range(2)] == [6, 2]
    refusal = limiter.try_acquire("a", cost=4)
    assert (bool(refusal), refusal.remaining) == (False, 2)
    assert 500 < refusal.retry_after <= 600
    assert limiter.try_acquire("a", cost=2)
    assert limiter.try_acquire("b", cost=10)
    with pytest.raises(RateLimitedError) as raised:
        limiter.acquire("b", timeout=400)
    assert 500 < pickle.loads(pickle.dumps(raised.value)).retry_after <= 600
    limiter.reset("b")
    limiter.acquire("b", timeout=0)
    assert not limiter.try_acquire("a")
    limiter.delete()
    assert limiter.try_acquire("a")


def test_contending_threads_get_exactly_the_rate(kv):
    limiter = kv.limiter("threads", 25, per=600)
    with ThreadPoolExecutor(8) as pool:
        assert sum(map(bool, pool.map(lambda _: limiter.try_acquire(), range(200)))) == 25
    limiter.delete()


def test_waiting_tasks_keep_to_the_rate_and_the_key_goes_when_it_is_idle(kv):
    async def start(limiter):
        await limiter.acquire()
        return time.monotonic()

    async def run():
        async with AsyncClient(kv.endpoints) as client:
            return await asyncio.gather(*(start(client.limiter("wait", 3, per=0.1)) for _ in range(9)))

    began = time.monotonic()
    assert max(asyncio.run(run())) - began >= 0.2
    wait_for(lambda: kv.get("/etcray/limiters/wait/keys/") is None)


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda kv: kv.limiter("l", 0.5), ValueError, "longer period"),
        (lambda kv: kv.limiter("l", 0), ValueError, "rate must"),
        (lambda kv: kv.limiter("l", 1, per=0), ValueError, "per must"),
        (lambda kv: kv.limiter("l", 1, per=None), ValueError, "per must"),
        (lambda kv: kv.limiter("l", 5).acquire(cost=6), ValueError, "never be admitted"),
        (lambda kv: kv.limiter("l", 5).acquire(cost=-1), ValueError, "cost must"),
        (lambda kv: kv.limiter("l", 5).acquire(3), TypeError, "cost="),
        (lambda kv: kv.limiter("l", 5).acquire("foreign"), CodecError, "keys/foreign"),
        (lambda kv: kv.put("k", "", ttl=5), TypeError, "kv.dict"),
        (lambda kv: kv.dict("/d/").update({"k": 1}, ttl=5), TypeError, "set_many"),
        (lambda kv: kv.counter("c", ttl=float("nan")), ValueError, "ttl must"),
        (lambda kv: kv.dict("/d/").set_many({"k": 1}, ttl="60"), ValueError, "ttl must"),
    ],
)
def test_bad_input_is_refused_and_changes_nothing(kv, call, error, message):
    revision = kv.put("/etcray/limiters/l/keys/foreign", "text").revision
    with pytest.raises(error, match=message):
        call(kv)
    assert [pair.mod_revision for pair in kv.get_prefix("")] == [revision]


def test_an_entry_with_a_ttl_is_no_contender_for_a_lock(kv):
    kv.dict("/x/").set("20270108", 1, ttl=600)
    with kv.lock("/x", timeout=5) as lock:
        assert lock.fencing_token


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_the_size_and_the_truth_of_a_dictionary_agree_with_its_entries(kv, seed, monkeypatch):
    for name in ("PAGE_KEYS_MAX", "PAGE_KEYS_FIRST", "PEEK_KEYS"):
        monkeypatch.setattr(updates, name, 1 + seed % 3)
    monkeypatch.setattr(updates, "COUNT_PAUSE_SECONDS", 0)
    rng, entries, model = random.Random(seed), kv.dict("/d/"), set()
    leases = {"overdue": kv.lease(600, deadlines.at(time.time_ns() // 10**6 - 1)), "leased": kv.lease(600)}
    for _ in range(12):
        key = rng.choice(["", "#", "a", "in/x", "z"])
        kind = rng.choice(["plain", "ttl", "delete", "delete", "nested", *leases])
        if kind == "nested":
            kv.dict("/d/in/").set("x", 1)
            key = "in/x"
        elif kind == "delete":
            kv.delete(f"/d/{key}")
        elif kind in leases:
            kv.put(f"/d/{key}", "1", lease=leases[kind])
        else:
            entries.set(key, 1, ttl=600 if kind == "ttl" else None)
        (model.discard if kind in ("delete", "overdue") else model.add)(key)
        assert (len(entries), bool(entries), set(entries)) == (len(model), bool(model), model)


def test_a_copied_receipt_is_no_entry(kv):
    kv.put("/d/in/.etcray/1f-1", "0000000000000001+")
    assert (len(kv.dict("/d/")), bool(kv.dict("/d/"))) == (0, False)
