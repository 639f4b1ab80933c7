"""An HDR histogram of three significant digits, in HdrHistogram's compressed V2 encoding.

PyPI's hdrhistogram has no wheel for ARM64, so it is not a dependency; the tests compare with it.
"""

from __future__ import annotations

import base64
import struct
import zlib
from collections import Counter
from collections.abc import Iterator
from typing import Final

VALUE_MAX: Final = 3_600_000_000
_DIGITS: Final = 3
_BITS: Final = 11
"""Leading bits that are kept of a value: enough for three digits."""
_PER_BUCKET: Final = 1 << (_BITS - 1)

_OUTER: Final = struct.Struct(">II")
"""Cookie, and the length of the compressed rest."""
_INNER: Final = struct.Struct(">IIIIQQd")
"""Cookie, length of the counts, index offset, digits, lowest and highest value, conversion ratio."""
_OUTER_COOKIE: Final = 0x1C849314
_INNER_COOKIE: Final = 0x1C849313


class Histogram:
    """Counts of integers from 1 to VALUE_MAX."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()
        """The counts by their index in HdrHistogram's array."""

    @property
    def count(self) -> int:
        return self._counts.total()

    def record(self, value: int, times: int) -> None:
        """A value out of range counts as the nearest in range."""
        value = min(max(1, value), VALUE_MAX)
        shift = max(0, value.bit_length() - _BITS)
        self._counts[shift * _PER_BUCKET + (value >> shift)] += times

    def at(self, percentile: float) -> int:
        """The value at this percentile; 0 if the histogram is empty."""
        rank = max(1, int(percentile * self.count / 100 + 0.5))
        for index in sorted(self._counts):
            rank -= self._counts[index]
            if rank <= 0:
                return _value_at(index)
        return 0

    def mean(self) -> float:
        """The mean, to three digits; 0 if the histogram is empty."""
        return sum(_value_at(index) * times for index, times in self._counts.items()) / max(1, self.count)

    def encode(self) -> str:
        """Encode the histogram in base64. Counts are ZigZag varints, and a negative one stands for that many
        zeros."""
        counts, expected = bytearray(), 0
        for index in sorted(self._counts):
            if index > expected:
                counts += _varint(2 * (index - expected) - 1)
            counts += _varint(2 * self._counts[index])
            expected = index + 1
        head = _INNER.pack(_INNER_COOKIE, len(counts), 0, _DIGITS, 1, VALUE_MAX, 1.0)
        compressed = zlib.compress(head + counts)
        return base64.b64encode(_OUTER.pack(_OUTER_COOKIE, len(compressed)) + compressed).decode()

    def add_encoded(self, encoded: str) -> None:
        """Raises ValueError for a histogram of another encoding or precision."""
        content = zlib.decompress(base64.b64decode(encoded)[_OUTER.size :])
        cookie, _, _, digits, lowest, _, _ = _INNER.unpack_from(content)
        if (cookie, digits, lowest) != (_INNER_COOKIE, _DIGITS, 1):
            raise ValueError("not an HdrHistogram V2 of three significant digits")
        index = 0
        for number in _varints(content[_INNER.size :]):
            if number % 2:
                index += (number + 1) // 2
            else:
                self._counts[index] += number // 2
                index += 1


def _value_at(index: int) -> int:
    """The highest value that is counted at this index."""
    shift = max(0, index // _PER_BUCKET - 1)
    return ((index - shift * _PER_BUCKET + 1) << shift) - 1


def _varint(number: int) -> bytearray:
    written = bytearray()
    while number > 0x7F:
        written.append(number & 0x7F | 0x80)
        number >>= 7
    written.append(number)
    return written


def _varints(content: bytes) -> Iterator[int]:
    number = shift = 0
    for byte in content:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            yield number
            number = shift = 0
