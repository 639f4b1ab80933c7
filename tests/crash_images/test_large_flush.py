"""A flush of a whole row group, or of large values, skips DuckDB's WAL, and is as safe in the file."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from etcray_storage.errors import StorageCorruptError
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import FLUSH_ROWS
from tests.crash_images.check import write_image
from tests.crash_images.disk import Disk
from tests.crash_images.journal import build_recorder, compiler, read_journal

PROGRAM = """
import os, sys
from pathlib import Path
from etcray_storage.protocol.limits import FLUSH_ROWS
from etcray_storage.mvcc.tables import tables as tables_module
from etcray_storage.mvcc.tables.tables import Tables
from tests.storage.tables_model import flush, put, puts
tables_module.SKIP_WAL_BYTES = 100_000
tables = Tables.open(Path(sys.argv[1]))
tables.stage(puts(10, 2, 5))
tables.write()
count = int(sys.argv[2])
if count > FLUSH_ROWS:
    tables.stage(puts(20, 7, count))
else:
    tables.stage(flush(20, [put(main, b"%d" % main, os.urandom(10_000)) for main in range(7, 7 + count)]))
tables.write()
os._exit(0)
"""

READ_ALL = "SELECT count(*), bit_xor(hash(revisions)) FROM revisions"
"""Every block of them, and nothing of it as Python's objects."""

SYNCED = "only what was synced"


@pytest.mark.long(part="larger")
@pytest.mark.skipif(compiler() is None, reason="recording needs a C compiler")
@pytest.mark.parametrize("count", [FLUSH_ROWS + 7, 30], ids=["many rows", "large values"])
def test_a_large_flush_is_there_as_a_whole_or_not_at_all(tmp_path: Path, is_long: bool, count: int) -> None:
    revisions = (1, 6, 6 + count)  # when first opened, after the small flush, and after the large one
    watched, journal = tmp_path / "tables", tmp_path / "journal"
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(Path(__file__).parents[2]), *sys.path]),
        "LD_PRELOAD": str(build_recorder(tmp_path)),
        "RECORDER_ROOT": str(watched),
        "RECORDER_JOURNAL": str(journal),
    }
    subprocess.run([sys.executable, "-c", PROGRAM, str(watched), str(count)], check=True, env=environment)
    disk, chance = Disk(str(watched)), random.Random(5)
    safe: list[int] = []
    in_wal = 0
    for call in read_journal(journal):
        if not disk.perform(call):
            continue
        for kind, image in disk.images(chance):
            if kind != SYNCED and not is_long and chance.random() < 0.7:
                continue
            write_image(image, tmp_path / "image")
            try:
                tables = Tables.open(tmp_path / "image")
            except StorageCorruptError:
                assert kind in ("torn", "zeros", "one write lost"), f"{kind} was refused"
                continue
            assert tables.revision in revisions, f"{kind} has revision {tables.revision}"
            [[rows, _]] = tables._file.writer.query(READ_ALL)
            assert rows == tables.revision - 1
            if kind == SYNCED:
                safe.append(tables.revision)
                in_wal = sum(len(file.data) for name, file in image.items() if file and name.endswith(".wal"))
            tables.close()
    assert safe == sorted(safe), "what was safe is gone"
    assert safe[-1] == revisions[-1], "the flush had ended, and is lost"
    assert in_wal < FLUSH_ROWS, f"{in_wal} bytes went through the WAL"
