"""What the conversions of a member's directory change, and what they leave alone."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from etcray_storage.errors import (
    DataDirectoryError,
    DataDirectoryInUseError,
    QuarantinedError,
    StorageCorruptError,
)
from etcray_storage.files.data_directory import read_identity
from etcray_storage.files.engine import Engine
from etcray_storage.log.columns import entry_row
from etcray_storage.log.segment import segment_path
from etcray_storage.migrations import directory as directory_module
from tests.storage.log.test_log_segments import fixture_entries, formats_in_mark, suffixes
from tests.storage.log_workload import all_entries, all_rows, convert_closed, small
from tests.storage.migrations import old_directories as old
from tests.storage.migrations.old_directories import OLD, assert_whole, start


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.iterdir()}


@pytest.mark.slow
@pytest.mark.parametrize("kind", OLD)
def test_conversion_is_repeatable_and_keeps_the_files_of_others(tmp_path: Path, kind: str) -> None:
    OLD[kind](tmp_path)
    folders = [tmp_path, *tmp_path.glob("*/")]
    foreign = [one / name for one in folders for name in ("mvcc-notes", "log-000000000001.duckdb.copy")]
    for path in foreign:
        path.touch()
    for _ in range(2):
        start(tmp_path)
        assert_whole(tmp_path)
        assert read_identity(tmp_path).is_migrated
        old.opened_by_earlier_release(tmp_path)
    assert all(path.exists() for path in foreign)


def test_blob_segments_become_segments_with_columns(tmp_path: Path) -> None:
    old.with_blob_segments(tmp_path)
    assert formats_in_mark(tmp_path / "log") == {1}
    start(tmp_path)
    assert formats_in_mark(tmp_path / "log") == {2}
    with closing(small(tmp_path / "log")) as log:
        convert_closed(log)
        assert suffixes(log) == ["duckdb", "duckdb", "journal"]
    before = contents(tmp_path / "log")
    old.opened_by_earlier_release(tmp_path)
    start(tmp_path)
    assert [path.name for path, now in contents(tmp_path / "log").items() if now != before[path]] == ["tip"]
    with closing(small(tmp_path / "log")) as log:
        assert all_entries(log) == fixture_entries()
        assert all_rows(log) == list(map(entry_row, fixture_entries()))
        assert log.verifier().step()


def test_files_are_looked_at_only_after_an_earlier_release(tmp_path: Path, monkeypatch) -> None:
    runs = []
    monkeypatch.setattr(directory_module, "_convert", lambda *_: runs.append(1))
    start(tmp_path)
    assert not runs
    old.opened_by_earlier_release(tmp_path)
    start(tmp_path)
    start(tmp_path)
    assert len(runs) == 1


@pytest.mark.parametrize(
    "change", ["record || 'x'::BLOB", "'short'::BLOB", "NULL"], ids=["changed", "short", "null"]
)
def test_damaged_segment_is_refused_and_left_unchanged(tmp_path: Path, change: str) -> None:
    old.with_blob_segments(tmp_path)
    with closing(Engine.open(segment_path(tmp_path / "log", 1))) as engine:
        engine.execute(f"UPDATE records SET record = {change} WHERE rowid = 2")
    before = contents(tmp_path / "log")
    with pytest.raises(StorageCorruptError, match=r"log-000000000001\.duckdb.*must not vote"):
        start(tmp_path)
    assert contents(tmp_path / "log") == before


def test_rows_that_an_old_segment_lost_are_still_missed(tmp_path: Path) -> None:
    old.with_blob_segments(tmp_path)
    with closing(Engine.open(segment_path(tmp_path / "log", 1))) as engine:
        engine.execute("DELETE FROM records WHERE rowid = 3")
    start(tmp_path)
    with pytest.raises(StorageCorruptError, match="expected row 4, found row 5"):
        small(tmp_path / "log")


def test_newer_tables_are_refused_and_left_unchanged(tmp_path: Path) -> None:
    with closing(Engine.open(old.with_some_sizes(tmp_path))) as engine:
        engine.execute("INSERT INTO meta SELECT * REPLACE (99 AS format_version) FROM meta")
    before = contents(tmp_path / "tables")
    with pytest.raises(DataDirectoryError, match="format 99"):
        start(tmp_path)
    assert contents(tmp_path / "tables") == before


def test_a_quarantine_for_damage_stays(tmp_path: Path) -> None:
    with closing(old.opened(tmp_path)) as directory:
        directory.quarantine(f"{old.FALSE_REASON} Corrupt database file")
    with pytest.raises(QuarantinedError):
        start(tmp_path)


def test_a_false_quarantine_is_lifted_only_under_the_lock(tmp_path: Path) -> None:
    with closing(old.opened(tmp_path)) as directory:
        directory.quarantine(old.FALSE_REASON)
        with pytest.raises(DataDirectoryInUseError):
            start(tmp_path)
    assert (tmp_path / "QUARANTINE").exists()
