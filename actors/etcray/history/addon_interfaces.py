"""What the history needs to know of its optional part, `etcray.addons.source.thread`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from etcray.history.active_role import ActiveRole
from etcray.history.cluster_reads import ClusterReads
from etcray.protocol.history import SourceStatus
from etcray.protocol.spec import ClusterSpec
from etcray.support.event_log import Note


class Source(Protocol):
    """Copies another etcd into the members, from its creation until `stop`."""

    def status(self) -> SourceStatus: ...

    def stop(self) -> None: ...


StartSource = Callable[[ClusterSpec, ClusterReads, ActiveRole, Callable[[BaseException], None], Note], Source]
