"""Values that prove whose they are, and what the writers know of each key."""

from __future__ import annotations

import random
import threading
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise

CHECKSUM_BYTES = 4


def value_for(key: bytes, size: int, rng: random.Random) -> bytes:
    """Half of them are compressible."""
    size = max(size - CHECKSUM_BYTES, 8)
    body = rng.randbytes(size) if rng.random() < 0.5 else rng.randbytes(8).ljust(size, b"v")
    return _checksum(key, body) + body


def _checksum(key: bytes, body: bytes | memoryview) -> bytes:
    return zlib.crc32(body, zlib.crc32(key)).to_bytes(CHECKSUM_BYTES, "big")


def check_pair(pair) -> None:
    expected = _checksum(pair.key, memoryview(pair.value)[CHECKSUM_BYTES:])
    assert pair.value[:CHECKSUM_BYTES] == expected, f"{pair.key[:40]!r} has a value that nobody wrote to it"


def check_list(pairs) -> None:
    assert all(one.key < other.key for one, other in pairwise(pairs)), "keys are out of order"
    for pair in pairs:
        check_pair(pair)


def summary(pairs: Iterable) -> dict[bytes, tuple[int, bytes]]:
    """Tells two states apart."""
    return {pair.key: (pair.mod_revision, pair.value[:CHECKSUM_BYTES]) for pair in pairs}


class Ledger:
    """The values that each key may have. One thread at a time writes a key."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._acknowledged: dict[bytes, bytes | None] = {}
        self._unanswered: dict[bytes, set[bytes | None]] = {}
        """These may take effect at any time."""

    @contextmanager
    def writing(self, pairs: dict[bytes, bytes | None]) -> Iterator[None]:
        """Around a write; None deletes."""
        checksums = {key: value and value[:CHECKSUM_BYTES] for key, value in pairs.items()}
        try:
            yield
        except Exception:
            with self._lock:
                for key, checksum in checksums.items():
                    self._unanswered.setdefault(key, set()).add(checksum)
            raise
        with self._lock:
            self._acknowledged.update(checksums)

    def check(self, pairs: Iterable) -> None:
        """`pairs`: all that writers have written."""
        found = {pair.key: pair.value[:CHECKSUM_BYTES] for pair in pairs}
        for key in found.keys() | self._acknowledged.keys():
            possible = {self._acknowledged.get(key), *self._unanswered.get(key, ())}
            assert found.get(key) in possible, f"{key[:40]!r} has lost its acknowledged write"
