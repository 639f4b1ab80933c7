"""The rows and the table of the failover matrix. `test_experiments_run` measures a row."""

from __future__ import annotations

import pytest

from etcray_bench.catalog.registry import find
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.checking import check
from etcray_bench.experiments.trial import Settings
from etcray_bench.load.availability import longest_pause
from etcray_bench.report import summary
from etcray_bench.results.records import Event, Sample, Variables
from tests.benchmarks.laboratory.synthetic import AT, run_of

MATRIX = find("failover").variant(["fault"])


def test_a_pause_counts_at_both_ends_and_not_beyond() -> None:
    assert longest_pause([1, 14, 15, 30], 10, 16) == (10, 14)
    assert longest_pause([1, 11, 12, 30], 10, 17) == (12, 17)
    assert longest_pause([], 10, 17) == (10, 17)


def test_every_row_has_figures_or_says_that_it_does_not_apply() -> None:
    def rounds(point: Variables) -> list[Sample]:
        return [
            Sample(
                system=str(point["system"]),
                started_at=AT,
                seconds=7.0,
                events=(Event(at_seconds=3.0 + lost, name="status", detail="MemberStalled"),),
                figures={"put_pause_ms": ms, "get_pause_ms": 200, "watch_pause_ms": 300}
                | {"lost_leases": lost, "elections": point["system"] == "etcd"},
            )
            for ms, lost in ((700, 0), (900, 0), (5000, 2))
        ]

    points = MATRIX.points({"fault": ["all"]}, quick=False)
    check(MATRIX, points, Settings(seconds=7.0, warmup_seconds=0.0, repetitions=1))
    rows = {tuple(row[:2]): row[2:] for row in summary.table_of(run_of(points, rounds, "failover")).rows}
    assert len(rows) == 7 * 8 + 3
    assert all(row[2] and row[7] for row in rows.values())
    assert " ".join(rows["leader", "stopped"]) == "MemberStalled 5 0.9 0.2 0.3 2 0 0.9 0.2 0.3 2 1"
    assert rows["relay", "stopped"][7] == "n/a"
    assert rows["gateway", "hung-writes"][0] == "n/a: it has no database"


def test_what_cannot_be_measured_is_refused() -> None:
    with pytest.raises(LaboratoryError, match="it has no database"):
        MATRIX.points({"who": ["gateway"], "fault": ["slow-disk"]}, quick=False)
    elsewhere = Settings(seconds=7.0, warmup_seconds=0.0, repetitions=1, address="auto")
    with pytest.raises(LaboratoryError, match="this machine only"):
        check(MATRIX, MATRIX.points({}, quick=True), elsewhere)
