"""What a job computes, keeps and refuses. No Ray is involved: `test_map` has the workers."""

from __future__ import annotations

import asyncio
import base64
import gc
import itertools
import json
import math
import os
import random
import re
import subprocess
import threading
import time
import weakref
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import grpc
import numpy
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.client import CodecError, CompactedError, ExhaustedError, PermanentError
from etcray.config.option_table import LaunchOptions
from etcray.launching.inspection.claiming import claim_name
from etcray.launching.launch import first_facts
from etcray.maps import MapChangedError, MapError, records, space
from etcray.maps.running import draining, driver
from etcray.maps.workers import host
from etcray.member.maintenance import pressure
from etcray.runtime import run_file
from etcray_storage.proto.rpc_pb2 import NOSPACE, AlarmRequest
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.waiting import wait_for

FORMAT_2 = Path(__file__).with_name("maps_format_2.json")


@pytest.fixture
def jobs(local, monkeypatch):
    monkeypatch.setattr(driver, "Pool", InlinePool)
    return InlinePrograms(local.endpoints)


class Recorded:
    """Doubles items and notes them, in a place that its fingerprint does not cover."""

    def __init__(self):
        self._calls = []

    def __call__(self, item):
        self._calls.append(item)
        return item * 2

    def __reduce__(self):
        return type(self), ()

    def take(self):
        calls, self._calls = self._calls, []
        return calls


def test_with_keys_only_new_items_run_in_any_order(jobs):
    double = Recorded()
    assert jobs.map(double, ["b", "a/ü"], name="j", key=str) == ["bb", "a/üa/ü"]
    assert jobs.map(double, ["c", "a/ü"], name="j", key=str) == ["cc", "a/üa/ü"]
    assert dict(jobs.imap(double, {"a/ü", "b", "c", ""}, name="j", key=str))["b"] == "bb"
    assert double.take() == ["b", "a/ü", "c", ""]
    assert list(jobs.map_results("j")) == [("", ""), ("a/ü", "a/üa/ü"), ("b", "bb"), ("c", "cc")]
    with pytest.raises(MapChangedError, match="started with key="):
        jobs.map(double, ["b"], name="j", on_change="keep")


@pytest.mark.slow
@pytest.mark.parametrize("is_stream", [False, True])
def test_without_keys_items_count_by_position_and_content(jobs, is_stream):
    def run(items, **options):
        if not is_stream:
            return jobs.map(double, items, name="j", **options)
        found = dict(jobs.imap(double, iter(items), name="j", **options))
        return [found[item] for item in items]

    double, edited = Recorded(), [*range(230), -1, *range(231, 320)]
    assert run(range(250)) == run(range(250)) == list(range(0, 500, 2))
    assert double.take() == list(range(250))
    for count in (200, 249, 251, 320):
        with pytest.raises(MapChangedError, match=r'other items \(250 then.*on_change="keep"'):
            run(range(count))
    assert run(range(320), on_change="keep") == run(range(320))
    assert run(range(120), on_change="keep") == run(range(120))
    assert run(range(320), on_change="keep")[-1] == 638
    assert double.take() == list(range(250, 320))
    with pytest.raises(MapChangedError, match=r"item 230 differs: -1.*key="):
        run(edited, on_change="keep")
    assert run(edited, on_change="restart") == run(edited) == [2 * item for item in edited]
    assert double.take() == edited[230 if is_stream else 0 :]


