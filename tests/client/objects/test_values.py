"""Dictionaries, counters and actor state, as a program uses them."""

from __future__ import annotations

import asyncio
import enum
import pickle
import subprocess
import sys
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import make_dataclass
from enum import Enum
from pathlib import Path

import pytest

from etcray.client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    CodecError,
    FencedError,
    NotFoundError,
    Put,
    UnavailableError,
    ValueTooLargeError,
)
from etcray_bench.etcd import EtcdCluster
from tests.gateway.serving import ServingGateway


def test_a_dictionary_is_a_mutable_mapping_of_plain_keys(kv):
    config = kv.dict("/config/")
    assert isinstance(config, MutableMapping)
    config["b"] = {"größe": [1, None]}
    config.update({"a": None, "": 2**70})
    del config[""]
    stored = kv.get_prefix("/config/")
    assert [(pair.key_text, pair.text) for pair in stored] == [
        ("/config/a", "null"),
        ("/config/b", '{"größe":[1,null]}'),
    ]
    assert (config.setdefault("a", 1), config.setdefault("c", 3), config.get("x", 4)) == (None, 3, 4)
    assert (len(config), list(config), "a" in config, "x" in config) == (3, ["a", "b", "c"], True, False)
    assert config == {"a": None, "b": {"größe": [1, None]}, "c": 3}
    assert (config.pop("c"), config.pop("c", 5), config.popitem()) == (3, 5, ("a", None))
    for use in (config.__getitem__, config.__delitem__, config.pop, lambda key: config.modify(key, abs)):
        with pytest.raises(KeyError, match="x"):
            use("x")
    config.clear()
    assert not config


def test_a_dictionary_is_read_in_pages(local):
    numbers = local.dict("/n/")
    for start in range(0, 600, 100):
        local.txn().then(*(numbers.prepare_set(f"{n:03}", n) for n in range(start, start + 100))).commit()
    assert list(numbers.values()) == list(range(600))


def test_many_entries_are_written_together_and_read_at_one_revision(kv, monkeypatch):
    def call_and_disturb(call, real=kv._call):
        answer = real(call)
        monkeypatch.undo()
        entries["299"] = "later"
        return answer

    entries, many = kv.dict("/many/"), {str(n): n for n in range(300)}
    entries.set_many([("0", "replaced"), *many.items()])
    assert len({pair.mod_revision for pair in kv.get_prefix("/many/")}) == 1
    monkeypatch.setattr(kv, "_call", call_and_disturb)
    assert entries.get_many(["missing", *many, "0"]) == many
    entries.update({"299": None}, other=2)
    with closing(entries.cached()) as cached:
        assert cached.get_many(["299", "missing", "other"]) == {"299": None, "other": 2}
    entries.set_many(large := dict.fromkeys("abc", "x" * 600_000))
    assert (entries.get_many(large), entries.get_many([])) == (large, {})


def test_modify_and_add_are_atomic_among_threads(kv):
    lists, counter = kv.dict("/lists/"), kv.counter("hits")

    def work(number):
        lists.modify("all", lambda old: old.append(number) or old, default=[])
        return counter.add(2)

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(work, range(20))) == list(range(2, 42, 2))
    assert sorted(lists["all"]) == list(range(20))
    assert (counter.add(-41), counter.get()) == (-1, -1)
    counter.delete()
    assert counter.get() == 0


@pytest.mark.slow
def test_pickle_carries_functions_and_classes_of_a_script_and_is_read_only_on_request(local):
    script = (
        "import sys; from etcray import Client\n"
        "class Scale:\n    def __call__(self, x): return 3 * x\n"
        "Client(sys.argv[1]).dict('/code/', codec='pickle').update(f=lambda x: x + 1, Scale=Scale)"
    )
    subprocess.run([sys.executable, "-c", script, local.endpoints[0]], check=True)
    plain = local.dict("/code/")
    for use in (plain.get, plain.pop, lambda key: plain.modify(key, abs), lambda _: plain.snapshot()):
        with pytest.raises(CodecError, match=r'holds a pickle.*codec="pickle"'):
            use("f")
    code = local.dict("/code/", codec="pickle")
    assert (code["f"](1), code["Scale"]()(2)) == (2, 6)


