# etcray: pure
"""What is known of a job before its run changes anything."""

from __future__ import annotations

from dataclasses import dataclass

from etcray.maps.options import OnChange
from etcray.maps.records import Definition


@dataclass(frozen=True, slots=True)
class OtherItem:
    index: int
    shown: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    # The call.
    wanted: Definition
    is_partial: bool = False
    """Whether the hash of its code alone would miss another model."""
    classes_have_singles: bool = False
    """Whether the items' classes use an imported global that may differ with each import."""
    unclear: tuple[str, ...] = ()
    """Imported globals that differ from the earlier run's, perhaps only because they always do."""
    on_change: OnChange = "error"
    folder: str = ""
    """The folder of `storage`, or else the one that the job had. Empty if results go into the store."""
    items_read: int = 0
    has_more_items: bool = False

    # The store.
    is_in_store: bool = False
    stored: Definition | None = None
    """None if the job's key is missing, or holds something else."""
    reported_results: int = 0
    """It is read only for a job with a folder, or one that may restart."""

    # The files.
    in_folder: Definition | None = None
    has_files_elsewhere: bool = False
    """Whether the folder that the store names has files of the job. It is read only if `folder` has none."""

    # The earlier run, compared with this one.
    count: int | None = None
    """Its number of items, if that is known."""
    difference: OtherItem | None = None

    @property
    def earlier(self) -> Definition | None:
        """If the folder has files, they say what the job is, whatever the store says."""
        return self.in_folder or self.stored
