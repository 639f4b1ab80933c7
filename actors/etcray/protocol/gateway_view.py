"""The response of `GET /cluster/status`: what one gateway can find out about its cluster.

IDs are hexadecimal strings, as in `status.as_json`.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from etcray.protocol.conditions import Condition
from etcray.protocol.history import BackupStatus, SourceStatus

PATH: Final = "/cluster/status"


class MemberView(msgspec.Struct, frozen=True, kw_only=True):
    """A member that answered the gateway."""

    name: str
    id: str
    role: str
    learner: bool
    term: int
    applied_index: int
    revision: int
    match_index: int | None = None
    """This and `match_lag` mean the same as in `status.MemberReport`."""
    match_lag: int | None = None


class HistoryView(msgspec.Struct, frozen=True, kw_only=True):
    """The active copy of the history, or a standby if that one does not answer the gateway."""

    answers: bool
    problem: str = ""
    """Why the history does not answer, or cannot follow the members."""
    revision: int = 0
    lag_revisions: int = 0
    backup: BackupStatus | None = None
    """None if this copy makes no scheduled backups."""
    follow: SourceStatus | None = None


class GatewayView(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster as one gateway sees it. Only `supervised` needs the supervisor; the members and the history
    supply the rest."""

    name: str
    cluster_id: str
    leader: str = ""
    """The name of the leader that the answering voters know; empty if they know none."""
    members: tuple[MemberView, ...] = ()
    silent_members: tuple[str, ...] = ()
    """The names of the members that did not answer the gateway."""
    quorum_warning: str = ""
    """Set if the quorum is lost, or one more member's failure would cost it."""
    broken_links: tuple[str, ...] = ()
    """One sentence for each pair of running processes that cannot reach each other."""
    alarms: tuple[str, ...] = ()
    warning: str = ""
    """Set if a disk or a quota is nearly full."""
    history: HistoryView | None = None
    """None for a cluster without a history."""
    supervised: dict[str, Any] | None = None
    """The supervisor's status, from `status.as_json`. None if the supervisor did not answer."""
    conditions: tuple[Condition, ...] = ()
    """The supervisor's if it answered, and else the gateway's own."""


decode_view = msgspec.json.Decoder(GatewayView).decode
