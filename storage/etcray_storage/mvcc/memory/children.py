# etcray: pure, compiled
"""One level of the tree of keys: the names between a prefix and the next delimiter.

A prefix with a million keys is answered as quickly as one with ten: the search skips from one child to the
next, and keys are counted by their positions in the index. With many keys, their total size is estimated from
an evenly spread sample.
"""

from __future__ import annotations

from typing import Final

from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.key_index import KeyIndex
from etcray_storage.protocol.commands import Child, Children, Level
from etcray_storage.support.gil import EVERY, yield_gil

SIZES_READ_MAX: Final = 4_096
"""The most keys whose sizes are read for one answer, shared among its children."""


def find_children(index: KeyIndex, level: Level) -> Children:
    """At most `level.limit` children, from the key `level.start` on."""
    names: list[bytes] = []
    places: list[list[range]] = []
    total = 0
    next_start = b""
    intervals = _with_prefix(level)
    for first, end in intervals:
        place = index.place(first)
        stop = index.place(end or None)
        total += stop - place
        place = max(place, index.place(level.start))
        while place < stop:
            name = index.name_at(place)
            cut = name.find(level.delimiter, len(level.prefix))
            after = place + 1
            if cut >= 0:
                name = name[: cut + len(level.delimiter)]
                after = min(stop, index.place(end_of_prefix(name) or None))
            if names and names[-1] == name and cut >= 0:
                places[-1].append(range(place, after))  # of an interval that ended within this child
            elif len(names) < level.limit:
                names.append(name)
                places.append([range(place, after)])
            else:
                next_start = next_start or index.name_at(place)
                break
            place = after
    read_max = max(1, SIZES_READ_MAX // max(1, len(names)))
    children = [
        _child(index, level, name, found, read_max) for name, found in zip(names, places, strict=True)
    ]
    return Children(total, children, next_start, intervals)


def _with_prefix(level: Level) -> tuple[tuple[bytes, bytes], ...]:
    """The level's intervals, clipped to its prefix."""
    stop = end_of_prefix(level.prefix)
    found = []
    for first, end in level.intervals:
        start = max(first, level.prefix)
        end = min(end, stop) if end and stop else end or stop
        if not end or start < end:
            found.append((start, end))
    return tuple(found)


def end_of_prefix(prefix: bytes) -> bytes:
    """The first key after all keys with this prefix; empty if there is none."""
    end = prefix.rstrip(b"\xff")
    return end[:-1] + bytes([end[-1] + 1]) if end else b""


def _child(index: KeyIndex, level: Level, name: bytes, places: list[range], read_max: int) -> Child:
    count = sum(len(part) for part in places)
    is_prefix = name.find(level.delimiter, len(level.prefix)) >= 0
    step = max(1, -(-count // read_max))
    size, read = 0, 0
    mod_revision = 0
    for part in places:
        for place in part[::step]:
            record = index.get(index.name_at(place))
            assert record is not None, f"{name!r} has a place and no record"
            size += len(record.key) + pairs.value_size(record.key_value)
            mod_revision = record.mod_revision
            read += 1
            if read % EVERY == 0:
                yield_gil()
    if read < count:
        size = size * count // read
    return Child(name, is_prefix, count, size, read == count, 0 if is_prefix else mod_revision)
