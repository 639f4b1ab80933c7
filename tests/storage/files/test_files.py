"""Atomic file replacement and file locks."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcray_storage.files.atomic import replace_file, replacing
from etcray_storage.files.locks import open_lock_file, read_holder, record_holder, take_lock
from tests.this_thread import patch_in_this_thread


@pytest.mark.parametrize("durable", [False, True])
def test_a_durable_replacement_syncs_the_file_before_the_rename_and_the_directory_after(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, durable: bool
) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    synced = []

    def fsync(descriptor: int) -> None:
        status = os.fstat(descriptor)
        synced.append((status.st_ino, status.st_size, path.read_bytes()))

    patch_in_this_thread(monkeypatch, os, "fsync", fsync)
    replace_file(path, b"newer", tmp_path / "file.new", durable=durable)
    file, directory = path.stat(), tmp_path.stat()
    expected = [(file.st_ino, 5, b"old"), (directory.st_ino, directory.st_size, b"newer")]
    assert synced == (expected if durable else [])
    assert (path.read_bytes(), file.st_mode & 0o777, os.listdir(tmp_path)) == (b"newer", 0o600, ["file"])


def test_a_failed_replacement_keeps_the_old_file_and_no_temporary_one(tmp_path: Path) -> None:
    path, temporary = tmp_path / "file", tmp_path / "file.new"
    path.write_bytes(b"old")

    def write() -> None:
        temporary.write_bytes(b"ha")
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), replacing(path, temporary, durable=True):
        write()
    assert (path.read_bytes(), os.listdir(tmp_path)) == (b"old", ["file"])


def test_a_lock_excludes_others_until_it_is_closed(tmp_path: Path) -> None:
    first, second, third = (open_lock_file(tmp_path / "lock") for _ in range(3))
    assert take_lock(first)
    assert read_holder(second) == "unknown"
    record_holder(first)
    assert not take_lock(second, shared=True)
    assert read_holder(second) == str(os.getpid())
    os.close(first)
    assert take_lock(second, shared=True)
    assert take_lock(third, shared=True)
    assert not take_lock(third)
    os.close(second)
    os.close(third)
