"""Jobs with `storage`: the committed files hold each result once, whatever is interrupted. No Ray."""

from __future__ import annotations

import base64
import datetime
import json
import os
import zlib
from contextlib import nullcontext, suppress
from pathlib import Path

import duckdb
import numpy
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.client import CodecError
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.maps import MapError, columns, driver, files, folders, outputs, records, space
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.maps.describing import described


@pytest.fixture
def jobs(local, monkeypatch):
    """Each task has at most five items, and is committed by itself."""
    monkeypatch.setattr(driver, "Pool", InlinePool)
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 5)
    monkeypatch.setattr(outputs, "HELD_ITEMS_MAX", 1)
    monkeypatch.setattr(folders, "_sync", lambda *_: None)
    return InlinePrograms(local.endpoints)


def in_sql(jobs, name="j", what="*"):
    query = f"SELECT {what} FROM read_parquet(?, union_by_name = true) ORDER BY ALL"
    return duckdb.execute(query, [paths]).fetchall() if (paths := jobs.map_files(name)) else []


def on_disk(storage):
    return sorted(str(path) for path in storage.rglob("*") if path.is_file())


@pytest.mark.parametrize("form", [str, Path.as_uri])
def test_results_go_to_one_file_that_ends_with_its_job(jobs, local, tmp_path, form):
    def embed(texts):
        return {"length": [len(text) for text in texts], "vector": numpy.ones((len(texts), 4), "f4")}

    texts, options = ["a" * n for n in range(20)], {"name": "j", "key": len, "batch_size": 3}
    first = jobs.map(embed, texts[:12], storage=form(tmp_path), **options)
    assert described(first[2]) == described({"length": 2, "vector": numpy.ones(4, "f4")})
    assert described(jobs.map(embed, texts[::-1], **options)[:7:-1]) == described(first)
    assert sorted(in_sql(jobs, what="item_key::INT, length, vector, typeof(vector)")) == [
        (n, n, [1] * 4, "FLOAT[]") for n in range(20)
    ]
    assert [key for key, _ in jobs.map_results("j")] == sorted(map(str, range(20)))
    assert not local.get_prefix("/etcray/maps/j/results/")
    assert run(local, records.summarize(local._objects, "j")).done == 20
    (path,) = jobs.map_files("j")
    assert on_disk(tmp_path) == [path]
    jobs.map(abs, [1], name="j", storage=form(tmp_path), on_change="restart")
    assert not Path(path).parent.exists()
    (foreign := Path(*jobs.map_files("j")).with_name("notes.parquet")).touch()
    jobs.map(abs, [1], name="j")
    local.put("/etcray/maps/j/folders/z", str(tmp_path))
    with pytest.raises(MapError, match="is not the folder of a job"):
        jobs.delete_map("j")
    assert on_disk(tmp_path) == [str(foreign)]


def test_files_are_merged_until_they_are_large(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "FILE_BYTES", 20_000)
    monkeypatch.setattr(files, "SMALL_FILES_MAX", 3)
    monkeypatch.setattr(files, "WINDOW_BYTES", 7_000)
    most = 0
    for _ in jobs.imap(bytes, [1_000] * 100, name="j", storage=tmp_path):
        most = max(most, len(jobs.map_files("j")))
    assert 3 <= len(paths := jobs.map_files("j")) <= 5
    assert most <= len(paths) + 3
    assert list(jobs.map_results("j")) == [(n, bytes(1_000)) for n in range(100)]
    jobs.map(bytes, [1_000] * 100, name="j")
    assert jobs.map_files("j") == paths == on_disk(tmp_path)


class Killed(BaseException):
    """From its first raise on, the run changes neither the store nor a file, as after SIGKILL."""


@pytest.mark.slow
def test_each_result_is_in_the_files_once_wherever_runs_are_killed(jobs, tmp_path, monkeypatch):
    left = [0]

    def mortal(function):
        def call(*arguments, **options):
            left[0] -= 1
            if left[0] < 0:
                raise Killed
            return function(*arguments, **options)

        return call

    for module, name in (
        (folders, "write"),
        (folders, "remove"),
        (records, "change_files"),
        (records, "define"),
    ):
        monkeypatch.setattr(module, name, mortal(getattr(module, name)))
    monkeypatch.setattr(files, "SMALL_FILES_MAX", 3)
    runs = st.tuples(st.integers(0, 25), st.lists(st.integers(0, 19), unique=True), st.booleans())

    @settings(max_examples=15, deadline=None)
    @given(st.lists(runs, max_size=4))
    def check(killed):
        left[0], seen = 10**6, {}
        jobs.delete_map("j")
        for number, (left[0], items, has_storage) in enumerate([*killed, (10**6, range(20), True)]):
            options = {"name": "j", "key": int, "version": 1, "storage": tmp_path if has_storage else None}
            with suppress(Killed):
                for item, result in jobs.imap(lambda n, at=number: [at] if n % 3 else at, items, **options):
                    assert seen.setdefault(str(item), result) == result
            with suppress(MapError):  # it may not exist yet
                stored = list(jobs.map_results("j"))
                assert len(stored) == len(dict(stored))
                assert all(dict(stored)[key] == result for key, result in seen.items())
                seen.update(stored)
        assert sorted(in_sql_by_file(jobs)) == sorted(seen.items())
        assert len(seen) == 20
        assert jobs.map_files("j") == on_disk(tmp_path)
        assert len(on_disk(tmp_path)) == 2

    check()


