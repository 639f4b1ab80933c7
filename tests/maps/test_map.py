"""`Cluster.map`, the manual's page and the demonstrations, on a cluster whose processes may be killed."""

from __future__ import annotations

import asyncio
import gc
import os
import re
import runpy
import signal
import subprocess
import sys
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path

import duckdb
import numpy
import pytest
import ray
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.maps import MapChangedError, MapError
from etcray.maps.running import workers
from etcray.maps.workers import shortage
from etcray.support.processes import wait_until_gone
from etcray_bench.etcd import free_ports
from etcray_bench.programs import kills, maps, queues, waiters
from tests import bad_items
from tests.maps import values
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

DOCS = Path(__file__).parents[2] / "actors" / "docs"


def test_a_job_stops_at_a_failure_resumes_and_notices_changes(cluster, tmp_path, capsys):
    calls, broken = str(tmp_path / "calls"), tmp_path / "broken"

    def invert(number):
        with open(calls, "a") as file:
            print(number, file=file)
        if number == 20 and broken.exists():
            raise OSError("not today")
        return -number

    def run(function=invert, items=range(30), **options):
        return cluster.map(function, items, name="job", max_tasks=1, **options)

    broken.touch()
    with pytest.raises(MapError, match=r"(?s)item 20 of the job 'job'.*OSError: not today") as failure:
        run()
    assert failure.value.index == 20
    assert (
        "not today"
        in cluster.sql("SELECT value_text FROM kv WHERE key_text LIKE '%/failure'").fetchall()[0][0]
    )
    broken.unlink()
    assert run() == run() == [-number for number in range(30)]
    assert "30/30" in capsys.readouterr().err
    assert [int(line) for line in Path(calls).read_text().split()] == [*range(21), *range(20, 30)]

    with pytest.raises(MapChangedError, match="the function of the job"):
        run(abs)
    with pytest.raises(MapChangedError, match=r"other items \(30 then, 31 now"):
        run(items=range(31))
    with pytest.raises(MapChangedError, match='codec="json"'):
        run(codec="pickle")
    assert run(abs, on_change="keep")[1] == -1
    assert run(lambda n: {n}, [1, 2], codec="pickle", on_change="restart") == [{1}, {2}]
    with pytest.raises(MapError, match='not JSON serializable; convert it, or use codec="pickle"'):
        run(lambda n: {n}, [1], on_change="restart")
    assert run(items=[], on_change="restart") == []
    cluster.delete_map("job")
    with cluster.client() as kv:
        assert not kv.get_prefix("/etcray/maps/job/")
        with pytest.raises(MapError, match="deleted or redefined"):
            run(lambda _: kv.delete("/etcray/maps/job/job").deleted, [1], client=kv)
        assert not kv.get_prefix("/etcray/maps/job/results/")


def test_the_files_have_each_result_once_although_workers_die(cluster, tmp_path):
    def embed(numbers):
        if numbers[0] % 100 == 50 and not (marker := tmp_path / str(numbers[0])).exists():
            marker.touch()
            os._exit(1)
        return numpy.full((len(numbers), 384), numpy.array(numbers)[:, None], "float32")

    vectors = cluster.map(embed, range(200), name="files", batch_size=10, storage=tmp_path / "results")
    assert [(one.dtype, one[383]) for one in vectors] == [("float32", n) for n in range(200)]
    assert cluster.map_files("files") == list(map(str, tmp_path.glob("results/*/*.parquet")))
    rows = duckdb.read_parquet(cluster.map_files("files")).select("item_index, result[1]").fetchall()
    assert sorted(rows) == [(n, n) for n in range(200)]


KILLS_ITSELF = """
import os, sys
from etcray import Cluster

options = {"name": "killed", "key": int, "version": 1, "storage": sys.argv[2], "progress": False}
run = Cluster.connect(sys.argv[1]).imap(lambda _: "first run", range(10**9), **options)
print(next(run)[0], flush=True)
os.kill(os.getpid(), 9)
"""


