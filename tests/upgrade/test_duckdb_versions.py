"""Another DuckDB takes a member's files over, and gives them back: after an upgrade that was regretted.

pip install --no-deps --target OTHER duckdb==2.0.0
ETCRAY_OTHER_DUCKDB=OTHER pytest tests/upgrade/test_duckdb_versions.py
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import duckdb
import pytest

from etcray_storage.log import Log
from etcray_storage.mvcc.tables.tables import Tables
from tests.storage.log_workload import all_entries, convert_closed, fill, small
from tests.storage.tables_model import puts, read_history

OTHER = os.environ.get("ETCRAY_OTHER_DUCKDB", "")
ROWS = 200


def go_on(directory: Path, turn: int) -> None:
    """Find all that the turns before have left, in files and in WALs, and leave more."""
    tables = Tables.open(directory / "tables")
    log: Log = small(directory / "log")
    assert len(read_history(tables)) == len(all_entries(log)) == turn * ROWS
    for part in range(2):
        index = 2 * turn + part + 1
        tables.stage(puts(index, tables.revision + 1, ROWS // 2))
        tables.write()
        fill(log, ROWS // 2)
        convert_closed(log)
        if part == 0:
            tables.maintain(force=True)
    log.close()
    tables._file.close(checkpoint=False)


@pytest.mark.long(part="versions")
@pytest.mark.skipif(not OTHER, reason="ETCRAY_OTHER_DUCKDB names no folder with another DuckDB")
def test_files_survive_another_duckdb_and_the_first_again(tmp_path: Path) -> None:
    go_on(tmp_path, 0)
    program = (
        "import sys, duckdb; from pathlib import Path; from tests.upgrade.test_duckdb_versions import go_on\n"
        "go_on(Path(sys.argv[1]), 1); print(duckdb.__version__)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path)],
        env=os.environ | {"PYTHONPATH": os.pathsep.join([OTHER, *sys.path])},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.strip() != duckdb.__version__
    go_on(tmp_path, 2)