@pytest.mark.parametrize(
    ("use", "error", "text"),
    [
        (lambda kv: kv.dict("/d/").set("k", {1}), CodecError, 'not JSON serializable.*codec="pickle"'),
        (lambda kv: kv.dict("/d/").set("k", float("nan")), CodecError, "cannot encode"),
        (lambda kv: kv.dict("/d/", "pickle").set("k", (n for n in "ab")), CodecError, "cannot encode"),
        (lambda kv: kv.dict("/d/").set("k", "x" * 2**20), ValueTooLargeError, "keep its path here"),
        (lambda kv: kv.queue("q").put_many([1, "x" * 2**20]), ValueTooLargeError, "1,048,578 bytes"),
        (lambda kv: kv.dict("/d/").set(1, 1), TypeError, "is a str"),
        (lambda kv: kv.dict("/d/").set(".etcray/x", 1), ValueError, "reserved"),
        (lambda kv: kv.dict("/d/").set("k", 1, ttl=0), ValueError, "ttl must be seconds"),
        (lambda kv: kv.dict("/d/").set_many({"a": 1, "b": {1}}), CodecError, "cannot encode"),
        (lambda kv: kv.dict("/d/").get_many("key"), TypeError, "list of keys"),
        (lambda kv: kv.queue("q").put_new("url"), TypeError, "list of items"),
        (lambda kv: kv.queue("q", "pickle").put_new([1, {1}]), CodecError, "pass key="),
        (
            lambda kv: kv.queue("q", "pickle").put_new([[make_dataclass("Get", "a")(1)]]),
            CodecError,
            "class Get",
        ),
        (lambda kv: kv.queue("q", "pickle").put_new([Enum("Size", "S").S]), CodecError, "class Size"),
        (lambda kv: kv.dict(""), ValueError, "non-empty"),
        (lambda kv: kv.dict("/d/", "yaml"), ValueError, "codec must be"),
        (lambda kv: kv.counter("c").add(0.5), TypeError, "integers"),
        (lambda kv: kv.state("s").save(1), RuntimeError, r"call load\(\) first"),
        (lambda kv: kv.semaphore("s", 0), ValueError, "permits must be"),
        (lambda kv: kv.barrier("b", 2).wait(-1), ValueError, "timeout must be"),
        (lambda kv: kv.queue(""), ValueError, "name must be"),
        (lambda kv: kv.queue("q").put(1, delay=-1), ValueError, "delay must be"),
        (lambda kv: kv.queue("q").get_many(101), ValueError, "at most 100"),
        (lambda kv: kv.queue("q").retry_dead("17"), TypeError, "list of ids"),
    ],
)
def test_bad_input_is_refused_and_writes_nothing(local, use, error, text):
    with pytest.raises(error, match=text):
        use(local)
    assert not local.get_prefix("")


def test_state_is_taken_over_by_the_next_load(kv):
    old = kv.state("actor")
    assert old.load(default=0) == 0
    old.save(1, Put("/beside", "1"))
    new = pickle.loads(pickle.dumps(old))
    with new._client:
        assert new.peek() == 1
        old.save(2)
        assert new.load() == 2
        assert new.fencing_token > old.fencing_token
        with pytest.raises(FencedError, match="another process has loaded"):
            old.save(3, Put("/beside", "3"))
        assert (new.peek(), kv.get("/beside").text) == (2, "1")
        assert [kv.txn().compare(one.is_held).commit().succeeded for one in (old, new)] == [False, True]


def test_a_lost_receipt_lease_is_replaced_and_a_missing_lease_of_the_caller_is_reported(kv):
    counter, state = kv.counter("c"), kv.state("s")
    counter.add()
    kv.find_lease(kv._objects.receipts.lease[0]).revoke()
    assert counter.add() == 2
    state.load()
    with pytest.raises(NotFoundError):
        state.save(1, Put("/k", "", lease=12345))


