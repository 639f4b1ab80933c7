"""The request and the reply of the history actor's `erase` method."""

from __future__ import annotations

from typing import Final

import msgspec

CONFIRMED_SECONDS: Final = 60.0
"""A copy of the history shows no values once it has not confirmed the log's erasures for this long."""


class EraseRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Remove the past values of a key, or of all keys with a prefix."""

    key: bytes
    is_prefix: bool = False
    before_revision: int | None = None
    """If set, only values that were written at a lower revision are erased."""
    before_ms: int | None = None
    """If set, only values that were written before this time are erased."""
    requested_by: str = ""


class EraseReply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `etcray history erase`."""

    problem: str = ""
    """Why the erasure failed; empty if it succeeded."""
    id: int = 0
    """The ID of the erasure's row in the table `erasures`."""
    erased_values: int = 0
    kept_values: int = 0
    """Current values, which are never erased."""
    before_revision: int = 0
    revision: int = 0
    """The history's revision. Compacting there drops every erased value from the members' tables."""
    host: str = ""
    """The host of the directories below."""
    backup_directory: str = ""
    """The directory of the scheduled backups, if there are any."""
    set_aside: list[str] = []
    """Earlier copies of the history that were set aside, and were not changed."""
    files_in_use: list[str] = []
    """Old files that a running query or backup still reads."""
    other_places: list[str] = []
    """Other copies of the history that still have the values, and until when."""


class StoredErasure(msgspec.Struct, frozen=True, kw_only=True):
    """An erasure as releases before cluster version 9 stored it in the cluster's spec."""

    cluster_id: int
    """A recovery changes the cluster ID and may lower the revision, so a record with another ID is
    ignored."""
    id: int
    key: bytes
    is_prefix: bool
    before_revision: int
    revision: int
    requested_by: str
    erased_values: int


decode_erase_request = msgspec.msgpack.Decoder(EraseRequest).decode
decode_erase_reply = msgspec.msgpack.Decoder(EraseReply).decode