def in_sql_by_file(jobs):
    return [row for path in jobs.map_files("j") for row in duckdb.read_parquet(path).fetchall()]


def test_a_late_copy_of_a_commit_does_not_bring_back_a_merged_file(jobs, local, tmp_path, monkeypatch):
    requests, commit = [], steps.commit

    def repeating(context, parts):
        answer = yield from commit(context, parts)
        if b"/committed" in parts.request().SerializeToString():
            requests.append(parts)
            for earlier in requests[::-1]:
                yield from commit(context, earlier)
        return answer

    monkeypatch.setattr(steps, "commit", repeating)
    jobs.map(abs, range(8), name="j", storage=tmp_path)
    assert len(requests) > 2
    assert in_sql(jobs) == [(n, n) for n in range(8)]


def test_a_replaced_run_commits_nothing_and_leaves_no_file(jobs, tmp_path):
    options = {"name": "j", "version": 1, "storage": tmp_path}
    zombie = jobs.imap(lambda n: "zombie", range(30), **options)
    next(zombie)
    results = jobs.map(lambda n: "new", range(30), **options)
    with pytest.raises(MapError, match="another run has taken it over"):
        list(zombie)
    assert in_sql(jobs) == list(enumerate(results))
    assert results[-1] == "new"
    assert jobs.map_files("j") == on_disk(tmp_path)