def test_an_error_names_the_code_that_changed_and_a_version_replaces_the_hash(jobs):
    def script(limit=1, body="n", method="1"):
        names = {"__name__": "__main__"}
        exec(
            f"LIMIT = {limit}\ndef helper(n): return {body}\n"
            "def work(item): return helper(item.get()) + LIMIT\n"
            f"class Item:\n def get(self): return {method}",
            names,
        )
        return names["work"], [names["Item"]()]

    for key in (None, lambda item: 1):
        assert (
            jobs.map(*script(), name="j", key=key, on_change="restart")
            == jobs.map(*script(), name="j", key=key)
            == [2]
        )
        for edit, named in [
            ({"limit": 2}, "LIMIT"),
            ({"body": "-n"}, "function helper"),
            ({"method": 3}, "the items' class Item"),
        ]:
            with pytest.raises(
                MapChangedError, match=f'has changed: {named}. Pass on_change="keep".*version='
            ):
                jobs.map(*script(**edit), name="j", key=key)
    assert jobs.map(*script(), name="j", key=key, version=1, on_change="keep") == [2]
    assert jobs.map(*script(limit=5, method=7), name="j", key=key, version=1) == [2]
    with pytest.raises(MapChangedError, match="version='1' then, '2' now"):
        jobs.map(*script(), name="j", key=key, version=2)
    assert jobs.map(*script(limit=5), name="j", key=key, version=2, on_change="restart") == [6]


@pytest.mark.parametrize("place", ["function", "instance in the items", "class in the items"])
def test_a_changed_prompt_is_noticed(jobs, place):
    def program(prompt):
        kind = type("Answer", (), {"__doc__": prompt})
        if place == "function":
            return lambda _: kind.__doc__, [1]
        return lambda item: item.__doc__, [kind() if "instance" in place else kind]

    def ask(prompt):
        return jobs.map(*program(prompt), name="j")

    assert ask("persons") == ask("persons") == ["persons"]
    with pytest.raises(MapChangedError, match=r"docstring.* Answer|the items' class Answer"):
        ask("places")


@pytest.mark.parametrize("has_storage", [False, True])
def test_a_restart_says_how_many_results_it_discards_and_why(jobs, tmp_path, capsys, has_storage):
    def printed(items, version):
        options = {"storage": tmp_path if has_storage else None, "on_change": "restart", "progress": False}
        list(jobs.imap(abs, items, name="j", version=version, **options))
        return capsys.readouterr().err

    assert printed(range(120), 1) == printed(range(120), 1) == ""
    assert re.search("discards 120 results, because .* version='1' then, '2' now", printed(range(120), 2))
    assert re.search("discards 10 results, because .*item 110 differs", printed([*range(110), -1], 2))


def test_failing_items_are_retried_with_growing_pauses_or_collected_and_run_again(jobs, local):
    times, broken = {n: [] for n in range(5)}, {3}

    def fetch(n):
        times[n].append(time.monotonic())
        if n in broken:
            raise KeyError(n)
        if (n == 1 and len(times[n]) < 3) or (n == 2 and broken):
            raise ConnectionError(n)
        return n

    options = {"name": "j", "version": 1, "retries": 2, "retry_exceptions": [OSError], "retry_delay": 0.05}
    found = jobs.map(fetch, range(5), on_error="collect", **options)
    assert [(one.index, str(one).split()[-2]) if isinstance(one, MapError) else one for one in found] == [
        0, 1, (2, "ConnectionError:"), (3, "KeyError:"), 4,
    ]  # fmt: skip
    assert [len(one) for one in times.values()] == [1, 3, 3, 1, 1]
    assert times[2][1] - times[2][0] >= 0.05
    assert times[2][2] - times[2][1] >= 0.1

    def listed(*flags):
        return CliRunner().invoke(app, ["map", "ls", "--endpoints", local.endpoints[0], *flags]).stdout

    assert listed().splitlines()[1].split()[:4] == ["j", "done", "3/5", "2"]
    assert "ConnectionError: 2" in listed()
    with pytest.raises(MapError, match="KeyError: 3"):
        jobs.map(fetch, range(5), **{**options, "retry_delay": 60})
    assert listed().splitlines()[1].split()[:3] == ["j", "failed", "3/5"]
    broken.clear()
    assert jobs.map(fetch, range(5), **options) == list(range(5))
    assert [len(one) for one in times.values()] == [1, 3, 5, 3, 1]
    assert listed().splitlines()[1].split()[:4] == ["j", "done", "5/5", "0"]


