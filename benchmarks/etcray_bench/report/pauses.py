"""What a plot of the pause against the election timeout shows."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from etcray_bench.experiments.experiment import Plot
from etcray_bench.report import findings
from etcray_bench.report.findings import Finding
from etcray_bench.report.lines import Line, Panel, are_numbers
from etcray_bench.report.timelines import faults_of
from etcray_bench.report.wording import sentence
from etcray_bench.results.records import PAUSE, Sample
from etcray_bench.systems.spec import ETCRAY

TIMEOUT: Final = "election_timeout"
SLOPE_MAX: Final = 0.2
"""A pause in which followers wait for the timeout grows with a slope of 1 or more."""
NOTICED_AT_ONCE: Final = (
    f"the pause does not follow the election timeout (its slope here is below {SLOPE_MAX}), because a "
    "crashed leader is noticed at once. The timeout matters when a leader falls silent"
)


def is_of(plot: Plot) -> bool:
    return (plot.kind, plot.x) == ("scaling", TIMEOUT) and plot.y.endswith(PAUSE)


def finding(panel: Panel, plot: Plot) -> Finding:
    """The headline has all lines."""
    found, unended = findings.along(panel, plot), {one.line for one in panel.unended}
    notes = [
        sentence(NOTICED_AT_ONCE, {name: v for name, v in line.marks[0].variables.items() if name != TIMEOUT})
        for line in panel.lines
        if are_numbers(panel.xs) and line.name not in unended and _is_noticed_at_once(line)
    ]
    return replace(found, sentences=[" ".join([*found.sentences, *notes])])


def _is_noticed_at_once(line: Line) -> bool:
    """The measurements have to show it, because the run may be of a modified Raft."""
    first, last = line.marks[0], line.marks[-1]
    return (
        all(_is_crash_of_etcray(sample) for mark in line.marks for sample in mark.samples)
        and last.middle < float(last.x)
        and last.middle - first.middle < SLOPE_MAX * (float(last.x) - float(first.x))
    )


def _is_crash_of_etcray(sample: Sample) -> bool:
    faults = {(one.name, one.detail) for one in faults_of(sample)}
    return sample.system == ETCRAY and faults == {("kill", "the leader")}
