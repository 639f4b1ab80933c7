"""Tables hold row groups that are larger than a flush: rewrites make them, and so did released versions."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from etcray_storage.files.engine import ROW_GROUP_ROWS
from etcray_storage.mvcc.tables import table_file
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import FLUSH_ROWS
from tests.storage.tables_model import puts

_IN_PLACE = "SELECT count(*) FROM revisions WHERE main = rowid + 2 AND value = encode(repeat(main::TEXT, 2))"
_LARGEST = """SELECT max(rows) FROM (
    SELECT sum(count) AS rows FROM pragma_storage_info('revisions')
    WHERE column_path = '[0]' GROUP BY row_group_id)"""


def write(tables: Tables, rows: int) -> None:
    tables.stage(puts(tables.applied_index + 1, tables.revision + 1, rows))
    tables.write()


@pytest.mark.parametrize("is_killed", [False, True], ids=["closed", "killed"])
@pytest.mark.parametrize("rows", [FLUSH_ROWS + 1, ROW_GROUP_ROWS + FLUSH_ROWS + 1])
@pytest.mark.slow
def test_flushes_go_on_behind_larger_row_groups(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows: int, is_killed: bool
) -> None:
    with monkeypatch.context() as before:
        before.setattr(table_file, "FLUSH_ROWS", ROW_GROUP_ROWS)
        tables = Tables.open(tmp_path / "closed")
    write(tables, rows)
    write(tables, 3)
    shutil.copytree(tmp_path / "closed", tmp_path / "killed")
    tables.close()
    directory = tmp_path / ("killed" if is_killed else "closed")
    tables = Tables.open(directory)
    for more in (2, FLUSH_ROWS + 1, 2):
        write(tables, more)
    tables.close()
    tables = Tables.open(directory)
    assert tables._file.writer.query(_IN_PLACE) == [(rows + FLUSH_ROWS + 8,)]
    assert is_killed or tables._file.writer.query(_LARGEST)[0][0] > FLUSH_ROWS
    tables.close()