def test_a_class_gets_batches_and_a_bad_item_does_not_fail_its_batch(jobs):
    sizes = []

    class Invert:
        def __call__(self, items):
            sizes.append(len(items))
            return numpy.array([1 / item for item in items])

    found = jobs.map(Invert, [1, 2, 4, 8, 0, 5, 10], name="j", version=1, batch_size=3, on_error="collect")
    assert [getattr(one, "index", one) for one in found] == [1, 0.5, 0.25, 0.125, 4, 0.2, 0.1]
    assert sizes == [3, 3, 1, 1, 1, 1]
    for function, text in [
        (lambda items: items[1:], "1 results for a batch of 2"),
        (dict.fromkeys, "the column 'a' must be a list"),
    ]:
        with pytest.raises(MapError, match=text):
            jobs.map(function, [*"ab"], name="shape", batch_size=2, on_change="restart", on_error="collect")


def test_the_items_of_a_failed_batch_are_tried_again_as_they_were(jobs):
    def halve(items):
        for item in items:
            item["n"] /= 2
        return [1 / item["n"] for item in items]

    items = [{"n": n} for n in (2, 4, 0, 8)]
    found = jobs.map(halve, items, name="j", version=1, batch_size=4, on_error="collect")
    assert [getattr(one, "index", one) for one in found] == [1, 0.5, 2, 0.25]


def test_the_command_deletes_one_job_with_its_files(jobs, local, tmp_path):
    def remove(*words):
        return CliRunner().invoke(app, ["map", "rm", *words, "--endpoints", local.endpoints[0]])

    jobs.map(bytes, [50_000], name="j", codec="pickle", storage=tmp_path)
    jobs.map(abs, [-1], name="j/2")
    assert remove("j").stdout == "deleted the job 'j'\n"
    assert not [*tmp_path.iterdir(), *local.get_prefix("/etcray/maps/j/")]
    assert list(jobs.map_results("j/2")) == [(0, 1)]
    assert remove("j").exit_code != 0 != remove("").exit_code
    jobs.map(abs, [1], name="j", storage=tmp_path)
    local.delete("/etcray/maps/", prefix=True)
    assert [remove("j", "--storage", str(tmp_path)).exit_code != 0 for _ in range(2)] == [False, True]
    assert not [*tmp_path.iterdir()]


def yields(item):
    yield item


def test_a_function_that_a_call_does_not_run_is_refused(jobs, local):
    with pytest.raises(TypeError, match="does not run it"):
        jobs.map(yields, [1], name="j")
    with pytest.raises(TypeError, match="does not run it"):
        jobs.drain(yields, local.queue("q"))


def test_the_task_of_a_drain_of_the_release_works_on_the_queue(timed, monkeypatch):
    monkeypatch.setattr(draining, "GET_SECONDS", 0)
    queue = timed.queue("q", max_attempts=1)
    ids = queue.put_many(["plain", "generator"])
    assert draining.Handler(queue, lambda one: one.value == "plain" or yields(one), lambda: None)(None)
    assert [queue.status(one).state for one in ids] == ["done", "failed"]


def test_a_drain_that_finds_other_code_uses_no_attempt(local, monkeypatch):
    def verify(_manifest):
        if queue.stats().active:
            raise MapError("another version")

    queue = local.queue("q", max_attempts=1)
    item = queue.put("item")
    monkeypatch.setattr(host.sources, "verify", verify)
    monkeypatch.setattr(host.ray, "get_runtime_context", lambda: Mock(was_current_actor_reconstructed=False))
    loop = asyncio.new_event_loop()
    monkeypatch.setattr(asyncio, "new_event_loop", lambda: loop)
    worker = host.WorkerHost(host.packed(print, queue, {}), "q", is_strict=True)
    wait_for(worker.begin)
    worker.stop(30)
    loop.close()
    assert str(worker.begin().error) == "another version"
    assert (queue.status(item).state, queue.status(item).attempts) == ("waiting", 0)