def test_retries_end():
    with ServingGateway() as gone:
        address = gone.address
    with Client(address, timeout=0.03) as kv, pytest.raises(UnavailableError):
        kv.counter("c").add()


def test_one_permission_on_its_prefix_covers_an_object():
    with ServingGateway() as serving, Client(serving.address) as admin:
        admin.auth.add_user("root", "r")
        admin.auth.grant_role("root", "root")
        admin.auth.add_user("worker", "w")
        admin.auth.add_role("work")
        admin.auth.grant_role("worker", "work")
        kinds = ("queues", "counters", "states", "semaphores", "barriers")
        for prefix in ("/config/", *(f"/etcray/{kind}/mine/" for kind in kinds)):
            admin.auth.grant_permission("work", "readwrite", prefix, prefix=True)
        admin.auth.enable()
        with Client(serving.address, user="worker", password="w") as kv, kv.queue("mine") as queue:
            assert kv.dict("/config/").modify("k", abs, default=-1) == len(kv.dict("/config/")) == 1
            assert (kv.counter("mine").add(), kv.state("mine").load(7)) == (1, 7)
            with kv.semaphore("mine", 1):
                assert kv.barrier("mine", 1).wait() == 0
            queue.put(1)
            assert queue.get().ack(*queue.prepare_put_new([2]))
            assert [message.value for message in queue.drain() if message.ack()] == [2]
            queue.clear_seen()
            with kv.lock("/config/lock"):
                kv.dict("/config/").set_many(kv.dict("/config/").get_many(["k"]))
            with pytest.raises(AccessDeniedError):
                kv.queue("mine/other").put(1)
            assert kv.counter("mine").add() == 2
            admin.close()
            with Client(serving.address, user="root", password="r") as root:
                root.auth.revoke_permission("work", "/etcray/counters/mine/", prefix=True)
            kv.dict("/config/")["k"] = 2  # its receipt would share a lease with the counter's


def test_the_asyncio_handles_do_the_same(server):
    async def use():
        async with AsyncClient(server) as kv:
            await kv.delete("", prefix=True)
            config, counter, state = kv.dict("/config/"), kv.counter("c"), kv.state("s")
            async with config.watch() as changes:
                await asyncio.gather(*(config.modify("n", lambda n: n + 1, default=0) for _ in range(5)))
                assert [(await anext(changes)).value for _ in range(5)] == [1, 2, 3, 4, 5]
            assert sorted(await asyncio.gather(*(counter.add() for _ in range(5)))) == [1, 2, 3, 4, 5]
            await state.save(await state.load([]) + [await config.snapshot()])
            assert await state.peek() == [{"n": 5}]
            with pytest.raises(TypeError, match="await get"):
                config["n"]

    asyncio.run(use())


def test_a_dictionary_hides_the_receipts_of_those_inside_it(kv):
    outer = kv.dict("/runs/")
    with outer.watch() as changes:
        kv.dict("/runs/7/").modify("epoch", lambda n: n + 1, default=0)
        kv.dict("/runs/8-").setdefault("epoch", 2)
        outer["notes.etcray/x"] = 3
        assert [next(changes).value for _ in range(3)] == [1, 2, 3]
    assert outer.snapshot() == {"7/epoch": 1, "8-epoch": 2, "notes.etcray/x": 3}
    assert len(outer) == len(list(outer)) == 3
    with pytest.raises(ValueError, match="reserved"):
        outer["7/.etcray/1f-2"] = 1


def test_a_prefix_without_a_separator_is_warned_of_where_it_is_given(local):
    with pytest.warns(UserWarning, match="also reads and clears the keys of 'run10'") as caught:
        handle = local.dict("run1")
    assert caught[0].filename == __file__
    assert pickle.loads(pickle.dumps(handle)).prefix == "run1"


