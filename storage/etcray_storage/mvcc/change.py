# etcray: compiled
"""One changed key, from the entry that changed it to the tables.

The same object tells watchers, the state hash and the tables what happened. Both of its pairs are the very
objects that the key index holds or held, so remembering a change copies no value; whoever wants a part of a
pair cuts it out.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64, mypyc_attr

from etcray_storage import wire

ROW_BYTES: Final = 100
"""What a row takes beside its key and value, about."""
_CHANGE_BYTES: Final = 150
"""What a change takes beside its pairs, about."""


@mypyc_attr(acyclic=True, free_list_len=1)
@final
class Change:
    """What (main, sub) did to a key. Never changed once made."""

    __slots__ = ("author", "key", "main", "pair", "previous", "sub", "time_ms")

    def __init__(
        self, main: i64, sub: i64, time_ms: i64, key: bytes, pair: bytes, previous: bytes, author: str = ""
    ) -> None:
        self.main = main
        self.sub = sub
        self.time_ms = time_ms
        """The leader's clock when the change was proposed."""
        self.key = key
        self.pair = pair
        """The serialized `mvccpb.KeyValue` afterwards; empty for a deletion."""
        self.previous = previous
        """The same before; empty for a creation."""
        self.author = author
        """Who did it, if he said who he is."""

    def size(self) -> i64:
        """How many bytes of memory it takes, about, if no pair is shared."""
        return len(self.key) + len(self.pair) + len(self.previous) + _CHANGE_BYTES


def encoded(changes: list[Change]) -> list[bytes]:
    """What became of each key, with all its numbers: the pair, or the event of its deletion; and by whom."""
    parts: list[bytes] = []
    for change in changes:
        parts.append(change.pair or wire.delete_event(change.key, change.main))
        if change.author:
            parts.append(change.author.encode())
    return parts


def end_of_piece(changes: list[Change], begin: i64, last: i64, bytes_max: i64) -> tuple[i64, i64]:
    """Where whole revisions end that follow one another from `begin` on, up to revision `last` and until
    `bytes_max` are reached; and how many bytes their rows take, about."""
    size: i64 = 0
    main: i64 = 0
    position = begin
    while position < len(changes):
        change = changes[position]
        if change.main != main:
            if change.main > last or size >= bytes_max:
                break
            main = change.main
        size += len(change.key) + len(change.pair) + ROW_BYTES
        position += 1
    return position, size