@pytest.mark.parametrize(
    "options", [{"count": 0}, {"concurrency": 0}, {"per": 60}, {"ray_options": {"lifetime": "detached"}}]
)
def test_wrong_options_of_workers_are_refused_before_any_starts(jobs, local, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        jobs.start_workers(print, local.queue("q"), **options)


def test_a_model_that_needs_an_argument_is_not_created_for_each_item(jobs):
    @dataclass
    class Scale:
        factor: int

        def __call__(self, number):
            return number * self.factor

    with pytest.raises(TypeError, match=r"functools.partial.*lambda item: Scale\(item\)"):
        jobs.map(Scale, [3], name="j", codec="pickle")
    assert jobs.map(partial(Scale, 3), [2], name="j") == [6]
    assert jobs.map(Label, [3], name="plain", codec="pickle") == [Label(3)]


def test_a_key_may_be_a_tuple(jobs):
    items = [("a", 1), ("a", "1"), ("a,1",), ("ü", numpy.int8(2))]
    assert jobs.map(len, items, name="j", key=tuple) == [2, 2, 1, 2]
    assert {tuple(json.loads(key)) for key, _ in jobs.map_results("j")} == set(items)


def test_a_notebook_without_widgets_shows_the_progress(jobs, monkeypatch, capsys):
    monkeypatch.setattr("rich.console._is_jupyter", lambda: True)
    monkeypatch.setattr(driver, "find_spec", lambda name: None)
    jobs.map(abs, [1, 2], name="j")
    assert re.search(r"(?s)0/2.*\r.*2/2", capsys.readouterr().err)


def test_numeric_results_work_and_the_advised_codec_keeps_the_others(jobs):
    values = [math.inf, numpy.float32(0.5), {"a": numpy.arange(2)}, numpy.bool_(True), math.nan, {1}]
    with pytest.raises(MapError, match=r'(?s)item 5.*use codec="pickle", with on_change="keep"'):
        jobs.map(values.__getitem__, range(6), name="j")
    *plain, nan, last = jobs.map(values.__getitem__, range(6), name="j", codec="pickle", on_change="keep")
    assert (plain, math.isnan(nan), last) == ([math.inf, 0.5, {"a": [0, 1]}, True], True, {1})
    with pytest.raises(CodecError, match="holds a pickle"):
        list(jobs.map_results("j"))
    with pytest.raises(MapChangedError, match='codec="pickle"'):
        jobs.map(values.__getitem__, range(6), name="j", on_change="keep")


def test_a_result_that_is_too_large_for_the_store_is_refused_with_advice(jobs, tmp_path):
    sizes = [3, 2_000_000]
    with pytest.raises(MapError, match=r"(?s)item 1.*pass storage="):
        jobs.map(bytes, sizes, name="j", codec="pickle")
    assert jobs.map(bytes, sizes, name="j", codec="pickle", storage=tmp_path) == list(map(bytes, sizes))


@pytest.mark.slow
def test_an_iterator_holds_a_bounded_number_of_items_and_leaves_a_partial_job(jobs, monkeypatch):
    class Item:
        def __init__(self, number):
            self.number = number
            alive.add(self)

    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 50)
    alive, most = weakref.WeakSet(), 0
    run = jobs.imap(lambda item: -item.number, map(Item, itertools.count()), name="j", version=1)
    for item, result in itertools.islice(run, 1_000):
        assert result == -item.number
        most = max(most, len(alive))
    assert most <= 400
    # The same thread does not wait for its own iterator, which is fenced off.
    assert next(jobs.imap(abs, map(Item, itertools.count()), name="j", version=1))[1] == 0
    with pytest.raises(MapError, match="another run has taken it over"):
        list(run)
    partial = list(jobs.map_results("j"))
    assert len(partial) >= 1_000
    assert partial == [(n, -n) for n in range(len(partial))]
    with pytest.raises(MapError, match="does not exist"):
        list(jobs.map_results("other"))


