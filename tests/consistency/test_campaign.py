"""One seed of each campaign on real clusters. tests/README.md has the commands for more."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray.protocol.tuning import RELAY_ABOVE_GATEWAYS
from etcray_storage.support.compiled import is_compiled
from tests.consistency import campaign, kill_cycles
from tests.suites import REPEAT

pytestmark = pytest.mark.cluster


CLUSTERS = {
    "ray": ("ray", 2, ("pause", "stuck-thread", "hung-writes", "broken-disk")),
    "direct": ("direct", 2, ("pause", "broken-disk")),
    "relays": ("ray", RELAY_ABOVE_GATEWAYS + 1, ("pause", "hung-writes", "broken-disk")),
}
LONG = pytest.mark.long(part="consistency")


@pytest.mark.parametrize(
    ("is_long", "transport", "gateways", "own_faults"),
    [
        pytest.param(False, *CLUSTERS["ray"], id="usual-ray"),
        *(
            pytest.param(False, *CLUSTERS[one], id=f"usual-{one}", marks=REPEAT)
            for one in ("direct", "relays")
        ),
        *(pytest.param(True, *CLUSTERS[one], id=f"long-{one}", marks=LONG) for one in CLUSTERS),
    ],
)
def test_a_history_under_faults_is_strictly_serializable(
    tmp_path: Path, is_long: bool, transport: str, gateways: int, own_faults: tuple[str, ...]
) -> None:
    first, *others = own_faults
    faults = ("kill", first, "cut", "gateway", "gateway-cut", "deposed", *others, "compaction")
    plan = campaign.Plan(
        seed=1,
        operations=20_000 if is_long else 8_000,
        faults=faults,
        clients=64,
        transport=transport,
        gateways=gateways,
        pause_seconds=0.0 if is_long else 0.1,
    )
    result = campaign.run_campaign(plan, tmp_path / "results.jsonl")
    assert result.ok, campaign.describe(result)
    assert result.is_compiled == is_compiled(), "CI runs this on the wheel, and so must the members"
    assert result.counts["operations"] >= plan.operations
    assert result.shared_revisions > 0
    assert set(result.faults) == set(plan.faults)
    assert result.comparisons >= len(faults)
    assert result.windows > result.windows_undecided


@LONG
def test_a_history_is_strictly_serializable_with_frequent_compactions(tmp_path: Path) -> None:
    faults = ("kill", "pause", "cut", "gateway", "gateway-cut", "deposed", "snapshot")
    plan = campaign.Plan(seed=2, operations=20_000, faults=faults, clients=64, compaction_seconds=0.2)
    result = campaign.run_campaign(plan, tmp_path / "results.jsonl")
    assert result.ok, campaign.describe(result)
    assert result.compactions > 5 * len(faults)


@pytest.mark.long(part="scenarios")
def test_members_hold_the_same_after_every_kill(tmp_path: Path) -> None:
    result = kill_cycles.run_cycles(4, seed=1, output=tmp_path / "cycles.jsonl")
    assert result.ok, kill_cycles.describe(result)
    assert result.cycles == 4
    assert result.revisions > 0
