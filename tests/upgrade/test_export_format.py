"""An export of format 2, as first written, is read and stays known as masked.

`export_format_2.tar.xz` has two versions of a Secret, and then "open" in /plain. It lacks the database, which
every export rebuilds."""

import json
import tarfile
from pathlib import Path

import pytest
from pyarrow import parquet

from etcray.errors import CommandFailedError
from etcray.sql import export_files
from etcray.sql.export import Export


@pytest.mark.slow
def test_it_is_read(tmp_path):
    with tarfile.open(Path(__file__).with_name("export_format_2.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    stored = (tmp_path / export_files.STATE).read_text()
    with export_files.opened(tmp_path) as directory:
        assert (directory.state.format, directory.state.has_masked_secrets) == (2, True)
        (file,) = directory.chain()
        rows = parquet.read_table(file.path).to_pylist()
        assert [row["value"] for row in rows] == [None, None, b"open"]
        assert json.loads(rows[1]["decoded"])["data"] == {"password": "***"}
        with pytest.raises(CommandFailedError, match="Secrets are masked"):
            Export(directory, pytest.fail, show_secrets=True)
        directory.save_state()
    assert json.loads((tmp_path / export_files.STATE).read_text()).items() >= json.loads(stored).items()
