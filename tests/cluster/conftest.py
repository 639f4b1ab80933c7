"""The clusters that the tests of a file share: starting one costs seconds. Keys are kept apart by tests."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from etcray import Cluster
from etcray.protocol.spec import DEFAULT_TIMING
from etcray_bench.etcd import EtcdCluster
from tests.etcd_tools import Etcdctl, Facts, distributions, require_etcd
from tests.gateway.metrics.served_cluster import ServedCluster


@pytest.fixture(scope="module")
def etcd_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Three members of the real one."""
    with EtcdCluster(tmp_path_factory.mktemp("etcd-cluster"), members=3, binary=require_etcd()) as launched:
        yield launched


@pytest.fixture(scope="module")
def etcray_endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Three members and a gateway in this process. A file whose tests need Ray overrides this."""
    with ServedCluster(tmp_path_factory.mktemp("served"), timing=DEFAULT_TIMING) as served:
        yield served.address


@pytest.fixture
def victim(tmp_path: Path) -> Iterator[Cluster]:
    """Three members for one test alone, which may kill them or change the membership."""
    with Cluster.launch(nodes=3, name="victim", data_dir=str(tmp_path), listen="127.0.0.1:0") as launched:
        yield launched


@dataclass(frozen=True)
class Target:
    """Etcdctl and what it talks to."""

    etcdctl: Etcdctl
    facts: Facts
    is_etcd: bool


def _targets() -> list[Any]:
    """Only with --long is etcd asked too, since that checks the test and not etcray."""
    releases = [found for found in distributions() if found.etcdctl is not None]
    if not releases:
        return [pytest.param(None, marks=pytest.mark.skip(reason="no etcdctl on PATH"))]
    again = pytest.mark.long("checks the test itself against etcd")
    cases = [("etcray", found, pytest.mark.slow) for found in releases]
    cases += [("etcd", found, again) for found in releases]
    return [
        pytest.param((kind, found), id=f"{kind}-{found.version}", marks=mark) for kind, found, mark in cases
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
