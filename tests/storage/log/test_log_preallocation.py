"""Preallocated journals: they are ready in time, and their old content is never taken for rows."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

from etcray_storage.log import Log, log
from etcray_storage.log.preallocation import HEAD_BYTES, STEP_BYTES, PreallocatedFiles
from etcray_storage.protocol.types import Index
from tests.storage.log_workload import all_entries, convert_closed, fill

pytestmark = pytest.mark.slow

SEGMENT_BYTES = 20_000


@pytest.fixture(autouse=True)
def early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "LOG_PREALLOCATE_ROWS", 3)


def preallocating(directory: Path, *, is_synced: bool = True) -> Log:
    return Log.open(directory, segment_bytes=SEGMENT_BYTES, cache_bytes=0, is_synced=is_synced)


def journals(directory: Path) -> list[int]:
    """Their sizes, oldest first."""
    return [path.stat().st_size for path in sorted(directory.glob("log-*.journal"))]


def test_a_file_is_preallocated_in_steps_of_zeros(tmp_path: Path) -> None:
    preallocated = PreallocatedFiles(tmp_path, STEP_BYTES + 1)
    preallocated.grow()
    assert not preallocated.is_ready
    assert preallocated.take(tmp_path / "a") == 0
    preallocated.grow()
    assert preallocated.take(tmp_path / "a") == STEP_BYTES + 1
    assert not preallocated.is_ready
    assert (tmp_path / "a").read_bytes() == bytes(STEP_BYTES + 1)


def test_an_old_journal_is_reused_once_and_begins_with_zeros(tmp_path: Path) -> None:
    preallocated = PreallocatedFiles(tmp_path, 9_000)
    for name, size in (("short", 8_999), *((name, 9_000) for name in "wxyz")):
        (tmp_path / name).write_bytes(b"x" * size)
        preallocated.recycle(tmp_path / name)
        assert not (tmp_path / name).exists()
        assert preallocated.is_ready == (name != "short")
    assert [preallocated.take(tmp_path / name) for name in "abcd"] == [9_000, 9_000, 9_000, 0]
    contents = [path.read_bytes() for path in tmp_path.iterdir()]
    assert contents == [bytes(HEAD_BYTES) + b"x" * (9_000 - HEAD_BYTES)] * 3


@pytest.mark.parametrize("row_bytes", [500, 40_000])
def test_a_log_under_steady_load_writes_each_byte_once(tmp_path, monkeypatch, row_bytes):
    log = Log.open(tmp_path, segment_bytes=10 * row_bytes)
    zeroed, zero = [], log._preallocated._zero
    monkeypatch.setattr(log._preallocated, "_zero", lambda *where: (zeroed.append(where[2]), zero(*where)))
    for row in range(300):
        if row == 100 and row_bytes == 500:  # small rows get files of zeros until enough are in use
            zeroed.clear()
        fill(log, 1, data=bytes(row_bytes))
        log.maintain()
        if row % 15 == 0:
            log.compact(Index(log.last_index - 30))
        assert not list(tmp_path.glob("*.duckdb"))
    assert set(zeroed) == {HEAD_BYTES}
    log.close()


def test_a_log_moves_into_a_preallocated_file_as_soon_as_there_is_one(tmp_path: Path) -> None:
    log = preallocating(tmp_path / "log")
    fill(log, 1)
    log.maintain()
    fill(log, 1)
    assert len(journals(tmp_path / "log")) == 1, "a log that hardly writes preallocates nothing"
    log.maintain()
    fill(log, 2)
    small, preallocated = journals(tmp_path / "log")
    assert small < 1_000
    assert preallocated == SEGMENT_BYTES
    log.close()


def test_a_log_that_is_not_synced_preallocates_nothing(tmp_path: Path) -> None:
    log = preallocating(tmp_path / "log", is_synced=False)
    fill(log, 9)
    log.maintain()
    fill(log, 1)
    assert len(journals(tmp_path / "log")) == 1
    log.close()


@pytest.mark.parametrize("seed", range(12))
def test_what_an_old_journal_held_never_comes_back(tmp_path: Path, seed: int) -> None:
    """The files are copied while the log is open, as a crash would leave them: then old rows are still behind
    the new ones."""
    rng = random.Random(seed)
    log = preallocating(tmp_path / "log")
    reused = 0
    for turn in range(120):
        fill(log, rng.randint(1, 6), data=bytes([turn]) * rng.choice((1, 300, 700)))
        if rng.random() < 0.1:
            convert_closed(log)
        if rng.random() < 0.4:
            log.compact(Index(rng.randint(log.base_index, log.last_index)))
            reused += any(any(path.read_bytes()) for path in log.directory.glob("room*"))
        if rng.random() < 0.1:
            shutil.copytree(tmp_path / "log", tmp_path / "crashed")
            again = preallocating(tmp_path / "crashed")
            assert (again.hard_state, again.base_index) == (log.hard_state, log.base_index)
            assert all_entries(again) == all_entries(log)
            again.close()
            shutil.rmtree(tmp_path / "crashed")
    assert reused, "no journal was ever used again"
    log.close()


def test_nothing_is_preallocated_on_a_disk_that_is_nearly_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = preallocating(tmp_path / "log")
    monkeypatch.setattr(log, "_has_space", lambda _needed: False)
    fill(log, 9)
    log.maintain()
    fill(log, 1)
    assert len(journals(tmp_path / "log")) == 1
    log.close()
