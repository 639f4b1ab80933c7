"""Members' directories as earlier releases left them, and what must be in them after a conversion."""

from __future__ import annotations

import json
import tarfile
from contextlib import closing
from pathlib import Path

from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.files.engine import Engine
from etcray_storage.log.journal import Journal, journal_numbers
from etcray_storage.log.record import encode_numbers
from etcray_storage.log.segment import segment_numbers, segment_path
from etcray_storage.migrations.directory import migrate
from etcray_storage.migrations.false_quarantine import lift_false_quarantine
from etcray_storage.mvcc.memory.key_index import reference_of
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.types import HardState, MemberId, Term
from tests.storage.log.test_log_segments import FIXTURES, fixture_entries
from tests.storage.log_workload import all_entries, small
from tests.storage.mvcc.test_value_layout import rows_of, written
from tests.storage.tables_model import flush, open_compressing_all, pair_of, read_current

ROWS = rows_of(40, 100)
FALSE_REASON = (
    "tables/mvcc-00000001.duckdb cannot be opened: IO Error: Could not set lock on file "
    '"mvcc-00000001.duckdb": Conflicting lock is held in /usr/bin/python3 (PID 7).'
)


def opened(path: Path) -> DataDirectory:
    return DataDirectory.open(path, 1, 2, "test", "m1")


def start(path: Path) -> None:
    """What a member does before it opens its tables."""
    lift_false_quarantine(path)
    with closing(opened(path)) as directory:
        migrate(directory)


def opened_by_earlier_release(path: Path) -> None:
    """It writes only the fields that it knows."""
    opened(path).close()
    identity = json.loads((path / "identity.json").read_text())
    del identity["is_migrated"]
    (path / "identity.json").write_text(json.dumps(identity))


def with_blob_segments(path: Path) -> None:
    opened_by_earlier_release(path)
    with tarfile.open(FIXTURES / "log_format_1.tar.xz") as archive:
        archive.extractall(path, filter="data")


def with_appended_segments(path: Path) -> None:
    """As versions without journals left it: the last rows are in the WAL of a segment with several tables,
    and behind it is one that was prepared and not begun."""
    with_blob_segments(path)
    log = path / "log"
    (last,) = journal_numbers(log)
    with closing(Journal.open(log, last, is_synced=False)) as journal:
        rows = [encode_numbers(row) + row.payload for row in journal.scan()]
    journal.path.unlink()
    assert len(rows) > 1
    names = ["records", "records_1", "records_2"]
    with closing(Engine.open(None, checkpoint_on_close=False)) as engine:
        for number, stored in ((last, rows), (last + 1, [])):
            engine.attach(segment_path(log, number), "earlier")
            for name in names:
                engine.execute(f"CREATE TABLE earlier.{name} (record BLOB)")
            engine.execute("CHECKPOINT earlier")
            for position, row in enumerate(stored):
                engine.execute(f"INSERT INTO earlier.{names[min(position, 1)]} VALUES (?)", (row,))
            engine.detach("earlier")
    assert list(log.glob("*.wal"))


def with_some_sizes(path: Path) -> Path:
    """After a rollback to a release that appends revisions without sizes. Returns the tables' file."""
    opened_by_earlier_release(path)
    with closing(written(open_compressing_all(path / "tables"), ROWS[:20])) as tables:
        tables.stage(flush(2, revision=ROWS[-1].main))
        tables.write()
        file = tables._file.path
    with closing(Engine.open(file, checkpoint_on_close=False)) as earlier:
        earlier.append("revisions", ROWS[20:])
    return file


def without_sizes(path: Path) -> None:
    with closing(Engine.open(with_some_sizes(path))) as earlier:
        earlier.execute("DROP TABLE value_sizes")
        earlier.execute("CHECKPOINT")


def falsely_quarantined(path: Path) -> None:
    opened_by_earlier_release(path)
    (path / "QUARANTINE").write_text(FALSE_REASON)


def assert_whole(path: Path) -> None:
    """The main path alone reads everything that was stored."""
    assert not (path / "QUARANTINE").exists()
    if (path / "log").exists():
        assert not segment_numbers(path / "log")
        assert not list(path.glob("log/*.wal"))
        with closing(small(path / "log")) as log:
            assert all_entries(log) == fixture_entries()
            assert log.hard_state == HardState(Term(3), MemberId(7))
    if (path / "tables").exists():
        with closing(Tables.open(path / "tables")) as tables:
            assert [pair for batch in tables.load(0) for pair in batch.pairs] == list(map(reference_of, ROWS))
            assert [pair for _, _, pair in read_current(tables)] == list(map(pair_of, ROWS))


OLD = {
    "log": with_blob_segments,
    "appended log": with_appended_segments,
    "no sizes": without_sizes,
    "some sizes": with_some_sizes,
    "quarantine": falsely_quarantined,
}
