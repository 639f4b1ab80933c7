"""Jobs with `storage`: the folder is the record of the results. No Ray. `test_model` interrupts them."""

from __future__ import annotations

import base64
import datetime
import json
import os
import shutil
import zlib
from contextlib import closing, nullcontext
from pathlib import Path

import duckdb
import numpy
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.client import CodecError
from etcray.client.core import steps
from etcray.client.generated.object_base import run
from etcray.maps import MapChangedError, MapError, records, space
from etcray.maps.folder import files, folders, writer
from etcray.maps.opening import inputs, moving
from etcray.maps.running import driver, outputs
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.maps import recorded
from tests.maps.describing import described

pytestmark = pytest.mark.slow

WIDENS_TO_JSON = pytest.mark.filterwarnings("ignore:.*as JSON text:RuntimeWarning")


@pytest.fixture
def jobs(local, monkeypatch):
    """Each task has at most five items, and is committed by itself."""
    monkeypatch.setattr(driver, "Pool", InlinePool)
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 5)
    monkeypatch.setattr(outputs, "HELD_ITEMS_MAX", 1)
    monkeypatch.setattr(folders, "_sync", lambda *_: None)
    return InlinePrograms(local.endpoints)


def in_sql(jobs, name="j", what="*"):
    query = f"SELECT {what} FROM read_parquet(?) ORDER BY ALL"
    return duckdb.execute(query, [paths]).fetchall() if (paths := jobs.map_files(name)) else []


def on_disk(storage):
    return sorted(str(path) for path in storage.rglob("*") if path.is_file() and path.parent.name != "_runs")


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
    assert in_sql(jobs) == [(0, 1)]
    assert jobs.map_files("j") == on_disk(tmp_path)
    (foreign := Path(*jobs.map_files("j")).with_name("notes.parquet")).touch()
    jobs.map(abs, [1], name="j")
    local.put("/etcray/maps/j/folders/z", str(tmp_path))
    (similar := tmp_path / f"{'0' * 32}.parquet").touch()
    jobs.delete_map("j")
    assert on_disk(tmp_path) == [str(similar), str(foreign)]


