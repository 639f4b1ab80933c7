# etcray: pure
"""The cluster version as a part of the replicated state; see `etcray_storage.protocol.versions`."""

from __future__ import annotations

from etcray_storage.errors import DataDirectoryError
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol import versions

PART = "version"


class Version:
    """Only `StateMachine` changes the version. At FIRST it stores nothing."""

    def __init__(self) -> None:
        self.value: int = versions.FIRST
        self._taken = self.value
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash."""

    def raise_to(self, version: int) -> bytes:
        """Raises DataDirectoryError, which stops the member, if this release does not support it."""
        if version > versions.NEWEST:
            raise DataDirectoryError(
                f"the cluster is at cluster version {version}, and this etcray supports up to "
                f"{versions.NEWEST}: install a newer one on this machine"
            )
        self.value = max(self.value, version)
        self.effects.append(b"%d" % self.value)
        return b""

    def take_items(self) -> list[StateItem]:
        if self.value == self._taken:
            return []
        self._taken = self.value
        return [StateItem(PART, b"", b"%d" % self.value)]

    def restore(self, items: list[StateItem]) -> None:
        for item in items:
            assert item.value is not None, "the cluster version was removed"
            self.raise_to(int(item.value))
            self._taken = self.value
