"""A history and a backup of format 2, as first written, are opened and restored.

`erasures_format_2.tar.xz` has both, after the writes /s/a = old, /r/a = hidden, /s/a = new, /r/a = current.
The prefix /r/ was redacted from the start, and /s/a was erased at the end."""

import tarfile
from pathlib import Path

import pytest

from etcray_storage.backup.manifests import read_backups
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from tests.history.model import all_rows
from tests.history.test_secrets import restored


@pytest.mark.slow
def test_it_is_opened_and_restored(tmp_path):
    with tarfile.open(Path(__file__).with_name("erasures_format_2.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    (backup,), _ = read_backups(tmp_path / "backups")
    assert backup.format == 2
    store = HistoryStore.open(tmp_path / "history", backup.cluster_id, Retention(), lambda: 0)
    assert (store.manifest.format, store.damage) == (2, [])
    assert [row[1] for row in all_rows(store)] == [None, None, b"new", None]
    erasures = [(one.kind, one.key, one.is_in_force, one.values) for one in store.manifest.erasures]
    assert erasures == [("redact", b"/r/", True, 0), ("erase", b"/s/a", False, 1)]
    store.close()
    with restored(tmp_path / "backups", tmp_path / "restored") as (keys, _, _):
        assert keys == {b"/s/a": b"new", b"/r/a": b"current"}
