"""What is called better or worse, and what is not."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcray_bench.report import comparison
from etcray_bench.report.comparison import compare
from etcray_bench.report.intervals import HIGHER, LOWER, UNCLEAR, UNKNOWN
from etcray_bench.report.page import comparison_page
from etcray_bench.results.reading import read_source
from etcray_bench.results.records import Variables
from etcray_bench.tables import BETTER, WORSE
from tests.benchmarks.laboratory.synthetic import ENVIRONMENT, run_of, sample, write_run


def verdict_of(before, after, measure="commits_per_second", **declared):
    runs = [
        run_of([{}], lambda _, found=found: [sample(1, figures={measure: one}) for one in found], **declared)
        for found in (before, after)
    ]
    (row,) = [row for row in compare(runs[:1], runs[1:]).rows if row.measure == measure]
    return row.verdict


@pytest.mark.parametrize(
    ("before", "after", "verdict"),
    [
        ((100, 101, 102), (150, 151, 152), BETTER),
        ((150, 151, 152), (100, 101, 102), WORSE),
        ((100, 101, 110), (105, 120, 125), UNCLEAR),  # they overlap
        ((100, 104, 108), (109, 111, 113), UNCLEAR),  # they do not, but are as close as their own spread
        ((100, 100, 100), (102, 102, 102), UNCLEAR),  # less than conditions drift
        ((0, 0, 0), (50, 51, 52), BETTER),
        ((100,), (200,), UNKNOWN),
        ((100, 101), (200,), UNKNOWN),
    ],
)
def test_a_difference_has_to_be_larger_than_the_noise(before, after, verdict) -> None:
    assert verdict_of(before, after) == verdict


def test_better_and_worse_follow_the_name_or_the_declaration() -> None:
    low, high = (5, 5, 5.5), (10, 11, 11)
    assert verdict_of(high, low, "lock_wait_ms") == BETTER
    assert verdict_of(low, high, "pause_ms") == WORSE
    assert verdict_of(low, high, "value_mib_per_second") == BETTER
    assert verdict_of(low, high, "member_resident_mib") == WORSE
    assert (verdict_of(low, high, "retries"), verdict_of(high, low, "retries")) == (HIGHER, LOWER)
    assert verdict_of(low, high, "retries", lower_is_better=("retries",)) == WORSE
    assert verdict_of(low, high, "uptime_seconds", higher_is_better=("uptime_seconds",)) == BETTER


@pytest.mark.slow
def test_two_files_are_compared_at_the_points_that_both_have(tmp_path: Path) -> None:
    before, after = tmp_path / "before.duckdb", tmp_path / "after.duckdb"
    rates = {1: 100.0, 16: 1000.0, 64: 2000.0}
    old: list[Variables] = [{"workload": "put", "clients": clients} for clients in (1, 16)]
    new: list[Variables] = [{"clients": clients, "workload": "put"} for clients in (16, 64)]
    write_run(
        before, "clients", old, lambda each: [sample(rates[int(each["clients"])] + x) for x in (0, 1, 2)]
    )
    later = replace(ENVIRONMENT, commit="fedcba", versions={**ENVIRONMENT.versions, "etcd": "3.6.0"})
    write_run(
        after,
        "clients",
        new,
        lambda each: [sample(1.5 * rates[int(each["clients"])] + x, 1.0) for x in (0, 1, 2)],
        environment=later,
    )
    found = compare(read_source(str(before)), read_source(str(after)))
    assert {(each.measure, each.verdict) for each in found.rows} == {
        ("requests_per_second", BETTER),
        ("latency_ms_p50", BETTER),
        ("latency_ms_p99", BETTER),
    }
    assert found.rows[0].contrast.change.value == pytest.approx(1501 / 1001)
    assert found.only_before == ("clients: clients 1, put",)
    assert found.only_after == ("clients: clients 64, put",)
    assert found.differences == ("commit: 0123456789ab -> fedcba", "etcd: 3.5.1 -> 3.6.0")

    summary = comparison.summary(found)
    assert "The comparison of 3 figures finds 3 better." in summary
    assert summary.startswith("warning: Before, clients: Roles shared cores.")
    assert "1.50" in {cell for row in comparison.table(found).rows for cell in row}
    page = comparison_page(found, "before", "after")
    assert "fedcba" in page
    assert page.count("<tr class=good>") == 3


@pytest.mark.slow
def test_two_runs_of_one_file_are_compared(tmp_path: Path) -> None:
    path = tmp_path / "results.duckdb"
    first, second = [sample(100.0), sample(101.0)], [sample(50.0), sample(51.0)]
    write_run(path, "members", [{"members": 3}], lambda each: first)
    write_run(path, "members", [{"members": 3}], lambda each: second)
    found = compare(read_source(f"{path}#1"), read_source(f"{path}#2"))
    (rates,) = [each for each in found.rows if each.measure == "requests_per_second"]
    assert rates.verdict == WORSE
