"""The revisions that `etcray migrate` wrote while it copied, found by the rows of its marker key.

A copy writes each key once, and fills the revisions in between. The history has all these rows, but the
source never had their states, so readers see them as gaps. Nothing else records them: histories and backups
of any version have the marker's rows.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.manifest import Part
from etcray_storage.history.parts import row_groups
from etcray_storage.history.rows import Gap
from etcray_storage.lineage import IMPORT_MARKER

_COLUMNS: Final = ["key", "main", "create_revision"]


class Mark(NamedTuple):
    """A row of the marker key."""

    create_revision: int
    """It is 0 if the change deletes the marker."""
    revision: int


class _Marker:
    def overlaps(self, start: bytes, end: bytes) -> bool:
        return start <= IMPORT_MARKER < end


def marks_in(rows: pa.Table) -> list[Mark]:
    """The marker key's deletions, and its last write for each time that it was created."""
    mask = compute.equal(rows["key"], IMPORT_MARKER)
    if not compute.any(mask).as_py():
        return []
    found = rows.select(_COLUMNS).filter(mask)
    marks = list(map(Mark, found["create_revision"].to_pylist(), found["main"].to_pylist()))
    newest = {mark.create_revision: mark for mark in marks if mark.create_revision}
    return [*newest.values(), *(mark for mark in marks if not mark.create_revision)]


def marks_in_part(path: Path, part: Part) -> list[Mark]:
    """A part that cannot be read counts as imported, until the store finds the damage and replaces it."""
    marks: list[Mark] = []
    try:
        for rows in row_groups(path, _COLUMNS, _Marker()):
            marks += marks_in(rows)
            if rows["key"][-1].as_py() > IMPORT_MARKER:
                break
    except StorageCorruptError:
        return [Mark(part.first_revision, part.last_revision)]
    return marks


def imported(marks: Iterable[Mark]) -> list[Gap]:
    """The ranges of revisions that migrations wrote, in order. The range of an unfinished migration ends with
    its last write of the marker."""
    spans: list[Gap] = []
    for created, revision in sorted(marks, key=lambda mark: mark.revision):
        if created and (not spans or spans[-1].first != created):
            spans.append(Gap(created, revision))
        elif spans:
            spans[-1] = Gap(spans[-1].first, revision if created else revision - 1)
    return spans
