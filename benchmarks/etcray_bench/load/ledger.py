# etcray: compiled
"""The expected contents of the store, derived from its responses.

Each response to a write has its revision, and a key's highest revision identifies its last write, however
many ran at once. So every key's final value, revision and version are known without coordinating the writers.
Writes without a response are recorded too: each may or may not have happened.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from librt.vecs import extend, vec
from mypy_extensions import i64

from etcray_bench.load.errors import CheckFailedError

NOTHING: Final = -1
"""The stamp of a key that is not there."""

Change = tuple[int, int, int]
"""A change is its revision, its key and its stamp."""


class LedgerState(NamedTuple):
    """A ledger in a form that can be pickled: arrays as bytes."""

    revisions: bytes
    stamps: bytes
    puts: bytes
    deleted: set[int]
    unknown: dict[int, list[int]]
    leases: set[int]
    revoked: set[int]
    uncertain_leases: set[int]
    conflicts: int
    changes: list[Change]


class Ledger:
    """The ledger's arrays are indexed by key number, so the numbers should have no large gaps."""

    def __init__(self, keys: int) -> None:
        self.revisions = vec[i64]([0] * keys)
        """The revision of each key's latest known change, or 0."""
        self.stamps = vec[i64]([NOTHING] * keys)
        """The stamp of the value that each key's latest known change wrote."""
        self.puts = vec[i64]([0] * keys)
        """The number of each key's puts that were acknowledged to this process."""
        self.deleted: set[int] = set()
        """Keys that were deleted at least once. That resets their version, so it is not checked."""
        self.unknown: dict[int, list[int]] = {}
        """The stamps of each key's writes whose outcome is unknown."""
        self.leases: set[int] = set()
        self.revoked: set[int] = set()
        self.uncertain_leases: set[int] = set()
        self.conflicts = 0
        """Guarded writes that lost a race."""
        self.changes: list[Change] | None = None
        """Every acknowledged change, if the load has watchers."""

    def grow(self, keys: int) -> None:
        more = keys - len(self.revisions)
        if more > 0:
            self.revisions = extend(self.revisions, [0] * more)
            self.stamps = extend(self.stamps, [NOTHING] * more)
            self.puts = extend(self.puts, [0] * more)

    def put(self, key: int, revision: int, stamp: int) -> None:
        if revision > self.revisions[key]:
            self.revisions[key] = revision
            self.stamps[key] = stamp
        self.puts[key] += 1
        if self.changes is not None:
            self.changes.append((revision, key, stamp))

    def delete(self, key: int, revision: int) -> None:
        self.deleted.add(key)
        if revision > self.revisions[key]:
            self.revisions[key] = revision
            self.stamps[key] = NOTHING
        if self.changes is not None:
            self.changes.append((revision, key, NOTHING))

    def in_doubt(self, key: int, stamp: int) -> None:
        """A put, or with NOTHING a deletion, that was not answered."""
        self.unknown.setdefault(key, []).append(stamp)
        if stamp == NOTHING:
            self.deleted.add(key)

    def seen(self, key: int, revision: int, stamp: int, floor: int) -> None:
        """Record the result of a read. `floor` is the key's known revision when the read began, or 0 if a
        stale value is allowed. Raises CheckFailedError."""
        known = self.revisions[key]
        if revision < floor:
            raise CheckFailedError(
                f"key {key} was changed at revision {floor}, but a later read returned revision {revision}"
            )
        if revision > known:
            self.revisions[key] = revision
            self.stamps[key] = stamp
        elif revision == known and stamp != self.stamps[key]:
            raise CheckFailedError(f"key {key} has two values at revision {revision}")

    # --- from process to process -----------------------------------------------------------------

    def state(self) -> LedgerState:
        return LedgerState(
            revisions=bytes(self.revisions),
            stamps=bytes(self.stamps),
            puts=bytes(self.puts),
            deleted=self.deleted,
            unknown=self.unknown,
            leases=self.leases,
            revoked=self.revoked,
            uncertain_leases=self.uncertain_leases,
            conflicts=self.conflicts,
            changes=self.changes or [],
        )

    @classmethod
    def continued(cls, state: LedgerState) -> Ledger:
        """A ledger with the state's contents, and no acknowledged puts of its own."""
        made = cls(0)
        made.revisions = _numbers(state.revisions)
        made.stamps = _numbers(state.stamps)
        made.puts = vec[i64]([0] * len(made.revisions))
        return made

    @classmethod
    def merged(cls, states: Iterable[LedgerState]) -> Ledger:
        """Combine the ledgers of several processes. Raises CheckFailedError if they contradict each other."""
        whole = cls(0)
        whole.changes = []
        for state in states:
            part = cls.continued(state)
            part.puts = _numbers(state.puts)
            whole.grow(len(part.revisions))
            for key, (revision, stamp, puts) in enumerate(
                zip(part.revisions, part.stamps, part.puts, strict=True)
            ):
                if revision:
                    whole.seen(key, revision, stamp, 0)
                whole.puts[key] += puts
            whole.deleted.update(state.deleted)
            for key, stamps in state.unknown.items():
                whole.unknown.setdefault(key, []).extend(stamps)
            whole.leases.update(state.leases)
            whole.revoked.update(state.revoked)
            whole.uncertain_leases.update(state.uncertain_leases)
            whole.conflicts += state.conflicts
            whole.changes.extend(state.changes)
        return whole


def _numbers(content: bytes) -> vec[i64]:
    return vec[i64](memoryview(content).cast("q"))
