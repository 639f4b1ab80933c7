"""A history that is larger than the memory that its work may take: 80 MB here, and limits to match."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from etcray_storage.history import parts, store
from etcray_storage.history.rows import HistoryBatch
from tests.history.model import Row, ask, open_store, rows_table

pytestmark = pytest.mark.slow

REVISIONS = 20_000
VALUE_BYTES = 4_000

FORGET = """
import sys
from pathlib import Path
import pyarrow
from etcray_storage.history import dropping, merge, parts
parts.HISTORY_ROW_GROUP_BYTES = 1 << 17
merge.HISTORY_PIECE_BYTES = dropping.HISTORY_MERGE_BYTES = 1 << 19
dropping.HISTORY_MERGE_PARTS = 4
from etcray_storage.files.engine import configure_arrow
configure_arrow()
from etcray_storage.history.retention import Retention
from tests.history.model import open_store

def peak_mib():
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) // 1024

def arrow_peak_mib():
    return pyarrow.default_memory_pool().max_memory() >> 20

store = open_store(Path(sys.argv[1]), Retention(revisions=1))
assert store.forget()
steps, first, arrow_first = 1, peak_mib(), arrow_peak_mib()
while store.forget():
    steps += 1
status = store.status()
print(steps, status.parts, status.rows, status.part_bytes >> 20)
print(peak_mib() - first, arrow_peak_mib() - arrow_first)
"""


@pytest.fixture(scope="module")
def large(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """In parts of 4 MB, with small row groups."""
    directory, choose = tmp_path_factory.mktemp("large"), random.Random(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store, "HISTORY_TAIL_BYTES_MAX", 1 << 22)
        patch.setattr(parts, "HISTORY_ROW_GROUP_BYTES", 1 << 17)
        opened = open_store(directory)
        for begin in range(2, REVISIONS + 2, 500):
            rows = [
                Row(
                    *(main, 0, b"%04d" % choose.randrange(9_000), choose.randbytes(VALUE_BYTES)),
                    *(main, 1, 0, False, main, ""),
                )
                for main in range(begin, begin + 500)
            ]
            opened.append(HistoryBatch(begin - 1, begin + 499, rows_table(rows), []))
        opened.seal()
        opened.close()
    return directory


@pytest.mark.long(part="costly")
def test_queries_find_what_they_want_before_they_hold_values(large: Path) -> None:
    opened = open_store(large)
    answers = []
    size = "octet_length(value)"
    for query in (
        f"SELECT sum({size}) FROM history",
        f"SELECT sum({size}) FROM kv",
        f"SELECT sum({size}) FROM kv_at(15000)",
        "SELECT change, count(*) FROM changes(10000, 20000) GROUP BY change",
        "SELECT sum(octet_length(previous_value)) FROM history_with_previous",
        f"SELECT {size}, octet_length(previous_value) FROM history_with_previous WHERE mod_revision > 19900",
        "FROM prefixes(1) LIMIT 1",
    ):
        answer = ask(opened, query, memory_mib=32)
        answers.append((query, answer.error_code, answer.error_message))
    opened.close()
    assert [answer for answer in answers if answer[1]] == []


@pytest.mark.long(part="costly")
def test_forgetting_goes_step_by_step_and_none_takes_more_memory_than_the_first(
    large: Path, tmp_path: Path
) -> None:
    directory = tmp_path / "copy"
    shutil.copytree(large, directory)
    # By default glibc keeps freed blocks of up to 32 MiB, and how many differs from run to run.
    environment = {**os.environ, "MALLOC_MMAP_THRESHOLD_": "16384"}
    command = [sys.executable, "-c", FORGET, str(directory)]
    printed = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout
    steps, count, rows, part_mib, grown_mib, arrow_grown_mib = map(int, printed.split())
    assert steps > 2
    assert (count, rows) == (14, 8_016)
    assert part_mib > 30
    assert arrow_grown_mib <= 1, "it holds what it keeps"
    assert grown_mib < part_mib // 2, "it holds what it keeps, outside Arrow"
