"""Writes the plots of a report by themselves, as PDF or SVG."""

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.report import drawing, plots
from etcray_bench.report.charts import Chart, charts_of
from etcray_bench.report.wording import settings
from etcray_bench.results.records import Run

SUFFIXES: Final = (".pdf", ".svg")
TITLE: Final = "etcray laboratory"


def files_of(runs: Sequence[Run], target: Path) -> dict[Path, bytes]:
    """A PDF has a page for each plot. SVG has no pages, so the second plot goes to NAME-2.svg, and so on.
    Raises LaboratoryError."""
    charts = [chart for run in runs for chart in charts_of(run)]
    if not charts:
        raise LaboratoryError("there is nothing to plot, because no point has a result")
    with drawing.style():
        if target.suffix.lower() == ".pdf":
            return {target: _pdf(charts)}
        paths = [target, *(target.with_stem(f"{target.stem}-{n}") for n in range(2, len(charts) + 1))]
        return dict(zip(paths, map(_svg, charts), strict=True))


def _figure(chart: Chart) -> Any:
    axes, _ = plots.axes_of(chart)
    axes.set_title(settings(chart.panel.common), fontsize=9, loc="right")
    return axes.figure


def _pdf(charts: Sequence[Chart]) -> bytes:
    from matplotlib.backends.backend_pdf import PdfPages

    file = io.BytesIO()
    with PdfPages(file, metadata={"Title": TITLE, "CreationDate": None}) as pages:
        for chart in charts:
            _figure(chart).savefig(pages, format="pdf")
    return file.getvalue()


def _svg(chart: Chart) -> bytes:
    file = io.BytesIO()
    _figure(chart).savefig(file, format="svg", metadata={"Title": TITLE, "Date": None, "Creator": None})
    return file.getvalue()
