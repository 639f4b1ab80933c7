# etcray: pure, compiled
"""Response bodies that hold references in place of values (see `pair`).

Such a body is *marked*: a zero byte, which no protobuf message begins with, the kind of the response, and
then the response itself. It never leaves a member. `split` takes it apart, so that the values can be read
and sent a few at a time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from mypy_extensions import i64

from etcray_storage.mvcc import pair as pairs
from etcray_storage.protocol import wire
from etcray_storage.support.gil import EVERY, yield_gil

RANGE: Final = 1
PUT: Final = 2
DELETE_RANGE: Final = 3
TXN: Final = 4
"""Kinds of responses, numbered as the fields of a ResponseOp."""
_OPERATION: Final = 5
_PAIR: Final = 6


class Parts(NamedTuple):
    """A response body: the first text, the first pair with its value, the second text, and so on."""

    texts: list[bytes]
    """There is one more text than there are pairs."""
    pairs: list[bytes]
    """Each pair is a reference."""
    size: int
    """The size of the body with all its values."""


def mark(kind: i64, body: bytes) -> bytes:
    """The marked form of a body that holds references."""
    return bytes((0, kind)) + body


def is_marked(body: bytes) -> bool:
    """Whether the body holds references."""
    return len(body) > 0 and body[0] == 0


def split(body: bytes) -> Parts:
    """Split a marked body at its references."""
    items: list[bytes] = []
    places: list[int] = []
    size = _walk(body[1], body, 2, len(body), items, places)
    texts: list[bytes] = []
    begin = 0
    for place in places:
        texts.append(b"".join(items[begin:place]))
        begin = place + 1
        if len(texts) % EVERY == 0:
            yield_gil()
    texts.append(b"".join(items[begin:]))
    return Parts(texts, [items[place] for place in places], size)


def join(texts: list[bytes], whole: list[bytes]) -> bytes:
    """The body for the client, from the texts of `split` and its pairs with their values."""
    items = [texts[0]]
    for place in range(len(whole)):
        items.append(whole[place])
        items.append(texts[place + 1])
    return b"".join(items)


def in_pieces(found: list[bytes], bytes_max: i64) -> Iterator[list[bytes]]:
    """Consecutive runs of these pairs, each ending once its whole pairs would reach `bytes_max`."""
    begin = 0
    size: i64 = 0
    for place in range(len(found)):
        size += pairs.size(found[place])
        if size >= bytes_max or place == len(found) - 1:
            yield found[begin : place + 1]
            begin, size = place + 1, 0


def _walk(kind: i64, body: bytes, at: i64, end: i64, items: list[bytes], places: list[int]) -> i64:
    """Append a message to `items`, with the lengths that it will have, and the places of its references to
    `places`. Returns its size with all values."""
    size: i64 = 0
    copied = at
    while at < end:
        tag: i64 = body[at]
        length_at = at + 1
        content = at = pairs.end_of_number(body, length_at)
        if tag & 7 == 0:
            continue
        at += pairs.number_at(body, length_at)
        inner = _inner_kind(kind, tag >> 3)
        pair = body[content:at] if inner == _PAIR else b""
        if inner == 0 or (inner == _PAIR and not pairs.is_reference(pair)):
            continue
        items.append(body[copied:length_at])
        length_place = len(items)
        items.append(b"")
        if inner == _PAIR:
            length = pairs.size(pair)
            places.append(len(items))
            items.append(pair)
            if len(places) % EVERY == 0:
                yield_gil()
        else:
            length = _walk(inner, body, content, at, items, places)
        items[length_place] = wire.varint(length)
        size += length_at - copied + len(items[length_place]) + length
        copied = at
    items.append(body[copied:end])
    return size + end - copied


def _inner_kind(kind: i64, field: i64) -> i64:
    """What a field of a message holds; 0 if no pair can be in it."""
    if kind == _OPERATION:
        return field
    if kind == TXN:
        return _OPERATION if field == 3 else 0
    return _PAIR if field == (3 if kind == DELETE_RANGE else 2) else 0
