"""The log's high-water mark: a second record of how long the log is, in the file `tip`.

A truncated journal looks like a shorter log. The mark says how far the log went. It is written and synced ten
times a second, off the acknowledgement path, so it never leads the log:

1. All members lose power at once. Each log has everything that was acknowledged; the mark on disk may be some
   rows behind, never ahead. No member is mistaken for damaged.
2. A log is shorter than its mark, or its row at the mark's sequence has another checksum. Then acknowledged
   rows are gone, and the member must not vote.

The file has two slots a page apart, written in turn, each with its own checksum: a torn write leaves the
other slot. What a power loss must not undo (which files are obsolete, the base, a new journal) is synced
before it is relied on.

The slots also carry the format of the segments. Every version reads them before any segment, and refuses a
format that it does not know instead of reporting damage.
"""

from __future__ import annotations

import os
import struct
import threading
from pathlib import Path
from typing import Final

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.errors import DataDirectoryError, StorageCorruptError
from etcray_storage.files.atomic import replace_file
from etcray_storage.log.record import Checksum, Sequence
from etcray_storage.log.segment import SEGMENT_FORMAT_COLUMNS
from etcray_storage.protocol.types import Index, Term

_SLOT: Final = struct.Struct(">9QQ")
_SLOT_DISTANCE: Final = 4096


class HighWaterMark(msgspec.Struct, frozen=True):
    """What the log is known to hold."""

    sequence: Sequence = Sequence(0)
    checksum: Checksum = Checksum(0)
    last_index: Index = Index(0)
    last_term: Term = Term(0)
    base_index: Index = Index(0)
    base_term: Term = Term(0)
    first_segment: int = 1
    """Segments with lower numbers are void, whether or not their files still exist."""


class HighWaterMarkFile:
    """The file of one log's mark. Thread-safe: appends and compactions each change their part."""

    def __init__(self, descriptor: int, mark: HighWaterMark, write_number: int) -> None:
        self._descriptor = descriptor
        self._write_number = write_number
        """Counts writes, and picks the slot. The slot with the higher number is the newer one."""
        self._dirty = False
        self._lock = threading.Lock()
        self.mark = mark

    @classmethod
    def create(cls, path: Path) -> HighWaterMarkFile:
        """Make the file of an empty log, all or nothing."""
        temporary = path.with_name(path.name + ".tmp")
        slot = _encode(HighWaterMark(), 0)
        replace_file(path, slot.ljust(2 * _SLOT_DISTANCE, b"\0"), temporary, durable=True, mode=0o666)
        return cls.open(path)

    @classmethod
    def open(cls, path: Path) -> HighWaterMarkFile:
        """Raises StorageCorruptError when neither slot is intact."""
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            slots = [_decode(os.pread(descriptor, _SLOT.size, n * _SLOT_DISTANCE), path) for n in (0, 1)]
            intact = [slot for slot in slots if slot is not None]
            if not intact:
                raise StorageCorruptError(
                    f"{path}: expected an intact record of the log's end, found none in either slot; "
                    "replace this member (remove it from the cluster, then add it with an empty directory)"
                )
            number, mark = max(intact, key=lambda slot: slot[0])
            return cls(descriptor, mark, number)
        except BaseException:
            os.close(descriptor)
            raise

    def advance(self, sequence: Sequence, checksum: Checksum, last_index: Index, last_term: Term) -> None:
        """Note a row that is durable in the log, unless a later one was noted already. Not synced."""
        with self._lock:
            mark = self.mark
            if sequence <= mark.sequence:
                return
            base_index, base_term, first_segment = mark.base_index, mark.base_term, mark.first_segment
            self._write(
                HighWaterMark(sequence, checksum, last_index, last_term, base_index, base_term, first_segment)
            )

    def rebase(self, base_index: Index, base_term: Term, first_segment: int) -> None:
        """Note that everything up to the base, and all segments before this one, are void. Synced."""
        with self._lock:
            assert first_segment >= self.mark.first_segment, f"segment {first_segment} was void already"
            mark = self.mark
            end = (mark.sequence, mark.checksum, mark.last_index, mark.last_term)
            self._write(HighWaterMark(*end, base_index, base_term, first_segment))
        self.sync()

    def rewrite(self) -> None:
        """Write the mark to both slots, so that both name this version's format. Synced."""
        for _slot in range(2):  # one at a time, so that a torn write leaves the other
            with self._lock:
                self._write(self.mark)
            self.sync()

    def sync(self) -> None:
        """Make what was written durable. Writers are not held up meanwhile."""
        with self._lock:
            if not self._dirty:
                return
            self._dirty = False
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        self.sync()
        os.close(self._descriptor)

    def _write(self, mark: HighWaterMark) -> None:
        number = self._write_number + 1
        os.pwrite(self._descriptor, _encode(mark, number), number % 2 * _SLOT_DISTANCE)
        self._write_number = number
        self._dirty = True
        self.mark = mark


def _encode(mark: HighWaterMark, number: int) -> bytes:
    fields = (SEGMENT_FORMAT_COLUMNS, number, *msgspec.structs.astuple(mark))
    return _SLOT.pack(*fields, zlib.crc32(struct.pack(">9Q", *fields)))


def _decode(slot: bytes, path: Path) -> tuple[int, HighWaterMark] | None:
    if len(slot) < _SLOT.size:
        return None
    *fields, checksum = _SLOT.unpack(slot)
    if zlib.crc32(slot[:-8]) != checksum:
        return None
    if fields[0] > SEGMENT_FORMAT_COLUMNS:
        raise DataDirectoryError(
            f"{path} has format {fields[0]}, this version reads up to {SEGMENT_FORMAT_COLUMNS}: "
            "start it with a newer version"
        )
    sequence, log_checksum, last_index, last_term, base_index, base_term, first_segment = fields[2:]
    mark = HighWaterMark(
        Sequence(sequence),
        Checksum(log_checksum),
        Index(last_index),
        Term(last_term),
        Index(base_index),
        Term(base_term),
        first_segment,
    )
    return fields[1], mark