def test_a_killed_driver_goes_on_from_its_moved_folder_alone(cluster, tmp_path):
    command = [sys.executable, "-c", KILLS_ITSELF, cluster.name, tmp_path / "first"]
    returned = int(subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout)
    with cluster.client() as kv:
        kv.delete("/etcray/maps/killed/", prefix=True)
    storage = (tmp_path / "first").rename(tmp_path / "moved")
    found = cluster.map(str, [returned, -1], name="killed", key=int, version=1, storage=storage)
    assert found == ["first run", "-1"]
    table = duckdb.read_parquet(f"{storage}/killed/*.parquet")
    assert table.aggregate("count(*) - count(DISTINCT item_key)").fetchall() == [(0,)]


def test_an_item_that_crashes_its_worker_uses_up_its_retries(cluster):
    with pytest.raises(MapError, match=r"(?s)item 2 .*lost 2 times"):
        cluster.map(lambda n: os._exit(1) if n == 2 else n, range(3), name="crash", retries=1, max_tasks=1)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_stop_uses_no_retry_and_a_broken_process_reports_its_error(cluster, tmp_path, is_async):
    def plain(item):
        if item == "breaks":
            raise RuntimeError("CUDA error: device-side assert triggered")
        if not (tmp_path / "stopped").exists():
            (tmp_path / "stopped").touch()
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(60)
        return item

    async def awaited(item):
        return plain(item)

    options = {"name": f"stop-{is_async}", "retries": 0, "max_tasks": 1, "on_error": "collect", "version": 1}
    function, own = (awaited, {"concurrency": 1}) if is_async else (plain, {})
    stopped, broken = cluster.map(function, ["stopped", "breaks"], **options, **own)
    assert stopped == "stopped"
    assert "in plain" in str(broken)
    assert "device-side assert" in str(broken.__cause__)


@pytest.mark.parametrize(("seed", "has_actors"), [(0, True), (1, False)])
def test_exactly_the_bad_items_fail(cluster, seed, has_actors):
    items, model = bad_items.mixed(seed), bad_items.Model
    options = {"retries": 0, "timeout": bad_items.TIME_LIMIT, "max_tasks": 1, "on_error": "collect"}
    function = model if has_actors else model()
    results = cluster.map(function, items, name=f"bad-{seed}", version=1, **options)
    assert [None if isinstance(one, MapError) else one for one in results] == bad_items.expected(items)


def test_a_job_says_what_it_waits_for_and_a_slow_one_says_nothing(cluster, tmp_path, monkeypatch, capsys):
    def hold(_):
        (tmp_path / "started").touch()
        while not (tmp_path / "released").exists():
            time.sleep(0.05)

    printed = []
    options = {"version": 1, "progress": False, "ray_options": {"num_cpus": ray.cluster_resources()["CPU"]}}
    with ThreadPoolExecutor() as threads:
        try:
            slow = threads.submit(cluster.map, hold, [0], name="holding", **options)
            wait_for((tmp_path / "started").exists)
            monkeypatch.setattr(shortage, "PATIENCE_SECONDS", 1)
            waiting = threads.submit(cluster.map, abs, [-1], name="waiting", **options)
            wait_for(lambda: printed.append(capsys.readouterr().err) or "'waiting'" in "".join(printed))
        finally:
            (tmp_path / "released").touch()
    assert (slow.result(), waiting.result()) == ([None], [1])
    assert re.search(r"map 'waiting': waiting for .*CPU", "".join(printed))
    assert "'holding'" not in "".join(printed)


