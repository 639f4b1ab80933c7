"""The tree of keys, level by level, against a naive grouping of all keys."""

from __future__ import annotations

from itertools import groupby
from random import Random

from etcray_storage.mvcc.memory.children import SIZES_READ_MAX, find_children
from etcray_storage.mvcc.memory.key_index import KeyIndex
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import Child, Children, Level


def filled(pairs: dict[bytes, bytes]) -> KeyIndex:
    index = KeyIndex()
    for main, (key, value) in enumerate(pairs.items(), start=2):
        index.put(key, wire.key_value(key, main, main, 1, value, 0), main, 0)
    return index


def naive_children(
    pairs: dict[bytes, bytes], prefix: bytes, delimiter: bytes
) -> list[tuple[bytes, int, int]]:
    def child_of(key: bytes) -> bytes:
        head, found, _ = key[len(prefix) :].partition(delimiter)
        return prefix + head + found

    keys = sorted(key for key in pairs if key.startswith(prefix))
    groups = [(name, list(group)) for name, group in groupby(keys, child_of)]
    return [(name, len(group), sum(len(key) + len(pairs[key]) for key in group)) for name, group in groups]


def facts(children: list[Child]) -> list[tuple[bytes, int, int]]:
    return [(child.name, child.keys, child.size) for child in children]


def read_level(index: KeyIndex, prefix: bytes, delimiter: bytes, limit: int) -> Children:
    """Piece by piece."""
    start = b""
    children: list[Child] = []
    while True:
        piece = find_children(index, Level(prefix, delimiter, start, limit))
        assert len(piece.children) <= limit
        children += piece.children
        if not piece.next:
            return Children(piece.keys, children, b"", piece.intervals)
        start = piece.next


def test_each_level_is_what_a_look_at_all_keys_finds() -> None:
    rng = Random(5)
    for _ in range(100):
        parts = [b"a", b"b", b"", b"\xff", b"/", b"a/"]
        keys = {b"/".join(rng.choices(parts, k=rng.randrange(1, 5))) for _ in range(60)} - {b""}
        pairs = {key: rng.randbytes(rng.randrange(20)) for key in keys}
        index = filled(pairs)
        for prefix in (b"", b"/", b"a/", b"\xff", b"a/b/", b"nothing"):
            level = read_level(index, prefix, b"/", rng.randrange(1, 9))
            assert facts(level.children) == naive_children(pairs, prefix, b"/")
            assert level.keys == sum(key.startswith(prefix) for key in pairs)


def test_only_keys_of_the_intervals_count() -> None:
    pairs = {b"/%s/%d" % (name, number): b"." for name in (b"a", b"b", b"c") for number in range(5)}
    intervals = ((b"/a/3", b"/b/1"), (b"/b/2", b"/b/4"), (b"/c/4", b""))
    level = find_children(filled(pairs), Level(b"/", b"/", b"", 10, intervals))
    assert [(child.name, child.keys) for child in level.children] == [(b"/a/", 2), (b"/b/", 3), (b"/c/", 1)]
    assert level.keys == 6
    assert level.intervals == (*intervals[:2], (b"/c/4", b"0"))


def test_the_size_of_many_keys_is_estimated_and_says_so() -> None:
    count = SIZES_READ_MAX + 7
    pairs = {b"/many/%06d" % number: b"v" * 88 for number in range(count)} | {b"/one": b"12"}
    many, one = find_children(filled(pairs), Level(b"/", b"/", b"", 10)).children
    assert (many.keys, many.is_exact, many.size, many.is_prefix) == (count, False, count * 100, True)
    assert (one.size, one.is_exact, one.is_prefix, one.mod_revision) == (6, True, False, count + 2)
