# etcray: pure, compiled
"""A large response body, cut into pieces before its values are read.

A reference says how long its value is (see `pair`), so the size of the body and the offset of each piece are
known without the tables. Values are read for one piece at a time.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final, final

from mypy_extensions import i64

from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory import references
from etcray_storage.protocol import wire
from etcray_storage.support.gil import EVERY, yield_gil

KEPT_PAIR_BYTES_MAX: Final = 1_024
"""A larger pair is kept as a reference, so that a listing does not keep values that the cache has dropped."""
_PAIRS_FIELD: Final = 2
"""The field number of the pairs in a RangeResponse."""


@final
class Piece:
    """Consecutive bytes of a body."""

    __slots__ = ("offset", "pairs", "texts")

    def __init__(self, offset: int, texts: list[bytes], found: list[bytes]) -> None:
        self.offset = offset
        self.texts = texts
        """These mean the same as in `references.Parts`. If there are none, the pairs are those of a
        RangeResponse."""
        self.pairs = found

    def references(self) -> list[bytes]:
        """The pairs whose values `with_values` needs."""
        return [pair for pair in self.pairs if pairs.is_reference(pair)]

    def with_values(self, whole: list[bytes]) -> bytes:
        """The piece's bytes with all values. `whole` has the pairs of `references`, with their values."""
        found = self.pairs
        if len(whole) == len(found):
            found = whole
        elif whole:
            read = iter(whole)
            found = [next(read) if pairs.is_reference(pair) else pair for pair in found]
        if self.texts:
            return references.join(self.texts, found)
        return wire.repeated_bytes_field(_PAIRS_FIELD, found)


@final
class Listing:
    """A response body as a list of pieces, built from front to back."""

    def __init__(self, piece_bytes: int) -> None:
        """A piece has at most `piece_bytes`, or one larger pair."""
        self._piece_bytes: i64 = piece_bytes
        self._pieces: list[Piece] = []
        self._offsets: list[int] = []
        self.size: i64 = 0

    def piece_at(self, offset: int) -> Piece:
        """The piece that contains this byte."""
        assert 0 <= offset < self.size, f"byte {offset} of {self.size}"
        return self._pieces[bisect_right(self._offsets, offset) - 1]

    def add_text(self, text: bytes) -> None:
        """Add bytes that are complete without reading a value."""
        for begin in range(0, len(text), self._piece_bytes):
            part = text[begin : begin + self._piece_bytes]
            self._add([part], [], len(part))

    def add_pairs(self, found: list[bytes]) -> None:
        """The next pairs of a RangeResponse."""
        run: list[bytes] = []
        size: i64 = 0
        for pair in found:
            length = pairs.size(pair)
            length += wire.number_bytes(length)
            if run and size + length > self._piece_bytes:
                self._add([], run, size)
                run, size = [], 0
            run.append(pair if len(pair) <= KEPT_PAIR_BYTES_MAX else pairs.reference(pair))
            size += length
        if run:
            self._add([], run, size)

    def add_keys(self, found: list[bytes], keep_lease: bool) -> None:
        """This works like `add_pairs`, for a keys-only range."""
        keys = [pairs.without_value(pair, keep_lease) for pair in found]
        self.add_text(wire.repeated_bytes_field(_PAIRS_FIELD, keys))

    def add_body(self, body: bytes) -> None:
        """A whole body, marked or not."""
        if not references.is_marked(body):
            self.add_text(body)
            return
        parts = references.split(body)
        texts: list[bytes] = []
        run: list[bytes] = []
        size: i64 = 0
        for place in range(len(parts.pairs)):
            text, pair = parts.texts[place], parts.pairs[place]
            length = pairs.size(pair)
            if run and size + len(text) + length > self._piece_bytes:
                self._add([*texts, b""], run, size)
                texts, run, size = [], [], 0
            if len(text) > self._piece_bytes // 2 and not run:
                self.add_text(text)
                text = b""
            texts.append(text)
            run.append(pair)
            size += len(text) + length
            if place % EVERY == 0:
                yield_gil()
        if run:
            self._add([*texts, b""], run, size)
        self.add_text(parts.texts[-1])

    def _add(self, texts: list[bytes], found: list[bytes], size: i64) -> None:
        self._pieces.append(Piece(self.size, texts, found))
        self._offsets.append(self.size)
        self.size += size


def total_size(found: list[bytes]) -> i64:
    """The total size of these pairs, including referenced values."""
    size: i64 = 0
    for pair in found:
        size += pairs.size(pair)
    return size
