"""Writes a bbolt file sequentially from sorted keys.

This is a bottom-up bulk load: a leaf is written once it is full, and its first key goes to the branch above,
which is written once that is full. So only one page of each level is in memory, however large the file
becomes. The two meta pages at the start are written last, so an unfinished file is not a valid database.

A branch always has at least two children: bbolt relies on that when it removes keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import BinaryIO, Final

from etcray_storage.bbolt.layout import (
    BUCKET,
    BUCKET_HEADER,
    ELEMENT_BYTES,
    HEADER_BYTES,
    PAGE_BYTES,
    Meta,
    branch_page,
    freelist_page,
    leaf_page,
    meta_page,
)

_FREELIST_PAGE: Final = 2
_CHILDREN_MIN: Final = 2


class Writer:
    """Fills an empty, seekable file."""

    def __init__(self, file: BinaryIO, page_bytes: int = PAGE_BYTES) -> None:
        self._file = file
        self._page_bytes = page_bytes
        self._buckets: dict[bytes, int] = {}
        """The root page of each bucket, by name."""
        self._next = _FREELIST_PAGE
        file.write(bytes(_FREELIST_PAGE * page_bytes))
        self._write(freelist_page(_FREELIST_PAGE, page_bytes))

    def add_bucket(self, name: bytes, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """A bucket with these keys and values. The keys ascend."""
        assert name not in self._buckets, f"there is a bucket {name!r} already"
        self._buckets[name] = self._tree(0, pairs)

    def finish(self) -> int:
        """Write the tree of buckets and the meta pages. Returns the file's size in bytes."""
        headers = [(name, BUCKET_HEADER.pack(page, 0)) for name, page in sorted(self._buckets.items())]
        root = self._tree(BUCKET, headers)
        self._file.seek(0)
        for transaction in (2, 1):  # the newer one is on page 0
            meta = Meta(self._page_bytes, root, _FREELIST_PAGE, self._next, transaction)
            self._file.write(meta_page(meta))
        return self._next * self._page_bytes

    def _tree(self, flags: int, pairs: Iterable[tuple[bytes, bytes]]) -> int:
        """Write a tree whose elements have these flags, and return its root page."""
        above = _Branches(self, self._page_bytes)
        leaf: list[tuple[bytes, bytes]] = []
        size = HEADER_BYTES
        last: bytes | None = None
        for pair in pairs:
            key, value = pair
            assert last is None or last < key, f"{key!r} comes after {last!r}"
            last = key
            element_bytes = ELEMENT_BYTES + len(key) + len(value)
            size += element_bytes
            if size > self._page_bytes and leaf:
                above.add(leaf[0][0], self._write_leaf(flags, leaf))
                leaf, size = [], HEADER_BYTES + element_bytes
            leaf.append(pair)
        number = self._write_leaf(flags, leaf)
        return above.finish(leaf[0][0], number) if leaf else number

    def _write_leaf(self, flags: int, pairs: list[tuple[bytes, bytes]]) -> int:
        return self._write(leaf_page(self._next, flags, pairs, self._page_bytes))

    def write_branch(self, children: list[tuple[bytes, int]]) -> int:
        """Returns its page."""
        return self._write(branch_page(self._next, children, self._page_bytes))

    def _write(self, page: bytes) -> int:
        number = self._next
        self._file.write(page)
        self._next += len(page) // self._page_bytes
        return number


class _Branches:
    """Builds one level of branch pages, and the higher levels through `_above`."""

    def __init__(self, writer: Writer, page_bytes: int) -> None:
        self._writer = writer
        self._page_bytes = page_bytes
        self._full: list[tuple[bytes, int]] = []
        """A full branch, held back until the following children are known to suffice for another one."""
        self._children: list[tuple[bytes, int]] = []
        self._size = HEADER_BYTES
        """The page bytes that `_children` take."""
        self._above: _Branches | None = None

    def add(self, key: bytes, page: int) -> None:
        child_bytes = ELEMENT_BYTES + len(key)
        if self._size + child_bytes > self._page_bytes and len(self._children) >= _CHILDREN_MIN:
            self._write_full()
            self._full, self._children = self._children, []
            self._size = HEADER_BYTES
        self._children.append((key, page))
        self._size += child_bytes

    def finish(self, key: bytes, page: int) -> int:
        """Add the last child, and return the root page of the whole tree."""
        self.add(key, page)
        if self._full and len(self._children) < _CHILDREN_MIN:
            if len(self._full) > _CHILDREN_MIN:
                self._children.insert(0, self._full.pop())
            else:
                self._full, self._children = [], self._full + self._children
        self._write_full()
        children = self._children
        if self._above is None:
            return children[0][1] if len(children) == 1 else self._writer.write_branch(children)
        return self._above.finish(children[0][0], self._writer.write_branch(children))

    def _write_full(self) -> None:
        if self._full:
            self._above = self._above or _Branches(self._writer, self._page_bytes)
            self._above.add(self._full[0][0], self._writer.write_branch(self._full))
            self._full = []
