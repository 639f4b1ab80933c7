"""Wherever a path is taken, a URL works or is refused."""

from __future__ import annotations

from pathlib import Path

import duckdb
import pytest

from etcray.errors import OptionsError
from etcray.sql.export_files import DATABASE, STATE
from etcray.support.job_paths import persistent_location, persistent_path, to_read
from etcray_storage.files import object_store
from tests.history.test_export import History, history, pool  # noqa: F401
from tests.storage.backup.locations import RemoteLocation, on_object_stores


def test_a_url_is_never_a_relative_path(tmp_path: Path) -> None:
    for location in ("s3://bucket/x", Path("s3://bucket/x"), "gs://b", "https://host/x", "file://host/x"):
        for resolve in (persistent_path, to_read):
            with pytest.raises(OptionsError, match="is a URL, but a local path is needed"):
                resolve(location)
    for location, why in (
        (Path("s3://b/x"), "as a string"),
        ("S3://b", "not a valid"),
        ("ftp://h", "not supp"),
    ):
        with pytest.raises(OptionsError, match=why):
            persistent_location(location)
    assert persistent_location("abfs://container/x?a=b") == "abfs://container/x?a=b"
    assert persistent_location((tmp_path / "a b").as_uri()) == str(tmp_path / "a b")
    assert persistent_path(tmp_path / "12:00") == tmp_path / "12:00"


@on_object_stores
def test_an_export_is_continued_and_erased(
    location: RemoteLocation,
    history: History,  # noqa: F811
    tmp_path: Path,
) -> None:
    history.directory, path = location.url, location.url.partition("?")[0]
    history.write({b"/s": b"old"}, {b"/s": b"new"})
    (first,) = history.export()["files"]
    assert first.startswith(f"{path}/history-")
    location.put(f"{object_store.TEMPORARY}left", b"old")
    history.write({b"/t": b"1"})
    history.erase(b"/s")
    told = history.export()
    assert (told["rows"], told["erased_values"], told["database"]) == (1, 1, f"{path}/{DATABASE}")
    names = location.names()
    assert names == {STATE, DATABASE, *(file.rpartition("/")[2] for file in (first, *told["files"]))}
    for name in names:
        (tmp_path / name).write_bytes(location.get(name))
    with duckdb.connect(tmp_path / DATABASE, read_only=True) as connection:
        connection.execute(f"SET VARIABLE export_directory = '{tmp_path}'")
        values = connection.sql("SELECT value FROM history ORDER BY mod_revision").fetchall()
        assert values == [(None,), (b"new",), (b"1",)]
        ((view,),) = connection.sql("SELECT sql FROM duckdb_views() WHERE view_name = 'exported'").fetchall()
        assert f"'{path}'" in view
