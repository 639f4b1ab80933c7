"""The log as rows for SQL, in pieces. Segments supply their columns; journals are decoded."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from etcray_storage.log.columns import EntryRow, entry_row
from etcray_storage.log.journal import Journal
from etcray_storage.log.log import CompactedError, Log
from etcray_storage.log.positions import Place, entries_at
from etcray_storage.log.segment import Segment
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import Index

PIECE_BYTES: Final = 2 * MIB
PIECE_ENTRIES: Final = 2_048
"""The limits of one piece, since reading it delays other reads from the disk. A single write of the log may
exceed PIECE_BYTES."""


class Piece(msgspec.Struct, frozen=True):
    """Consecutive entries, all of one state of the log."""

    rows: list[EntryRow]
    """Empty if there are none in the range, or if the log changed during the read."""
    first_index: Index
    last_index: Index
    """`first_index` and `last_index` are the bounds of the whole log."""
    previous_term: int
    """The term of the entry before `rows`. By Raft's log matching, pieces that agree on it belong
    together."""


def read_piece(log: Log, first: int, last: int, *, with_payload: bool) -> Piece:
    """The first entries that the log has from index `first` to `last`."""
    replacements, first_index, last_index = log.extent()
    start = Index(max(first, first_index))
    end = Index(min(last, last_index, start + PIECE_ENTRIES - 1))
    if start <= end:
        with suppress(CompactedError), log.locate(start, end, PIECE_BYTES, replacements) as (file, places):
            if places:
                rows = _rows(file, places, with_payload)
                return Piece(rows, first_index, last_index, places[0].previous_term)
    return Piece([], first_index, last_index, 0)


def _rows(file: Journal | Segment, places: list[Place], with_payload: bool) -> list[EntryRow]:
    first, last = places[0].row, places[-1].row
    if isinstance(file, Segment):
        current = {place.row: range(place.first, place.last + 1) for place in places}
        stored = file.entry_rows(first, last, with_payload=with_payload)
        return [row for position, row in stored if row[0] in current.get(position, ())]
    payloads = {at: row.payload for at, row in file.rows_between(first, last)}
    return [entry_row(entry, with_payload=with_payload) for entry in entries_at(places, payloads)]
