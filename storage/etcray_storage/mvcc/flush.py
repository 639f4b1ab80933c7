"""A flush: the changes that the state machine hands to the tables, since it does no I/O itself.

The tables store a flush in one transaction, together with the applied index that it covers.
"""

from __future__ import annotations

from typing import NamedTuple

from etcray_storage.mvcc.columns import Rows
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol.types import Index, Membership, Term


class Flush(NamedTuple):
    """Everything that changed since the last flush, up to and including `applied_index`."""

    applied_index: Index
    applied_term: Term
    revision: int
    """The store's current main revision."""
    compact_revision: int
    """It is -1 if the store was never compacted."""
    rows: Rows
    items: list[StateItem]
    membership: Membership
    """The membership at `applied_index`."""
