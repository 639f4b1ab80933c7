"""Snapshot streams: the tables that are built hold what the sender's held, or none are built."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import pyarrow as pa
import pytest

from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.files import disk_space
from etcray_storage.mvcc.tables.pieces import pieces
from etcray_storage.mvcc.tables.snapshots import snapshot_stream
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import Part, PartKind, StreamReceiver, parts_of
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.protocol.limits import MIB
from tests.storage.tables_model import MEMBERSHIP, Model, install_stream, names, puts, read_history

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_stream, "pieces", lambda batches: pieces(batches, 20_000))


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Tables]:
    tables = Tables.open(tmp_path / "source")
    tables.stage(puts(1, 2, 1_000))
    tables.write()
    yield tables
    tables.close()


def add_all(receiver: StreamReceiver, parts: Iterable[Part]) -> None:
    for part in parts:
        receiver.add(part)


@pytest.mark.parametrize("seed", range(3))
def test_a_stream_carries_what_a_compaction_leaves(tmp_path: Path, seed: int) -> None:
    model, tables = Model(seed), Tables.open(tmp_path / "source")
    tables.stage(model.make_flush(60))
    model.compact()
    tables.stage(model.make_flush(5))
    tables.write()
    installed = install_stream(tmp_path / "peer", parts_of(tables, 0))
    tables.close()
    model.check(installed, rewritten=True)
    assert installed.membership == MEMBERSHIP
    installed.close()


def test_writes_and_a_rewrite_between_the_parts_change_nothing(tmp_path: Path, source: Tables) -> None:
    before = read_history(source)

    def disturbed() -> Iterator[Part]:
        for number, part in enumerate(parts_of(source, 0)):
            yield part
            if part.kind == PartKind.REVISIONS:
                source.stage(puts(source.applied_index + 1, source.revision + 1, 10))
                source.write()
                source.maintain(force=number == 2)

    installed = install_stream(tmp_path / "peer", disturbed())
    assert names(tmp_path / "source") == ["mvcc-00000002.duckdb"]
    assert (installed.applied_index, read_history(installed)) == (1, before)
    installed.close()


def test_an_install_replaces_tables_that_cannot_be_opened(tmp_path: Path, source: Tables) -> None:
    (tmp_path / "peer").mkdir()
    (tmp_path / "peer" / "mvcc-00000007.duckdb").write_bytes(b"damaged")
    install_stream(tmp_path / "peer", parts_of(source, 0)).close()
    assert names(tmp_path / "peer") == ["mvcc-00000008.duckdb"]


def test_closed_tables_give_no_end(source: Tables) -> None:
    parts = parts_of(source, 0)
    assert next(parts).kind == PartKind.BEGIN
    source.close()
    assert list(parts) == []


def other_columns() -> memoryview:
    return snapshot_stream._encode(pa.table({"main": [1]}))


DAMAGE = {
    "no beginning": (lambda parts: parts[1:], "without its beginning"),
    "a part is missing": (lambda parts: [parts[0], *parts[2:]], "its manifest says"),
    "a part comes twice": (lambda parts: [*parts[:2], *parts[1:]], "its manifest says"),
    "a part after the end": (lambda parts: [*parts, parts[1]], "without its beginning"),
    "half a part": (lambda parts: [parts[0], parts[1]._replace(data=parts[1].data[:900])], "be loaded"),
    "other columns": (lambda parts: [parts[0], parts[1]._replace(data=other_columns())], "other columns"),
    "no manifest": (lambda parts: [*parts[:-1], Part(PartKind.END, memoryview(b"{}"))], "be loaded"),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_stream_leaves_nothing_and_the_next_one_is_taken(
    tmp_path: Path, source: Tables, damage: str
) -> None:
    change, message = DAMAGE[damage]
    parts, directory = list(parts_of(source, 0)), tmp_path / "source"
    receiver = StreamReceiver(directory)
    with pytest.raises(StorageCorruptError, match=message):
        add_all(receiver, change(parts))
    assert names(directory) == ["mvcc-00000001.duckdb"]
    assert [receiver.add(part) for part in parts][-1].meta.index == 1
    receiver.discard()
    assert names(directory) == ["mvcc-00000001.duckdb"]


def test_a_stream_that_begins_takes_the_place_of_an_unfinished_one(tmp_path: Path, source: Tables) -> None:
    parts = list(parts_of(source, 0))
    installed = install_stream(tmp_path / "peer", [*parts[:3], *parts])
    assert read_history(installed) == read_history(source)
    installed.close()


def test_tables_that_were_built_and_not_installed_are_removed_at_the_next_start(
    tmp_path: Path, source: Tables
) -> None:
    Tables.open(tmp_path / "peer").close()
    add_all(StreamReceiver(tmp_path / "peer"), parts_of(source, 0))
    assert len(names(tmp_path / "peer")) == 2
    tables = Tables.open(tmp_path / "peer")
    assert (tables.applied_index, names(tmp_path / "peer")) == (0, ["mvcc-00000001.duckdb"])
    tables.close()


@pytest.mark.parametrize("taken", [0, 2], ids=["at the beginning", "later"])
def test_a_disk_without_room_refuses_and_is_left_as_it_was(
    tmp_path: Path, source: Tables, monkeypatch: pytest.MonkeyPatch, taken: int
) -> None:
    (tmp_path / "peer").mkdir()
    parts, receiver = list(parts_of(source, 0)), StreamReceiver(tmp_path / "peer")
    add_all(receiver, parts[:taken])
    monkeypatch.setattr(disk_space, "free_bytes", lambda _: 32 * MIB + 1_000)
    with pytest.raises(StorageFullError):
        add_all(receiver, parts[taken:] if taken else parts[:1])
    assert names(tmp_path / "peer") == []
