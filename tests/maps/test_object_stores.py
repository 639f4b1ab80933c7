"""Jobs with `storage` on emulators of S3, GCS and Azure."""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import duckdb
import numpy
import psutil
import pytest
from pyarrow import dataset

from etcray.maps import MapError
from etcray_bench import failures
from tests.maps.test_files import jobs
from tests.storage.backup.conftest import emulator_of, location
from tests.storage.backup.locations import on_object_stores, only_on
from tests.waiting import wait_for

__all__ = ["emulator_of", "jobs", "location"]

EXAMPLE = Path(__file__).parents[2] / "actors" / "docs" / "examples" / "embeddings.py"
TEXTS = 4_500 * (os.cpu_count() or 1)  # enough for a fast machine to be killed three times
"""There is a worker for each CPU, and the job must outlast three runs of a few seconds."""

READ_BY_RAY_DATA = """
import sys, numpy, pyarrow.fs, ray

url, *files = sys.argv[1:]
ray.init("local", include_dashboard=False, log_to_driver=False, object_store_memory=200 << 20)
rows = ray.data.read_parquet(files, filesystem=pyarrow.fs.FileSystem.from_uri(url)[0]).take_all()
vectors = numpy.stack([row["vector"] for row in rows])
print("read", (len(rows), len({row["text"] for row in rows}), vectors.shape))
"""


def names_in(location):
    return {name for name in location.names() if "/_runs/" not in name}


@on_object_stores
def test_a_job_is_written_resumed_and_deleted(jobs, location):
    if location.kind == "s3":  # a policy for one prefix
        location.proxy.refuses = lambda request: f"{location.prefix}/" not in request.target
    options = {"name": "j", "version": 1, "storage": location.url}
    with pytest.raises(MapError, match="ZeroDivisionError"):
        jobs.map(lambda n: n + 0 // (8 - n), range(12), **options)
    location.put(f"j/{'0' * 13}-00000000-0000001-00000000.parquet", b"")  # of a killed run
    location.put("notes.txt", b"")
    assert jobs.map(lambda n: -n, range(12), **options) == [*range(8), -8, -9, -10, -11]
    (url,) = jobs.map_files("j")
    assert names_in(location) == {url.partition(f"/{location.prefix}/")[2], "notes.txt"}
    location.remove(url.partition(f"/{location.prefix}/")[2])
    with pytest.warns(RuntimeWarning, match="lost 12 results"):
        assert jobs.map(abs, range(12), on_change="keep", **options) == list(range(12))
    jobs.delete_map("j")
    assert location.names() == {"notes.txt"}
    if location.kind == "s3":
        assert not list(filter(location.proxy.refuses, location.proxy.requests))


@only_on("s3")
def test_a_refused_prefix_stops_a_job_before_it_discards_anything(jobs, location):
    jobs.map(abs, [-1], name="j")
    location.proxy.refuses = lambda request: True
    with pytest.raises(MapError, match="cannot list s3://"):
        jobs.map(str, [1], name="j", storage=location.url, on_change="restart")
    assert list(jobs.map_results("j")) == [(0, 1)]


def processes_in(directory):
    return [one for one in psutil.process_iter(["cwd"]) if one.info["cwd"] == str(directory)]


@pytest.mark.cluster
@pytest.mark.timeout(900)
@pytest.mark.skipif(find_spec("onnxruntime") is None, reason="needs what the example's docstring installs")
@pytest.mark.long(part="ray-libraries")
@pytest.mark.parametrize("location", ["s3"], indirect=True)
def test_the_embedding_example_is_killed_three_times_and_goes_on_with_empty_clusters(location, tmp_path):
    import pandas  # of the extra dev

    texts = [
        f"Parcel {n} left the depot late, and reached the customer on day {n % 31}." for n in range(TEXTS)
    ]
    (tmp_path / "texts.txt").write_text("\n".join([*texts, texts[0]]))
    command = [sys.executable, EXAMPLE, "texts.txt", location.url]
    failures.expect("died")  # the example's cluster ends with it
    for _ in range(3):
        before = location.names()
        with subprocess.Popen(command, cwd=tmp_path) as job:
            try:  # the second file is written after the first is committed
                wait_for(
                    lambda before=before, job=job: (
                        job.poll() is not None
                        or sum(name.endswith(".parquet") for name in location.names() - before) >= 2
                    ),
                    "two more files",
                    240,
                )
                assert job.poll() is None
            finally:
                job.kill()
        wait_for(lambda: not processes_in(tmp_path), "the end of its cluster")
        shutil.rmtree(tmp_path / "etcray-data")
    printed = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert 0 < int(re.search(rf"{TEXTS} texts, of which this run computed (\d+)", printed)[1]) < TEXTS
    urls = re.findall(r"s3://\S+", printed)
    assert {url.partition(f"/{location.prefix}/")[2] for url in urls} == names_in(location)
    assert len(urls) == 1

    # DuckDB's own client for S3 is an extension that it would have to download.
    folder = urls[0].rpartition("/")[0]
    vectors = dataset.dataset(folder.removeprefix("s3://"), filesystem=location.emulator.files())
    rows = duckdb.from_arrow(vectors).select("text, vector").fetchall()
    assert sorted(text for text, _ in rows) == sorted(texts)
    assert numpy.allclose(numpy.linalg.norm([vector for _, vector in rows], axis=1), 1, atol=1e-4)
    frame = pandas.read_parquet(folder.removeprefix("s3://"), filesystem=location.emulator.files())
    assert sorted(frame["text"]) == sorted(texts)
    reader = [sys.executable, "-c", READ_BY_RAY_DATA, location.url, folder]
    printed = subprocess.run(reader, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert ast.literal_eval(re.search(r"(?m)^read (.*)", printed)[1]) == (TEXTS, TEXTS, (TEXTS, 384))
