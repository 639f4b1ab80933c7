"""The formats of retention by prefix, as first written, are read.

`horizons_format_3.tar.xz` has a history of format 3 with its `uptime.json`, a backup of format 5, a
`cluster.json` of format 2, and a record of the settings of format 3. The writes were 1, 2 and 3 to /cache/a,
alternating with 1 and 2 to /config/a. Retention has dropped the past of /cache/."""

import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from etcray.config.option_table import BLANK_SPEC
from etcray.protocol.logged_settings import shown_in
from etcray.runtime import state_file
from etcray_storage.backup.manifests import read_backups
from etcray_storage.history.uptime import Uptime
from tests.history.model import all_rows, open_store


@pytest.mark.slow
def test_they_are_read(tmp_path):
    with tarfile.open(Path(__file__).with_name("horizons_format_3.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    (backup,), _ = read_backups(tmp_path / "backups")
    assert (backup.format, backup.horizons) == (5, ((b"/cache/", 6),))
    with closing(open_store(tmp_path / "history")) as store:
        assert (store.manifest.format, store.manifest.horizons, store.damage) == (3, backup.horizons, [])
        assert [row[:2] for row in all_rows(store)] == [
            (b"/config/a", b"1"),
            (b"/config/a", b"2"),
            (b"/cache/a", b"3"),
        ]
    assert Uptime(tmp_path / "history").until(9_000) == [(5_000, 5_000), (9_000, 9_000)]
    for spec in (
        state_file.read(tmp_path),
        shown_in(BLANK_SPEC, (tmp_path / "settings.msgpack").read_bytes()),
    ):
        assert spec.history.retention_prefixes == (("/cache/", 1), ("/config/", None))
