"""The result of `deciding.decide`, as plain data."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from etcray.config.option_table import LaunchOptions
from etcray.launching import reasons
from etcray.launching.facts import Action
from etcray.protocol.spec import ClusterSpec

if TYPE_CHECKING:
    from etcray_storage.backup.choosing import Found


class Start(NamedTuple):
    action: Action
    spec: ClusterSpec
    """It has the settings of this start. New members and the gateways get their places in `preflight`."""
    options: LaunchOptions
    """The options that apply to this start."""
    reason: reasons.Basis
    notes: tuple[reasons.Note, ...] = ()
    changes: tuple[str, ...] = ()
    """The stored settings that change, as far as the disks tell. A launch reports those of the Raft log."""
    backup: Found | None = None
    """The backup to restore, if `preflight` had to verify it."""

    def noting(self, *notes: reasons.Note) -> Start:
        return self._replace(notes=(*self.notes, *notes))


class Wait(NamedTuple):
    reason: reasons.Delay


class Refuse(NamedTuple):
    reason: reasons.Refusal


Decision = Start | Wait | Refuse
