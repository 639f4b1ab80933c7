"""Snapshots in gzip and zip files, and snapshots that may be older than they seem."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import io
import lzma
import random
import tarfile
import zipfile
from pathlib import Path

import pytest

from etcray_storage.bbolt.layout import HEADER_BYTES, PAGE_BYTES
from etcray_storage.bbolt.restore import Restored, restore
from etcray_storage.errors import ForeignFileError, StorageFullError
from tests.storage.bbolt.states import Stored, state_of
from tests.storage.bbolt.test_restore import MEMBERS, pair, write


@pytest.fixture
def database(tmp_path: Path) -> bytes:
    return write(tmp_path / "db", {b"key": [pair(b"a", 7)], b"meta": []}).read_bytes()


def with_checksum(database: bytes) -> bytes:
    return database + hashlib.sha256(database).digest()


def zipped(*contents: bytes) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.mkdir("backup")
        for number, content in enumerate(contents):
            archive.writestr(f"backup/{number}", content)
    return file.getvalue()


def tarred(content: bytes) -> bytes:
    file, entry = io.BytesIO(), tarfile.TarInfo("db")
    entry.size = len(content)
    with tarfile.open(fileobj=file, mode="w:gz") as archive:
        archive.addfile(entry, io.BytesIO(content))
    return file.getvalue()


def restore_from(content: bytes, tmp_path: Path, **options) -> Restored:
    (tmp_path / "snapshot").write_bytes(content)
    (tmp_path / "tables").mkdir(exist_ok=True)
    return restore(tmp_path / "snapshot", tmp_path / "tables", MEMBERS, 1_000, **options)


@pytest.mark.slow
@pytest.mark.parametrize("pack", [gzip.compress, zipped, lambda content: zipped(b'{"rke": 1}', content)])
def test_a_compressed_snapshot_is_restored(database, tmp_path, pack, monkeypatch) -> None:
    monkeypatch.setattr("etcray_storage.bbolt.compressed._PIECE_BYTES", 5_000)
    assert restore_from(pack(with_checksum(database)), tmp_path) == Restored(7, 1, False, ())
    assert [path.suffix for path in (tmp_path / "tables").iterdir()] == [".duckdb"]
    with Stored(tmp_path / "tables", MEMBERS[:1]) as stored:
        assert state_of(stored, 0).pairs == {7: [(b"a", 7, 7, 1, b"v", 0)]}


@pytest.mark.parametrize(
    ("pack", "message"),
    [
        (lambda content: gzip.compress(content)[:-9], "damaged or truncated"),
        (lambda content: zipped(content)[:-30], "damaged or truncated"),
        (lambda content: gzip.compress(content + bytes(32)), "SHA-256"),
        (lambda content: gzip.compress(b"text"), "does not contain a bbolt database"),
        (lambda content: zipped(b"text"), "contains no etcd snapshot"),
        (lambda content: zipped(content, content), "several snapshots .'backup/0', 'backup/1'."),
        (tarred, "a tar archive: unpack it first"),
        (lzma.compress, "an xz file: unpack it first"),
        (bz2.compress, "a bzip2 file: unpack it first"),
    ],
)
def test_what_cannot_be_read_is_named_and_leaves_nothing(database, tmp_path, pack, message) -> None:
    with pytest.raises(ForeignFileError, match=message):
        restore_from(pack(database), tmp_path)
    assert not any((tmp_path / "tables").iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("pack", [gzip.compress, zipped])
def test_random_damage_is_an_error_or_harmless(database, tmp_path, pack) -> None:
    from etcray_storage.bbolt.compressed import unpacked

    packed, generator = pack(database), random.Random(1)
    for _ in range(300):
        damaged = bytearray(packed)
        damaged[generator.randrange(4, len(packed))] ^= 1 << generator.randrange(8)
        (tmp_path / "snapshot").write_bytes(damaged)
        try:
            with unpacked(tmp_path / "snapshot", tmp_path, lambda: None) as plain:
                assert plain.read_bytes() == database
        except (ForeignFileError, OSError):
            continue


def test_decompression_stops_before_the_disk_is_full(database, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("etcray_storage.files.disk_space.free_bytes", lambda _: 1_000)
    with pytest.raises(StorageFullError, match="unpack"):
        restore_from(gzip.compress(database), tmp_path)
    assert not any((tmp_path / "tables").iterdir())


@pytest.mark.parametrize("page", [0, 1])
def test_a_damaged_meta_page_needs_consent(database: bytes, tmp_path: Path, page: int) -> None:
    """bbolt falls back to the other page, which may describe the previous transaction."""
    damaged = bytearray(database)
    damaged[page * PAGE_BYTES + HEADER_BYTES + 20] ^= 1
    with pytest.raises(ForeignFileError, match=r"last transaction may be lost. Pass --accept-data-loss"):
        restore_from(damaged, tmp_path)
    meta, checksum = restore_from(damaged, tmp_path, accept_data_loss=True).warnings
    assert "meta pages is damaged" in meta
    assert "no checksum" in checksum
