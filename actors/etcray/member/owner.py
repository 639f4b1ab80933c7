"""What the parts of an open member may use of it; `opened.OpenMember` creates them, and describes these."""

from __future__ import annotations

import threading
from typing import Protocol

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.peer_links import PeerLinks
from etcray.member.maintenance.flusher import Maintainer
from etcray.member.replica import Replica
from etcray.protocol.spec import ClusterSpec
from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.mvcc.tables.tables import Tables


class Owner(Protocol):
    """`tables` and the applier's machine are replaced together, under `flushing` and `Applier.state`."""

    cluster: ClusterSpec
    directory: DataDirectory
    tables: Tables
    replica: Replica
    links: PeerLinks
    maintainer: Maintainer
    flushing: threading.Lock

    @property
    def applier(self) -> Applier: ...

    def flush(self) -> None: ...

    def disk_is_full(self) -> bool: ...
