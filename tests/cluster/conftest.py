"""The clusters that the tests of a file share: starting one costs seconds. Keys are kept apart by tests."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from etcray_bench.etcd import EtcdCluster
from tests.etcd_tools import Etcdctl, Facts, distributions, require_etcd
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.suites import REPEAT


@pytest.fixture(scope="module")
def etcd_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Three members of the real one."""
    with EtcdCluster(tmp_path_factory.mktemp("etcd-cluster"), members=3, binary=require_etcd()) as launched:
        yield launched


@pytest.fixture(scope="module")
def etcray_endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Three members and a gateway in this process. A file whose tests need Ray overrides this."""
    with ServedCluster(tmp_path_factory.mktemp("served")) as served:
        yield served.address


@dataclass(frozen=True)
class Target:
    """Etcdctl and what it talks to."""

    etcdctl: Etcdctl
    facts: Facts
    is_etcd: bool


def _targets() -> list[Any]:
    releases = [found for found in distributions() if found.etcdctl is not None]
    if not releases:
        return [pytest.param(None, marks=pytest.mark.skip(reason="no etcdctl on PATH"))]
    return [
        pytest.param((kind, found), id=f"{kind}-{found.version}", marks=mark)
        for kind, mark in (("etcray", pytest.mark.slow), ("etcd", REPEAT))
        for found in releases
    ]


@pytest.fixture(params=_targets())
def target(request: pytest.FixtureRequest) -> Iterator[Target]:
    """Every installed etcdctl, once with etcray's cluster and once with the real one: what a test
    expects of etcray is what it sees of etcd."""
    kind, found = request.param
    if kind == "etcray":
        endpoint = request.getfixturevalue("etcray_endpoint")
    else:
        endpoint = request.getfixturevalue("etcd_cluster").endpoints[0]
    facts = Facts(endpoint)
    yield Target(Etcdctl(found.etcdctl, found.version, endpoint), facts, kind == "etcd")
    facts.close()


@pytest.fixture
def ctl(target: Target) -> Etcdctl:
    return target.etcdctl


@pytest.fixture
def facts(target: Target) -> Facts:
    return target.facts