def test_a_run_that_ends_early_commits_what_it_has_computed(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(outputs, "HELD_ITEMS_MAX", 100)
    with pytest.raises(MapError, match="ZeroDivisionError"):
        jobs.map(lambda n: 9 // (9 - n), range(20), name="j", storage=tmp_path)
    assert [index for index, _ in in_sql(jobs)] == list(range(9))


@pytest.mark.parametrize("has_files", [False, True])
def test_a_reader_goes_on_while_a_run_replaces_what_it_reads(jobs, tmp_path, monkeypatch, has_files):
    monkeypatch.setattr(files, "WINDOW_BYTES", 1)
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 50)
    with pytest.raises(MapError):
        jobs.map(lambda n: n + 0 // (110 - n), range(120), name="j", storage=tmp_path if has_files else None)
    reader = jobs.map_results("j")
    first = next(reader)
    jobs.map(abs, range(120), name="j", storage=tmp_path, on_change="keep")
    assert [first, *reader] == [(n, n) for n in range(120)]


def test_a_restarted_stream_keeps_the_results_before_its_change(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 50)
    options, edited = {"name": "j", "version": 1, "storage": tmp_path}, [*range(230), *range(20)]
    assert len(list(jobs.imap(abs, iter(range(250)), **options))) == 250
    found = sorted(
        result for _, result in jobs.imap(lambda n: -n, iter(edited), on_change="restart", **options)
    )
    expected = [*range(200), *(-n for n in edited[200:])]
    assert (found, in_sql(jobs)) == (sorted(expected), list(enumerate(expected)))


@pytest.mark.slow
def test_the_items_of_a_lost_or_damaged_file_are_computed_again(jobs, tmp_path):
    def compute(**options):
        return jobs.map(lambda n: n if n % 2 else str(n), range(6), name="j", storage=tmp_path, **options)

    expected = compute()

    @settings(max_examples=15, deadline=None)
    @given(st.sampled_from(["delete", "cut", "flip"]), st.floats(0, 1, exclude_max=True), st.integers(0, 7))
    def check(damage, where, bit):
        path = Path(jobs.map_files("j")[0])
        data = bytearray(path.read_bytes())
        data[(at := int(where * len(data)))] ^= 1 << bit
        path.unlink() if damage == "delete" else path.write_bytes(data[:at] if damage == "cut" else data)
        with pytest.raises(MapError, match=f"{path.name} is (missing|damaged)"):
            list(jobs.map_results("j"))
        with pytest.warns(RuntimeWarning, match=f"lost 1 files.*computed again.*{path.name}"):
            assert compute() == expected
        assert sorted(in_sql_by_file(jobs)) == list(enumerate(expected))
        assert jobs.map_files("j") == on_disk(tmp_path)

    check()
    (folder,) = tmp_path.iterdir()
    folder.rename(tmp_path / "elsewhere")
    with pytest.raises(MapError, match=r'are missing. Put the folder back, or pass on_change="keep"'):
        compute()
    assert len(jobs.map_files("j")) == 2
    with pytest.warns(RuntimeWarning, match="lost 2 files"):
        assert compute(on_change="keep") == expected


def test_results_of_many_layouts_take_a_bounded_number_of_files(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(columns, "LAYOUTS_MAX", 3)
    counts = jobs.map(lambda n: {f"word {n}": n}, range(20), name="j", storage=tmp_path)
    assert counts == [{f"word {n}": n} for n in range(20)]
    assert len(jobs.map_files("j")) == 4


def test_a_pickle_in_a_file_is_loaded_only_on_request(jobs, tmp_path):
    assert jobs.map(lambda n: {n}, [1], name="j", storage=tmp_path, codec="pickle") == [{1}]
    with pytest.raises(CodecError, match="holds a pickle"):
        list(jobs.map_results("j"))


@pytest.mark.parametrize(
    ("folder", "shown"),
    [
        ("s3://id:secret@bucket/a?region=x&token=y", "s3://bucket/a"),
        ("gs://anonymous@bucket/a", "gs://bucket/a"),
        ("abfs://box@account.dfs.core.windows.net/a?sig=x", "abfs://box@account.dfs.core.windows.net/a"),
    ],
)
def test_the_url_of_a_file_has_no_credentials(folder, shown):
    assert folders.location(folder, "x.parquet") == f"{shown}/x.parquet"


@pytest.mark.slow
@pytest.mark.parametrize("size", [3_000, 40_000])
def test_a_job_stops_before_it_fills_the_store_and_goes_on_in_files(jobs, local, tmp_path, monkeypatch, size):
    def used():
        return sum(len(pair.key) + len(pair.value) + 57 for pair in local.get_prefix("/"))

    def lagging(self):
        self._asked_at, self._quota, self._reported = float("inf"), quota, used()

    def compute(**options):
        return jobs.map(lambda _: os.urandom(size // 2).hex(), range(quota // size), name="j", **options)

    quota = 400_000
    monkeypatch.setattr(space.Budget, "_ask", lagging)
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 1_000)
    local.put("/other", "x" * (quota // 4))
    for _ in range(3):
        with pytest.raises(MapError, match=r"leave space for the store's other clients.*again with storage="):
            compute()
        assert 0.7 * quota <= used() <= 0.76 * quota + 2 * size
    assert jobs.map(abs, [-1], name="small") == [1]
    with pytest.raises(MapError, match="has its results in the store"):
        jobs.map_files("j")
    kept = dict(jobs.map_results("j"))
    results = compute(storage=tmp_path)
    assert in_sql(jobs) == list(enumerate(results))
    assert all(results[index] == result for index, result in kept.items())
    assert used() < 0.3 * quota


def restore(local, fixture, storage):
    stored = json.loads(Path(__file__).with_name(fixture).read_text())
    for key, value in stored["keys"].items():
        local.put(key, base64.b64decode(value).replace(b"STORAGE", bytes(storage)))
    for name, data in stored["files"].items():
        (storage / name).parent.mkdir(exist_ok=True)
        (storage / name).write_bytes(zlib.decompress(base64.b64decode(data)))


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_job_of_format_2_with_a_file_for_each_large_result_resumes(jobs, local, tmp_path, is_lost):
    """Release e5b45ba8 wrote the fixture."""
    restore(local, "maps_format_2_files.json", tmp_path)
    options, expected = {"name": "large", "key": int, "version": 1}, ["xxx", "x" * 16_400, "1", "2"]
    assert jobs.map(str, [3, 16_400, 1], **options) == expected[:3]
    if is_lost:
        Path(*on_disk(tmp_path)).write_bytes(b"other")
        with pytest.raises(MapError, match=r"(?s)is damaged.*run the job with storage="):
            jobs.map(str, [16_400], **options)
        expected[1] = "16400"
    with pytest.warns(RuntimeWarning, match="lost 1 files") if is_lost else nullcontext():
        assert jobs.map(str, [3, 16_400, 1, 2], storage=tmp_path, **options) == expected
    assert len(in_sql(jobs, "large")) == 4
    assert jobs.map_files("large") == on_disk(tmp_path)


def test_jobs_of_format_3_resume(jobs, local, tmp_path):
    restore(local, "maps_format_3.json", tmp_path)
    record = {
        "n": 1,
        "text": "ü",
        "scores": [0.5],
        "other": {"a": None},
        "vector": numpy.arange(2, dtype="f4"),
    }
    record |= {"half": numpy.float16(2), "day": datetime.date(2020, 1, 2), "none": numpy.zeros((0, 4), "u1")}
    assert described(jobs.map(str, [0], name="records", version=1)) == described([record])
    assert jobs.map(str, "cab", name="pickled", key=str, version=1, codec="pickle") == ["c", {"a"}, {"b"}]
