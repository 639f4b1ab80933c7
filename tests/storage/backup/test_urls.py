"""Wherever a path is taken, a URL works or is refused. The tests that need a server use SeaweedFS."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.export_files import DATABASE, STATE
from etcray.support.job_paths import lasting, lasting_location, to_read
from etcray_bench.etcd import free_ports
from etcray_storage import object_store, urls
from etcray_storage.backup import Point, inventory
from etcray_storage.backup.choosing import find
from etcray_storage.backup.directories import open_directory
from etcray_storage.backup.manifests import read_backups
from etcray_storage.backup.writing import Content
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError
from etcray_storage.object_store import ObjectStore, ObjectStoreError
from tests.history.test_export import History, history, pool  # noqa: F401
from tests.storage.backup.s3 import KEY, S3, needs_s3, url_at
from tests.storage.backup.test_backups import CLUSTER, back_up, pairs_at, restored, write_backup


def test_a_url_is_never_a_relative_path(tmp_path: Path) -> None:
    for location in ("s3://bucket/x", Path("s3://bucket/x"), "gs://b", "https://host/x", "file://host/x"):
        for resolve in (lasting, to_read):
            with pytest.raises(OptionsError, match="is a URL, but a local path is needed"):
                resolve(location)
    for location, why in (
        (Path("s3://b/x"), "as a string"),
        ("S3://b", "not a valid"),
        ("ftp://h", "not supp"),
    ):
        with pytest.raises(OptionsError, match=why):
            lasting_location(location)
    assert lasting_location("abfs://container/x?a=b") == "abfs://container/x?a=b"
    assert lasting_location((tmp_path / "a b").as_uri()) == str(tmp_path / "a b")
    assert lasting(tmp_path / "12:00") == tmp_path / "12:00"


def test_credentials_are_not_shown() -> None:
    assert (
        urls.shown("s3://key:se/cret@b/x?endpoint_override=h:1") == "s3://key:***@b/x?endpoint_override=h:1"
    )
    assert urls.shown("abfs://box@account/x?sv=1&sig=secret&sp=r") == "abfs://box@account/x?sv=1&sig=***&sp=r"
    assert urls.without_options("s3://key:secret@b/x/?region=r") == "s3://b/x"


@needs_s3
def test_back_up_check_and_restore(s3: S3, store, model, tmp_path: Path) -> None:
    path = s3.new_path()
    s3.put(f"{path}/parts/mine.txt", b"mine")
    first = back_up(store, open_directory(s3.url(path), tmp_path / "one"), 1)
    store.append(model.batch(55, 61))
    second = back_up(store, open_directory(s3.url(path), tmp_path / "two"), 2, keep=1)
    assert second.backup.parts[:2] == first.backup.parts[:2]
    parts = [f"parts/{part.name}" for part in second.backup.parts]
    assert set(s3.objects(path)) == {"backup-00000002.json", inventory.NAME, "parts/mine.txt", *parts}
    assert not [file for file in (tmp_path / "two").rglob("*") if file.is_file()]
    state = restored(open_directory(s3.url(path), tmp_path / "three"), Point(), tmp_path / "tables")
    assert state.pairs[61] == pairs_at(model, 61)
    assert CliRunner().invoke(app, ["backup", "--check", s3.url(path)]).exit_code == 0

    s3.put(f"{path}/{parts[0]}", bytes(second.backup.parts[0].bytes))
    checked = CliRunner().invoke(app, ["backup", "--check", s3.url(path), "--json"])
    assert isinstance(checked.exception, CommandFailedError)
    assert "checksum mismatch" in json.loads(checked.stdout)["backups"][0]["damage"]
    (warning,) = back_up(store, open_directory(s3.url(path), tmp_path / "four"), 3).warnings
    assert "Backup 3 has a new copy" in warning


@needs_s3
@pytest.mark.parametrize("uploads", range(5))
def test_an_interrupted_upload_loses_nothing(s3: S3, store, model, tmp_path, monkeypatch, uploads) -> None:
    """The list of files, two parts, the manifest, and the list again. Each leaves an empty object."""
    path, upload, done = s3.new_path(), ObjectStore.upload, iter(range(9))
    back_up(store, open_directory(s3.url(path), tmp_path / "one"), 1)
    store.append(model.batch(55, 57))
    store.seal()
    store.append(model.batch(57, 61))

    def interrupted(self: ObjectStore, source: Path, name: str) -> None:
        if next(done) == uploads:
            s3.put(f"{path}/{name}", b"")
            raise ObjectStoreError("the connection was reset")
        upload(self, source, name)

    with monkeypatch.context() as patch:
        patch.setattr(ObjectStore, "upload", interrupted)
        with pytest.raises(ObjectStoreError):
            back_up(store, open_directory(s3.url(path), tmp_path / "two"), 2, keep=1)
    assert find(open_directory(s3.url(path), tmp_path / "a"), Point(), str).revision == (
        61 if uploads == 4 else 55
    )
    last = back_up(store, open_directory(s3.url(path), tmp_path / "three"), 3, keep=1)
    assert last.warnings == []
    assert {name[6:] for name in s3.objects(path) if name[:6] == "parts/"} == {
        p.name for p in last.backup.parts
    }
    assert find(open_directory(s3.url(path), tmp_path / "b"), Point(), str).revision == 61


@needs_s3
def test_a_writer_that_was_overtaken_gives_up(s3: S3, store, model, tmp_path: Path) -> None:
    url = s3.url(s3.new_path())
    back_up(store, open_directory(url, tmp_path / "one"), 1)
    snapshot = store.snapshot()

    def another_copy_backs_up() -> Iterator[pa.Table]:
        store.append(model.batch(55, 61))
        back_up(store, open_directory(url, tmp_path / "two"), 3, keep=1)
        yield from ()

    with pytest.raises(DataDirectoryInUseError):
        write_backup(
            open_directory(url, tmp_path / "slow"),
            Content(CLUSTER, snapshot, 2, current_values=another_copy_backs_up()),
        )
    snapshot.release()
    assert find(open_directory(url, tmp_path / "three"), Point(), str).revision == 61


@needs_s3
def test_a_listing_of_several_pages(s3: S3, store, tmp_path: Path) -> None:
    """A page has 1,000 names, and these come before the manifest's."""
    path = s3.new_path()
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda number: s3.put(f"{path}/a{number}", b""), range(1_050)))
    written = back_up(store, open_directory(s3.url(path), tmp_path / "one"), 1)
    assert read_backups(open_directory(s3.url(path), tmp_path / "two")) == ([written.backup], [])


