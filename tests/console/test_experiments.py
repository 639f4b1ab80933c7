"""Experiments: a report of the laboratory is opened, and two of its runs are seen side by side."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from etcray_bench.experiments import running
from etcray_bench.report.comparison import cells, compare, in_order
from etcray_bench.results.reading import read_source
from etcray_bench.results.records import Sample, Variables
from tests.console.browser import Page
from tests.laboratory.synthetic import sample, write_run

pytestmark = pytest.mark.slow

POINTS: list[Variables] = [{"gateways": count, "workload": "put", "clients": 64} for count in (1, 2, 4)]


def measured(speeds: dict[int, float]) -> list[Sequence[Sample]]:
    return [[sample(1000.0 * speed * noise) for noise in (0.98, 1, 1.02)] for speed in speeds.values()]


def test_two_runs_of_a_report_are_compared_as_the_laboratory_does(page: Page, tmp_path: Path) -> None:
    results, report = tmp_path / "results.duckdb", tmp_path / "report.json"
    for speeds in ({1: 1.0, 2: 2.0, 4: 3.0}, {1: 1.01, 2: 1.5, 4: 4.0}):
        samples = iter(measured(speeds))
        write_run(results, "gateways", POINTS, lambda _, samples=samples: next(samples))
    running.report(str(results), report)
    page.click("nav a", "Experiments")
    page.wait("!!document.querySelector('input[type=file]')")
    page.choose_files("input[type=file]", results)
    page.wait_for_text("results.duckdb is a results database, not a report")
    page.choose_files("input[type=file]", report)
    page.wait_for_text("How does the rate")
    page.wait("[...document.images].length === 4 && [...document.images].every(one => one.naturalWidth > 0)")
    shown = page.run(
        "[...document.querySelectorAll('.comparison-of-runs tbody tr')]"
        ".map(row => [row.cells[0].innerText, row.cells[4].innerText, row.cells[6].innerText])"
    )
    found = compare(read_source(f"{results}#1"), read_source(f"{results}#2"))
    wanted = [(row[1], row[5], row[7]) for row in map(cells, in_order(found.rows))]
    assert {verdict for *_, verdict in wanted} == {"better", "worse", "same"}
    assert sorted(map(tuple, shown)) == sorted(wanted)
