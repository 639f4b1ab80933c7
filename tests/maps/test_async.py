"""Async functions and `rate` on a cluster."""

import asyncio
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from etcray.maps import MapError
from etcray.maps.workers.pacing import LATE_SECONDS
from tests.maps.rates import excess
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

CLOCK_SECONDS = 0.05
"""The function reads the clock a little after its call has started."""


def noting(path):
    """Returns a function that workers can load without this module, and the reader of what it notes."""

    def note(*words):
        with open(path, "a") as file:
            file.write(" ".join(map(str, (time.monotonic(), *words))) + "\n")

    def read():
        return [(float(at), *words) for at, *words in map(str.split, path.read_text().splitlines())]

    return note, read


@pytest.mark.parametrize("has_storage", [False, True])
def test_each_item_ends_by_itself_and_a_slow_one_holds_up_no_other(cluster, tmp_path, has_storage):
    (note, read), released = noting(tmp_path / "calls"), tmp_path / "released"

    class Model:
        def __init__(self, bad):
            self.loop, self.bad, self.seen = asyncio.get_running_loop(), bad, set()

        async def __call__(self, item):
            assert asyncio.get_running_loop() is self.loop
            note(item)
            is_first = item not in self.seen
            self.seen.add(item)
            while item == "slow" and not released.exists():
                await asyncio.sleep(0.01)
            if item == self.bad or (item == "flaky" and is_first):
                raise (KeyError if item == self.bad else OSError)(item)
            if item == "cancelled":
                raise asyncio.CancelledError
            return {"item": str(item)}

    items = ["slow", "bad", "flaky", "cancelled", *range(200)]
    options = {"name": f"itself-{has_storage}", "storage": tmp_path if has_storage else None}
    options |= {"on_error": "collect", "retry_exceptions": [OSError], "retry_delay": 0.01, "concurrency": 4}
    with closing(cluster.imap(partial(Model, "bad"), items, version=1, **options)) as run:
        results = dict(next(run) for _ in items[1:])
        assert len(list(cluster.map_results(options["name"]))) == 201
        released.touch()
        results.update(run)
    assert isinstance(results.pop("bad").__cause__, KeyError)
    assert "CancelledError" in str(results.pop("cancelled"))
    assert results == {item: {"item": str(item)} for item in ["slow", "flaky", *range(200)]}
    assert Counter(item for _, item in read()) == Counter([*map(str, items), "flaky"])


def test_concurrency_is_that_of_the_whole_job_and_a_timeout_cancels(cluster, tmp_path):
    note, read = noting(tmp_path / "calls")

    async def ask(item):
        note(1, item)
        try:
            with suppress(*[asyncio.CancelledError] * (item == 1)):
                await asyncio.sleep(600 if item < 2 else 0.1)
        finally:
            note(-1, item)
        return item

    options = {"concurrency": 5, "max_tasks": 2, "ray_options": {"num_cpus": 0}, "timeout": 1}
    results = cluster.map(ask, range(60), name="in-flight", on_error="collect", version=1, **options)
    assert [type(error.__cause__) for error in results[:2]] == [TimeoutError] * 2
    assert "in ask" in str(results[0])
    assert results[2:] == list(range(2, 60))
    changes = [int(change) for _, change, _ in sorted(read())]
    assert (max(sum(changes[:end]) for end in range(120)), sum(changes), len(changes)) == (5, 0, 120)


def test_only_the_item_that_crashes_its_worker_fails(cluster):
    async def ask(item):
        await asyncio.sleep(0.1 if item == 1 else 0.3)
        return os._exit(1) if item == 1 else item

    results = cluster.map(ask, range(5), name="crashing", concurrency=3, retries=0, on_error="collect")
    assert "lost 1 times" in str(results.pop(1))
    assert results == [0, 2, 3, 4]


