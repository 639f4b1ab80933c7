"""What the backup code relies on holds on a file system, S3, GCS and Azure."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from etcray_bench.etcd import free_ports
from etcray_storage.errors import StorageCorruptError
from etcray_storage.files import object_store
from etcray_storage.files.object_store import ObjectStore, ObjectStoreError
from etcray_storage.protocol.limits import MIB
from tests.storage.backup.locations import AnyLocation, RemoteLocation, on_object_stores, only_on
from tests.storage.backup.proxy import Request, everything, nothing
from tests.waiting import wait_for


class Note(msgspec.Struct):
    text: str


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "file").write_bytes(b"content")
    return tmp_path / "file"


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "PROBE_AFTER_SECONDS", 0.05)
    monkeypatch.setattr(object_store, "SILENCE_SECONDS", 0.05)


@pytest.mark.parametrize("seed", range(3))
def test_listings_show_all_that_was_written(location: AnyLocation, seed: int) -> None:
    """No directory has a marker, and some names are prefixes of others."""
    draw, sizes = random.Random(seed), {}
    for _ in range(12):
        folders = draw.choices(["a", "a-b", "parts", "é +%"], k=draw.randrange(3))
        sizes["/".join([*folders, draw.choice(["a.json", "ab", "parts.gz"])])] = draw.randrange(4)
    for name, size in sizes.items():
        location.put(name, bytes(size))
    for folder in {"", "missing", *(name.rpartition("/")[0] for name in sizes)}:
        start = f"{folder}/" if folder else ""
        below = {name.removeprefix(start): size for name, size in sizes.items() if name.startswith(start)}
        entries = location.open().entries(folder)
        assert {name: None if one.is_directory else one.bytes for name, one in entries.items()} == {
            name.partition("/")[0]: None if "/" in name else size for name, size in below.items()
        }
    if location.kind != "directory":
        assert {name: one.bytes for name, one in ObjectStore(location.url).tree().items()} == sizes


def test_a_file_is_written_replaced_and_removed(location: AnyLocation) -> None:
    directory = location.open().child("below")
    directory.create()
    for text in ("first", "second"):
        directory.write("note.json", Note(text))
        assert msgspec.json.decode(location.open().child("below").read("note.json"), type=Note) == Note(text)
    location.put("below/note.json", location.get("below/note.json")[:-5])
    with pytest.raises(StorageCorruptError):
        directory.read("note.json")
    directory.remove_if_empty()
    assert location.names() == {"below/note.json"}
    directory.remove(["note.json", "never-written"])
    with pytest.raises(FileNotFoundError):
        directory.read("note.json")
    directory.remove_if_empty()
    assert location.names() == set()
    assert location.open().entries() == {} or location.kind == "azure"  # see `Azure.lacks`


@on_object_stores
def test_a_listing_of_several_pages(location: RemoteLocation) -> None:
    """A page has 1,000 names on S3 and GCS."""
    names = {f"{number % 2}/{number}" for number in range(1_050 if location.kind != "azure" else 10)}
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda name: location.put(name, b""), names))
    assert ObjectStore(location.url).tree().keys() == names
    assert len(location.proxy.requests) <= {"s3": 2, "gcs": 2, "azure": 4}[location.kind]


@on_object_stores
def test_the_requests_of_a_small_upload(location: RemoteLocation, file: Path) -> None:
    store = ObjectStore(location.url)
    store.tree()
    location.proxy.requests.clear()
    store.upload(file, "parts/x")
    assert len(location.proxy.requests) == {"s3": 1, "gcs": 2, "azure": 4}[location.kind]
    assert location.get("parts/x") == b"content"


@only_on("s3")
@pytest.mark.parametrize(
    ("option", "requests"),
    [
        ("allow_delayed_open=false", 3),
        ("tls_verify_certificates=false", 1),
        ("allow_bucket_creation=true", 1),
    ],
)
def test_options_of_the_url_hold(location: RemoteLocation, file: Path, option: str, requests: int) -> None:
    ObjectStore(f"{location.url}&{option}").upload(file, "x")
    assert len(location.proxy.requests) == requests
    with pytest.raises(ObjectStoreError, match="regoin"):
        ObjectStore(f"{location.url}&regoin=eu")


@on_object_stores
def test_a_slow_transfer_takes_its_time(location: RemoteLocation, tmp_path: Path, monkeypatch) -> None:
    """It has several pieces, and lasts longer than a stall may."""
    monkeypatch.setattr(object_store, "S3_STALL_SECONDS", 2)
    monkeypatch.setattr(object_store, "RETRY_SECONDS", 1)
    (tmp_path / "large").write_bytes(content := random.Random(1).randbytes(21 * MIB))
    location.proxy.pause_seconds = 0.02
    store = ObjectStore(location.url)
    store.upload(tmp_path / "large", "large")
    store.download("large", tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == content


@only_on("s3", "gcs")
def test_rights_to_the_prefix_are_enough(location: RemoteLocation, file: Path, tmp_path: Path) -> None:
    def is_outside(request: Request) -> bool:
        return f"{location.prefix}/" not in request.target and not request.target.endswith("?delete")

    location.proxy.refuses = is_outside
    store = ObjectStore(location.url)
    assert store.tree() == store.entries() == {}
    store.upload(file, "below/x")
    store.download("below/x", tmp_path / "copy")
    store.remove("below/x")
    store.child("below").remove_if_empty()
    assert store.entries() == {}


@on_object_stores
def test_a_store_that_cannot_be_read_is_not_empty(location: RemoteLocation, monkeypatch, tmp_path) -> None:
    monkeypatch.setattr(object_store, "RETRY_SECONDS", 1)
    location.put("x", b"x")
    location.proxy.refuses = everything
    no_bucket = location.emulator.url("no-such-bucket/x", location.emulator.port)
    for url in (location.url, no_bucket, location.emulator.url(location.path, free_ports(1)[0])):
        with pytest.raises(ObjectStoreError, match="cannot list"):
            ObjectStore(url).tree()
    with pytest.raises(ObjectStoreError, match="cannot read"):
        ObjectStore(location.url).download("x", tmp_path / "copy")
    with pytest.raises(ObjectStoreError, match="cannot remove"):
        ObjectStore(location.url).remove("x")


@on_object_stores
@pytest.mark.usefixtures("impatient")
def test_a_silent_store_fails_a_listing(location: RemoteLocation, monkeypatch: pytest.MonkeyPatch) -> None:
    location.put("x", b"x")
    store = ObjectStore(location.url)
    location.proxy.ignores = everything
    with pytest.raises(ObjectStoreError, match=r"cannot list .*: no answer for"):
        store.tree()
    monkeypatch.undo()
    location.proxy.ignores = nothing
    assert store.tree().keys() == {"x"}


@on_object_stores
@pytest.mark.usefixtures("impatient")
def test_a_long_listing_is_not_silence(location: RemoteLocation, monkeypatch: pytest.MonkeyPatch) -> None:
    """The listing is held back until three probes have been made."""
    monkeypatch.setattr(object_store, "SILENCE_SECONDS", 60)
    location.put("x", b"x")

    def probes() -> int:
        return sum(object_store.TEMPORARY in request.target for request in location.proxy.requests)

    def holds_back(request: Request) -> bool:
        if "prefix=" in request.target and object_store.TEMPORARY not in request.target:
            wait_for(lambda: probes() >= 3, "three probes")
        return False

    location.proxy.ignores = holds_back
    assert ObjectStore(location.url).tree().keys() == {"x"}
    assert probes() >= 3


@only_on("s3")
def test_a_silent_s3_fails_a_write(location: RemoteLocation, file: Path, monkeypatch) -> None:
    monkeypatch.setattr(object_store, "S3_STALL_SECONDS", 1)
    monkeypatch.setattr(object_store, "RETRY_SECONDS", 0)  # leaves the one immediate retry
    location.proxy.ignores = everything
    with pytest.raises(ObjectStoreError, match="cannot write"):
        ObjectStore(location.url).upload(file, "x")
    assert len(location.proxy.requests) == 2
