# etcray: pure
"""What "newer" means for copies of one cluster's state: disks, running members and backups.

The revision alone does not tell, because changes of users, settings, redactions and erasures take none. Each
of the numbers below only ever rises along the Raft log, so a copy is behind another if any one is
lower.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from etcray_storage.protocol.control import Control


class Recency(NamedTuple):
    """How recent one copy of the cluster's data is."""

    revision: int = 0
    auth_changes: int = 0
    """See `count_auth_changes`."""
    control_version: int = 0
    """`Control.version`. It is 0 in the backups of earlier releases, which do not record it."""
    last_removal: int = 0
    """See `last_removal_in`. A copy that has started unchecked raises its own `control_version`, and so may
    reach that of a newer copy, but it does not raise this."""

    @property
    def has_authentication(self) -> bool:
        return bool(self.auth_changes & 1)

    def lacks(self, other: Recency) -> str:
        """Name what only the other copy has. The result is empty unless that copy is newer."""
        kinds = (
            f"the writes after revision {self.revision:,}",
            "changes of users, roles or authentication",
            "changes of settings",
            "redactions or erasures",
        )
        return ", and ".join(kind for kind, own, its in zip(kinds, self, other, strict=True) if own < its)


def furthest(copies: Iterable[Recency]) -> Recency:
    return Recency(*map(max, zip(Recency(), *copies, strict=True)))


def count_auth_changes(auth_revision: int, is_enabled: bool) -> int:
    """Enabling authentication is the one change that does not raise etcd's auth revision."""
    return auth_revision << 1 | is_enabled


def last_removal_in(control: Control) -> int:
    """The ID of the newest redaction or erasure in the Raft log; 0 if there is none."""
    return max((one.id for one in control.erasures), default=0)