@pytest.mark.parametrize("is_async", [False, True])
def test_the_rate_counts_batches_their_single_items_and_retries(cluster, tmp_path, is_async):
    note, read = noting(tmp_path / "calls")

    def plain(items):
        note()
        return [1 / (item % 20) for item in items]

    async def awaited(items):
        return plain(items)

    options = {"rate": 20, "batch_size": 4, "retry_exceptions": True, "retries": 2, "retry_delay": 0}
    function, name = awaited if is_async else plain, f"rate-{is_async}"
    results = cluster.map(function, range(60), name=name, on_error="collect", version=1, **options)
    assert [one.index for one in results if isinstance(one, MapError)] == [0, 20, 40]
    times = [at for (at,) in read()]
    assert len(times) >= 15 + 3 * (4 + 2)
    assert excess(times, 20, LATE_SECONDS + CLOCK_SECONDS) <= 0


class Api(ThreadingHTTPServer):
    """Refuses requests beyond `limit` in a second, and fails the first one for every 20th item."""

    def __init__(self, limit):
        super().__init__(("127.0.0.1", 0), Request, bind_and_activate=False)
        self.request_queue_size = 256
        self.server_bind()
        self.server_activate()
        self.limit, self.lock = limit, threading.Lock()
        self.arrivals, self.starts, self.answered, self.failed, self.refused = [], [], [], set(), 0

    def status_for(self, item, started):
        with self.lock:
            self.arrivals.append(time.monotonic())
            self.starts.append(started)
            if len(self.arrivals) > self.limit and self.arrivals[-1] - self.arrivals[-1 - self.limit] < 1:
                self.refused += 1
                return 429
            if item % 20 == 0 and item not in self.failed:
                self.failed.add(item)
                return 500
            self.answered.append(item)
            return 200

    def handle_error(self, *_):
        """A killed worker resets its connections."""


class Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        _, item, started = self.path.split("/")
        status = self.server.status_for(int(item), float(started))
        time.sleep(0.02)
        self.send_response_only(status)
        self.send_header("Square", str(int(item) ** 2))
        self.send_header("Content-Length", "0")
        self.end_headers()


ASKING = """
import time
import aiohttp

session = aiohttp.ClientSession(raise_for_status=True)

async def ask(url, item):
    async with session.get(f"{url}/{item}/{time.monotonic()}") as response:
        return int(response.headers["Square"])
"""

DRIVER = """
import asyncio, functools, sys
from etcray import Cluster

async def main(cluster, url, count, rate, concurrency):
    import asking

    options = {"rate": int(rate), "concurrency": int(concurrency)}
    options |= {"retry_exceptions": True, "retry_delay": 0.05}
    options["ray_options"] = {"runtime_env": {"env_vars": {"PYTHONPATH": sys.path[0]}}}
    ask, items = functools.partial(asking.ask, url), range(int(count))
    results = Cluster.connect(cluster).map(ask, items, name=f"api-{count}", progress=False, **options)
    assert results == [item**2 for item in items]
    await asking.session.close()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.long(part="larger")
@pytest.mark.parametrize(("count", "rate"), [(300, 100), (10_000, 250)])
def test_a_job_that_is_killed_twice_keeps_an_apis_limit_and_repeats_no_committed_call(
    cluster, tmp_path, count, rate
):
    (tmp_path / "asking.py").write_text(ASKING)
    (tmp_path / "driver.py").write_text(DRIVER)
    concurrency, kills = 64, []
    with Api(limit=rate * 3 // 2) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{api.server_port}"
        command = [
            sys.executable,
            *map(str, (tmp_path / "driver.py", cluster.name, url, count, rate, concurrency)),
        ]
        try:
            for goal in (count // 3, 2 * count // 3):
                with subprocess.Popen(command) as driver:
                    try:
                        wait_for(lambda goal=goal: len(api.answered) >= goal or driver.poll(), "answers", 120)
                    finally:
                        driver.kill()
                assert driver.returncode == -9
                kills.append(({index for index, _ in cluster.map_results(f"api-{count}")}, len(api.answered)))
            subprocess.run(command, check=True, timeout=180)
        finally:
            api.shutdown()
    assert not api.refused
    assert excess(api.starts, rate, LATE_SECONDS + CLOCK_SECONDS) <= 0
    assert (set(api.answered), len(api.failed)) == (set(range(count)), count // 20)
    assert all(committed and committed.isdisjoint(api.answered[calls:]) for committed, calls in kills)
    assert len(api.answered) <= count + 2 * concurrency
