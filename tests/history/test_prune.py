"""`etcray history prune`: what is kept stays right, also on a disk without a free byte."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray.history.maintenance.pruning import prune_directory, prune_store
from etcray_storage.errors import DataDirectoryInUseError
from etcray_storage.files.disk_space import Ballast, directory_bytes, free_bytes
from etcray_storage.history.store import HistoryStore
from etcray_storage.protocol.limits import MIB
from tests.history.local_history import Workload, rows_from, serving_history
from tests.history.model import Model, open_store, pairs_of
from tests.member.local_cluster import LocalCluster
from tests.storage.small_disk import fill, small_disk


def record(store: HistoryStore, model: Model, parts: int, keys: int = 2) -> None:
    """Parts of about 1 MiB, and as much in the tail."""
    for number in range(parts + 1):
        before = model.revision
        for _ in range(4):
            model.change(
                {b"key%d" % (model.revision % keys): random.Random(model.revision).randbytes(MIB // 4)}
            )
        store.append(model.batch(before, model.revision))
        if number < parts:
            store.seal()


def prune(store: HistoryStore, keep_bytes: int | None):
    return prune_store(store, keep_bytes, store.clear, lambda: False)


def assert_right_from(store: HistoryStore, model: Model, first: int) -> None:
    for revision in (first, model.revision):
        assert pairs_of(store, "kv_at(?)", revision) == model.pairs(revision)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", 40) as mount:
        yield mount


def test_a_stopped_history_is_pruned_to_the_size_and_answers_from_its_first_revision(tmp_path: Path) -> None:
    store, model = open_store(tmp_path), Model()
    record(store, model, 9)
    with pytest.raises(DataDirectoryInUseError):
        prune_directory(tmp_path, "cafe", 0)
    store.close()
    assert prune_directory(tmp_path, "cafe", 20 * MIB).first_revision == 1
    reply = prune_directory(tmp_path, "cafe", 4 * MIB)
    assert 3 * MIB < reply.size_bytes == directory_bytes(tmp_path) <= 4 * MIB < 10 * MIB < reply.before_bytes
    store = open_store(tmp_path)
    assert_right_from(store, model, reply.first_revision)
    store.close()


def test_a_full_disk_is_pruned_with_the_reserve(disk: Path) -> None:
    store, model = open_store(disk / "history"), Model()
    Ballast(store.directory).make()
    record(store, model, 9)
    fill(disk, leave=0)
    reply = prune(store, 3 * MIB)
    assert (reply.problem, reply.free_bytes > 20 * MIB) == ("", True)
    assert_right_from(store, model, reply.first_revision)
    store.close()


def test_without_space_for_the_base_nothing_is_lost_and_all_still_works(disk: Path) -> None:
    store, model = open_store(disk / "history"), Model()
    record(store, model, 9, keys=30)
    fill(disk, leave=0)
    refused = prune(store, 0)
    assert re.search("no space left.*`etcray history prune --all`", refused.problem, re.IGNORECASE)
    assert refused.size_bytes == refused.before_bytes
    assert_right_from(store, model, 2)
    store.close()
    assert prune_directory(store.directory, "cafe", None).problem == ""
    assert free_bytes(disk) > 9 * MIB
    store = open_store(store.directory)
    assert (store.position, store.damage) == (1, [])
    store.close()


@pytest.mark.slow
def test_a_history_that_drops_everything_follows_again(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "members", nodes=1) as cluster:
        workload = Workload(cluster, 3)
        with serving_history(cluster, tmp_path / "history") as service:
            workload.run(40)
            workload.compact(workload.model.revision - 5)
            compacted = workload.model.revision - 5
            query = f"SELECT key, value, mod_revision FROM kv_at({compacted}) ORDER BY key"
            before = rows_from(service, query)
            member = cluster.leader()._opened
            member.storage.flush()
            member.storage.tables.maintain(force=True)
            assert service.status().first_revision == 1
            assert service.prune(None).problem == ""
            workload.run(10)
            assert rows_from(service, query) == before != []
            assert service.status().first_revision == compacted
            assert service.status().revision == workload.model.revision
