"""What `etcray status` says during an upgrade, and when it asks you to finish one."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest
import ray

from etcray.cli.cluster.screen import describe
from etcray.health.supervised import Observations, assess, conclude
from etcray.protocol.status import GatewayReport, SupervisorReport
from etcray.runtime import ray_runtime
from tests.supervisor.test_alarm_reports import cluster_status


@pytest.mark.parametrize(
    ("in_use", "configured", "supported", "is_asked"),
    [(1, 1, 2, True), (1, 1, 1, False), (1, 2, 2, False), (2, 2, 2, False)],
    ids=["all upgraded", "some not upgraded", "new cluster", "finished"],
)
def test_only_a_version_that_is_not_configured_yet_is_asked_for(in_use, configured, supported, is_asked):
    status = msgspec.structs.replace(
        cluster_status(),
        is_version_held=True,
        cluster_version=in_use,
        configured_version=configured,
        supported_version=supported,
    )
    assert any("to finish the upgrade" in line for line in describe(status, "")) == is_asked


def version_lines(*of_gateways):
    common = {"phase": "serving", "problem": "", "restarts": 0, "silent_seconds": 0, "process_id": 1}
    gateways = tuple(
        GatewayReport(**common, name=f"gateway{at}", index=at, endpoint="", ray_node="", version=version)
        for at, version in enumerate(of_gateways, 1)
    )
    supervisor = SupervisorReport(process_id=1, ray_node="", version="0.2.7")
    status = msgspec.structs.replace(cluster_status(), gateways=gateways, supervisor=supervisor)
    status = conclude(status, assess(status, Observations()))
    return [line for line in describe(status, "") if "0.2.7" in line]


def test_the_versions_of_the_actors_are_shown_only_when_they_differ():
    assert not version_lines("0.2.7", "")
    (line,) = version_lines("0.1.0", "0.2.7", "0.1.0")
    assert "0.1.0 on gateway1, gateway3; 0.2.7 on gateway2, supervisor" in line


def test_an_actor_reports_the_version_that_it_started_with_and_not_the_installed_one(monkeypatch):
    monkeypatch.setattr(ray, "get_runtime_context", lambda: SimpleNamespace(get_node_id=lambda: "node"))
    locate = ray_runtime.locator()
    assert locate(SimpleNamespace(version="0.2.3", fixed_settings=b""))[2] == "0.2.3"
