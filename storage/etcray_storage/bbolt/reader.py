"""Reads an untrusted bbolt file.

bbolt itself trusts its files, and panics on an invalid page. This reader checks every page: it must be of the
right kind, lie within the file and occur only once in the trees, and keys must ascend across pages. Any
violation is a ForeignFileError.

The file is read incrementally, each page once.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from io import RawIOBase
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from etcray_storage.bbolt.layout import (
    BRANCH,
    BUCKET,
    BUCKET_HEADER,
    HEADER_BYTES,
    LEAF,
    META_BYTES,
    PAGE_BYTES_MAX,
    PAGE_BYTES_MIN,
    PAGE_HEADER,
    Element,
    Meta,
    Page,
    children_of,
    damaged,
    elements_of,
    read_meta,
)
from etcray_storage.errors import ForeignFileError

DEPTH_MAX: Final = 32
"""The depth limit of a tree. No valid tree that fits on a disk is this deep."""

_SHA256_BYTES: Final = 32
_SECTOR_BYTES: Final = 512
"""A snapshot's size is a multiple of this, plus its SHA-256."""
_READ_BYTES: Final = 1024 * 1024


class Database:
    """An open bbolt file. Every method raises ForeignFileError for damage, and OSError for a failed read."""

    def __init__(self, file: Path | RawIOBase) -> None:
        """Open the file, or take it over, and check that it is complete. For a snapshot with a checksum, that
        reads all of it."""
        self._file = file.open("rb", buffering=0) if isinstance(file, Path) else file
        try:
            size = self._file.seek(0, 2)
            self.has_checksum = size % _SECTOR_BYTES == _SHA256_BYTES
            content_bytes = size - _SHA256_BYTES if self.has_checksum else size
            metas = self._intact_metas()
            self.meta = max(metas, key=lambda meta: meta.transaction)
            self.has_damaged_meta = len(metas) < 2
            """If true, `meta` may be one transaction older than the file."""
            needed = self.meta.pages * self.meta.page_bytes
            if content_bytes < needed:
                raise ForeignFileError(f"it is truncated: it has {content_bytes} of {needed} bytes")
            if self.has_checksum:
                self._verify_checksum(content_bytes)
            self._seen = bytearray(self.meta.pages)
            """Which pages were read."""
            self.buckets = self._read_buckets()
            """Each bucket's root page number, or its inline page, by name."""
        except BaseException:
            self._file.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self._file.close()

    @property
    def descriptor(self) -> int:
        return self._file.fileno()

    def pairs(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The keys of a bucket with their values, in order; none if there is no such bucket. Call it at most
        once for each bucket."""
        root = self.buckets.get(bucket, b"")
        elements = elements_of(_inline_page(root)) if isinstance(root, bytes) else self._elements(root)
        for flags, key, value in _ascending(elements, f"keys of bucket {_shown(bucket)}"):
            if not flags & BUCKET:
                yield key, value

    def _intact_metas(self) -> list[Meta]:
        """The intact meta pages; raises ForeignFileError if there is none. The second meta page's offset is
        the page size, so every possible page size is tried."""
        found: list[Meta] = []
        problem: ForeignFileError | None = None
        places = [0, *(PAGE_BYTES_MIN << shift for shift in range(PAGE_BYTES_MAX.bit_length()))]
        for place in [place for place in places if place <= PAGE_BYTES_MAX]:
            try:
                meta = read_meta(self._read(place, META_BYTES))
            except ForeignFileError as error:
                problem = problem or error
                continue
            if place in (0, meta.page_bytes):
                found.append(meta)
        if not found:
            raise problem or ForeignFileError("it has no meta page")
        return found

    def _verify_checksum(self, content_bytes: int) -> None:
        digest = hashlib.sha256()
        position = 0
        while position < content_bytes:
            piece = self._read(position, min(_READ_BYTES, content_bytes - position))
            if not piece:
                raise ForeignFileError("it was truncated while it was being read")
            digest.update(piece)
            position += len(piece)
        if digest.digest() != self._read(content_bytes, _SHA256_BYTES):
            raise ForeignFileError("it is damaged: its SHA-256 checksum does not match")

    def _read_buckets(self) -> dict[bytes, int | bytes]:
        buckets: dict[bytes, int | bytes] = {}
        for flags, name, value in _ascending(self._elements(self.meta.root), "buckets"):
            if flags & BUCKET:
                if len(value) < BUCKET_HEADER.size:
                    raise ForeignFileError(f"it is damaged: bucket {_shown(name)} has a truncated header")
                root: int = BUCKET_HEADER.unpack_from(value)[0]
                buckets[name] = root or value[BUCKET_HEADER.size :]
        return buckets

    def _elements(self, root: int) -> Iterator[Element]:
        """The elements of all leaves of a tree, in order."""
        waiting = [iter([(b"", root)])]
        while waiting:
            child = next(waiting[-1], None)
            if child is None:
                waiting.pop()
                continue
            page = self._page(child[1])
            if page.kind == LEAF:
                yield from elements_of(page)
            elif len(waiting) >= DEPTH_MAX:
                raise damaged(page.number, f"is deeper than {DEPTH_MAX} levels")
            else:
                waiting.append(iter(children_of(page)))

    def _page(self, number: int) -> Page:
        """Read a branch or leaf, with its overflow pages."""
        pages, page_bytes = self.meta.pages, self.meta.page_bytes
        if not 1 < number < pages:
            raise ForeignFileError(f"it is damaged: it refers to page {number} of {pages}")
        data = self._read(number * page_bytes, page_bytes)
        if len(data) < page_bytes:
            raise ForeignFileError("it was truncated while it was being read")
        own_number, kind, count, overflow = PAGE_HEADER.unpack_from(data)
        if own_number != number or kind not in (BRANCH, LEAF):
            raise damaged(number, "is not a valid branch or leaf page")
        if number + overflow >= pages:
            raise damaged(number, "extends beyond the end of the file")
        if any(self._seen[number : number + overflow + 1]):
            raise damaged(number, "is referenced twice")
        self._seen[number : number + overflow + 1] = b"\1" * (overflow + 1)
        if overflow:
            data = self._read(number * page_bytes, (overflow + 1) * page_bytes)
        return Page(number, kind, count, data)

    def _read(self, position: int, size: int) -> bytes:
        """Read `size` bytes, or fewer if the file ends before that."""
        self._file.seek(position)
        parts = []
        while size and (part := self._file.read(size)):
            parts.append(part)
            size -= len(part)
        return b"".join(parts)


def _ascending(elements: Iterator[Element], what: str) -> Iterator[Element]:
    last: bytes | None = None
    for element in elements:
        if last is not None and element.key <= last:
            raise ForeignFileError(f"it is damaged: the {what} are not in order")
        last = element.key
        yield element


def _inline_page(data: bytes) -> Page:
    """Decode the inline page of a small bucket."""
    if not data:
        return Page(0, LEAF, 0, bytes(HEADER_BYTES))
    if len(data) < HEADER_BYTES:
        raise ForeignFileError("it is damaged: an inline bucket is truncated")
    _, kind, count, _ = PAGE_HEADER.unpack_from(data)
    if kind != LEAF:
        raise ForeignFileError("it is damaged: an inline bucket has no leaf page")
    return Page(0, LEAF, count, data)


def _shown(name: bytes) -> str:
    return repr(name.decode("utf-8", "backslashreplace")[:40])