def test_a_second_driver_waits_for_a_live_one_and_not_for_a_dead_one(jobs, local, capsys):
    calls, may_end = Counter(), threading.Event()

    def work(item):
        calls[item] += 1
        return may_end.wait(30)

    with ThreadPoolExecutor(2) as pool:
        runs = [pool.submit(jobs.map, work, range(3), name="j", version=1, progress=False) for _ in range(2)]
        wait_for(lambda: f"waiting for process {os.getpid()}" in capsys.readouterr().err)
        dead = {**json.loads(local.get("/etcray/maps/j/driver").value), "started": 1.0}
        may_end.set()
        assert [run.result() for run in runs] == [[True] * 3] * 2
    assert calls == {0: 1, 1: 1, 2: 1}
    local.put("/etcray/maps/j/driver", json.dumps(dead))
    assert jobs.map(work, range(3), name="j", version=1) == [True] * 3
    assert local.get("/etcray/maps/j/driver") is None


@pytest.mark.slow
def test_a_deletion_compacts_only_when_asked(jobs, local, monkeypatch):
    def deleted(**options):
        jobs.map(abs, [1], name="j")
        revision = local.put("/mark", "").revision
        jobs.delete_map("j", **options)
        try:
            return not local.get("/mark", revision=revision)
        except CompactedError:
            return True

    half_full = SimpleNamespace(db_size_quota=100_000, db_size_in_use=60_000, errors=[])
    monkeypatch.setattr(space, "WATCH_GRACE_SECONDS", 0)
    monkeypatch.setattr(space, "_status", lambda client: half_full)
    first = local.put("/mark", "").revision
    assert (deleted(), deleted(compact=False)) == (False, False)
    jobs.map(abs, [1, 2], name="k", key=str)
    jobs.map(abs, [1], name="k", key=str, prune=True)
    jobs.map(round, [1], name="k", key=str, on_change="restart", progress=False)
    assert local.get("/mark", revision=first)
    assert deleted(compact=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_space_of_deleted_jobs_stops_no_job(jobs, local, monkeypatch, seed):
    """The store compacts as the leader does, and its figure lags by `seed` readings."""
    rng, quota, readings = random.Random(seed), 100_000, deque([0] * (seed + 1), seed + 1)
    current, old = {}, deque()

    def note():
        now = {(pair.key, pair.mod_revision): len(pair.value) for pair in local.get_prefix("/")}
        old.extend(current.pop(gone) for gone in sorted(current.keys() - now.keys()))
        current.update(now)

    def status(client):
        note()
        live = sum(current.values())
        readings.append(live + sum(old))
        relief = pressure.relief_for(pressure.Use(quota, readings[0], live, sum(old), 0, is_refusing=False))
        while relief and sum(old) > relief.stored:
            old.popleft()
        return SimpleNamespace(db_size_quota=quota, db_size_in_use=readings[0], errors=[])

    monkeypatch.setattr(space, "_status", status)
    monkeypatch.setattr(space, "time", SimpleNamespace(monotonic=itertools.count().__next__, sleep=float))
    for version in range(8):
        items = ["x" * 5_000] * rng.randint(5, 11)
        assert jobs.map(str, items, name="j", version=version, on_change="restart", progress=False) == items
        note()
        if rng.random() < 0.7:
            jobs.delete_map("j")


@pytest.mark.parametrize("full_at", [None, 0, 2])
def test_a_job_waits_for_a_full_store_to_have_space(jobs, local, monkeypatch, full_at):
    """The store is full at the start, or from an item on."""

    def alarm(action):
        with grpc.insecure_channel(local.endpoints[0]) as channel:
            request = AlarmRequest(action=action, memberID=local.status().member_id, alarm=NOSPACE)
            channel.unary_unary("/etcdserverpb.Maintenance/Alarm")(request.SerializeToString(), timeout=5)

    def fill():
        alarm(AlarmRequest.ACTIVATE)
        with pytest.raises(ExhaustedError):
            local.put("/other", "")
        clearing.start()

    def work(item):
        if item == full_at:
            fill()
        return item

    clearing = threading.Timer(0.3, alarm, [AlarmRequest.DEACTIVATE])
    monkeypatch.setattr(records, "FULL_POLL_SECONDS", 0.05)
    if full_at is None:
        fill()
    assert jobs.map(work, range(3), name="j", version=1) == [0, 1, 2]
    clearing.join()
    monkeypatch.setattr(records, "FULL_SECONDS_MAX", 0.1)
    alarm(AlarmRequest.ACTIVATE)
    try:
        with pytest.raises(MapError, match="the store refuses the writes"):
            jobs.map(abs, [1], name="k")
    finally:
        alarm(AlarmRequest.DEACTIVATE)


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"key": lambda item: 7}, ValueError, "two items have the key 7"),
        ({"key": float}, TypeError, "a str or an int"),
        ({"key": lambda item: "k" * 2_000}, ValueError, "use its hash"),
        ({"key": "id"}, TypeError, "key must be a function"),
        ({"version": 1.5}, TypeError, "version must be"),
        ({"on_error": "skip"}, ValueError, "on_error must be"),
        ({"retry_exceptions": OSError}, TypeError, "list of classes"),
        ({"retry_delay": -1}, ValueError, "retry_delay must be"),
        ({"timeout": 0}, ValueError, "timeout must be"),
        ({"batch_size": 0}, ValueError, "batch_size must be"),
        ({"ray_options": {"max_restarts": 1}}, ValueError, "cannot set max_restarts"),
        ({"items": "abc"}, TypeError, "list of items, not a str"),
        ({"items": {"a": [1]}}, TypeError, "list of items, not a dict"),
        ({"items": [threading.Lock()]}, TypeError, "cannot hash a lock in an item.*key="),
        ({"storage": Path("s3://bucket/a")}, MapError, "pass a URL as a str"),
        ({"storage": "nowhere://x", "on_change": "restart"}, MapError, "cannot use storage="),
    ],
)
def test_bad_options_are_refused_and_lose_nothing(jobs, options, error, text):
    jobs.map(abs, [-1, -2], name="j")
    with pytest.raises(error, match=text):
        jobs.map(**{"function": round, "items": [1, 2], "name": "j", **options})
    assert list(jobs.map_results("j")) == [(0, 1), (1, 2)]


