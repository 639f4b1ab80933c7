"""The clusters that tests of this folder share: starting one costs seconds. Keys are kept apart by tests."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from etcray import Cluster
from etcray_bench.etcd import EtcdCluster
from tests.conftest import takes_everything
from tests.etcd_tools import Etcdctl, Facts, distributions, require_etcd

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def etcd_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Three members of the real one."""
    with EtcdCluster(tmp_path_factory.mktemp("etcd-cluster"), members=3, binary=require_etcd()) as launched:
        yield launched


@pytest.fixture(scope="session")
def victim(cluster: Cluster) -> Cluster:
    """The shared cluster, once nobody else needs it: its processes are killed, and its members come and go.
    Each test leaves it whole: three voters that serve. No lease of the tests before makes a revision then."""
    with cluster.client() as client:
        for lease in client.leases():
            client.revoke(lease)
    return cluster


@dataclass(frozen=True)
class Target:
    """Etcdctl and what it talks to."""

    etcdctl: Etcdctl
    facts: Facts
    is_etcd: bool


@pytest.fixture(
    params=[
        pytest.param(
            (kind, found),
            id=f"{kind}-{found.version}",
            marks=[pytest.mark.cluster] if kind == "etcray" else [],
        )
        for kind in ("etcray", "etcd")
        for found in distributions()
        if found.etcdctl is not None
    ]
)
def target(request: pytest.FixtureRequest) -> Iterator[Target]:
    """Every installed etcdctl, once with etcray's cluster and once with the real one: what a test
    expects of etcray is what it sees of etcd."""
    kind, found = request.param
    if kind == "etcray":
        endpoint = request.getfixturevalue("cluster").endpoints[0]
    else:
        endpoint = request.getfixturevalue("etcd_cluster").endpoints[0]
    facts = Facts(endpoint)
    yield Target(Etcdctl(found.etcdctl, found.version, endpoint), facts, kind == "etcd")
    facts.close()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Those that do harm to the shared cluster come last. A usual run asks etcray with the newest etcdctl
    alone (`tests/gateway` has the others), and etcd with one of them, in turns."""
    items.sort(key=lambda item: "victim" in getattr(item, "fixturenames", ()))
    if takes_everything(config):
        return
    numbers: dict[str, int] = {}
    versions = [found.version for found in distributions() if found.etcdctl is not None]

    def is_left_out(item: pytest.Item) -> bool:
        callspec = getattr(item, "callspec", None)
        if callspec is None or "target" not in callspec.params or item.path.parent != HERE:
            return False
        kind, found = callspec.params["target"]
        case = item.nodeid.replace(f"{kind}-{found.version}", "")
        turn = numbers.setdefault(case, len(numbers)) if kind == "etcd" else 0
        return versions.index(found.version) != turn % len(versions)

    left_out = {item for item in items if is_left_out(item)}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


@pytest.fixture
def ctl(target: Target) -> Etcdctl:
    return target.etcdctl


@pytest.fixture
def facts(target: Target) -> Facts:
    return target.facts