def test_a_model_is_loaded_once_for_each_worker(cluster):
    script = {"__name__": "__main__", "os": os, "time": time, "model": None}
    exec(
        "def predict(_):\n global model\n model = model or time.time_ns()\n return os.getpid(), model", script
    )

    class Model:
        def __init__(self):
            self.loaded = time.time_ns()

        def __call__(self, items):
            return [(os.getpid(), self.loaded)] * len(items)

    for name, function, size in (("global", script["predict"], None), ("class", Model, 2)):
        loads = set(map(tuple, cluster.map(function, range(30), name=name, batch_size=size)))
        assert len(loads) == len({pid for pid, _ in loads})
    assert not wait_until_gone([pid for pid, _ in loads], 30)


def test_output_arrives_while_an_item_runs_and_a_missing_resource_is_named(cluster, tmp_path, capsys):
    def chatty(_):
        print("to stdout")
        print("to stderr", file=sys.stderr)
        while not (tmp_path / "seen").exists():
            time.sleep(0.05)
        print("no newline", end="")

    with ThreadPoolExecutor(1) as pool:
        job, seen = pool.submit(cluster.map, chatty, [1], name="chatty", timeout=60, progress=False), ["", ""]
        while not job.done():
            seen = [old + new for old, new in zip(seen, capsys.readouterr(), strict=True)]
            if "to stdout" in seen[0] and "to stderr" in seen[1]:
                (tmp_path / "seen").touch()
            time.sleep(0.05)
    assert job.result() == [None]
    printed = seen[0] + capsys.readouterr().out
    assert re.fullmatch(r"(\(map:chatty pid=\d+\) )to stdout\n\1no newline\n", printed)
    with pytest.raises(
        RuntimeWarning, match=r"no Ray node has the resources .*'GPU': 99"
    ):  # an error in tests
        cluster.map(abs, [1], name="gpu", ray_options={"num_gpus": 99})


def test_a_timeout_interrupts_a_call_or_else_ends_its_worker(cluster):
    class Slow:
        def __call__(self, kind):
            if kind == "deaf":  # as a long call into C is
                signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
            time.sleep(0 if kind == "quick" else 600)
            return kind

    options = {"timeout": 1, "retries": 0, "on_error": "collect", "max_tasks": 1}
    slow, deaf, quick = cluster.map(Slow, ["slow", "deaf", "quick"], name="slow", **options)
    assert "TimeoutError: the call took longer than 1 s" in str(slow)
    assert "ended after its timeout" in str(deaf)
    assert quick == "quick"


EDITS_A_HELPER = """
import importlib, pathlib, sys
sys.dont_write_bytecode = True
import pricing
from etcray import Cluster
from etcray.maps import MapError

def edit(factor, operator):
    pathlib.Path(pricing.__file__).write_text(f"FACTOR = {factor}\\ndef price(n): return n {operator} FACTOR")

def run(name="prices", **options):
    try:
        print(cluster.map(pricing.price, range(1, 5), name=name, on_change="restart", **options))
    except MapError as error:
        print(error)

with Cluster.connect(sys.argv[1]) as cluster:
    run()
    edit(100, "*")
    importlib.reload(pricing)
    run()
    edit(100, " +")  # another size: Python would take its cached bytecode within the same second
    run("not reloaded", version=1)
    importlib.reload(pricing)
    run("not reloaded", version=1)
    pricing.FACTOR = 7
    run()
"""


def test_workers_run_the_code_that_the_driver_has_or_the_job_stops(cluster, tmp_path):
    (tmp_path / "pricing.py").write_text("FACTOR = 2\ndef price(n): return n * FACTOR")
    (tmp_path / "job.py").write_text(EDITS_A_HELPER)
    command = [sys.executable, tmp_path / "job.py", cluster.name]
    lines = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    assert [lines[0], lines[1], lines[3]] == ["[2, 4, 6, 8]", "[100, 200, 300, 400]", "[101, 102, 103, 104]"]
    assert "pricing, or one that it imports from, was edited after the driver had loaded it" in lines[2]
    assert "workers import pricing.FACTOR" in lines[4]


