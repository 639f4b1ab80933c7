# etcray: pure
"""The ancestry of a cluster's revisions. Clients and the cluster's spec use this too, so it needs no Arrow.

A revision number has meaning only within one cluster ID. A restore or a recovery creates a new ID, whose
revisions are those of its *ancestor* up to some revision, and its own after that. An export or a change feed
stores the ID with its position, and compares it with the lineage in each result.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

ANCESTORS_MAX: Final = 64
"""The most ancestors in a lineage. Older ones are forgotten, and then count as unrelated clusters."""

EPOCH_MS: Final = 1_798_761_600_000
"""The start of 2027, from which `first_revision` counts time."""
REVISION_AT_EPOCH: Final = 10**15
"""This is above the revisions of a cluster that 0.3 has restored, even several hundred times."""
REVISIONS_PER_MS: Final = 2_000
"""At this pace, first revisions reach 2**53 in the year 2153."""
PACE_RATIO: Final = 20
"""The pace is at least this many times the rate at which a cluster issues revisions."""
STEP: Final = 10**9
"""The least bump. It covers a week at 1,500 writes a second."""
LEAD_MAX: Final = 50 * STEP
"""The time counts for a restore only while its data is less than this far ahead of the time's revision."""

ALL_REVISIONS: Final = 2**63 - 1
NO_TIME_MS: Final = 1 << 62
"""This is later than any real time, and its negation is earlier than any."""

IMPORT_MARKER: Final = b"\0etcray-migrate"
"""This key exists while `etcray migrate` copies. The source never had the states in which it exists."""

DROPPED_VALUE: Final = b"<dropped by etcray --follow-drop-values>"
"""What a copy stores, and gives to etcd clients, in place of a value that it dropped on arrival. SQL shows
NULL, as for a redacted value."""

BEHIND_SOURCE: Final = "this copy may lack recent changes of its source: see `etcray status`"
"""The warning of a query under `--follow`. An export looks for it."""


def first_revision(highest: int, now_ms: int) -> int:
    """Where a cluster begins that continues from data whose highest known revision is `highest`.

    Normally that is the revision of the current time, whatever the data. No cluster keeps up with it, so it
    is above all that were issued before, also by restores that have left no trace. Nothing accumulates.

    The data may be near that revision or beyond it, soon after another restore or under a wrong clock. A step
    then passes the revisions that were lost, whatever the clock says. A part of the remaining lead is added,
    which grows with the time, so that a second restore of the same data still passes the first."""
    of_time = REVISION_AT_EPOCH + max(0, now_ms - EPOCH_MS) * REVISIONS_PER_MS
    stepped = (highest // STEP + 2) * STEP
    return max(of_time, stepped + max(0, of_time + LEAD_MAX - stepped) // PACE_RATIO)


class Ancestor(msgspec.Struct, frozen=True, omit_defaults=True):
    """A cluster from which this one was restored, directly or not."""

    cluster_id: str
    """The ID is empty for a snapshot file, which does not name its cluster."""
    revision: int
    """The last revision that both clusters share."""
    known_ms: int
    """The ancestor's state between this time and `restored_ms` is unknown."""
    restored_ms: int
    bump: int = 0
    """The restore added this much to `revision`, so the revisions in between were only the ancestor's."""

    @property
    def why_skipped(self) -> str:
        """Why the revisions that the bump passed have no state."""
        return (
            f"a restore or recovery skipped from revision {self.revision} to {self.revision + self.bump}, "
            "and what was written in between is not in this history"
        )


class UnknownTime(NamedTuple):
    """The state after `after_ms` and before `before_ms` is unknown."""

    after_ms: int
    before_ms: int
    reason: str

    @property
    def text(self) -> str:
        return f"the state at the requested time is not known: {self.reason}"


class Lineage(msgspec.Struct, frozen=True):
    """A cluster ID in hexadecimal, and its ancestors, oldest first."""

    cluster_id: str = ""
    ancestors: tuple[Ancestor, ...] = ()

    def shared_with(self, other: Lineage) -> int:
        """The revision up to which both have the same changes; 0 if they are unrelated."""
        own, others = self._revisions(), other._revisions()
        return max((min(own[one], others[one]) for one in own if one and one in others), default=0)

    def restored(self, revision: int, known_ms: int, restored_ms: int, bump: int = 0) -> tuple[Ancestor, ...]:
        """The ancestors of a cluster that continues this one from a revision."""
        cut = (_cut(one, revision) for one in self.ancestors)
        return (*cut, Ancestor(self.cluster_id, revision, known_ms, restored_ms, bump))[-ANCESTORS_MAX:]

    def recovered(self, shared: int, last: int, now_ms: int, bump: int) -> tuple[Ancestor, ...]:
        """The ancestors of a cluster that continues from a member which has the revisions up to `last`, and
        certainly shares them up to `shared`. The bump follows `last`, so it may need a record of its own. Of
        two records with one ID, the later says what is shared."""
        *earlier, own = self.restored(shared, now_ms, now_ms)
        bumped = msgspec.structs.replace(own, revision=last, bump=bump)
        records = [own] if not bump else [bumped] if shared == last else [bumped, own]
        return (*earlier, *records)[-ANCESTORS_MAX:]

    def skipping(self, revision: int) -> Ancestor | None:
        """The ancestor whose restore skipped this revision; None if the cluster has had it, or may yet."""
        return next((one for one in self.ancestors if 0 < revision - one.revision < one.bump), None)

    def unknown_times(self) -> list[UnknownTime]:
        return [
            UnknownTime(one.known_ms, one.restored_ms, _reason(one))
            for one in self.ancestors
            if one.known_ms + 1 < one.restored_ms
        ]

    def _revisions(self) -> dict[str, int]:
        return {**{one.cluster_id: one.revision for one in self.ancestors}, self.cluster_id: ALL_REVISIONS}


def _cut(ancestor: Ancestor, revision: int) -> Ancestor:
    bump = max(0, min(ancestor.bump, revision - ancestor.revision))
    return msgspec.structs.replace(ancestor, revision=min(ancestor.revision, revision), bump=bump)


def _reason(ancestor: Ancestor) -> str:
    if ancestor.cluster_id:
        return f"the cluster was later restored to revision {ancestor.revision}, without what followed it"
    return f"revisions up to {ancestor.revision} come from a snapshot, and have the time of its restore"