def test_a_job_of_format_1_is_only_read_and_deleted(jobs, local, tmp_path):
    old = {"function": "f", "function_hash": "a", "items": 150, "items_hash": "b", "codec": "json"}
    local.put("/etcray/maps/j/job", json.dumps(old))
    local.put("/etcray/maps/j/results/0000000120", '"old"')
    before = local.get_prefix("/etcray/maps/").kvs
    for on_change in ("error", "keep", "restart"):
        for options in ({}, {"version": 1}, {"key": int}, {"storage": tmp_path}):
            with pytest.raises(MapError, match=r"earlier release.*map_results\('j'\).*delete_map\('j'\)"):
                jobs.map(abs, range(150), name="j", on_change=on_change, **options)
    assert (local.get_prefix("/etcray/maps/").kvs, [*tmp_path.iterdir()]) == (before, [])
    assert list(jobs.map_results("j")) == [(120, "old")]
    listed = CliRunner().invoke(app, ["map", "ls", "--endpoints", local.endpoints[0]]).stdout
    assert listed.splitlines()[1].split()[:3] == ["j", "stopped", "1/150"]
    jobs.delete_map("j")
    assert jobs.map(abs, range(150), name="j") == list(range(150))


FORMAT_2_ITEMS = [1, -2.5, "ü", b"x", None, (1, [2]), {"b": {3, 4}, "a": range(2)}, numpy.eye(2, dtype="<f4")]


