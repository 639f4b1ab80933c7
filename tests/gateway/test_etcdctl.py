"""Every installed etcdctl asks a gateway about its cluster. `tests/cluster` has the commands on keys."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.etcd_tools import distributions, run_etcdctl
from tests.gateway.serving import ServingGateway

PROGRAMS = [found.etcdctl for found in distributions() if found.etcdctl is not None]
pytestmark = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="no etcdctl on PATH")


@pytest.fixture(params=PROGRAMS, ids=[found.version for found in distributions() if found.etcdctl])
def program(request: pytest.FixtureRequest) -> Path:
    path: Path = request.param
    return path


def ctl(program: Path, gateway: ServingGateway, *arguments: str, stdin: str = "") -> str:
    done = run_etcdctl(program, gateway.address, *arguments, stdin=stdin)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def test_an_etcdctl_on_the_path_is_used() -> None:
    assert PROGRAMS


def test_cluster_is_described(program: Path, gateway: ServingGateway) -> None:
    (member,) = json.loads(ctl(program, gateway, "member", "list", "-w", "json"))["members"]
    assert member["name"] == "solo"
    assert member["clientURLs"] == [f"http://{gateway.address}"]
    (status,) = json.loads(ctl(program, gateway, "endpoint", "status", "-w", "json"))
    assert status["Status"]["version"] == "3.7.1"
    assert status["Status"]["leader"] == status["Status"]["header"]["member_id"]
    ctl(program, gateway, "endpoint", "health")
    assert ctl(program, gateway, "endpoint", "status", "--cluster").startswith(f"http://{gateway.address}")


def test_alarms_are_listed_and_disarmed(program: Path, gateway: ServingGateway) -> None:
    assert ctl(program, gateway, "alarm", "list") == ""
    assert ctl(program, gateway, "alarm", "disarm") == ""
