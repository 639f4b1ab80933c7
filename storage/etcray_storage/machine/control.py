# etcray: pure
"""The control records as a part of the replicated state; see `etcray_storage.protocol.control`."""

from __future__ import annotations

from typing import Final

from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol.control import AddRemovals, Control, SetSettings, changed, decode_control, encode

PART: Final = "control"


class ControlRecords:
    """Only `StateMachine` changes the records. They are left out of the state hash, which clients can
    read."""

    def __init__(self) -> None:
        self.value = self._taken = Control()
        """The value is replaced as a whole, so other threads may read it without a lock."""

    def apply(self, change: SetSettings | AddRemovals, revision: int, time_ms: int) -> bytes:
        self.value = changed(self.value, change, revision, time_ms)
        return b""

    def newer_than(self, version: int) -> bytes:
        """The encoded records; empty if they have this version."""
        return b"" if self.value.version == version else encode(self.value)

    def take_items(self) -> list[StateItem]:
        if self.value is self._taken:
            return []
        self._taken = self.value
        return [StateItem(PART, b"", encode(self.value))]

    def restore(self, items: list[StateItem]) -> None:
        for item in items:
            assert item.value is not None, "the control records were removed"
            self.value = self._taken = decode_control(item.value)
