"""CPU limits on processes of the test's own."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from etcray_bench.errors import LaboratoryError
from etcray_bench.systems import throttling


@pytest.fixture
def roles():
    processes = [subprocess.Popen(["sleep", "600"]) for _ in range(2)]
    yield {"leader": [processes[0].pid], "gateway": [processes[1].pid]}
    for process in processes:
        process.kill()
        process.wait()


def test_a_pinned_role_has_a_core_to_itself_until_the_load_ends(roles):
    allowed = os.sched_getaffinity(0)
    if len(allowed) < 2:
        pytest.skip("needs two cores")
    (leader,), (gateway,) = roles.values()
    with throttling.limited(roles, {"pinned": "leader"}):
        assert os.sched_getaffinity(leader) == {max(allowed)}
        assert os.sched_getaffinity(gateway) == os.sched_getaffinity(0) == allowed - {max(allowed)}
    assert [os.sched_getaffinity(one) for one in (0, leader, gateway)] == [allowed] * 3


def test_a_quota_is_a_cgroup_that_is_removed_afterwards(roles):
    (leader,), (gateway,) = roles.values()
    is_v1, home = throttling._cgroup_of(leader)
    try:
        with throttling.limited(roles, {"leader_cpu": 0.25}):
            _, group = throttling._cgroup_of(leader)
            quota = Path(group, "cpu.cfs_quota_us" if is_v1 else "cpu.max").read_text()
            assert throttling._cgroup_of(gateway)[1] == home
        with throttling.limited(roles, {"cluster_cpu": 0.5}):
            assert throttling._cgroup_of(gateway)[1] == throttling._cgroup_of(leader)[1] != home
    except LaboratoryError as error:
        pytest.skip(str(error))
    assert quota.split()[0] == "25000"
    assert throttling._cgroup_of(leader)[1] == home
    assert not group.exists()


def test_a_quota_that_cannot_be_set_is_an_error(roles, monkeypatch, tmp_path):
    monkeypatch.setattr(throttling, "CGROUPS", tmp_path / "missing")
    with pytest.raises(LaboratoryError, match="needs root"), throttling.limited(roles, {"gateway_cpu": 0.5}):
        pass


@pytest.mark.parametrize("variables", [{"leader_cpu": 0.001}, {"pinned": "history"}])
def test_a_limit_that_makes_no_sense_is_refused(variables):
    with pytest.raises(LaboratoryError, match="must be"):
        throttling.check(variables)
