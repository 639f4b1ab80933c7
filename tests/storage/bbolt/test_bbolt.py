"""The file format: what is written is read again, etcd's tools agree, and damage is always noticed."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcray_storage.bbolt.layout import BRANCH, BUCKET_HEADER, PAGE_BYTES, PAGE_HEADER, Meta, meta_page
from etcray_storage.bbolt.reader import Database
from etcray_storage.bbolt.writer import Writer
from etcray_storage.errors import ForeignFileError
from tests.storage.bbolt.etcd_files import Tool, content_hash, each_tool

pytestmark = pytest.mark.slow

Content = dict[bytes, dict[bytes, bytes]]

keys = st.binary(min_size=1, max_size=40) | st.binary(min_size=200, max_size=900)
values = st.binary(max_size=60) | st.integers(0, 9_000).map(lambda size: b"v" * size)
contents = st.dictionaries(
    st.binary(min_size=1, max_size=9), st.dictionaries(keys, values, max_size=60), max_size=6
)


def write(path: Path, content: Content, page_bytes: int = PAGE_BYTES) -> None:
    with path.open("wb") as file:
        writer = Writer(file, page_bytes)
        for name, pairs in content.items():
            writer.add_bucket(name, sorted(pairs.items()))
        size = writer.finish()
    assert path.stat().st_size == size


def read(path: Path) -> Content:
    with Database(path) as database:
        assert list(database.buckets) == sorted(database.buckets)
        return {name: dict(database.pairs(name)) for name in database.buckets}


@settings(max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(content=contents, page_bytes=st.sampled_from([512, 1024, 4096, 65536]))
def test_what_is_written_is_read(tmp_path: Path, content: Content, page_bytes: int) -> None:
    write(tmp_path / "db", content, page_bytes)
    assert read(tmp_path / "db") == content


@pytest.mark.parametrize("pairs", [0, 1, 60, 4_000, 150_000])
def test_a_tree_of_any_height(tmp_path: Path, pairs: int) -> None:
    """With 512 bytes a page the largest one has five levels."""
    content = {b"many": {number.to_bytes(5, "big"): b"%d" % number for number in range(pairs)}}
    write(tmp_path / "db", content, 512)
    assert read(tmp_path / "db") == content


def test_a_branch_has_two_children_or_more(tmp_path: Path) -> None:
    """bbolt counts on it when it removes keys, and does not look for it in a check."""
    for pairs in range(1, 1_500, 7):
        write(tmp_path / "db", {b"many": {number.to_bytes(5, "big"): b"" for number in range(pairs)}}, 512)
        content = (tmp_path / "db").read_bytes()
        heads = [PAGE_HEADER.unpack_from(content, place) for place in range(0, len(content), 512)]
        assert all(count >= 2 for _, kind, count, _ in heads if kind == BRANCH), f"with {pairs} keys"


def random_content(generator: random.Random) -> Content:
    """Trees of several levels, and values that run over pages."""

    def value() -> bytes:
        return generator.randbytes(generator.choice([0, 10, 300, 5_000]))

    return {b"meta": {}} | {  # the newest tool looks into this one
        b"bucket%d" % number: {
            generator.randbytes(generator.choice([8, 30, 500])): value()
            for _ in range(generator.choice([0, 1, 30, 1_500]))
        }
        for number in range(generator.randint(1, 5))
    }


@each_tool()
@pytest.mark.parametrize("seed", range(6))
def test_etcds_tools_find_every_page_in_order(tmp_path: Path, tool: Tool, seed: int) -> None:
    content = random_content(random.Random(seed))
    write(tmp_path / "db", content)
    expected = content_hash((name, sorted(pairs.items())) for name, pairs in sorted(content.items()))
    assert tool.status(tmp_path / "db")["hash"] == expected


# --- damage -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    path = tmp_path_factory.mktemp("whole") / "db"
    write(
        path,
        {b"key": {number.to_bytes(4, "big"): bytes(number) for number in range(400)}, b"meta": {b"a": b"b"}},
    )
    return path.read_bytes()


def refusal(path: Path, content: bytes) -> str:
    path.write_bytes(content)
    with pytest.raises(ForeignFileError) as refused:
        read(path)
    return str(refused.value)


def test_damage_is_named(tmp_path: Path, whole: bytes) -> None:
    path = tmp_path / "db"
    assert refusal(path, b"") == "it is truncated within its first page"
    assert refusal(path, b"PK\x03\x04" * 9_000) == "it is not a bbolt database"
    assert refusal(path, whole[:-PAGE_BYTES]).startswith("it is truncated: it has ")
    assert refusal(path, whole + bytes(32)) == "it is damaged: its SHA-256 checksum does not match"
    odd = meta_page(Meta(5_000, 3, 2, 4, 2))
    assert refusal(path, odd + odd) == "its page size is invalid: 5000 bytes"
    both = bytearray(whole)
    both[40] ^= 1
    both[PAGE_BYTES + 40] ^= 1
    assert refusal(path, bytes(both)) == "the checksum of its meta pages does not match"


def test_a_page_in_two_places_is_noticed(tmp_path: Path) -> None:
    """It may refer to itself, and there would be no end."""
    write(tmp_path / "db", {b"a": {b"a": b"a"}, b"b": {b"a": b"a"}})
    with Database(tmp_path / "db") as database:
        first, second, root = database.buckets[b"a"], database.buckets[b"b"], database.meta.root
    assert isinstance(first, int)
    assert isinstance(second, int)
    content = bytearray((tmp_path / "db").read_bytes())
    page = slice(root * PAGE_BYTES, (root + 1) * PAGE_BYTES)
    content[page] = content[page].replace(BUCKET_HEADER.pack(second, 0), BUCKET_HEADER.pack(first, 0))
    assert refusal(tmp_path / "db", bytes(content)) == f"it is damaged: page {first} is referenced twice"


@pytest.mark.parametrize("damaged", [0, PAGE_BYTES])
def test_one_whole_meta_page_is_enough(tmp_path: Path, whole: bytes, damaged: int) -> None:
    path = tmp_path / "db"
    path.write_bytes(whole[:damaged] + bytes(100) + whole[damaged + 100 :])
    assert len(read(path)[b"key"]) == 400


def test_random_damage_is_noticed_or_changes_values_only(tmp_path: Path, whole: bytes, is_long: bool) -> None:
    """A database without a checksum says nothing of its values. But no damage ends in another error, in an
    endless loop, or in keys that are out of order."""
    generator = random.Random(7)
    path = tmp_path / "db"
    refused = 0
    for _ in range(20_000 if is_long else 1_500):
        content = bytearray(whole)
        for _ in range(generator.randint(1, 3)):
            page = generator.randrange(len(whole) // PAGE_BYTES) * PAGE_BYTES
            content[page + generator.choice([generator.randrange(48), generator.randrange(PAGE_BYTES)])] = (
                generator.randrange(256)
            )
        path.write_bytes(content)
        try:
            read(path)
        except ForeignFileError:
            refused += 1
    assert refused > 100