def test_files_are_merged_until_they_are_large(jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(writer, "FILE_BYTES", 20_000)
    monkeypatch.setattr(writer, "SMALL_FILES_MAX", 3)
    monkeypatch.setattr(files, "WINDOW_BYTES", 7_000)
    most = 0
    for _ in jobs.imap(bytes, [1_000] * 100, name="j", storage=tmp_path):
        most = max(most, len(jobs.map_files("j")))
    assert 3 <= len(paths := jobs.map_files("j")) <= 5
    assert most <= len(paths) + 3
    assert list(jobs.map_results("j")) == [(n, bytes(1_000)) for n in range(100)]
    jobs.map(bytes, [1_000] * 100, name="j")
    assert jobs.map_files("j") == paths == on_disk(tmp_path)


def test_a_late_copy_of_a_report_does_not_count_a_merged_file_again(jobs, local, tmp_path, monkeypatch):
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
    assert run(local, records.summarize(local._objects, "j")).done == 8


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


def test_a_run_of_a_deleted_or_restarted_job_adds_nothing_to_the_folder(jobs, tmp_path):
    for restarts in (False, True):
        zombie = jobs.imap(lambda n: "zombie", range(30), name="j", version=1, storage=tmp_path)
        next(zombie)
        jobs.map(abs, [-1], name="j", on_change="restart") if restarts else jobs.delete_map("j")
        with pytest.raises(MapError, match=r"was deleted or redefined|cannot write"):
            list(zombie)
        assert len(list(tmp_path.glob("j/*.parquet"))) == restarts
    assert in_sql(jobs) == [(0, 1)]


@pytest.mark.parametrize("key", [None, int])
def test_the_folder_knows_its_code_and_its_items_without_the_store(jobs, local, tmp_path, key):
    def again(function=str, items=range(8), **options):
        local.delete("/etcray/maps/", prefix=True)
        return jobs.map(function, items, name="a/ü b", key=key, storage=tmp_path, **options)

    expected = again()
    with pytest.raises(MapChangedError, match=r"the function .*\(str\) has changed"):
        again(hex)
    assert again(hex, on_change="keep") == again(hex) == expected
    if key is None:
        for items, text in [(range(9), "8 then, 9 now"), (range(7), "8 then"), ([0, 1, 5], "item 2 differs")]:
            with pytest.raises(MapChangedError, match=text):
                again(hex, items)
    assert again(hex, range(9), on_change="keep") == again(hex, range(9)) == [*expected, "0x8"]


def test_a_refused_call_does_not_stop_a_running_one(jobs, tmp_path):
    running = jobs.imap(abs, range(30), name="j", storage=tmp_path)
    next(running)
    with pytest.raises(MapChangedError):
        jobs.map(str, range(30), name="j", storage=tmp_path)
    assert len(list(running)) == 29


def test_a_job_follows_its_folder_and_is_copied_to_an_empty_one(jobs, tmp_path):
    def compute(place, **options):
        return jobs.map(lambda _: os.urandom(4), range(8), name="j", storage=tmp_path / place, **options)

    expected = compute("first")
    (tmp_path / "first").rename(tmp_path / "moved")
    with pytest.raises(
        MapError, match=r"8 results .* are missing or damaged in .*first.*pass their new storage="
    ):
        compute("first")
    with pytest.raises(MapError, match="is the folder of a job: pass its parent"):
        compute("moved/j")
    assert compute("moved") == expected
    before = on_disk(tmp_path / "moved")
    with pytest.warns(RuntimeWarning, match=r"8 results .* were copied to .*new/j. Their files in .*moved/j"):
        assert compute("new") == expected
    assert jobs.map_files("j") == on_disk(tmp_path / "new")
    assert compute("new", version=2, on_change="restart") != expected
    with pytest.warns(RuntimeWarning, match=r"earlier results .* are still in .*moved/j. Pass storage="):
        jobs.delete_map("j")
    assert on_disk(tmp_path) == before


@pytest.mark.parametrize("event", ["new store", "moved folder"])
@pytest.mark.parametrize("is_warned_first", [False, True])
def test_a_deletion_warns_if_it_may_leave_results(jobs, local, tmp_path, event, is_warned_first):
    jobs.map(abs, [-1], name="j", version=1, storage=(storage := tmp_path / "a"))
    if event == "new store":
        local.delete("/etcray/maps/", prefix=True)
    else:
        storage = storage.rename(tmp_path / "b")
    if is_warned_first:
        with pytest.warns(RuntimeWarning, match="Pass storage= to delete a job by its folder"):
            jobs.delete_map("j")
    with pytest.raises(MapError, match="pass its parent"):
        jobs.delete_map("j", storage=storage / "j")
    jobs.delete_map("j", storage=storage)
    assert jobs.map(str, [-1], name="j", version=1, storage=storage) == ["-1"]


@pytest.mark.parametrize("has_files", [False, True])
def test_a_deletion_by_folder_leaves_the_results_in_other_places(jobs, tmp_path, has_files):
    jobs.map(abs, [-1], name="j", storage=tmp_path / "today" if has_files else None)
    with pytest.warns(RuntimeWarning, match=r"still has results in (the store|.*today/j)"):
        jobs.delete_map("j", storage=tmp_path / "yesterday")
    assert list(jobs.map_results("j")) == [(0, 1)]


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize(("key", "current"), [(int, [9, 2, 5]), (None, [0, 1, 2])])
def test_pruning_leaves_exactly_the_current_items(
    jobs, tmp_path, monkeypatch, capsys, has_files, key, current
):
    def stored():
        return sorted(int(item) for item, _ in jobs.map_results("j"))

    monkeypatch.setattr(records, "KEYS_PER_READ", 2)
    monkeypatch.setattr(writer, "FILE_BYTES", 1)
    options = {"name": "j", "key": key, "storage": tmp_path if has_files else None, "on_change": "keep"}
    jobs.map(abs, range(7), **options)
    jobs.map(abs, current, **options)
    assert f"not in this input ({len({*range(7)} - {*current})}). prune=True" in capsys.readouterr().err
    with pytest.raises(ValueError, match="would delete all results"):
        jobs.map(abs, [], prune=True, **options)
    with closing(jobs.imap(abs, current, prune=True, **options)) as unfinished:
        next(unfinished)
    assert stored() == sorted({*range(7), *current})
    assert jobs.map(str, current, prune=True, **options) == current
    assert stored() == sorted(current)
    assert not has_files or len(duckdb.read_parquet(f"{tmp_path}/j/*.parquet")) == len(current)


def test_a_folder_does_not_displace_another_job_in_the_store(jobs, local, tmp_path):
    jobs.map(abs, [-1], name="j", storage=tmp_path)
    local.delete("/etcray/maps/", prefix=True)
    jobs.map(str, [2], name="j")
    with pytest.raises(MapError, match=r"the store has another one with 1 results.*delete_map"):
        jobs.map(abs, [-1], name="j", storage=tmp_path)
    assert list(jobs.map_results("j")) == [(0, "2")]
    jobs.delete_map("j")
    assert jobs.map(str, [-1], name="j", storage=tmp_path, on_change="keep") == [1]


def test_a_relative_storage_is_not_in_the_package_cache_of_a_ray_job(jobs, tmp_path, monkeypatch):
    (cache := tmp_path / "runtime_resources/working_dir_files/_ray_pkg_1").mkdir(parents=True)
    monkeypatch.chdir(cache)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    jobs.map(abs, [1], name="j", storage="./results")
    assert jobs.map_files("j") == on_disk(tmp_path / "home/results") == on_disk(tmp_path)
    with pytest.raises(MapError, match="is in Ray's package cache"):
        jobs.map(abs, [1], name="j", storage=cache)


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


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize("is_slow", [False, True])
def test_a_restarted_stream_keeps_the_results_before_its_change(
    jobs, tmp_path, monkeypatch, has_files, is_slow
):
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 50)
    monkeypatch.setattr(outputs, "HELD_ITEMS_MAX", 50)
    monkeypatch.setattr(inputs, "READ_SECONDS_MAX", 0 if is_slow else 1e6)
    options = {"name": "j", "version": 1, "storage": tmp_path if has_files else None}
    edited, expected = [*range(103), *range(5)], [*range(103), *range(0, -5, -1)]
    assert len(list(jobs.imap(abs, iter(range(110)), **options))) == 110
    with pytest.raises(MapChangedError, match="item 103 differs"):
        list(jobs.imap(abs, iter(edited), **options))
    found = [result for _, result in jobs.imap(lambda n: -n, iter(edited), on_change="restart", **options)]
    assert (sorted(found), list(jobs.map_results("j"))) == (sorted(expected), list(enumerate(expected)))
    assert jobs.map(str, edited, **options) == expected
    with pytest.raises(MapChangedError, match="item 101 differs"):
        jobs.map(str, [*range(101), *range(7)], **options)


