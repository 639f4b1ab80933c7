"""When `etcray status` asks you to finish an upgrade."""

from __future__ import annotations

import msgspec
import pytest

from etcray.cli.screen import describe
from tests.supervisor.test_alarm_reports import cluster_status


@pytest.mark.parametrize(
    ("in_use", "configured", "supported", "is_asked"),
    [(1, 1, 2, True), (1, 1, 1, False), (1, 2, 2, False), (2, 2, 2, False)],
    ids=["all upgraded", "some not upgraded", "new cluster", "finished"],
)
def test_only_a_version_that_is_not_configured_yet_is_asked_for(in_use, configured, supported, is_asked):
    status = msgspec.structs.replace(
        cluster_status(), cluster_version=in_use, configured_version=configured, supported_version=supported
    )
    assert any("to finish the upgrade" in line for line in describe(status, "")) == is_asked
