"""A conversion that is interrupted at any step is finished by the next start."""

from __future__ import annotations

import errno
import os
import random
import shutil
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from etcray_storage.errors import OperatingError, StorageCorruptError, StorageFullError
from etcray_storage.files.data_directory import read_identity
from etcray_storage.files.disk_space import BALLAST
from etcray_storage.files.engine import Engine
from etcray_storage.log import journal
from etcray_storage.migrations.directory import migrate
from tests.crash_images.check import write_image
from tests.crash_images.disk import Disk
from tests.crash_images.journal import build_recorder, compiler, read_journal
from tests.storage.migrations.old_directories import OLD, assert_whole, opened, start

pytestmark = pytest.mark.slow

PROGRAM = """
import os, sys
from pathlib import Path
from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.files.syncing import fsync_path
from etcray_storage.migrations.directory import migrate
from etcray_storage.migrations.false_quarantine import lift_false_quarantine
source, watched = map(Path, sys.argv[1:])
watched.mkdir()
for path in sorted(set(source.rglob("*")) - {source / "LOCK"}):
    copy = watched / path.relative_to(source)
    copy.mkdir() if path.is_dir() else copy.write_bytes(path.read_bytes())
    fsync_path(copy)
    fsync_path(copy.parent)
lift_false_quarantine(watched)
migrate(DataDirectory.open(watched, 1, 2, "test", "m1"))
os._exit(0)
"""
"""It copies the old directory first, because the recorded disk begins empty."""

AT_EVERY_STEP = ("everything", "only what was synced", "no unsynced name")


@pytest.mark.long(part="larger")
@pytest.mark.skipif(compiler() is None, reason="recording needs a C compiler")
@pytest.mark.parametrize("kind", OLD)
def test_power_loss_at_any_step_loses_nothing(tmp_path: Path, is_long: bool, kind: str) -> None:
    source, watched, calls, left = (tmp_path / name for name in ("old", "watched", "calls", "left"))
    OLD[kind](source)
    recorder = {"LD_PRELOAD": build_recorder(tmp_path), "RECORDER_ROOT": watched, "RECORDER_JOURNAL": calls}
    subprocess.run([sys.executable, "-c", PROGRAM, source, watched], check=True, env=os.environ | recorder)
    disk, chance, has_begun, seen = Disk(str(watched)), random.Random(7), False, set()
    for call in read_journal(calls):
        has_begun |= call.path.endswith("LOCK")
        if not disk.perform(call) or not has_begun:
            continue
        for loss, image in disk.images(chance):
            state = frozenset((name, file and file.data) for name, file in image.items() if name != "LOCK")
            if state in seen or (loss not in AT_EVERY_STEP and not is_long and chance.random() < 0.7):
                continue
            seen.add(state)
            write_image(image, left)
            try:
                start(left)
            except StorageCorruptError:
                # Any checkpoint of DuckDB has this risk: see `crash_images.test_large_flush`.
                assert kind == "no sizes"
                assert loss not in AT_EVERY_STEP, f"{loss} was refused"
                continue
            assert_whole(left)
    assert len(seen) > 5


def fill_disk(patch: pytest.MonkeyPatch, steps: int, ballast: Path) -> list[str]:
    """After this many steps every write fails, until a ballast is released. Returns the failed steps."""
    failed, taken, has_ballast = [], count(), ballast.exists()

    def limit(owner: object, name: str, error: Exception) -> None:
        function = getattr(owner, name)

        def step(*given):
            is_write = name != "execute" or given[1].startswith(("CREATE", "CHECKPOINT"))
            if is_write and next(taken) >= steps and has_ballast == ballast.exists():
                failed.append(name)
                raise error
            return function(*given)

        patch.setattr(owner, name, step)

    for owner, name in ((journal, "write_at"), (os, "fsync"), (os, "pwrite"), (os, "replace")):
        limit(owner, name, OSError(errno.ENOSPC, "No space left on device"))
    for name in ("execute", "insert"):
        limit(Engine, name, StorageFullError("no space left"))
    return failed


@pytest.mark.long(part="costly")
@pytest.mark.parametrize("kind", OLD)
def test_full_disk_at_any_step_is_no_damage(tmp_path: Path, monkeypatch, kind: str) -> None:
    OLD[kind](tmp_path / "old")
    for steps in count():
        path = shutil.copytree(tmp_path / "old", tmp_path / str(steps))
        with monkeypatch.context() as patch:
            failed = fill_disk(patch, steps, path / BALLAST)
            try:
                start(path)
            except OperatingError as error:
                assert not isinstance(error, StorageCorruptError)  # noqa: PT017
        if not failed:
            break
        start(path)
        assert_whole(path)
    assert steps > 3


@pytest.mark.parametrize("kind", ["log", "no sizes"])
def test_the_ballast_is_released_for_a_conversion(tmp_path: Path, monkeypatch, kind: str) -> None:
    OLD[kind](tmp_path)
    (tmp_path / BALLAST).touch()
    with closing(opened(tmp_path)) as directory, monkeypatch.context() as patch:
        failed = fill_disk(patch, 0, tmp_path / BALLAST)
        migrate(directory)
    assert failed
    assert read_identity(tmp_path).is_migrated
    assert_whole(tmp_path)
