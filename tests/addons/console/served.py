"""A whole cluster in this process: members, a gateway, and the history that answers SQL."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.local_history import ServiceChannel, serving_history


@contextmanager
def served_console(directory: Path, nodes: int = 1) -> Iterator[ServedCluster]:
    with (
        ServedCluster(directory / "members", nodes=nodes) as cluster,
        serving_history(cluster, directory / "history") as history,
    ):
        cluster.server.sql.is_kept = True
        cluster.server.sql.channel = ServiceChannel(history)
        yield cluster