def test_the_items_of_a_slow_source_are_computed_as_they_come(jobs, monkeypatch):
    def source():
        for number in range(5):
            assert computed == list(range(number))
            yield number

    computed = []
    monkeypatch.setattr(inputs, "READ_SECONDS_MAX", 0)
    assert len(list(jobs.imap(computed.append, source(), name="j", version=1))) == 5


def test_the_items_of_a_lost_or_damaged_file_are_computed_again(jobs, tmp_path, monkeypatch):
    def compute(**options):
        return jobs.map(str, range(6), name="j", storage=tmp_path, **options)

    monkeypatch.setattr(writer, "FILE_BYTES", 1)
    monkeypatch.setattr(driver, "BATCH_ITEMS_MAX", 2)
    expected = compute()

    @settings(max_examples=15, deadline=None)
    @given(st.sampled_from(["delete", "cut", "flip"]), st.floats(0, 1, exclude_max=True), st.integers(0, 7))
    def check(damage, where, bit):
        path = Path(jobs.map_files("j")[0])
        data = bytearray(path.read_bytes())
        data[(at := int(where * len(data)))] ^= 1 << bit
        data = {"delete": b"", "cut": data[:at], "flip": data}[damage]
        path.unlink() if damage == "delete" else path.write_bytes(data)
        with pytest.raises(MapError, match=f"{path.name} is damaged|results .* are missing or damaged"):
            list(jobs.map_results("j"))
        with pytest.warns(RuntimeWarning, match=rf"has lost \d results|{path.name} is damaged"):
            assert compute() == expected
        assert duckdb.read_parquet(f"{tmp_path}/j/*.parquet").order("1").fetchall() == [*enumerate(expected)]
        assert not data or path.with_name("_set_aside").joinpath(f"{path.name}.bin").read_bytes() == data

    check()
    shutil.rmtree(tmp_path / "j")
    with pytest.raises(MapError, match=r'are missing.*on_change="keep" to compute them again'):
        compute()
    with pytest.warns(RuntimeWarning, match="lost 6 results"):
        assert compute(on_change="keep") == expected


