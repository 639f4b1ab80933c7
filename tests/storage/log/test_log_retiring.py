"""After `retire_files` and a compaction, no file of the log holds an old entry, even a reused one."""

import pytest

from etcray_storage.log import log as log_module
from tests.history.searching import files_with
from tests.storage.log.test_log_preallocation import preallocating
from tests.storage.log_workload import all_entries, convert_closed, fill


@pytest.mark.parametrize("has_segments", [False, True])
def test_no_byte_of_a_retired_entry_remains(tmp_path, monkeypatch, has_segments):
    monkeypatch.setattr(log_module, "LOG_PREALLOCATE_ROWS", 3)
    log = preallocating(tmp_path)
    fill(log, 70, data=b"canary" * 100)
    log.compact(50)
    assert "room" in files_with(b"canary", tmp_path)
    log.retire_files()
    assert log.retired_through == 70
    fill(log, 2, data=b"later")
    if has_segments:
        convert_closed(log)
    log.compact(log.retired_through)
    assert files_with(b"canary", tmp_path) == []
    log.close()
    again = preallocating(tmp_path)
    assert [(entry.index, entry.data) for entry in all_entries(again)] == [(71, b"later"), (72, b"later")]
    again.close()
