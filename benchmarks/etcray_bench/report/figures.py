"""Writes the plots of a report by themselves, as PDF, SVG or PNG."""

from __future__ import annotations

import io
import textwrap
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.report import drawing, lane_plots, plots
from etcray_bench.report.charts import charts_of
from etcray_bench.results.records import Run, Sample

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SUFFIXES: Final = (".pdf", ".svg", ".png")
PNG_DPI: Final = 200
TITLE: Final = "etcray laboratory"
TITLE_CHARACTERS_MAX: Final = 130


def files_of(runs: Sequence[Run], target: Path) -> dict[Path, bytes]:
    """A PDF has a page for each plot. SVG and PNG have no pages, so the second plot goes to NAME-2.svg, and
    so on. Raises LaboratoryError."""
    charts = [chart for run in runs for chart in charts_of(run)]
    if not charts:
        raise LaboratoryError("there is nothing to plot, because no point has a result")
    with drawing.style():
        figures = (plots.figure_of(chart, is_alone=True)[0] for chart in charts)
        if target.suffix.lower() == ".pdf":
            return {target: _pdf(figures)}
        paths = [target, *(target.with_stem(f"{target.stem}-{n}") for n in range(2, len(charts) + 1))]
        encode = _png if target.suffix.lower() == ".png" else _svg
        return dict(zip(paths, map(encode, figures), strict=True))


def write_diagram(sample: Sample, path: Path, title: str) -> None:
    """Write the diagram of a simulated sample's messages, as PDF or else as SVG. Raises
    LaboratoryError."""
    with drawing.style():
        figure = drawing.new_figure()
        lane_plots.diagram(figure, sample)
        figure.axes[0].set_title(textwrap.fill(title, TITLE_CHARACTERS_MAX), loc="left", fontsize=10)
        plots.finish(figure, "", is_simulated=True)
        path.write_bytes(_pdf([figure]) if path.suffix.lower() == ".pdf" else _svg(figure))


def _pdf(figures: Iterable[Figure]) -> bytes:
    from matplotlib.backends.backend_pdf import PdfPages

    file = io.BytesIO()
    with PdfPages(file, metadata={"Title": TITLE, "CreationDate": None}) as pages:
        for figure in figures:
            figure.savefig(pages, format="pdf")
    return file.getvalue()


def _png(figure: Figure) -> bytes:
    file, metadata = io.BytesIO(), {"Title": TITLE, "Software": None}
    figure.savefig(file, format="png", dpi=PNG_DPI, facecolor="white", transparent=False, metadata=metadata)
    return file.getvalue()


def _svg(figure: Figure) -> bytes:
    file = io.BytesIO()
    figure.savefig(file, format="svg", metadata={"Title": TITLE, "Date": None, "Creator": None})
    return file.getvalue()
