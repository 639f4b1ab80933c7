"""Journals become DuckDB tables: when, and with which columns."""

from __future__ import annotations

import os
import random
import struct
import tarfile
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import duckdb
import msgspec
import pytest

from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.log import Log, LogRecord, segment_writer, table
from etcray_storage.log import log as log_module
from etcray_storage.log.columns import entry_row
from etcray_storage.log.journal import Journal
from etcray_storage.protocol.commands import Payload, encode_payload
from etcray_storage.protocol.limits import KIB
from etcray_storage.protocol.types import Entry, EntryKind, HardState, Index, MemberId, Term
from tests.storage.log_workload import (
    ALL,
    all_entries,
    all_rows,
    convert_closed,
    entry,
    fill,
    log_files,
    record,
    small,
)

pytestmark = pytest.mark.slow

FIXTURES = Path(__file__).parents[2] / "upgrade"
TIME_MS = 1_800_000_000_123


def commands(*batches: tuple[int, int], time_ms: int = TIME_MS) -> bytes:
    """An entry's data, from the session and the number of commands of each batch. A batch has the five
    fields that it had when the fixtures were written."""
    encoded = [msgspec.msgpack.encode((session, 1, 0, b"\1" * n, [b"request"] * n)) for session, n in batches]
    return encode_payload(Payload(time_ms, encoded))


def suffixes(log: Log) -> list[str]:
    return [name.rpartition(".")[2] for name in log_files(log.directory)]


def formats_in_mark(directory: Path) -> set[int]:
    """A release refuses the directory, without quarantine, if an intact slot has a format that it lacks."""
    content = (directory / "tip").read_bytes()
    return {struct.unpack_from(">Q", content, offset)[0] for offset in (0, 4096)}


def test_any_duckdb_reads_the_columns_of_a_segment(tmp_path: Path) -> None:
    log = Log.open(tmp_path / "log")
    data = [b"", commands((0xAB, 2), (2**64 - 1, 1), (0xAB, 4)), commands((0, 1), time_ms=-1), b"\xc1"]
    kinds = [EntryKind.COMMANDS, EntryKind.COMMANDS, EntryKind.MEMBERSHIP, EntryKind.COMMANDS]
    entries = [Entry(Index(n + 1), Term(3), kinds[n], data[n]) for n in range(4)]
    log.append(LogRecord(HardState(Term(3), MemberId(2**64 - 1)), tuple(entries)))
    log.journal_seconds = 0
    log.maintain()
    assert all_rows(log) == [entry_row(each) for each in entries]
    log.close()
    with duckdb.connect(str(tmp_path / "log" / "log-000000000001.duckdb"), read_only=True) as anybody:
        sql = (
            "SELECT index, term, time AT TIME ZONE 'UTC', kind, origin, commands, size, payload FROM entries"
        )
        time = datetime.fromtimestamp(TIME_MS / 1000, UTC).replace(tzinfo=None)
        assert anybody.execute(sql).fetchall() == [
            (1, 3, None, "commands", "leader", 0, 0, b""),
            (2, 3, time, "commands", "ab,ffffffffffffffff", 7, len(data[1]), data[1]),
            (3, 3, None, "membership", "leader", 1, len(data[2]), data[2]),
            (4, 3, None, "commands", None, 0, 1, b"\xc1"),
        ]
        assert anybody.execute("SELECT vote FROM writes WHERE sequence = 2").fetchall() == [(2**64 - 1,)]


def test_journals_are_converted_under_sustained_load(tmp_path: Path) -> None:
    log = small(tmp_path / "log")
    for _ in range(3):
        fill(log, 4, data=os.urandom(700 * KIB))
        expected = all_entries(log)
        convert_closed(log)
        assert suffixes(log).count("journal") == 1
        assert all_entries(log) == expected
    log.close()


def test_one_call_converts_a_bounded_amount(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_module, "LOG_CONVERT_BYTES_MAX", 1)
    log = small(tmp_path / "log")
    fill(log, 7)
    for converted in (1, 2):
        convert_closed(log)
        assert suffixes(log).count("duckdb") == converted
    log.close()


@pytest.mark.parametrize("seed", range(4))
def test_an_entry_is_converted_if_and_only_if_its_journal_stays(tmp_path, monkeypatch, seed):
    rng, now, written_at, first_record_at = random.Random(seed), 0.0, {}, {}
    monkeypatch.setattr(log_module, "time", SimpleNamespace(monotonic=lambda: now))
    log = Log.open(tmp_path / "log", segment_rows=12, cache_bytes=0, is_synced=False)
    converted = set()
    for second in range(0, 600, 2):
        now, is_busy = second, second // 100 % 3 == seed % 3
        for _ in range(rng.randint(1, 4) if is_busy else rng.random() < 0.1):
            fill(log, 1)
            written_at[log.last_index] = now
            first_record_at.setdefault(log._journal.number, now)
        log.maintain()
        log.compact(Index(log.last_index - rng.randint(15, 30)))
        for index in range(log.first_index, log.last_index + 1):
            with log.locate(index, index, ALL, log.extent()[0]) as (file, _):
                if isinstance(file, Journal):
                    assert now - written_at[index] < 60
                else:
                    assert now - first_record_at[file.number] >= 50
                    converted.add(file.number)
    assert 0 < len(converted) < len(first_record_at) / 2
    assert all_entries(log) == [entry(index) for index in range(log.first_index, log.last_index + 1)]
    assert all_rows(log) == [entry_row(each) for each in all_entries(log)]
    log.close()


