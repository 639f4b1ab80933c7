# etcray: pure
"""Decides which cluster a launch opens, from the cluster directory's contents on all nodes.

One name can come to have several cluster IDs: a cluster was created while the disks of an earlier one were
offline, or was restored while they still existed. Versions of different clusters cannot be compared, so a
launch chooses between them only if one was restored from the other, or if the operator names one.

`etcray recover` also changes the ID, but keeps the token. The IDs of all its epochs count as one cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum
from typing import NamedTuple

from etcray.protocol.spec import ClusterSpec, derive_cluster_id


class Record(NamedTuple):
    """What identifies a cluster in one `cluster.json`. IDs are hexadecimal."""

    ids: tuple[str, ...]
    """The cluster ID of each epoch, oldest first."""
    version: int
    supersedes: tuple[str, ...] = ()
    """The clusters from which this one was restored or recovered."""

    @classmethod
    def of(cls, spec: ClusterSpec) -> Record:
        ids = tuple(f"{derive_cluster_id(spec.name, spec.token, one):x}" for one in range(spec.epoch + 1))
        return cls(ids, spec.version, tuple(one.cluster_id for one in spec.ancestors))

    @property
    def age(self) -> tuple[int, int]:
        """A sort key within one cluster: higher is newer."""
        return len(self.ids), self.version


class Entry(NamedTuple):
    """The cluster file, or the directory of a member or of a history copy, on one node."""

    node: str
    path: str
    """Relative to the cluster's directory."""
    cluster_id: str
    record: Record | None = None
    written_ms: int = 0
    is_set_aside: bool = False
    """Whether the data was set aside. A launch then uses it only if the operator selects its cluster."""


class Found(NamedTuple):
    """All entries of one cluster."""

    cluster_id: str
    record: Record | None
    """The newest record. None if only directories without a readable cluster file were found."""
    entries: tuple[Entry, ...]

    @property
    def is_set_aside(self) -> bool:
        return all(entry.is_set_aside for entry in self.entries)


class Open(NamedTuple):
    """Start a stored cluster."""

    cluster: Found
    others: tuple[Found, ...] = ()
    """Clusters that were superseded or not selected. Their entries must be set aside first."""


class Create(NamedTuple):
    """No node has data of this name, and every node has answered."""


class Reason(Enum):
    SEVERAL = "several clusters have this name"
    NOT_SELECTED = "no node has a cluster file with the selected ID"
    UNUSABLE = "there is data, but it is set aside or lacks its cluster file"
    UNANSWERED = "a node may have data, but could not be read"


class Refuse(NamedTuple):
    """Start nothing, and list these clusters."""

    reason: Reason
    clusters: tuple[Found, ...] = ()


def decide(
    entries: Iterable[Entry],
    *,
    unanswered: Collection[str] = (),
    selected: str | None = None,
) -> Open | Create | Refuse:
    """`unanswered` are live nodes whose directory could not be read. `selected` is `--cluster-id`."""
    found = clusters_in(entries)
    active = [one for one in found if not one.is_set_aside]
    if selected is not None:
        candidates = [one for one in found if one.record is not None and one.cluster_id == selected]
        if not candidates:
            return Refuse(Reason.NOT_SELECTED, found)
    else:
        usable = [one for one in active if one.record is not None]
        superseded = {old for one in usable if one.record is not None for old in one.record.supersedes}
        candidates = [one for one in usable if one.cluster_id not in superseded] or usable
    if len(candidates) > 1:
        return Refuse(Reason.SEVERAL, found)
    if candidates:
        return Open(candidates[0], tuple(one for one in active if one is not candidates[0]))
    if found:
        return Refuse(Reason.UNUSABLE, found)
    return Refuse(Reason.UNANSWERED) if unanswered else Create()


def clusters_in(entries: Iterable[Entry], known: Sequence[Record] = ()) -> tuple[Found, ...]:
    """Groups entries by cluster, ordered by ID. `known` are additional records from other sources."""
    entries = tuple(entries)
    records = [*known, *(entry.record for entry in entries if entry.record is not None)]
    newest = {id: record for record in sorted(records, key=lambda one: one.age) for id in record.ids}
    groups: dict[str, list[Entry]] = {}
    for entry in entries:
        record = newest.get(entry.cluster_id)
        groups.setdefault(entry.cluster_id if record is None else record.ids[-1], []).append(entry)
    return tuple(Found(id, newest.get(id), tuple(group)) for id, group in sorted(groups.items()))


def replaced_in(cluster: Found, members: Collection[str] | None) -> list[Entry]:
    """The directories that a cluster no longer uses. `members` are the names of its current members, or None
    if it is stopped: a member that was replaced while its node was offline is recognised only by that
    list."""
    return [
        entry
        for entry in cluster.entries
        if "/" not in entry.path
        and (entry.is_set_aside or (members is not None and _is_member(entry) and entry.path not in members))
    ]


def _is_member(entry: Entry) -> bool:
    return entry.path != "cluster.json" and not entry.path.startswith("history")
