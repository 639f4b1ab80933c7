"""What the operator was told about settings, redactions and erasures, and the check that it stays true."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcray.config.option_table import BLANK_SPEC, OPTIONS
from etcray.config.settings import settings_of
from etcray.protocol.logged_settings import shown_in
from etcray.protocol.spec import Authority, ClusterSpec
from etcray_storage.protocol.control import Control


@dataclass
class Promises:
    """The acknowledged changes of one cluster."""

    keep_revisions: int = 0
    """Each request asks for a higher number than the one before."""
    redacted: set[bytes] = field(default_factory=set)
    ended: set[bytes] = field(default_factory=set)
    """Prefixes that are no longer redacted. None is used again."""
    erased: set[bytes] = field(default_factory=set)
    options: dict[str, str] = field(default_factory=dict)
    """The options of the starts that have served."""
    authority: Authority | None = None

    def broken_by_log(self, control: Control) -> str:
        logged = shown_in(BLANK_SPEC, control.settings) if control.settings else BLANK_SPEC
        kept = logged.upkeep.keep_revisions
        if kept < self.keep_revisions:
            return f"an acknowledged setting is undone: {self.keep_revisions} became {kept}"
        return self._undone(logged, list(self.options)) or self.broken_by(control.erasures)

    def broken_by_process(self, spec: ClusterSpec) -> str:
        """`spec` is the one with which the process began."""
        if self.authority not in (None, spec.authority):
            return "an acknowledged setting is undone: the cluster has another CA"
        of_supervisor = ("replicas", "replace-after", "members-on", "gateways-on", "leader-on", "zone-label")
        return self._undone(
            spec, [one for one in self.options if not OPTIONS[one].changeable and one not in of_supervisor]
        )

    def _undone(self, spec: ClusterSpec, names: list[str]) -> str:
        found = settings_of(spec) if names else {}
        undone = {name: found.get(name) for name in names if found.get(name) != self.options[name]}
        return f"an acknowledged setting is undone: {undone}" if undone else ""

    def broken_by(self, erasures: tuple) -> str:
        in_force = {one.key for one in erasures if one.is_in_force}
        if undone := (self.redacted - in_force) | (self.ended & in_force):
            return f"an acknowledged setting is undone: the redaction of {sorted(undone)}"
        missing = self.erased - {one.key for one in erasures}
        return f"an acknowledged erasure is undone: {sorted(missing)}" if missing else ""
