"""Crash images: a copy of the directory at any instant opens as a complete prefix, and can go on from it."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import pytest

from etcray_storage.errors import StorageFullError
from etcray_storage.files import atomic
from etcray_storage.history import manifest, parts, store, tail
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import Compaction
from tests.history.model import Model, all_rows, expected_rows, open_store, states_of
from tests.storage.images import Images

pytestmark = pytest.mark.slow

CHILD = """
import random, sys
from pathlib import Path
from tests.history.model import Model, open_store
model = Model()
model.grow(random.Random(5), 4000)
store = open_store(Path(sys.argv[1]))
while True:
    store.append(model.batch(store.position, store.position + 9))
    if store.position % 4 == 0:
        store.seal()
    print(store.position, flush=True)
"""


class StoreImages(Images):
    """Copies of a history store."""

    def before_all(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for name in ("create", "remove"):
            self.before(monkeypatch, tail.Tail, name)
        for owner in (atomic, parts, store, tail):
            self.before(monkeypatch, owner, "sync_directory")
        for owner in (manifest, parts, tail):
            self.before(monkeypatch, owner, "sync_file")
        for owner in (manifest, parts):
            self.before(monkeypatch, owner, "publish")
        self.before(monkeypatch, parts, "_writer")
        self.before(monkeypatch, store, "write_manifest")


def filled(directory: Path, seed: int) -> tuple[store.HistoryStore, Model]:
    """Two parts up to 20, and a tail up to 25."""
    model = Model()
    model.grow(random.Random(seed), 60)
    opened = open_store(directory)
    for after, through in ((1, 10), (10, 20)):
        opened.append(model.batch(after, through))
        opened.seal()
    opened.append(model.batch(20, 25))
    return opened, model


def test_sealing_loses_and_doubles_nothing_whenever_it_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened, model = filled(tmp_path / "live", 1)
    images = StoreImages(tmp_path / "live", tmp_path)
    with monkeypatch.context() as patched:
        images.before_all(patched)
        opened.seal()
    images.take()
    opened.close()
    assert len(images.taken) > 10
    expected = expected_rows([row for row in model.rows if row.main <= 25])
    for image in images.taken:
        again = open_store(image)
        assert (again.position, again.damage) == (25, []), image
        assert all_rows(again) == expected, image
        assert [path.name for path in image.glob("tail-*")] == [again.manifest.tail_name]
        again.close()


def test_forgetting_is_done_or_not_done_whenever_it_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened, model = filled(tmp_path / "live", 2)
    images = StoreImages(tmp_path / "live", tmp_path)
    opened.retention = Retention(revisions=5)
    with monkeypatch.context() as patched:
        images.before_all(patched)
        opened.forget()
    images.take()
    opened.close()
    firsts = set()
    for image in images.taken:
        again = open_store(image)
        assert (again.position, again.damage) == (25, []), image
        first = again.status().first_revision
        firsts.add(first)
        kept = (first, 22, 25)
        assert states_of(again, kept) == {revision: model.pairs(revision) for revision in kept}, image
        again.close()
    assert firsts == {1, 20}


def test_a_base_counts_wholly_or_not_at_all_whenever_it_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened, model = filled(tmp_path / "live", 3)
    images = StoreImages(tmp_path / "live", tmp_path)
    with monkeypatch.context() as patched:
        images.before_all(patched)
        base = opened.begin_base(40)
        base.add(model.compacted(40))
        base.finish()
    images.take()
    opened.close()
    positions = []
    for image in images.taken:
        again = open_store(image)
        positions.append(again.position)
        assert again.damage == []
        kept = (10, 23, again.position)
        assert states_of(again, kept) == {revision: model.pairs(revision) for revision in kept}, image
        again.close()
    assert positions == sorted(positions)
    assert set(positions) == {25, 40}


@pytest.mark.parametrize("rest", ["missing", "zeros"])
def test_a_tail_that_ends_anywhere_has_whole_batches_and_is_continued(tmp_path: Path, rest: str) -> None:
    """So a power loss may leave it: nobody waits until it is on the disk."""
    opened, model = filled(tmp_path / "live", 4)
    opened.append(model.batch(25, 31))
    opened.close()
    content = (tmp_path / "live" / opened.manifest.tail_name).read_bytes()
    positions = []
    for kept in range(0, len(content), 113):
        image = tmp_path / f"{kept}"
        shutil.copytree(tmp_path / "live", image)
        zeros = bytes(len(content) - kept if rest == "zeros" else 0)
        (image / opened.manifest.tail_name).write_bytes(content[:kept] + zeros)
        again = open_store(image)
        positions.append(again.position)
        again.append(model.batch(again.position, 40))
        again.close()
        again = open_store(image)
        assert all_rows(again) == expected_rows([row for row in model.rows if row.main <= 40])
        again.close()
    assert positions == sorted(positions)
    assert set(positions) == {20, 25}


def test_a_full_disk_leaves_what_was_there_before_and_the_store_goes_on(tmp_path: Path) -> None:
    opened, model = filled(tmp_path, 6)
    opened._tail.close()
    with Path("/dev/full").open("ab") as opened._tail._file, pytest.raises(StorageFullError):
        opened.append(model.batch(25, 30))
    assert opened.position == 25
    opened.append(model.batch(25, 31))
    opened.close()
    again = open_store(tmp_path)
    assert (again.position, again.damage) == (31, [])
    again.append(model.batch(31, 40))
    assert all_rows(again) == expected_rows([row for row in model.rows if row.main <= 40])
    again.close()


def test_what_the_members_may_have_dropped_is_on_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = Model()
    model.grow(random.Random(5), 60)
    opened = open_store(tmp_path)
    synced = []
    monkeypatch.setattr(tail, "sync_file", lambda _path: synced.append(opened.position))
    compactions = {12: 5, 20: 30}
    for after, through in pairwise((1, 10, 12, 14, 20, 25, 31, 40)):
        noted = [Compaction(compactions[through], 0)] if through in compactions else []
        opened.append(model.batch(after, through)._replace(compactions=noted))
    assert synced == [12, 20, 25, 31]
    opened.close()


@pytest.mark.parametrize("lines", [3, 17, 40])
def test_a_killed_follower_has_all_that_it_said_it_had(tmp_path: Path, lines: int) -> None:
    model = Model()
    model.grow(random.Random(5), 4000)
    child = subprocess.Popen([sys.executable, "-c", CHILD, str(tmp_path)], stdout=subprocess.PIPE, text=True)
    assert child.stdout is not None
    said = 0
    for _ in range(lines):
        said = int(child.stdout.readline())
    os.kill(child.pid, signal.SIGKILL)
    child.wait()
    child.stdout.close()
    again = open_store(tmp_path)
    assert again.position >= said
    assert again.damage == []
    assert all_rows(again) == expected_rows([row for row in model.rows if row.main <= again.position])
    again.close()
