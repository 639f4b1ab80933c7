"""The warnings and findings of a run as plain text, for a terminal. It needs no matplotlib."""

from __future__ import annotations

from typing import Final

from etcray_bench.report import predictions
from etcray_bench.report.cautions import cautions_of
from etcray_bench.report.charts import charts_of
from etcray_bench.results.records import Run

HEADLINES_MAX: Final = 12


def text_of(run: Run) -> str:
    """One line for each warning, then the headline of each plot."""
    warnings = [f"warning: {caution.title} {caution.text}" for caution in cautions_of(run)]
    headlines = list(dict.fromkeys(chart.finding.sentences[0] for chart in charts_of(run)))
    if len(headlines) > HEADLINES_MAX:
        headlines[HEADLINES_MAX:] = [f"The report has {len(headlines) - HEADLINES_MAX} more findings."]
    return "\n".join([*warnings, *predictions.sentences(run), *headlines])
