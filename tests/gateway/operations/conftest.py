"""Members behind a gateway, and a supervisor that plans for them, in a run directory of the tests' own: that
is where members' sockets are. And a browser, if there is one."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.addons.console.conftest import browser
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor
from tests.transport.conftest import own_run_directory

__all__ = ["browser", "own_run_directory"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    with ServedCluster(tmp_path_factory.mktemp("operations")) as serving:
        serving.leader()
        yield serving


@pytest.fixture
def supervisor(cluster: ServedCluster) -> PlanningSupervisor:
    made = PlanningSupervisor(cluster)
    cluster.server.feed.supervisor = made
    return made
