# etcray: compiled
"""The keys and values of a load, and the key distributions.

Zipfian numbers are drawn as Gray et al. do it ("Quickly generating billion-record synthetic databases",
1994), which is also what YCSB does: rank r of n has a share proportional to 1 / (r + 1) ** theta. The
ranks are then scattered over the keys by a permutation, so that popular keys are not neighbours.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from math import gcd
from typing import Final

from mypy_extensions import i64

from etcray_bench.load.clients import Choose, Writer
from etcray_bench.load.errors import CheckFailedError
from etcray_bench.load.options import NUMBER_DIGITS_MIN, STAMP_BYTES, Load

SIZES_MAX: Final = 32
"""Different value sizes of one load."""
_GOLDEN: Final = 0.6180339887498949


class KeySpace:
    """The keys of a load: a prefix followed by a zero-padded number."""

    def __init__(self, prefix: bytes, key_bytes: int | None = None) -> None:
        self.prefix = prefix
        self.digits = NUMBER_DIGITS_MIN if key_bytes is None else key_bytes - len(prefix)
        self._start = len(prefix)
        self._head = prefix + b"0" * (self.digits - NUMBER_DIGITS_MIN)
        """The part that all keys share: the prefix, and any padding before the last eight digits."""
        self._format = b"%b%%0%dd" % (prefix.replace(b"%", b"%%"), self.digits)

    def key(self, number: int) -> bytes:
        return self._format % number

    def is_key(self, number: int, text: bytes, start: i64, end: i64) -> bool:
        """Whether `text[start:end]` is the key with this number."""
        digits = end - NUMBER_DIGITS_MIN
        return text[start:digits] == self._head and _number(text, digits, end, 10) == number

    def number(self, key: bytes) -> int:
        """The number of a key. Raises CheckFailedError for a key that the load never writes."""
        digits = key[self._start :]
        if key.startswith(self.prefix) and len(digits) == self.digits and digits.isdigit():
            return int(digits)
        raise CheckFailedError(f"the key {key!r} is in the store but was never written")

    @property
    def end(self) -> bytes:
        """The end of the range of all keys."""
        return self.prefix[:-1] + bytes((self.prefix[-1] + 1,))


class Values:
    """The values of a load: a stamp that identifies the write, then filler that reveals corruption."""

    def __init__(self, load: Load) -> None:
        least, most = load.value_sizes
        steps = min(SIZES_MAX, most - least + 1)
        self.sizes = [least + (most - least) * step // max(1, steps - 1) for step in range(steps)]
        filler = random.Random(most).randbytes(most - STAMP_BYTES)
        self.fillers = {size: filler[: size - STAMP_BYTES] for size in self.sizes}

    def value(self, key: int, stamp: int, size: int) -> bytes:
        return b"%07x%05x%08x" % (key, stamp >> 32, stamp & 0xFFFFFFFF) + self.fillers[size]

    def stamp_of(self, key: int, value: bytes) -> int:
        """The value's stamp. Raises CheckFailedError if the load cannot have written it to this key."""
        if self.fillers.get(len(value)) == value[STAMP_BYTES:] and _number(value, 0, 7, 16) == key:
            writer, sequence = _number(value, 7, 12, 16), _number(value, 12, STAMP_BYTES, 16)
            if writer >= 0 and sequence >= 0:
                return writer << 32 | sequence
        raise CheckFailedError(
            f"key {key} holds {len(value)} bytes that were never written to it: {value[:24]!r}"
        )


def _number(text: bytes, start: i64, end: i64, base: i64) -> i64:
    """Parse `text[start:end]` in this base; -1 if it is not a number."""
    number: i64 = 0
    while start < end:
        digit: i64 = text[start]
        if 48 <= digit <= 57:
            digit -= 48
        elif 97 <= digit <= 102:
            digit -= 87
        else:
            return -1
        if digit >= base:
            return -1
        number = number * base + digit
        start += 1
    return number


class Zipfian:
    """Ranks of 0 .. items - 1; the number of items may grow."""

    def __init__(self, items: int, theta: float, draw: Callable[[], float]) -> None:
        self._theta = theta
        self._draw = draw
        self._alpha = 1.0 / (1.0 - theta)
        self._zeta_two = 1.0 + 0.5**theta
        self.items = 0
        self._zeta = 0.0
        self.grow(items)

    def grow(self, items: int) -> None:
        theta = self._theta
        self._zeta += sum(1.0 / rank**theta for rank in range(self.items + 1, items + 1))
        self.items = items
        self._eta = 1.0
        if items > 2:
            self._eta = (1.0 - (2.0 / items) ** (1.0 - theta)) / (1.0 - self._zeta_two / self._zeta)

    def rank(self) -> int:
        share = self._draw()
        scaled = share * self._zeta
        if scaled < 1.0:
            return 0
        if scaled < self._zeta_two:
            return min(1, self.items - 1)
        return min(int(self.items * (self._eta * share - self._eta + 1.0) ** self._alpha), self.items - 1)


def scattered(items: int) -> Callable[[int], int]:
    """A permutation of 0 .. items - 1 that leaves no neighbours together."""
    step = max(1, round(items * _GOLDEN))
    while gcd(step, items) != 1:
        step += 1
    return lambda rank: (rank * step + items // 3) % items


def chooser(load: Load, draw: Callable[[], float]) -> Choose:
    """A function that picks the next key's number below `load.keys`. `workloads.Inserts` implements the
    distribution `latest`."""
    items, stride = load.keys, load.clients
    if load.key_distribution == "sequential":
        positions: dict[int, int] = {}

        def follow(writer: Writer) -> int:
            """Each client cycles through the keys from its own number, in steps of the client count."""
            number = writer.number
            positions[number] = position = (positions.get(number, number - stride) + stride) % items
            return position

        return follow
    if load.key_distribution == "zipfian":
        ranks, permute = Zipfian(items, load.zipfian_theta, draw), scattered(items)
        return lambda writer: permute(ranks.rank())
    return lambda writer: int(draw() * items)
