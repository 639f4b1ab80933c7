"""How results go into the store and come back: in few transactions, once each, and within its limits."""

from __future__ import annotations

import pytest

from etcray.client import Client, EtcrayError
from etcray.client.generated.object_base import run
from etcray.maps import MapError, records
from etcray.maps.running import driver, outputs
from etcray_bench.etcd import EtcdCluster
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.client.objects.interleaving import World
from tests.suites import seeds

pytestmark = pytest.mark.slow

DEFINITION = records.Definition(format=2, function="f", codec="json")
RESULTS = b"/etcray/maps/j/results/"
IDS = {
    "indexes": records.index_id,
    "keys": lambda number: b"key %d" % number,
    "keys among indexes": lambda number: records.index_id(number - number % 9) + b"x" * (number % 9),
}

with_and_without_keys = pytest.mark.parametrize("key", [None, str], ids=["indexes", "keys"])


@pytest.fixture(autouse=True)
def inline(monkeypatch):
    """The sizes of tasks do not depend on the clock."""
    monkeypatch.setattr(driver, "Pool", InlinePool)
    for name in ("BATCH_SECONDS", "SUBMIT_SECONDS", "REPORT_SECONDS"):
        monkeypatch.setattr(driver, name, 1e6)


@pytest.fixture
def transactions(monkeypatch):
    sent, call = [], Client._call

    def counted(self, one, *arguments, **options):
        if one.method.endswith("Txn"):
            sent.append(one)
        return call(self, one, *arguments, **options)

    monkeypatch.setattr(Client, "_call", counted)
    return sent


def doubled(endpoints, items, **options):
    options = {"name": "j", "version": 1, "progress": False} | options
    return InlinePrograms(endpoints).map(lambda item: 2 * item, items, **options)


def begin(kv):
    return run(kv, records.define(kv._objects, records.Job("j", 0), DEFINITION, discards=True))


def commit(kv, job, results):
    run(kv, records.commit_results(kv._objects, job, results, records.Timing(), {}))


@with_and_without_keys
def test_tiny_results_take_few_transactions(kv, transactions, key):
    for most in (24, 16):  # the second run only reads
        transactions.clear()
        assert doubled(kv.endpoints, range(5_000), key=key) == list(range(0, 10_000, 2))
        assert 5 <= len(transactions) <= most
    assert [pair.version for pair in kv.get_prefix(RESULTS)] == [1] * 5_000


@with_and_without_keys
def test_a_job_returns_what_another_task_has_committed_first(kv, monkeypatch, key):
    commit_results = records.commit_results

    def committing(context, job, results, *others):
        if taken in dict(results):
            yield from commit_results(context, job, [(taken, b"-1")], *others)
        return (yield from commit_results(context, job, results, *others))

    taken = b"150" if key else records.index_id(150)
    monkeypatch.setattr(records, "commit_results", committing)
    assert doubled(kv.endpoints, range(300), key=key) == [-1 if n == 150 else 2 * n for n in range(300)]


def test_large_results_are_read_a_hundred_at_a_time(local, monkeypatch):
    items, asked, fetch = [f"{number:100}" for number in range(350)], [], records.fetch
    doubled(local.endpoints, items)
    monkeypatch.setattr(outputs, "READ_BYTES_MAX", 1_000)
    monkeypatch.setattr(records, "fetch", lambda *a, **k: asked.append(len(a[2])) or fetch(*a, **k))
    assert doubled(local.endpoints, items) == [2 * item for item in items]
    assert asked == [100, 100, 100, 50]


@pytest.mark.parametrize("id_of", IDS.values(), ids=IDS)
def test_a_commit_keeps_the_stored_results_and_adds_all_others(kv, id_of):
    job, ids = begin(kv), [id_of(number) for number in range(200)]
    earlier = dict.fromkeys([ids[0], ids[29], ids[100], ids[-1], ids[50] + b"!"], b"earlier")
    commit(kv, job, list(earlier.items()))
    commit(kv, job, [(one, b"later") for one in ids])
    stored = {pair.key.removeprefix(RESULTS): pair.value for pair in kv.get_prefix(RESULTS)}
    assert stored == dict.fromkeys(ids, b"later") | earlier


@pytest.mark.parametrize("kind", IDS)
@pytest.mark.parametrize("seed", seeds(1, long=25))
def test_overlapping_and_repeated_commits_store_each_result_once(kv, seed, kind):
    world, ids, returned = World(kv, seed), [IDS[kind](number) for number in range(300)], {}
    earlier = begin(kv)
    job = run(kv, records.define(kv._objects, earlier, DEFINITION, discards=False))

    def work(context, name):
        for _ in range(3):
            start, step = context.random.randrange(len(ids)), context.random.choice([1, 1, 3])
            some = ids[start::step][: context.random.choice([1, 2, 20, 150])]
            context.random.shuffle(some)
            for attempt in range(context.random.randint(1, 2)):
                results = [(one, b"%s %d %s" % (name, attempt, one)) for one in some]
                known = yield from records.commit_results(context, job, results, records.Timing(), {})
                found = yield from records.fetch(context, job, some, has_keys=kind != "indexes")
                assert found.keys() == set(some)
                assert set(known) <= found.items()
                assert all(returned.setdefault(one, data) == data for one, data in found.items())

    def fenced(context):
        with pytest.raises(MapError, match="another run"):
            yield from records.commit_results(context, earlier, [(i, b"") for i in ids], records.Timing(), {})

    for name in (b"a", b"b", b"c", b"d"):
        world.start(work(world.context(), name))
    world.start(fenced(world.context()))
    world.run()
    stored = kv.get_prefix(RESULTS)
    assert {pair.key.removeprefix(RESULTS): pair.value for pair in stored} == returned
    assert {pair.version for pair in stored} == {1}
    assert all(data.endswith(one) for one, data in returned.items())


def test_a_job_works_with_lower_request_limits(tmp_path):
    options = {"--max-txn-ops": "16", "--max-request-bytes": "32768"}
    with EtcdCluster(tmp_path, members=1, options=options) as etcd, Client(etcd.endpoints) as kv:
        for name, key in ("indexes", None), ("keys", str):
            for _ in range(2):
                assert doubled(etcd.endpoints, range(2_000), name=name, key=key) == list(range(0, 4_000, 2))
        assert doubled(etcd.endpoints, [7], name="keys", key=str, prune=True) == [14]
        assert kv.get_prefix("/etcray/maps/keys/results/").count == 1
        job = begin(kv)
        commit(kv, job, [(records.index_id(number), b"x" * 10_000) for number in range(100)])
        assert kv.get_prefix(RESULTS).count == 100
        with pytest.raises(EtcrayError, match="too large"):
            commit(kv, job, [(b"one", b"x" * 40_000)])
