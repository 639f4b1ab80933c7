"""Moving parts from one copy of the history to another, a piece at a time.

The source keeps no state: it lists its parts, and reads pieces of those that it still has. So a transfer
holds up neither its retention nor its erasures. The receiver writes the files beside its own, verifies their
checksums, and takes them all at once with its manifest. After a crash they are unlisted, and removed.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.errors import StorageFullError
from etcray_storage.files.atomic import publish
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import sync_file
from etcray_storage.history.copying import Offer, after_transfer, extent_of
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.parts import row_groups, write_part
from etcray_storage.history.rows import ROWS_SCHEMA, Gap
from etcray_storage.history.store import HistoryStore
from etcray_storage.history.tail import above
from etcray_storage.protocol.limits import MIB
from etcray_storage.revisions.extents import EVERYTHING, Extent

PIECE_BYTES: Final = 2 * MIB
"""The bytes of a part that either side holds in memory."""
RECEIVED_NUMBER: Final = 50_000_000
"""The names of received parts count from here, far from those that the store gives its own."""


class DamagedTransferError(Exception):
    """A part did not arrive as its source listed it."""


def extent_in(store: HistoryStore) -> Extent:
    snapshot = store.snapshot()
    snapshot.release()
    return extent_of(snapshot.position, snapshot.sealed, snapshot.gaps, snapshot.horizons)


def make_offer(store: HistoryStore) -> Offer:
    """Seal the tail, and list the store's parts for another copy. If the disk is too full to seal the tail,
    the offer leaves out its rows."""
    with store.changing:
        with suppress(StorageFullError):
            store.seal()
        snapshot = store.snapshot()
        snapshot.release()
        position = store.manifest.sealed_through if snapshot.tail else snapshot.position
    gaps = [gap for gap in snapshot.gaps if gap.last < position]
    extent = extent_of(position, snapshot.sealed, gaps, snapshot.horizons)
    return Offer(extent, snapshot.sealed, tuple(snapshot.compactions), snapshot.erasures, snapshot.horizons)


def read_piece(store: HistoryStore, part: Part, offset: int) -> bytes | None:
    """The result is None if the store no longer has this part, and empty if its file is damaged."""
    snapshot = store.snapshot()
    try:
        if part not in snapshot.sealed:
            return None
        with (store.directory / PARTS / part.name).open("rb") as file:
            return os.pread(file.fileno(), min(PIECE_BYTES, part.bytes - offset), offset)
    except OSError:
        return b""
    finally:
        snapshot.release()


class Receiver:
    """Receives an offer's rows after a given revision: the store's position, or `EVERYTHING`. It runs on the
    appending thread, which must not append meanwhile. Its methods raise StorageFullError."""

    def __init__(self, store: HistoryStore) -> None:
        self._store = store
        self._offer = Offer(Extent(EVERYTHING), (), (), ())
        self._after = EVERYTHING
        self._missing: list[Part] = []
        """The parts that have not arrived yet, in reverse order."""
        self._received: dict[Part, Path] = {}
        self._temporary: Path | None = None
        self.offset = 0
        """Bytes of the wanted part that have arrived."""
        self._checksum = 0
        self._numbers = count(RECEIVED_NUMBER)
        self.total_bytes = 0
        self.received_bytes = 0

    def take(self, offer: Offer, after: int) -> None:
        """Start the transfer, or continue it with a newer offer. Parts in both offers are not fetched
        again."""
        self._drop_temporary()
        parts = [part for part in offer.parts if part.last_revision > after]
        with translated("remove received parts"):
            for part in self._received.keys() - set(parts):
                self._received.pop(part).unlink()
        self._offer, self._after = offer, after
        self._missing = [part for part in reversed(parts) if part not in self._received]
        self.total_bytes = sum(part.bytes for part in parts)
        self.received_bytes = sum(part.bytes for part in self._received)

    @property
    def wanted(self) -> Part | None:
        """Return the next part to fetch, or None when all have arrived."""
        return self._missing[-1] if self._missing else None

    def add(self, piece: bytes) -> None:
        """The next bytes of the wanted part. Raises DamagedTransferError."""
        part = self._missing[-1]
        if self._temporary is None:
            check_free_space(self._store.directory, part.bytes)
            self._temporary = self._free_path(part.first_revision, part.last_revision).with_suffix(".new")
        with translated(f"write {self._temporary}"), self._temporary.open("ab") as file:
            file.write(piece)
        self.offset += len(piece)
        self.received_bytes += len(piece)
        self._checksum = zlib.crc32(piece, self._checksum)
        if piece and self.offset < part.bytes:
            return
        if (self.offset, self._checksum) != (part.bytes, part.checksum):
            raise DamagedTransferError(f"{part.name} has a checksum mismatch")
        path = self._temporary.with_suffix(".parquet")
        with translated(f"protect {self._temporary}"):
            self._temporary.chmod(0o400)
        sync_file(self._temporary)
        publish(self._temporary, path)
        self._received[self._missing.pop()] = path
        self._drop_temporary()

    def finish(self) -> None:
        """Atomically add the received parts to the history. Always call `abort` afterwards."""
        store, offer, after = self._store, self._offer, self._after
        parts = [self._placed(part) for part in offer.parts if part in self._received]
        with store.forgetting, store.changing:
            if after != EVERYTHING:
                store.seal()
            own = store.snapshot()
            own.release()
            kept_parts, kept_gaps = ((), []) if after == EVERYTHING else (own.sealed, own.gaps)
            gaps = [Gap(*gap) for gap in offer.extent.gaps if after == EVERYTHING or gap[0] > after]
            compactions = {one.revision: one for one in (*own.compactions, *offer.compactions)}
            store.commit(
                (*kept_parts, *filter(None, parts)),
                (*kept_gaps, *gaps),
                offer.extent.position,
                erasures=after_transfer(own.erasures, offer.erasures, after),
                compactions=sorted(compactions.values()),
                new_horizons=offer.horizons if after == EVERYTHING else None,
            )

    def abort(self) -> None:
        """Remove the files that the store has not taken. Idempotent."""
        self._drop_temporary()
        taken = {part.name for part in self._store.manifest.parts}
        with translated("remove received parts"):
            while self._received:
                if (path := self._received.popitem()[1]).name not in taken:
                    path.unlink(missing_ok=True)

    def _placed(self, part: Part) -> Part | None:
        """The received part under its local file name, without the rows that the store already has."""
        path, after = self._received[part], self._after
        if after == EVERYTHING or part.first_revision > after:
            return msgspec.structs.replace(part, name=path.name)
        rows = (above(group, after) for group in row_groups(path, ROWS_SCHEMA.names))
        target = self._free_path(after + 1, part.last_revision)
        rest = write_part(rows, self._store.directory, target.name, after + 1, part.last_revision)
        self._received[part] = target
        with translated(f"remove {path}"):
            path.unlink()
        return rest

    def _free_path(self, first: int, last: int) -> Path:
        directory = self._store.directory / PARTS
        paths = (directory / f"{number}-{first}-{last}.parquet" for number in self._numbers)
        return next(path for path in paths if not path.exists() and not path.with_suffix(".new").exists())

    def _drop_temporary(self) -> None:
        temporary, self._temporary, self.offset, self._checksum = self._temporary, None, 0, 0
        if temporary is not None:
            with translated(f"remove {temporary}"):
                temporary.unlink(missing_ok=True)
