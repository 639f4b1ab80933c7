"""Reads the items of a run in pieces, and names each by its key or by its position and hash."""

from __future__ import annotations

import json
import operator
import time
from collections.abc import Callable, Collection, Iterable, Sized
from dataclasses import dataclass, field
from typing import Any, Final

from etcray.client import many
from etcray.maps import records
from etcray.maps.identity import fingerprints
from etcray.maps.identity.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.options import Key
from etcray.maps.records import CHUNK_ITEMS
from etcray.maps.workers.arguments import Argument, Packer

KEY_BYTES_MAX: Final = 1_024
READ_SECONDS_MAX: Final = 0.1
"""A piece of a stream ends after so long, so that a slow source does not hold back the items it has given."""


@dataclass(slots=True, order=True)
class Entry:
    index: int
    id: bytes = field(compare=False)
    item: Any = field(compare=False)
    argument: Argument | None = field(compare=False)
    """The serialized item; None if the item cannot change, and is serialized when it is sent."""
    digest: bytes | None = field(compare=False)
    failures: int = field(default=0, compare=False)
    interruptions: int = field(default=0, compare=False)


@dataclass(slots=True)
class Piece:
    start: int
    items: list[Any]
    is_last: bool
    keys: list[bytes] = field(default_factory=list)
    digests: bytes = b""
    arguments: list[Argument] = field(default_factory=list)
    """The items as they were when they were read. Empty if they cannot change."""

    @property
    def end(self) -> int:
        return self.start + len(self.items)

    def digest_at(self, offset: int) -> bytes | None:
        return self.digests[offset * ITEM_DIGEST_BYTES : (offset + 1) * ITEM_DIGEST_BYTES] or None

    def entry_at(self, offset: int) -> Entry:
        item_id = self.keys[offset] if self.keys else records.index_id(self.start + offset)
        argument = self.arguments[offset] if self.arguments else None
        return Entry(self.start + offset, item_id, self.items[offset], argument, self.digest_at(offset))


class Inputs:
    """Unless `is_stream`, the first piece has all items, so that they are all checked before any runs."""

    def __init__(self, items: Iterable[Any], key: Callable[[Any], Key] | None, *, is_stream: bool) -> None:
        many.check(items, "items")
        if isinstance(items, set | frozenset) and key is None:
            raise TypeError("the order of a set differs between runs: pass sorted(items), or key=")
        self.total = len(items) if isinstance(items, Sized) else None
        self._items = iter(items)
        self._key = key
        self._is_stream = is_stream
        self._position = 0
        is_plain = isinstance(items, Collection) and type(items).__module__ in ("builtins", "numpy")
        self._may_change = is_stream or not is_plain
        """Whether the user's code runs after an item is read: the source's, or a loop over the results."""
        self._packer = Packer()
        self._hasher = fingerprints.Items(is_stream=is_stream, may_change=self._may_change)
        self._key_hashes: set[int] = set()

    @property
    def classes(self) -> set[type]:
        """The user's classes among the items so far."""
        return self._hasher.classes

    def read(self, count: int = CHUNK_ITEMS) -> Piece:
        """Read about `count` items."""
        count += -count % CHUNK_ITEMS
        piece, digests = Piece(self._position, [], is_last=True), bytearray()
        deadline = time.monotonic() + READ_SECONDS_MAX
        for item in self._items:
            piece.items.append(item)
            if self._key is None:
                digests += self._hasher.digest(item)
            else:
                piece.keys.append(self._checked(self._key(item)))
            if self._may_change:
                piece.arguments.append(self._packer.pack(item))
            if self._is_stream and (len(piece.items) == count or time.monotonic() >= deadline):
                piece.is_last = False
                break
        piece.digests, self._position = bytes(digests), piece.end
        if piece.is_last:
            self.total = piece.end
        if self._key is not None:
            self.classes.update(filter(fingerprints.is_users_class, set(map(type, piece.items))))
        return piece

    def has(self, item_id: bytes) -> bool:
        """Whether an item with this id has been read."""
        return int(item_id) < self._position if self._key is None else hash(item_id) in self._key_hashes

    def _checked(self, key: Any) -> bytes:
        if isinstance(key, tuple):
            name = json.dumps(list(map(_key_part, key)), ensure_ascii=False, separators=(",", ":")).encode()
        else:
            name = key.encode() if isinstance(key, str) else str(_key_part(key)).encode()
        if len(name) > KEY_BYTES_MAX:
            raise ValueError(
                f"a key has {len(name):,} bytes, and the limit is {KEY_BYTES_MAX:,}: use its hash"
            )
        if hash(name) in self._key_hashes:
            raise ValueError(f"two items have the key {key!r}")
        self._key_hashes.add(hash(name))
        return name


def _key_part(part: Any) -> str | int:
    if not isinstance(part, str) and not hasattr(part, "__index__"):
        raise TypeError(f"key must return a str or an int, or a tuple of them, not {type(part).__name__}")
    return part if isinstance(part, str) else int(operator.index(part))
