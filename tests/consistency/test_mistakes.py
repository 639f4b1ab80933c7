"""The campaigns find bugs that are planted in the members of a real cluster.

Both bugs show only during a fault, and only to the clients of some gateways. A campaign that never creates
that situation would pass on any cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.consistency import campaign

pytestmark = [pytest.mark.cluster, pytest.mark.uncompiled]


@pytest.mark.long(part="consistency")
@pytest.mark.parametrize(
    ("mistake", "fault", "found"),
    [
        ("double apply on retry", "gateway-cut", {"double apply", "reordered writes", "phantom write"}),
        ("read without confirmation", "deposed", {"stale read"}),
    ],
)
def test_mistake_in_every_member_is_found(tmp_path: Path, mistake: str, fault: str, found: set[str]) -> None:
    plan = campaign.Plan(
        seed=1,
        operations=1_000,
        rounds=5,
        faults=(fault,),
        clients=64,
        rest_operations=10_000,
        mistake=mistake,
    )
    result = campaign.run_campaign(plan, tmp_path / "results.jsonl")
    assert not result.problem
    assert result.faults[fault] >= plan.rounds
    assert {violation.partition(":")[0] for violation in result.violations} & found, result.told
