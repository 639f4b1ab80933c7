"""Renders matplotlib figures as SVG that follows the page's theme.

matplotlib gives each element one colour, but a page has a light and a dark theme. So elements are drawn in
the light theme's colours, which are replaced by CSS variables in the finished SVG.
"""

from __future__ import annotations

import io
import re
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.report.style import COLOURS

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.axis import Axis
    from matplotlib.figure import Figure

_LIGHT: Final = dict(re.findall(r"--([\w-]+): (#\w+)", COLOURS.partition("@media")[0]))
_SERIES: Final = [f"series-{number}" for number in range(8)]
SERIES: Final = tuple(_LIGHT[name] for name in _SERIES)
INK: Final = _LIGHT["ink"]
GRID: Final = _LIGHT["grid"]
MARK: Final = _LIGHT["mark"]
"""The colour of events."""
VARIABLES: Final = {_LIGHT[name]: f"var(--{name})" for name in (*_SERIES, "ink", "grid", "mark")}
INCHES: Final = 7.2
WIDE_INCHES: Final = 11.0
"""The widths of an ordinary figure, and of one that fills a slide."""
STYLE: Final = {
    "svg.fonttype": "none",
    "pdf.fonttype": 42,  # publishers refuse Type 3 fonts
    "hatch.color": INK,
    "hatch.linewidth": 0.5,
    "legend.handlelength": 3.2,
    "svg.hashsalt": "etcray",
    "path.simplify": False,  # every point that was measured is in the page
    "figure.figsize": (INCHES, 3.4),
    "figure.constrained_layout.use": True,
    "font.size": 10,
    "text.color": INK,
    "text.parse_math": False,  # a value of a variable may contain $
    "lines.linewidth": 1.8,
    "lines.markersize": 5.5,
    "axes.prop_cycle": f"cycler('color', {list(SERIES)})",
    "axes.edgecolor": GRID,
    "axes.labelcolor": INK,
    "axes.grid": True,
    "axes.axisbelow": True,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "grid.color": GRID,
    "grid.linewidth": 0.6,
    "xtick.color": INK,
    "ytick.color": INK,
    "legend.frameon": False,
    "legend.fontsize": 9,
    "legend.labelcolor": INK,
    "axes.formatter.use_mathtext": False,
    "axes.unicode_minus": False,
}
LEGEND_CHARACTERS: Final = 104
"""About the number of characters that fit across an ordinary figure."""
LEGEND_HANDLE_CHARACTERS: Final = 11

_OWN_IDS: Final = re.compile(
    r' id="(?:figure|axes|patch|text|line2d|legend|matplotlib\.axis|[xy]tick|\w*Collection)_\d+"'
)


@contextmanager
def style() -> Generator[None]:
    """Draw only within this. Raises LaboratoryError if matplotlib is not installed."""
    try:
        import matplotlib
    except ImportError as error:
        raise LaboratoryError("plots need matplotlib: pip install 'etcray[lab]'") from error
    with matplotlib.rc_context(STYLE):  # type: ignore[arg-type]
        yield


def new_figure() -> Figure:
    from matplotlib.figure import Figure

    return Figure()


def width_of(axes: Axes) -> float:
    """About how wide the axes are, relative to the only axes of an ordinary figure."""
    figure, place = axes.figure.figure, axes.get_subplotspec()
    assert place is not None
    return float(figure.get_figwidth() / INCHES / place.get_geometry()[1])


def heighten(axes: Axes, inches: float) -> None:
    from matplotlib.figure import Figure

    assert isinstance(axes.figure, Figure)
    axes.figure.set_figheight(axes.figure.get_figheight() + inches)


def legend(figure: Figure, *, last: Sequence[str]) -> None:
    """Above the axes, where it hides nothing. Each label appears once; those in `last` at the end."""
    found = [axes.get_legend_handles_labels() for axes in figure.axes]
    pairs = [pair for handles, labels in found for pair in zip(labels, handles, strict=True)]
    entries = dict(sorted(pairs, key=lambda entry: entry[0] in last))
    if entries:
        columns = _legend_columns(list(entries), LEGEND_CHARACTERS * figure.get_figwidth() / INCHES)
        figure.legend(list(entries.values()), list(entries), loc="outside upper left", ncols=columns)
        heighten(figure.axes[0], 0.2 * ((len(entries) - 1) // columns))


def _legend_columns(labels: Sequence[str], characters: float) -> int:
    """The most columns that fit. matplotlib fills one after the other, the longer ones first."""
    for columns in range(len(labels), 1, -1):
        rows, longer = divmod(len(labels), columns)
        edges = [rows * at + min(at, longer) for at in range(columns + 1)]
        widths = (max(map(len, labels[begin:end])) for begin, end in pairwise(edges))
        if sum(widths) + columns * LEGEND_HANDLE_CHARACTERS <= characters:
            return columns
    return 1


def footer(figure: Figure, text: str) -> None:
    """A line under the figure, which stays with it on a slide."""
    if text:
        figure.supxlabel(text, x=0.995, ha="right", fontsize=9, fontstyle="italic")


def plain_numbers(axis: Axis) -> None:
    """Format the axis with thousands separators, and without powers of ten."""
    from matplotlib.ticker import FuncFormatter

    axis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.10g}"))


def to_svg(figure: Figure, description: str) -> str:
    """The figure as an inline SVG element."""
    text = io.StringIO()
    figure.savefig(text, format="svg", transparent=True, metadata={"Date": None, "Creator": None})
    svg = text.getvalue()
    svg = svg[svg.index("<svg") :]
    for colour, variable in VARIABLES.items():
        svg = svg.replace(colour, variable)
    svg = _OWN_IDS.sub("", svg)
    label = description.replace("&", "&amp;").replace('"', "&quot;").replace("<", "&lt;")
    return svg.replace("<svg", f'<svg role="img" aria-label="{label}"', 1)