TAGGING = """
import os, types
MODEL, settings, SEEN = os.environ.get("TAGGING_MODEL", "small"), types.SimpleNamespace(model="small"), []
def by_environment(_): return MODEL
def by_settings(_): return settings.model
def noting(item):
    for alias in [SEEN]:
        alias.append(item)
    return item
"""
FILLS_IN_SETTINGS = """
import os, sys
from etcray import Cluster
from etcray.maps import MapError

def run(function, **options):
    try:
        print(cluster.map(function, [1], name="tagging", **options))
    except MapError as error:
        print(error, list(cluster.map_results("tagging")))
    cluster.delete_map("tagging")

with Cluster.connect(sys.argv[1]) as cluster:
    os.environ["TAGGING_MODEL"] = "large"
    import tagging
    tagging.settings.model = "large"
    run(tagging.by_environment)
    run(tagging.by_settings)
    settings = tagging.settings
    run(lambda _: settings.model)
    for _ in range(3):  # a worker that is used again has changed its list
        run(tagging.noting)
    cluster.map(str, [1], name="tagging")
    run(tagging.by_environment, on_change="restart")
"""


def test_workers_have_the_values_that_the_driver_has_hashed_or_the_job_stops(cluster, tmp_path):
    (tmp_path / "tagging.py").write_text(TAGGING)
    (tmp_path / "job.py").write_text(FILLS_IN_SETTINGS)
    lines = subprocess.check_output(
        [sys.executable, tmp_path / "job.py", cluster.name], text=True
    ).splitlines()
    assert re.fullmatch(r"workers import tagging.MODEL, .* \[\]", lines[0])
    assert re.fullmatch(r"workers import tagging.settings, .* \[\]", lines[1])
    assert lines[2:6] == ["['large']", "[1]", "[1]", "[1]"]
    assert re.fullmatch(r"workers import tagging.MODEL, .* \[\(0, '1'\)\]", lines[6])


def test_map_equals_plain_ray_tasks_also_after_a_resume_in_a_new_process(cluster, tmp_path):
    program = Path(__file__).with_name("differential_program.py")
    for _ in range(2):
        subprocess.run([sys.executable, "-P", program, cluster.name, tmp_path], check=True)


def test_generated_items_and_results_are_those_of_plain_ray_tasks(cluster):
    def both(item):
        return values.describe_and_spoil(item), item

    task, names = ray.remote(both), (f"generated {n}" for n in range(10**6))

    @settings(max_examples=5, deadline=None)
    @given(st.lists(values.VALUES, min_size=10, max_size=15), values.SOURCES)
    def check(parts, source):
        plain = ray.get([task.remote(item) for item in source(parts)])
        mapped = cluster.map(both, source(parts), name=next(names), version=1, codec="pickle", progress=False)
        assert [text for text, _ in mapped] == [text for text, _ in plain]
        assert values.described(ray.get(ray.put(mapped))) == values.described(ray.get(ray.put(plain)))

    check()


def test_references_work_in_items_and_are_refused_in_results(cluster):
    class LocalError(Exception):
        pass

    class Broken:
        def __init__(self):
            raise LocalError("no weights")

        def __call__(self, item):
            return item

    def fetch(item):
        return ray.get(item[0].ping.remote()) + ray.get(item[1]) if isinstance(item, tuple) else item

    helper = ray.remote(num_cpus=0)(type("Helper", (), {"ping": lambda self: 10})).remote()
    items = (make() for make in (lambda: ray.put(1), lambda: (helper, ray.put(2))))
    assert cluster.map(fetch, items, name="references", version=1) == [1, 12]
    refused = cluster.map(list, [[helper], [ray.put(1)]], name="dead", codec="pickle", on_error="collect")
    assert all("no codec stores a reference" in str(error) for error in refused)
    with pytest.raises(MapError, match="no weights") as failure:
        cluster.map(Broken, [1], name="broken")
    assert type(failure.value.__cause__) is LocalError


