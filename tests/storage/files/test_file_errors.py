"""Only damage is damage: whatever else keeps DuckDB from opening a file passes, or can be helped."""

from __future__ import annotations

import os
import re
import resource
import shutil
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from etcray_storage.errors import (
    DataDirectoryError,
    OperatingError,
    StorageBusyError,
    StorageCorruptError,
    StorageFullError,
)
from etcray_storage.files.engine import STORAGE_VERSION, Engine
from etcray_storage.files.file_errors import refusal
from tests.storage.duckdb_files import (
    cut_in_half,
    flip_bits,
    make_newer,
    open_elsewhere,
    storage_version,
    zero_pages,
)

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
ROWS = 40_000
BEHIND_HEADERS = 3 * 4_096


def make(path: Path) -> None:
    """A database with a quarter of its rows in the file, and the rest in three transactions of its WAL."""
    engine = Engine.open(path, checkpoint_on_close=False)
    engine.execute("CREATE TABLE numbers (a BIGINT, b VARCHAR)")
    for start in range(0, ROWS, ROWS // 4):
        engine.execute(
            f"INSERT INTO numbers SELECT i, md5(i::VARCHAR) FROM range({start}, {start + ROWS // 4}) t(i)"
        )
        if start == 0:
            engine.execute("CHECKPOINT")
    engine.close()


def read(path: Path) -> int:
    """Open it, and read all of it."""
    engine = Engine.open(path, checkpoint_on_close=False)
    try:
        return sum(len(batch) for batch in engine.query_batches("SELECT * FROM numbers"))
    finally:
        engine.close()


def wal(path: Path) -> Path:
    return path.with_name(path.name + ".wal")


@pytest.fixture
def database(tmp_path: Path) -> Path:
    path = tmp_path / "a.duckdb"
    make(path)
    return path


def test_a_sound_file_has_all_its_rows(database: Path) -> None:
    assert read(database) == ROWS


@pytest.mark.parametrize("damage", [flip_bits, zero_pages])
@pytest.mark.parametrize("start", [0, BEHIND_HEADERS])
def test_a_changed_file_is_damaged_whether_the_start_or_a_read_finds_it(
    database: Path, damage: Callable[[Path, int], None], start: int
) -> None:
    damage(database, start)
    with pytest.raises(StorageCorruptError):
        read(database)


@pytest.mark.parametrize("page", [bytes(4_096), b"\xff" * 4_096, b"?"])
def test_a_wal_that_changed_before_its_end_is_damaged(database: Path, page: bytes) -> None:
    """What DuckDB finds at the end it takes for a transaction that a crash cut short."""
    with wal(database).open("r+b") as file:
        file.seek(40_000)
        file.write(page)
    with pytest.raises(StorageCorruptError):
        read(database)


@pytest.mark.parametrize("size", [0, 1_000, 6_000, BEHIND_HEADERS])
def test_a_file_that_lost_nearly_all_is_damaged(database: Path, size: int) -> None:
    os.truncate(database, size)
    with pytest.raises(StorageCorruptError):
        read(database)


def test_a_file_that_lost_its_second_half_is_damaged(database: Path) -> None:
    cut_in_half(database)
    with pytest.raises(StorageCorruptError):
        read(database)


def test_a_file_beside_the_wal_of_another_time_is_damaged(database: Path, tmp_path: Path) -> None:
    old = shutil.copy(database, tmp_path / "old")
    engine = Engine.open(database, checkpoint_on_close=False)
    engine.execute("CHECKPOINT")
    engine.execute("INSERT INTO numbers VALUES (1, '')")
    engine.close()
    shutil.copy(old, database)
    with pytest.raises(StorageCorruptError):
        read(database)


def test_a_file_beside_the_wal_of_another_database_is_damaged(database: Path, tmp_path: Path) -> None:
    make(tmp_path / "other.duckdb")
    shutil.copy(wal(tmp_path / "other.duckdb"), wal(database))
    with pytest.raises(StorageCorruptError):
        read(database)


def test_a_file_that_somebody_reads_is_waited_for_and_he_is_named(database: Path) -> None:
    with open_elsewhere(database) as process, pytest.raises(StorageBusyError, match=rf"PID {process}\)"):
        read(database)
    assert read(database) == ROWS


def test_an_attached_file_that_somebody_reads_is_waited_for(database: Path) -> None:
    engine = Engine.open(None)
    with open_elsewhere(database), pytest.raises(StorageBusyError):
        engine.attach(database, "a")
    engine.attach(database, "a")
    engine.close()


def test_a_file_of_a_newer_duckdb_is_left_for_that_one(database: Path) -> None:
    before = wal(database).read_bytes()
    make_newer(database)
    written = database.read_bytes()
    with pytest.raises(DataDirectoryError, match="reinstall that version"):
        read(database)
    assert (database.read_bytes(), wal(database).read_bytes()) == (written, before)


def test_a_file_that_this_process_has_open_is_waited_for(database: Path) -> None:
    first = Engine.open(database, checkpoint_on_close=False)
    with pytest.raises(StorageBusyError, match="in this process"):
        read(database)
    first.close()
    read(database)


def test_too_many_open_files_are_waited_for(database: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest_free = os.open("/dev/null", os.O_RDONLY)
    os.close(lowest_free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, limits[1]))
    try:
        with pytest.raises(StorageBusyError, match="too many open files"):
            read(database)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert read(database) == ROWS


@pytest.mark.parametrize(
    ("text", "kind", "advice"),
    [
        ('IO Error: Cannot open file "a": Permission denied', DataDirectoryError, "readable and writable"),
        ('IO Error: Could not read from file "a": Input/output error', DataDirectoryError, "check the disk"),
        ('IO Error: Could not write file "a": No space left on device', StorageFullError, "free some"),
        ("Something that nobody has seen before", DataDirectoryError, "left unchanged"),
    ],
)
def test_every_other_reason_is_named_with_what_to_do(
    text: str, kind: type[OperatingError], advice: str
) -> None:
    found = refusal(Path("a"), RuntimeError(text))
    assert type(found) is kind
    assert advice in str(found)


def test_files_are_written_for_the_oldest_duckdb_that_may_read_them(tmp_path: Path) -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    (oldest,) = (found[1] for d in dependencies if (found := re.match(r"duckdb>=([\d.]+),", d)))
    assert STORAGE_VERSION.removeprefix("v").startswith(oldest)
    make(tmp_path / "a.duckdb")
    engine = Engine.open(None)
    engine.attach(tmp_path / "b.duckdb", "b")
    engine.execute("CREATE TABLE b.numbers (a BIGINT)")
    engine.detach("b")
    engine.close()
    assert [storage_version(tmp_path / name) for name in ("a.duckdb", "b.duckdb")] == [69, 69]