def test_jobs_of_format_2_resume(jobs, local):
    """The fixture has finished jobs whose results no call below would give."""
    for key, value in json.loads(FORMAT_2.read_text()).items():
        local.put(key, base64.b64decode(value))
    for options in ({}, {"on_change": "restart"}, {"on_change": "restart", "version": 1}):
        with pytest.raises(MapError, match=r'earlier release.*on_change="keep".*delete_map\(.hashed.\):'):
            jobs.map(repr, FORMAT_2_ITEMS, name="hashed", **options)
    for on_change in ("error", "keep", "restart"):
        with pytest.raises(MapChangedError, match=r"(?s)item 0 differs.*earlier release.*delete_map"):
            jobs.map(repr, FORMAT_2_ITEMS[::-1], name="hashed", on_change=on_change)
    for on_change in ("keep", "error"):
        found = jobs.map(repr, FORMAT_2_ITEMS, name="hashed", on_change=on_change)
        assert found == ["stored"] * len(FORMAT_2_ITEMS)
    assert jobs.map(str, [*"cab"], name="named", key=str, version="v1") == ["c", "A", "B"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("__main__.Label", Label, raising=False)
        assert list(jobs.map_results("pickled", codec="pickle")) == [(0, Label(1))]


@dataclass
class Label:
    number: int


def test_a_rerun_waits_for_the_workers_of_a_killed_launcher(tmp_path, monkeypatch):
    """They hold its port for a moment longer."""
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    (directory := tmp_path / "ray").mkdir()
    fields = {"process_id": os.getpid(), "process_started": 1.0, "is_command": False}
    run_file.write(
        run_file.RunRecord(name="killed", data_directory="", ray_directory=str(directory), **fields)
    )
    with (
        (directory / "worker.err").open("w") as log,
        subprocess.Popen(["sleep", "0.5"], stderr=log) as worker,
    ):
        claim_name(first_facts(LaunchOptions(name="killed")), ExitStack(), print)
        assert worker.poll() == 0


class Unreadable:
    def __getattr__(self, name):
        raise OSError(name)

    def __reduce__(self):
        raise OSError("no pickle")


@pytest.mark.parametrize("has_storage", [False, True])
@pytest.mark.parametrize("batch_size", [None, 3])
def test_a_final_failure_is_not_retried_and_keeps_no_data(jobs, tmp_path, has_storage, batch_size):
    alive, calls = weakref.WeakSet(), Counter()

    def work(argument):
        assert not alive
        items, data = argument if batch_size else [argument], Recorded()
        alive.add(data)
        calls.update(items if len(items) == 1 else ())
        for name, kind in (("permanent", PermanentError), ("retried", MemoryError)):
            if name in items:
                error = kind()  # This variable and the traceback form a cycle.
                raise error
        results = [Unreadable() if item == "unstorable" else item for item in items]
        return results if batch_size else results[0]

    options = {"storage": tmp_path if has_storage else None, "batch_size": batch_size, "on_error": "collect"}
    options |= {"retry_exceptions": True, "retry_delay": 0, "retries": 2, "version": 1}
    gc.disable()
    try:
        results = jobs.map(work, ["retried", "permanent", "unstorable", 1, 2], name="j", **options)
    finally:
        gc.enable()
    assert [type(error.__cause__) for error in results[:3]] == [MemoryError, PermanentError, CodecError]
    assert "convert it" in str(results[2])
    assert results[3:] == [1, 2]
    assert (calls["retried"], calls["permanent"], calls["unstorable"]) == (3, 1, 1)
