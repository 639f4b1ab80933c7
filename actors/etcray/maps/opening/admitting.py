"""Checks items against those of the earlier run, and records them before any of them runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from etcray.client import Delete, Put, Range
from etcray.client.values import prefix_end
from etcray.maps import records
from etcray.maps.folder.files import Catalog
from etcray.maps.identity.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.notes import tell
from etcray.maps.opening import deciding, wording
from etcray.maps.opening.facts import OtherItem
from etcray.maps.opening.inputs import Piece
from etcray.maps.opening.opened import OpenJob
from etcray.maps.records import CHUNK_BYTES


def difference_from(piece: Piece, digests: bytes) -> OtherItem | None:
    """`digests` are stored hashes, from the piece's first item on."""
    digests, size = digests[: len(piece.digests)], ITEM_DIGEST_BYTES
    if piece.digests.startswith(digests):
        return None
    each = (digests[at : at + size] for at in range(0, len(digests), size))
    return _first_difference(piece, enumerate(each, piece.start))


def difference_from_files(piece: Piece, catalog: Catalog) -> OtherItem | None:
    return _first_difference(piece, catalog.digests(piece.start, piece.end))


def _first_difference(piece: Piece, digests: Iterable[tuple[int, bytes]]) -> OtherItem | None:
    for index, digest in digests:
        if digest != piece.digest_at(index - piece.start):
            return OtherItem(index, f"{piece.items[index - piece.start]!r:.80}")
    return None


class ItemAdmission:
    """`discard_from(index)` deletes the results in files from that index on."""

    def __init__(self, opened: OpenJob, discard_from: Callable[[int], None]) -> None:
        self._opened = opened
        self._discard_from = discard_from
        self._count = opened.count
        self._chunk = b""
        """The hashes of the items that precede the next piece in its chunk of the store."""

    def admit(self, piece: Piece) -> None:
        """Raises MapChangedError."""
        opened = self._opened
        if not opened.definition.has_keys:
            if opened.writer is None:
                self._admit_to_store(piece)
            elif not opened.is_new:
                self._check_with_files(piece, opened.writer.catalog)
        if piece.is_last:
            self._set_count(piece.end)
        elif self._count is not None and piece.end > self._count:
            self._set_count(None)

    def _admit_to_store(self, piece: Piece) -> None:
        opened, digests = self._opened, self._chunk + piece.digests
        start = piece.start - len(self._chunk) // ITEM_DIGEST_BYTES
        stored = b"" if opened.is_new else opened.run(records.read_digests, start, piece.end)
        index = self._restart_index(piece, difference_from(piece, stored[len(self._chunk) :]))
        if index is not None:
            stored = digests[: (index - start) * ITEM_DIGEST_BYTES]
            self._set_count(None)
            opened.run(records.discard_from, index, _last_chunk(stored))
        opened.run(records.write_digests, start, digests, len(stored))
        self._chunk = _last_chunk(digests)

    def _check_with_files(self, piece: Piece, catalog: Catalog) -> None:
        index = self._restart_index(piece, difference_from_files(piece, catalog))
        if index is not None:
            self._set_count(None)
            self._discard_from(index)
            self._opened.run(records.discard_from, index, b"")

    def _restart_index(self, piece: Piece, difference: OtherItem | None) -> int | None:
        """The first index whose result is discarded, or None. Raises MapChangedError."""
        on_change = self._opened.options.on_change
        count = deciding.count_change(self._count, piece.end, on_change, may_grow=not piece.is_last)
        if (change := difference or count) is None:
            return None
        if on_change != "restart":
            raise wording.error_for(self._opened.job.name, change)
        index = change.index if isinstance(change, OtherItem) else min(change.before, change.now)
        if results := self._results_from(index):
            tell(self._opened.job.name, wording.discarding(self._opened.job.name, results, change))
        return index

    def _results_from(self, index: int) -> int:
        opened, folder = self._opened, self._opened.job.prefix + b"results/"
        if opened.writer is not None:
            return opened.writer.catalog.count_from(index)
        wanted = Range(folder + records.index_id(index), prefix_end(folder), count_only=True)
        return opened.run(records.read, wanted)[0].count

    def _set_count(self, count: int | None) -> None:
        opened, key = self._opened, self._opened.job.prefix + b"count"
        self._count = count
        opened.run(records.write, Delete(key) if count is None else Put(key, b"%d" % count))
        if opened.writer is not None:
            opened.writer.describe(opened.definition, count)


def _last_chunk(digests: bytes) -> bytes:
    """The hashes after the last complete chunk."""
    return digests[len(digests) - len(digests) % CHUNK_BYTES :]