def test_copies_of_a_client_share_one_lease_for_their_receipts(kv):
    before, counter = set(kv.leases()), pickle.dumps(kv.counter("c"))
    for number in range(1, 6):
        with (copy := pickle.loads(counter))._client:
            assert copy.add() == number
    assert len(set(kv.leases()) - before) <= 1


CLASSES = """
import collections, dataclasses, enum, sys, warnings
from etcray import Client
warnings.simplefilter("error")
class Label(enum.Enum):
    GOOD, BAD = 0, 1
@dataclasses.dataclass(frozen=True)
class Score:
    label: Label
    value: float = 0.5
    def doubled(self): return 2 * self.value
Pair = collections.namedtuple("Pair", "a b")
values = Client(sys.argv[1]).dict("/classes/", codec="pickle")
def value(): return Pair(Score(Label.BAD), [Label.GOOD])
def check():
    found = values["v"]
    assert found == value() and type(found) is Pair, found
"""


@pytest.mark.slow
def test_pickled_values_come_back_with_the_readers_class(local):
    def run(script, given=b""):
        command = [sys.executable, "-c", script, local.endpoints[0]]
        return subprocess.run(command, input=given, capture_output=True)

    assert not run(CLASSES + "values['v'] = value()").stderr
    # A new run of the script, and then a process that gets its classes as a Ray worker does.
    sent = run(CLASSES + "check(); import ray; sys.stdout.buffer.write(ray.cloudpickle.dumps(check))")
    assert sent.returncode == 0, sent.stderr
    worker = run("import pickle, sys; pickle.load(sys.stdin.buffer)()", sent.stdout)
    assert worker.returncode == 0, worker.stderr
    edited = run(CLASSES.replace("2 * self", "3 * self") + "check()")
    assert b"another definition of __main__.Score" in edited.stderr
    assert local.dict("/classes/", codec="pickle")["v"].a.doubled() == 1.0


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="a pickled class needs the same Python version")
def test_pickles_of_format_2_load_with_the_readers_class_or_their_own(monkeypatch):
    """The fixture is `Score(Label.BAD, 0.5)`, a NamedTuple with an Enum, both of a script."""
    stored = Path(__file__).with_name("pickles_format_2.pickle").read_bytes()
    score = pickle.loads(stored)
    assert (type(score).__name__, score.label.name, score.value) == ("Score", "BAD", 0.5)
    label = enum.Enum("Label", {"BAD": 1}, module="__main__")
    monkeypatch.setattr("__main__.Label", label, raising=False)
    assert pickle.loads(stored).label is label.BAD


def test_a_scan_reads_pages_at_one_revision(kv):
    kv.txn().then(*(Put(f"/scan/{n:02}", str(n)) for n in range(25)), Put("/scan0", "beyond")).commit()
    pairs = kv.scan("/scan/", prefix=True, page_size=10)
    first = next(pairs)
    kv.delete("/scan/20")
    assert [int(pair.value) for pair in (first, *pairs)] == list(range(25))
    assert [pair.value for pair in kv.scan("/scan/23", from_key=True, keys_only=True, page_size=1)] == [
        b""
    ] * 3
    assert [pair.text for pair in kv.scan("/scan/03")] == ["3"]
    assert not list(kv.scan("/scan/20", "/scan/21"))


def test_update_stores_nothing_if_a_value_cannot_be_encoded(local):
    with pytest.raises(CodecError):
        local.dict("/d/").update({"b": 1, "a": 2, "c": {3}})
    assert not local.dict("/d/")


def test_objects_work_with_lower_request_limits(tmp_path):
    options = {"--max-txn-ops": "16", "--max-request-bytes": "32768"}
    with EtcdCluster(tmp_path, members=1, options=options) as etcd, Client(etcd.endpoints) as kv:
        kv.dict("/d/").update(entries := {str(n): "x" * 4_000 for n in range(20)})
        assert kv.dict("/d/").snapshot() == entries
        held = [kv.semaphore("s", 20, 600).acquire(0) for _ in range(20)]
        assert len({permit.fencing_token for permit in held}) == 20
        assert kv.barrier("b", 1).wait() == 0