def test_a_damaged_file_replaces_no_other(jobs, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(folders, "remove", lambda *_: None)
        patch.setattr(writer.Writer, "finish", lambda self: self._replace(list(self.files.values())))
        expected = jobs.map(lambda _: os.urandom(4), range(8), name="j", version=1, storage=tmp_path)
    (merged,) = map(Path, jobs.map_files("j"))
    merged.write_bytes(b"X" + merged.read_bytes()[1:])
    with pytest.warns(RuntimeWarning, match="is damaged: it moves to _set_aside"):
        assert jobs.map(abs, range(8), name="j", version=1) == expected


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
    monkeypatch.setattr(space, "LAG_SECONDS_MAX", 0)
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
        (storage / name).parent.mkdir(parents=True, exist_ok=True)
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
        with pytest.raises(MapError, match="1 results of the job 'large' are missing"):
            jobs.map(str, [16_400], storage=tmp_path, **options)
    with pytest.warns(RuntimeWarning, match="lost 1 results") if is_lost else nullcontext():
        assert jobs.map(str, [3, 16_400, 1, 2], storage=tmp_path, on_change="keep", **options) == expected
    assert len(in_sql(jobs, "large")) == 4
    assert jobs.map_files("large") == on_disk(tmp_path)[is_lost:]


@pytest.mark.parametrize("event", ["none", "moved", "restored"])
def test_jobs_of_format_3_resume(jobs, local, tmp_path, event):
    (first := tmp_path / "first").mkdir()
    restore(local, "maps_format_3.json", first)
    assert list(jobs.map_results("pickled", codec="pickle")) == [("a", {"a"}), ("b", {"b"})]
    assert set(jobs.map_files("pickled")) < set(on_disk(first))
    options = {"storage": first.rename(tmp_path / "moved")} if event == "moved" else {}
    for path in map(Path, on_disk(first) if event == "restored" else ()):  # as if merged since the backup
        path.rename(path.with_stem("f" * 32))
    record = {
        "n": 1,
        "text": "ü",
        "scores": [0.5],
        "other": {"a": None},
        "vector": numpy.arange(2, dtype="f4"),
    }
    record |= {"half": numpy.float16(2), "day": datetime.date(2020, 1, 2), "none": numpy.zeros((0, 4), "u1")}
    assert described(jobs.map(str, [0], name="records", version=1, **options)) == described([record])
    found = jobs.map(str, [*"cab"], name="pickled", key=str, version=1, codec="pickle", **options)
    assert found == ["c", {"a"}, {"b"}]
    assert on_disk(first) == ([] if options else jobs.map_files("pickled") + jobs.map_files("records"))


def test_a_file_of_format_3_stays_if_a_restored_store_does_not_know_its_items(jobs, local, tmp_path):
    restore(local, "maps_format_3.json", tmp_path)
    before = on_disk(tmp_path)
    for later in ("items/", "files/"):
        local.delete(f"/etcray/maps/records/{later}", prefix=True)
    with pytest.warns(RuntimeWarning, match="lost 1 results"):
        assert jobs.map(str, [0], name="records", version=1) == ["0"]
    assert set(before) < set(on_disk(tmp_path))


@WIDENS_TO_JSON
def test_older_results_that_json_lacks_move_unchanged(jobs, tmp_path, monkeypatch):
    results = [{"day": datetime.date(2020, 1, 2)}, {"day": "unknown"}]  # format 3 accepted them
    options = {"name": "j", "version": 1, "storage": tmp_path}
    jobs.map(abs, range(2), name="j", version=1)
    monkeypatch.setattr(
        moving, "_in_store", lambda *_: zip(map(records.index_id, range(2)), results, strict=True)
    )
    assert jobs.map(abs, range(2), **options) == results


@WIDENS_TO_JSON
def test_results_of_several_types_move_from_the_store_into_one_column(jobs, tmp_path):
    results = [{"n": 1, "mixed": 1}, {"n": 2.5, "mixed": "a"}, {"mixed": [1, 2.5]}, {"n": 4, "mixed": True}]
    jobs.map(results.__getitem__, range(3), name="j", version=1)
    found = jobs.map(results.__getitem__, range(4), name="j", version=1, storage=tmp_path, on_change="keep")
    assert repr(found) == repr(results)
    assert in_sql(jobs) == [(0, 1, "1"), (1, 2.5, '"a"'), (2, None, "[1,2.5]"), (3, 4, "true")]


@WIDENS_TO_JSON
def test_a_job_of_format_3_with_several_layouts_becomes_one_table(jobs, local, tmp_path):
    restore(local, "maps_format_3_layouts.json", tmp_path)
    assert len(jobs.map_files("mixed")) > 2
    assert described(jobs.map(str, range(4), name="mixed", version=1)) == described(recorded.OF_SEVERAL_TYPES)
    assert in_sql(jobs, "mixed", "count(*), sum(score), list(label ORDER BY id)") == [
        (4, 0.5, [None, '"cat"', "7", None])
    ]
    assert jobs.map_files("mixed") == on_disk(tmp_path)


@pytest.mark.parametrize("has_store", [False, True])
def test_jobs_of_format_4_resume(jobs, local, tmp_path, has_store):
    restore(local, "maps_format_4.json", tmp_path)
    if not has_store:
        local.delete("/etcray/maps/", prefix=True)
    options = {"version": 1, "storage": None if has_store else tmp_path}
    assert described(jobs.map(str, range(6), name="records", **options)) == described(recorded.OF_EVERY_TYPE)
    assert jobs.map(str, [*"cab"], name="pickled", key=str, codec="pickle", **options) == ["c", {"a"}, {"b"}]


def test_a_job_of_format_5_resumes(jobs, local, tmp_path):
    restore(local, "maps_format_5.json", tmp_path)
    found = jobs.map(str, range(len(recorded.OF_NO_COMMON_TYPE)), name="mixed", version=1)
    assert described(found) == described(recorded.OF_NO_COMMON_TYPE)


@pytest.fixture
def older_job(jobs, tmp_path, monkeypatch):
    """Six results in the folder `old`, of a job whose hash has an older format."""
    with monkeypatch.context() as patch:
        patch.setattr(records, "HASH_FORMAT", 2)
        jobs.map(lambda n: n + 0.5, range(6), name="j", storage=tmp_path / "old")
    return [n + 0.5 for n in range(6)]


@pytest.mark.parametrize("count", [6, 8])
@pytest.mark.parametrize("event", ["none", "new store", "moved", "other storage"])
def test_a_folder_with_an_older_hash_resumes_only_with_keep(jobs, local, tmp_path, older_job, event, count):
    storage = tmp_path / ("old" if event in ("none", "new store") else "new")
    if event == "new store":
        local.delete("/etcray/maps/", prefix=True)
    elif event == "moved":
        (tmp_path / "old").rename(storage)
    before, options = on_disk(tmp_path), {"name": "j", "storage": storage}
    for on_change in ("error", "restart"):
        with pytest.raises(MapError, match=r'earlier release.*on_change="keep".*delete_map'):
            jobs.map(float, range(count), on_change=on_change, **options)
    with pytest.raises(MapChangedError, match="item 0 differs"):
        jobs.map(float, range(1, 7), on_change="keep", **options)
    assert on_disk(tmp_path) == before
    expected = [*older_job, *range(6, count)]
    with pytest.warns(RuntimeWarning, match="were copied") if event == "other storage" else nullcontext():
        assert jobs.map(float, range(count), on_change="keep", **options) == expected
    local.delete("/etcray/maps/", prefix=True)
    assert jobs.map(float, range(count), **options) == expected
    with pytest.raises(MapChangedError, match="has changed"):
        jobs.map(int, range(count), **options)


def test_the_advised_deletion_discards_a_folder_with_an_older_hash(jobs, local, tmp_path, older_job):
    local.delete("/etcray/maps/", prefix=True)
    with pytest.raises(MapError, match=r"delete_map\('j'\), with the job's storage="):
        jobs.map(float, range(6), name="j", storage=tmp_path / "old")
    jobs.delete_map("j", storage=tmp_path / "old")
    assert jobs.map(float, range(6), name="j", storage=tmp_path / "old") == list(range(6))


def test_an_interrupted_copy_of_a_job_with_an_older_hash_goes_on(jobs, tmp_path, older_job, monkeypatch):
    def interrupted(source, target):
        target.commit([source.rows(0, [0])])
        raise MapError("interrupted")

    options = {"name": "j", "storage": tmp_path / "new"}
    with monkeypatch.context() as patch:
        patch.setattr(moving, "from_other_folder", interrupted)
        with pytest.raises(MapError, match="interrupted"):
            jobs.map(float, range(6), on_change="keep", **options)
    with pytest.raises(MapError, match="earlier release"):
        jobs.map(float, range(6), **options)
    with pytest.warns(RuntimeWarning, match="5 results .* were copied"):
        assert jobs.map(float, range(6), on_change="keep", **options) == older_job


def test_a_file_of_a_newer_format_stops_the_job(jobs, tmp_path, monkeypatch):
    jobs.map(abs, [1], name="j", storage=tmp_path)
    before = on_disk(tmp_path)
    monkeypatch.setattr(files, "FILES_FORMAT", 4)
    with pytest.raises(MapError, match="has format 5, which needs a newer etcray"):
        jobs.map(str, [1], name="j", on_change="restart")
    assert on_disk(tmp_path) == before
