# etcray: pure
"""The state hash: one number over everything that was ever applied, to detect members that diverge.

It is a rolling hash: each entry's value is computed from the previous one and the entry's effects. So two
members with the same hash at the same index have done the same from the start, and members that differ once
differ from then on. It is replicated state, stored in the tables and in snapshots.

Each entry contributes its index and term; the replicated clock, the revision and the compact revision after
it; every answer, including those of refused or repeated batches; every changed pair with all its fields; and
the changes to leases, alarms and members (`effects`). So it covers results, not only inputs: members with the
same log and different states are detected as soon as an entry touches the difference.

The hash is CRC-32 and Adler-32 side by side, because both are incremental and exceed 2 GB/s everywhere. They
do not resist deliberate collisions.

A store from before the state hash existed has `UNKNOWN`, which is never compared, until it installs a
snapshot that has a hash.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.mvcc.memory.change import Changes
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol.commands import BatchAnswer
from etcray_storage.protocol.types import Entry

PART = "state-hash"

UNKNOWN: Final = 0

_MASK: Final = (1 << 32) - 1
_FIRST: Final = 1
"""The hash before the first entry: Adler-32 starts at 1."""
_HEADER: Final = Struct(">QQqqq")
_encode_answer = msgspec.msgpack.Encoder().encode


class StateHash:
    """The hash as of the last applied entry."""

    def __init__(self) -> None:
        self.value = _FIRST
        """The hash has 64 bits. Unless it is `UNKNOWN`, it can be compared with that of any member at the
        same index."""
        self._taken = _FIRST

    def advance(
        self,
        entry: Entry,
        time_ms: int,
        revision: int,
        compact_revision: int,
        answers: Sequence[BatchAnswer],
        changes: Changes,
        effects: Sequence[bytes],
    ) -> None:
        """Add an entry's results to the hash."""
        if self.value == UNKNOWN:
            return
        parts = [_HEADER.pack(entry.index, entry.term, time_ms, revision, compact_revision)]
        parts += [_encode_answer(answer) for answer in answers]
        upper, lower = self.value >> 32, self.value & _MASK
        for done in (b"".join(parts), changes.encoded, *effects):
            upper, lower = zlib.crc32(done, upper), zlib.adler32(done, lower)
        self.value = upper << 32 | lower
        # Never become `UNKNOWN` by accident; that would be worse than a slightly uneven hash.
        self.value = self.value or _FIRST

    def take_items(self) -> list[StateItem]:
        """The number, if it changed since the last call."""
        if self.value == self._taken:
            return []
        self._taken = self.value
        return [StateItem(PART, b"", self.value.to_bytes(8, "big"))]

    def restore(self, item: StateItem | None) -> None:
        """Load the hash from the tables; `UNKNOWN` if they have none."""
        if item is None:
            self.value = UNKNOWN
            return
        assert item.value is not None, "the state hash was removed"
        self.value = self._taken = int.from_bytes(item.value, "big")