@pytest.mark.parametrize("second_has_actors", [False, True])
def test_an_imap_whose_actors_hold_every_cpu_feeds_a_second_one(cluster, second_has_actors):
    class Negate:
        def __call__(self, number):
            return -number

    cpus = ray.cluster_resources()["CPU"]
    options = {"key": int, "version": 1, "progress": False, "retries": 0}
    # The first has two actors and keeps one; or it has one, and the two jobs take turns.
    options["ray_options"] = {"num_cpus": cpus if second_has_actors or cpus % 2 else cpus // 2}
    first = cluster.imap(Negate, range(150), name=f"first {second_has_actors}", **options)
    items = (result for _, result in first)
    second = cluster.imap(
        Negate if second_has_actors else abs, items, name=f"second {second_has_actors}", **options
    )
    assert sorted(result for _, result in second) == list(range(150))


def test_a_queue_is_drained_although_a_worker_dies(cluster):
    def work(message):
        if message.value == "kills once" and message.attempt == 1:
            os._exit(1)
        message.ack(lengths.prepare_set(message.value, len(message.value)))

    with cluster.client() as kv:
        queue, lengths = kv.queue("drained", ttl=5, max_attempts=2), kv.dict("/lengths/")
        queue.put_many(["a", "kills once", 7])
        queue.put("later", delay=1)
        with pytest.warns(RuntimeWarning, match="1 dead letters"):
            assert cluster.drain(work, queue, max_tasks=1).unfinished == 0
        assert lengths == {"a": 1, "kills once": 10, "later": 5}
        assert [letter.value for letter in queue.dead_letters()] == [7]
        queue.delete()


def test_a_drain_leaves_the_cpus_to_nested_tasks_and_stores_no_results(cluster):
    def work(message):
        return {ray.get(ray.remote(lambda: 1).remote())}

    with cluster.client() as kv:
        queue = kv.queue("nested", max_attempts=1)
        queue.put_many(range(8))
        stats = cluster.drain(work, queue)
        assert (stats.unfinished, stats.dead, stats.consumers) == (0, 0, 0)
        queue.delete()


def test_a_drain_ends_if_its_workers_cannot_load_or_always_die(cluster, monkeypatch):
    class Raises:
        def __init__(self):
            raise OSError("no model")

        def __call__(self, message):
            pass

    class Dies(Raises):
        def __init__(self):
            os._exit(1)

    monkeypatch.setattr(workers, "LOSSES_PER_WORKER_MAX", 0)
    with cluster.client() as kv:
        queue = kv.queue("undrained", max_attempts=1)
        queue.put(1)
        for kind, words in ((Raises, "no model"), (Dies, "2 workers of 'undrained' died")):
            with pytest.raises(MapError, match=words):
                cluster.drain(kind, queue)
        assert queue.stats().ready == 1
        queue.delete()


def test_workers_are_replaced_and_stop_without_using_attempts(cluster, tmp_path, caplog):
    broken, weights = tmp_path / "broken", bytes(200_000)  # too large for an inline argument

    class Model:
        def __init__(self):
            self.weights = weights
            if broken.exists():
                raise OSError("no weights")
            self.loop = asyncio.get_running_loop()

        async def __call__(self, message):
            if message.value == "kills once" and not (tmp_path / "killed").exists():
                (tmp_path / "killed").touch()
                broken.touch()
                os._exit(1)
            await asyncio.sleep(600 if message.value == "slow" else 0)
            return self.loop is asyncio.get_running_loop()

    with cluster.client() as kv, ThreadPoolExecutor(1) as pool:
        queue = kv.queue("served", ttl=5)
        killer = queue.put("kills once")
        with cluster.start_workers(Model, queue, grace=0.1, ray_options={"num_cpus": 0}) as workers:
            waiting = pool.submit(workers.wait)
            wait_for(lambda: "OSError: no weights" in caplog.text)
            broken.unlink()
            assert queue.result(killer, timeout=120) is True
            slow = queue.put("slow")
            wait_for(lambda: queue.status(slow).state == "running")
        waiting.result(60)
        assert (queue.status(slow).state, queue.status(slow).attempts) == ("waiting", 0)
        queue.delete()


def test_workers_report_a_failed_start_and_outlive_their_object(cluster):
    class Broken:
        def __init__(self):
            raise OSError("no weights")

        def __call__(self, message): ...

    with cluster.client() as kv:
        queue, options = kv.queue("kept"), {"ray_options": {"num_cpus": 0}}
        with pytest.raises(MapError, match="no weights") as failure:
            cluster.start_workers(Broken, queue, **options)
        assert isinstance(failure.value.__cause__, OSError)

        kept = weakref.ref(cluster.start_workers(lambda message: -message.value, queue, **options))
        gc.collect()
        assert queue.result(queue.put(3), timeout=60) == -3
        ray.kill(next(iter(kept()._actors)))
        with pytest.raises(MapError, match="cannot restart"):
            kept().wait()
        queue.delete()


@pytest.mark.parametrize(
    ("example", "printed"),
    [
        ("resumable_job", str(sum(n * n for n in range(100)))),
        ("parameter_sweep", "(?s)is_latest_round.*False"),
    ],
)
def test_an_example_runs(cluster, tmp_path, monkeypatch, capsys, example, printed):
    """In this process, whose Ray is running, and with fewer items."""
    monkeypatch.chdir(tmp_path)
    Path("example.py").write_text((DOCS / "examples" / f"{example}.py").read_text().replace("2_000", "100"))
    runpy.run_path("example.py", run_name="__main__")
    assert re.search(printed, capsys.readouterr().out)


@pytest.mark.long(part="ray-libraries")
@pytest.mark.skipif(find_spec("fastapi") is None, reason="needs pip install 'ray[serve]'")
@pytest.mark.parametrize(("outcome", "status"), [("pass", 200), ("raise ConnectionError", 500)])
def test_serve_replicas_share_a_limit_also_if_the_api_fails(tmp_path, outcome, status):
    calls = tmp_path / "calls"
    api = f"""with open({str(calls)!r}, "a") as file:
        print(time.monotonic(), os.getpid(), file=file)
    {outcome}"""
    program = (DOCS / "examples" / "serve_rate_limit.py").read_text()
    program = program.replace("await asyncio.sleep(0.05)", api).replace("8000", str(free_ports(1)[0]))
    (tmp_path / "example.py").write_text(f"import os, time\n{program}")
    command = [sys.executable, "example.py"]
    printed = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout

    answers = set(re.findall(r"(\w+): (\d+) responses with status (\d+)", printed))
    assert answers == {("alice", "25", str(status)), ("alice", "3", "429"), ("bob", "10", str(status))}
    waits = [int(seconds) for seconds in re.findall(r"alice may retry after (\d+) s", printed)]
    assert len(waits) == 3
    assert all(30 <= seconds <= 62 for seconds in waits)
    times, replicas = numpy.loadtxt(calls, unpack=True)
    times.sort()
    assert len(times) == 35
    assert len(set(replicas)) > 1
    assert min(times[10:] - times[:-10]) > 0.95  # a replica can be preempted before it reads the clock


@pytest.mark.long(part="scenarios")
def test_the_demonstrations_run(cluster):
    report = asyncio.run(waiters.run(cluster.endpoints, waiters=30, permits=3, ttl=2))
    assert 1 <= report.most_holders <= 3
    assert "ratio" in maps.compare(cluster, items=20, turns=1)
    assert "250 items" in maps.stream(cluster, items=250)
    assert len(list(queues.run(cluster, items=100, turns=1))) == 2 + len(queues.CASES)


@pytest.mark.parametrize("kind", kills.KINDS)
def test_nothing_is_lost_or_committed_twice_when_processes_are_killed(cluster, tmp_path, kind):
    report = kills.run(cluster, tmp_path, kind, items=2_400, kills=4)
    assert set(report.kills) == set(kills.TARGETS)
