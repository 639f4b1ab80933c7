"""`Cluster.map`, the manual's page and the demonstrations, on a cluster whose processes may be killed."""

from __future__ import annotations

import asyncio
import os
import re
import runpy
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from etcray import Cluster
from etcray.maps import MapChangedError, MapError
from etcray_bench.programs import kills, queues, waiters
from tests.examples.blocks import examples

pytestmark = pytest.mark.cluster

DOCS = Path(__file__).parents[2] / "actors" / "docs"


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    directory = str(tmp_path_factory.mktemp("programs"))
    with Cluster.launch(nodes=3, name="programs", data_dir=directory, listen="127.0.0.1:0") as launched:
        yield launched


def test_a_job_stops_at_a_failure_resumes_and_notices_changes(own, tmp_path, capsys):
    calls, broken = str(tmp_path / "calls"), tmp_path / "broken"

    def invert(number):
        with open(calls, "a") as file:
            print(number, file=file)
        if number == 20 and broken.exists():
            raise OSError("not today")
        return -number

    def run(function=invert, items=range(30), **options):
        return own.map(function, items, name="job", max_tasks=1, **options)

    broken.touch()
    with pytest.raises(MapError, match=r"(?s)item 20 of the job 'job'.*OSError: not today") as failure:
        run()
    assert failure.value.index == 20
    assert (
        "not today" in own.sql("SELECT value_text FROM kv WHERE key_text LIKE '%/failure'").fetchall()[0][0]
    )
    broken.unlink()
    assert run() == run() == [-number for number in range(30)]
    assert "30/30" in capsys.readouterr().err
    assert [int(line) for line in Path(calls).read_text().split()] == [*range(21), *range(20, 30)]

    with pytest.raises(MapChangedError, match="the function of the job"):
        run(abs)
    with pytest.raises(MapChangedError, match=r"other items \(30 then, 31 now"):
        run(items=range(31), on_change="keep")
    with pytest.raises(MapChangedError, match='codec="json"'):
        run(codec="pickle", on_change="keep")
    assert run(abs, on_change="keep")[1] == -1
    assert run(lambda n: {n}, [1, 2], codec="pickle", on_change="restart") == [{1}, {2}]
    with pytest.raises(MapError, match='not JSON serializable; convert it, or use codec="pickle"'):
        run(lambda n: {n}, [1], on_change="restart")
    assert run(items=[], on_change="restart") == []
    own.delete_map("job")
    with own.client() as kv:
        assert not kv.get_prefix("/etcray/maps/job/")
        with pytest.raises(MapError, match="deleted or redefined"):
            run(lambda _: kv.delete("/etcray/maps/job/job").deleted, [1], client=kv)
        assert not kv.get_prefix("/etcray/maps/job/results/")


def test_an_item_that_crashes_its_worker_uses_up_its_retries(own):
    with pytest.raises(MapError, match=r"(?s)item 2 .*lost 2 times"):
        own.map(lambda n: os._exit(1) if n == 2 else n, range(3), name="crash", retries=1, max_tasks=1)


def test_the_manuals_page_runs_as_printed(own):
    names = {"__name__": "__main__"}
    for block in examples("ray-programs.md", "python"):
        exec(block.replace('connect("jobs")', f"connect({own.name!r})"), names)
    with names["cluster"], names["kv"] as kv, kv.queue("mail", max_attempts=1) as queue:
        queue.put_many(range(9))
        queue.put(9, delay=60)
        held = queue.get_many(3)
        held[0].nack("bounced")
        (query,) = examples("ray-programs.md", "sql")
        rows = [(state, items, error) for _, state, items, _, error in kv.sql(query).fetchall()]
    assert rows == [("active", 2, None), ("dead", 1, "bounced"), ("ready", 6, None), ("scheduled", 1, None)]


@pytest.mark.parametrize(
    ("example", "printed"),
    [
        ("resumable_job", str(sum(n * n for n in range(100)))),
        ("parameter_sweep", "(?s)is_latest_round.*False"),
    ],
)
def test_an_example_runs(own, tmp_path, monkeypatch, capsys, example, printed):
    """In this process, whose Ray is running, and with fewer items."""
    monkeypatch.chdir(tmp_path)
    Path("example.py").write_text((DOCS / "examples" / f"{example}.py").read_text().replace("2_000", "100"))
    runpy.run_path("example.py", run_name="__main__")
    assert re.search(printed, capsys.readouterr().out)


@pytest.mark.long("starts Ray Serve")
@pytest.mark.skipif(find_spec("fastapi") is None, reason="needs pip install 'ray[serve]'")
def test_serve_replicas_share_a_limit(tmp_path):
    command = [sys.executable, DOCS / "examples" / "serve_rate_limit.py"]
    printed = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    found = re.search(r"20 calls, at most [12] at once, (\S+) a second", printed)
    assert found, printed
    assert float(found[1]) <= 10


def test_the_semaphore_and_the_queue_demonstrations_run(own):
    report = asyncio.run(waiters.run(own.endpoints, waiters=30, permits=3, ttl=2))
    assert 1 <= report.most_holders <= 3
    assert len(list(queues.run(own, items=100, turns=1))) == 2 + len(queues.CASES)


@pytest.mark.parametrize("kind", kills.KINDS)
def test_nothing_is_lost_or_committed_twice_when_processes_are_killed(own, tmp_path, kind):
    report = kills.run(own, tmp_path, kind, items=2_400, kills=4)
    assert set(report.kills) == set(kills.TARGETS)
