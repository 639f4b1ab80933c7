"""A location that has lost its backups is reported, and is not taken for a new one."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec
import pytest

from etcray_storage.backup.directories import Directory
from etcray_storage.backup.location import Location, LostError
from etcray_storage.backup.receipts import LOCATIONS_MAX, Receipt, Receipts, key_of
from etcray_storage.backup.writing import Content
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history.manifest import RECEIPTS, write_checked
from tests.storage.backup.test_backups import CLUSTER


def back_up(store, directory: Path, **options: bool) -> Location:
    """As a new process would."""
    location = Location(Directory(directory), str(directory), CLUSTER.id, Receipts(store.directory))
    location.back_up(location.survey(**options), Content(CLUSTER, store.snapshot(), 1), None)
    return location


@pytest.mark.parametrize("has_mount_point", [True, False])
def test_nothing_is_written_where_a_share_was(store, tmp_path: Path, has_mount_point: bool) -> None:
    back_up(store, share := tmp_path / "share")
    share.rename(tmp_path / "away")
    if has_mount_point:
        share.mkdir()
    with pytest.raises(LostError):
        back_up(store, share)
    assert (share.exists(), list(share.glob("*"))) == (has_mount_point, [])
    (tmp_path / "away").rename(share)
    assert back_up(store, share).warnings == []


def test_a_requested_backup_outside_the_schedule_only_warns(store, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b")
    shutil.rmtree(tmp_path / "b")
    (warning,) = back_up(store, tmp_path / "b", accepts_loss=True).warnings
    assert "has none of the backups that this cluster made there" in warning
    assert back_up(store, tmp_path / "b").warnings == []


@pytest.mark.parametrize("has_directory", [True, False])
def test_after_a_failover_nothing_is_written_to_a_directory_that_is_not_shared(
    store, tmp_path: Path, has_directory: bool
) -> None:
    directory = tmp_path / "b"
    Receipts(store.directory).adopt([Receipt(location=str(directory), number=7, host="the-other")])
    if has_directory:
        directory.mkdir()
    with pytest.raises(LostError, match="is not shared with the-other"):
        back_up(store, directory)
    assert (directory.exists(), list(directory.glob("*"))) == (has_directory, [])
    location = Location(Directory(directory), str(directory), CLUSTER.id, Receipts(store.directory))
    location.take_over(Content(CLUSTER, store.snapshot(), 2))
    assert back_up(store, directory).warnings == []


def test_only_later_receipts_are_adopted_and_only_so_many(tmp_path: Path) -> None:
    receipts = Receipts(tmp_path)
    receipts.adopt(Receipt(location=f"/{number}") for number in range(LOCATIONS_MAX + 1))
    later = Receipt(location="/1", generation=1)
    receipts.adopt([later, Receipt(location="/1", number=99)])
    again = Receipts(tmp_path)
    assert (len(again.all), again.of("/0"), again.of("/1/")) == (LOCATIONS_MAX, None, later)


def test_a_receipt_outlasts_new_credentials_and_holds_none() -> None:
    assert (
        key_of("s3://key:secret@bucket/etcray/?region=x")
        == key_of("s3://bucket/etcray")
        == "s3://bucket/etcray"
    )


def test_format_1_as_first_written(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("receipts_format_1.json"), tmp_path / RECEIPTS)
    assert Receipts(tmp_path).all == (
        Receipt(location="/mnt/b", generation=2, number=7, host="one", warning="w"),
    )


def test_a_damaged_file_is_reported_and_a_newer_one_refused(tmp_path: Path) -> None:
    (tmp_path / RECEIPTS).write_text("half")
    assert "is lost" in Receipts(tmp_path).damage
    write_checked(tmp_path / RECEIPTS, msgspec.defstruct("Newer", ["format"])(2))
    with pytest.raises(DataDirectoryError, match="has format 2"):
        Receipts(tmp_path)