@needs_s3
def test_a_store_that_cannot_be_read_is_not_empty(s3: S3, tmp_path: Path) -> None:
    refused = s3.url("tests/x", f"{KEY}:wrong-secret@")
    for url in (refused, s3.url("no-such-bucket/x"), url_at(free_ports(1)[0], "tests/x")):
        with pytest.raises(ObjectStoreError, match="cannot list s3://") as raised:
            find(open_directory(url, tmp_path), Point(), str)
        assert "wrong-secret" not in str(raised.value)
    with pytest.raises(DataDirectoryError, match="there is no backup in s3://tests/x"):
        find(open_directory(s3.url("tests/x"), tmp_path), Point(), str)


@needs_s3
def test_an_export_is_continued_and_erased(s3: S3, history: History, tmp_path: Path) -> None:  # noqa: F811
    path = s3.new_path()
    history.directory = s3.url(path)
    history.write({b"/s": b"old"}, {b"/s": b"new"})
    (first,) = history.export()["files"]
    assert first.startswith(f"s3://{path}/history-")
    s3.put(f"{path}/{object_store.TEMPORARY}left", b"old")
    history.write({b"/t": b"1"})
    history.erase(b"/s")
    told = history.export()
    assert (told["rows"], told["erased_values"], told["database"]) == (1, 1, f"s3://{path}/{DATABASE}")
    names = set(s3.objects(path))
    assert names == {STATE, DATABASE, *(file.rpartition("/")[2] for file in (first, *told["files"]))}
    for name in names:
        (tmp_path / name).write_bytes(s3.get(f"{path}/{name}"))
    with duckdb.connect(tmp_path / DATABASE, read_only=True) as connection:
        connection.execute(f"SET VARIABLE export_directory = '{tmp_path}'")
        values = connection.sql("SELECT value FROM history ORDER BY mod_revision").fetchall()
        assert values == [(None,), (b"new",), (b"1",)]
        ((view,),) = connection.sql("SELECT sql FROM duckdb_views() WHERE view_name = 'exported'").fetchall()
        assert f"'s3://{path}'" in view