def test_an_idle_log_makes_no_further_segments(tmp_path):
    log = Log.open(tmp_path / "log")
    log.journal_seconds = 0
    fill(log, 1)
    for _ in range(3):
        log.maintain()
        assert suffixes(log) == ["duckdb", "journal"]
    assert sum(path.stat().st_size for path in log.directory.iterdir()) < 100 * KIB
    log.close()


def test_mark_names_the_format_of_the_segments(tmp_path: Path) -> None:
    Log.open(tmp_path / "log").close()
    assert formats_in_mark(tmp_path / "log") == {2}


def test_segment_is_durable_before_the_journal_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = small(tmp_path / "log")
    fill(log, 4)
    log._sync_mark()
    calls: list[str] = []

    def note(owner: object, name: str) -> None:
        function = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given: (calls.append(name), function(*given))[1])

    note(segment_writer, "sync_file")
    note(Path, "rename")
    note(segment_writer, "sync_directory")
    note(Journal, "drop")
    convert_closed(log)
    assert calls == ["sync_file", "rename", "sync_directory", "drop"]
    log.close()


def test_conversion_on_a_full_disk_leaves_nothing_and_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_full(*_: object) -> None:
        raise StorageFullError("no space")

    log = small(tmp_path / "log")
    fill(log, 4)
    before = sorted(log.directory.iterdir())
    with monkeypatch.context() as patch:
        patch.setattr(segment_writer.Engine, "insert", is_full)
        with pytest.raises(StorageFullError):
            convert_closed(log)
    assert sorted(log.directory.iterdir()) == before
    convert_closed(log)
    assert suffixes(log) == ["duckdb", "journal"]
    assert len(all_entries(log)) == 4
    log.close()


@pytest.mark.parametrize("part", ["length", "entries", "data"])
def test_damaged_journal_is_not_converted(tmp_path: Path, part: str) -> None:
    """Or, if it still decodes, the damage is found in the segment."""
    log = small(tmp_path / "log")
    fill(log, 4)
    journal = log._files[1]
    offset = {
        "length": journal._starts[3],
        "entries": journal._starts[3] + 60,
        "data": journal._starts[4] - 1,
    }
    os.pwrite(journal._descriptor, b"\xc1", offset[part])
    if part == "data":
        convert_closed(log)
    with pytest.raises(StorageCorruptError, match="expected"):
        log.verifier().step() if part == "data" else convert_closed(log)
    log.close()
    with pytest.raises(StorageCorruptError):
        small(tmp_path / "log")


def test_rows_for_sql_leave_out_replaced_and_compacted_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log.open(tmp_path / "log")
    log.append(record(1, count=6))
    log.append(record(7))
    log.append(record(5, count=4, term=2))
    log.compact(Index(2))
    log.journal_seconds = 0
    expected = [(3, 1), (4, 1), (5, 2), (6, 2), (7, 2), (8, 2)]
    for piece_entries in (100, 100, 3):
        monkeypatch.setattr(table, "PIECE_ENTRIES", piece_entries)
        assert [row[:2] for row in all_rows(log)] == expected
        assert len(table.read_piece(log, 0, ALL, with_payload=False).rows) == min(piece_entries, 6)
        assert [row[0] for row in table.read_piece(log, 4, 5, with_payload=False).rows] == [4, 5]
        convert_closed(log)
    log.close()


def write_fixture(directory: Path) -> None:
    """How log_format_N.tar.xz were written: format 1 by the release 7824fbb."""
    log = Log.open(directory, segment_rows=4)
    for first, count, term in (
        (1, 3, 1),
        (4, 2, 1),
        (5, 200, 2),
        (205, 0, 3),
        (205, 1, 3),
        (206, 1, 3),
        (207, 1, 3),
    ):
        log.append(record(first, count, term, commands((7, term))))
    convert_closed(log)
    log.close()


def fixture_entries() -> list[Entry]:
    terms = [1] * 4 + [2] * 200 + [3] * 3
    return [entry(index, term, commands((7, term))) for index, term in enumerate(terms, start=1)]


def test_stored_log_opens_unchanged(tmp_path: Path) -> None:
    with tarfile.open(FIXTURES / "log_format_2.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    assert formats_in_mark(tmp_path / "log") == {2}
    before = {path: path.read_bytes() for path in tmp_path.glob("log/*.duckdb")}
    assert len(before) == 2
    expected = fixture_entries()
    for _ in range(2):
        log = small(tmp_path / "log")
        assert all_entries(log) == expected
        assert all_rows(log) == [entry_row(each) for each in expected]
        assert log.hard_state == HardState(Term(3), MemberId(7))
        log.journal_seconds = 0
        log.maintain()
        assert log.verifier().step()
        log.close()
    assert {path: path.read_bytes() for path in before} == before
