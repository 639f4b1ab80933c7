# etcray: pure
"""The page layout of a bbolt file, and the encoding of each kind of page.

A file is an array of equal-sized pages. Each begins with a 16-byte header: its number, its kind, its element
count, and its number of overflow pages. Numbers are little-endian.

    meta       pages 0 and 1: the root of the tree of buckets, and the number of pages in use. The intact
               one with the higher transaction is valid
    freelist   the pages in no tree; etcd does not write it, and rebuilds it when it opens the file
    branch     keys, each with the child page that starts at it
    leaf       keys with their values. In the tree of buckets, a value names a bucket's root page, or
               holds a small bucket's only page inline
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final, NamedTuple

from etcray_storage.errors import ForeignFileError

PAGE_BYTES: Final = 4096
"""The page size of the files that etcray writes."""
PAGE_BYTES_MIN: Final = 512
PAGE_BYTES_MAX: Final = 64 * 1024

META: Final = 0x04
FREELIST: Final = 0x10
BRANCH: Final = 0x01
LEAF: Final = 0x02

BUCKET: Final = 1
"""The flag of a leaf's element whose value is a bucket."""

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2

PAGE_HEADER: Final = Struct("<QHHI")
HEADER_BYTES: Final = PAGE_HEADER.size
ELEMENT_BYTES: Final = 16
"""The size of a branch or leaf element, without its key and value."""
_LEAF_ELEMENT: Final = Struct("<IIII")
_BRANCH_ELEMENT: Final = Struct("<IIQ")
_META: Final = Struct("<IIIIQQQQQ")
_CHECKSUM: Final = Struct("<Q")
META_BYTES: Final = HEADER_BYTES + _META.size + _CHECKSUM.size
BUCKET_HEADER: Final = Struct("<QQ")
"""A bucket's root page, 0 if its only page follows inline; and a counter that etcd does not use."""

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_UINT64: Final = (1 << 64) - 1


class Meta(NamedTuple):
    page_bytes: int
    root: int
    """The root page of the tree of buckets."""
    freelist: int
    pages: int
    """The number of pages in use; the rest of the file is preallocated."""
    transaction: int


class Element(NamedTuple):
    """A key on a leaf."""

    flags: int
    key: bytes
    value: bytes


class Page(NamedTuple):
    """A page, including its overflow pages."""

    number: int
    kind: int
    elements: int
    data: bytes


def checksum(content: bytes) -> int:
    """The checksum is FNV-1a with 64 bits."""
    value = _FNV_OFFSET
    for byte in content:
        value = (value ^ byte) * _FNV_PRIME & _UINT64
    return value


def meta_page(meta: Meta) -> bytes:
    """Encode a meta page. Its page number follows from its transaction."""
    content = _META.pack(
        MAGIC, VERSION, meta.page_bytes, 0, meta.root, 0, meta.freelist, meta.pages, meta.transaction
    )
    header = PAGE_HEADER.pack(meta.transaction % 2, META, 0, 0)
    page = header + content + _CHECKSUM.pack(checksum(content))
    return page.ljust(meta.page_bytes, b"\0")


def read_meta(page: bytes) -> Meta:
    """Raises ForeignFileError for anything but an intact meta page."""
    if len(page) < META_BYTES:
        raise ForeignFileError("it is truncated within its first page")
    magic, version, page_bytes, _, root, _, freelist, pages, transaction = _META.unpack_from(
        page, HEADER_BYTES
    )
    if magic != MAGIC:
        raise ForeignFileError("it is not a bbolt database")
    if version != VERSION:
        raise ForeignFileError(f"it has bbolt format version {version}; only {VERSION} is supported")
    if (
        checksum(page[HEADER_BYTES : HEADER_BYTES + _META.size])
        != _CHECKSUM.unpack_from(page, HEADER_BYTES + _META.size)[0]
    ):
        raise ForeignFileError("the checksum of its meta pages does not match")
    if not PAGE_BYTES_MIN <= page_bytes <= PAGE_BYTES_MAX or page_bytes & (page_bytes - 1):
        raise ForeignFileError(f"its page size is invalid: {page_bytes} bytes")
    return Meta(page_bytes, root, freelist, pages, transaction)


def leaf_page(number: int, flags: int, pairs: Sequence[tuple[bytes, bytes]], page_bytes: int) -> bytes:
    """A leaf, which runs over as many pages as its pairs need. All have the same flags."""
    heads: list[bytes] = []
    content: list[bytes] = []
    offset = ELEMENT_BYTES * len(pairs)  # from an element to its key
    for pair in pairs:
        key_bytes, value_bytes = len(pair[0]), len(pair[1])
        heads.append(_LEAF_ELEMENT.pack(flags, offset, key_bytes, value_bytes))
        content += pair
        offset += key_bytes + value_bytes - ELEMENT_BYTES
    return _page(number, LEAF, len(pairs), b"".join(heads + content), page_bytes)


def branch_page(number: int, children: Sequence[tuple[bytes, int]], page_bytes: int) -> bytes:
    """A branch, from the first key of each child and its page."""
    heads: list[bytes] = []
    position = ELEMENT_BYTES * len(children)
    for place, (key, child) in enumerate(children):
        heads.append(_BRANCH_ELEMENT.pack(position - ELEMENT_BYTES * place, len(key), child))
        position += len(key)
    return _page(number, BRANCH, len(children), b"".join([*heads, *(key for key, _ in children)]), page_bytes)


def freelist_page(number: int, page_bytes: int) -> bytes:
    return _page(number, FREELIST, 0, b"", page_bytes)


def _page(number: int, kind: int, count: int, content: bytes, page_bytes: int) -> bytes:
    pages = -(-(HEADER_BYTES + len(content)) // page_bytes)
    page = PAGE_HEADER.pack(number, kind, count, pages - 1) + content
    return page.ljust(pages * page_bytes, b"\0")


def elements_of(page: Page) -> Iterator[Element]:
    """The keys of a leaf, in order. Raises ForeignFileError if one is outside of it."""
    number, _, count, data = page
    if HEADER_BYTES + ELEMENT_BYTES * count > len(data):
        raise damaged(number, f"has an invalid key count: {count}")
    end = HEADER_BYTES + ELEMENT_BYTES * count
    position = HEADER_BYTES
    for flags, offset, key_bytes, value_bytes in _LEAF_ELEMENT.iter_unpack(data[HEADER_BYTES:end]):
        begin = position + offset
        middle = begin + key_bytes
        if begin < end or middle + value_bytes > len(data):
            raise damaged(number, "has a key outside its bounds")
        yield Element(flags, data[begin:middle], data[middle : middle + value_bytes])
        position += ELEMENT_BYTES


def children_of(page: Page) -> list[tuple[bytes, int]]:
    """The first keys of a branch's children, in order, with their pages. Raises ForeignFileError."""
    number, _, count, data = page
    end = HEADER_BYTES + ELEMENT_BYTES * count
    if end > len(data) or not count:
        raise damaged(number, f"has an invalid child count: {count}")
    children = []
    heads = _BRANCH_ELEMENT.iter_unpack(data[HEADER_BYTES:end])
    for place, (offset, key_bytes, child) in enumerate(heads):
        begin = HEADER_BYTES + ELEMENT_BYTES * place + offset
        if begin < end or begin + key_bytes > len(data):
            raise damaged(number, "has a key outside its bounds")
        children.append((data[begin : begin + key_bytes], child))
    return children


def damaged(page: int, what: str) -> ForeignFileError:
    """The error to raise for an invalid page."""
    return ForeignFileError(f"it is damaged: page {page} {what}")
