"""What the operator was told about settings, redactions and erasures, and the check that it stays true."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcray.protocol.logged_settings import upkeep_in
from etcray_storage.control import Control


@dataclass
class Promises:
    """The acknowledged changes of one cluster."""

    keep_revisions: int = 0
    """Each request asks for a higher number than the one before."""
    redacted: set[bytes] = field(default_factory=set)
    ended: set[bytes] = field(default_factory=set)
    """Prefixes that are no longer redacted. None is used again."""
    erased: set[bytes] = field(default_factory=set)

    def broken_by_log(self, control: Control) -> str:
        kept = upkeep_in(control.settings).keep_revisions if control.settings else 0
        if kept < self.keep_revisions:
            return f"an acknowledged setting is undone: {self.keep_revisions} became {kept}"
        return self.broken_by(control.erasures)

    def broken_by(self, erasures: tuple) -> str:
        in_force = {one.key for one in erasures if one.is_in_force}
        if undone := (self.redacted - in_force) | (self.ended & in_force):
            return f"an acknowledged setting is undone: the redaction of {sorted(undone)}"
        missing = self.erased - {one.key for one in erasures}
        return f"an acknowledged erasure is undone: {sorted(missing)}" if missing else ""
