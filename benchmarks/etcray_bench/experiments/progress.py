"""The progress of a sweep: a bar with the current step on a terminal, and plain lines elsewhere."""

from __future__ import annotations

import time
from typing import Final, Self

from rich.console import Console
from rich.markup import escape
from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeElapsedColumn
from rich.progress import Progress as Bar

from etcray_bench.experiments.experiment import PointValues, shown
from etcray_bench.load import flow
from etcray_bench.results.records import AT_LEAST, COSTS, PAUSE, PAUSE_START, Point, Sample
from etcray_bench.systems.machines import PREFIX

LINE_SECONDS: Final = 20.0
"""Without a terminal, the current step is printed at most this often."""


class Progress:
    """Progress is shown on standard error, because the standard output is for results."""

    def __init__(self) -> None:
        self._console = Console(stderr=True, highlight=False, soft_wrap=True)
        columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
        has_terminal = self._console.is_terminal
        self._bar = Bar(*columns, console=self._console, transient=True, disable=not has_terminal)
        self._task = self._bar.add_task("", total=None)
        self._where = ""
        self._shown: set[str] = set()
        self._printed_at = time.monotonic()

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._bar.stop()

    def line(self, text: str) -> None:
        """Print a line that is not overwritten."""
        self._console.print(text, markup=False)
        self._printed_at = time.monotonic()

    def once(self, text: str) -> None:
        """A line, unless it was shown before."""
        if text not in self._shown:
            self._shown.add(text)
            self.line(text)

    def begin(self, steps: int) -> None:
        self._bar.update(self._task, total=steps)

    def advance(self) -> None:
        self._bar.advance(self._task)

    def measuring(self, point: PointValues, repetition: int, repetitions: int) -> None:
        which = f" ({repetition + 1} of {repetitions})" if repetitions > 1 else ""
        self._where = f"{name_of(point) or 'the only point'}{which}: "
        self._bar.update(self._task, description=escape(self._where))

    def doing(self, what: str) -> None:
        """Show the current step."""
        if self._bar.disable and time.monotonic() - self._printed_at > LINE_SECONDS:
            self.line(f"  {self._where}{what}")
        self._bar.update(self._task, description=escape(f"{self._where}{what}"))

    def measured(self, point: Point) -> None:
        """Print the point's new sample, or its error."""
        outcome = f"FAILED, {point.error}" if point.error else describe(point.samples[0])
        self.line(f"{self._where}{outcome}")


def name_of(point: PointValues) -> str:
    return ", ".join(f"{name} {shown(value)}" for name, value in point.items())


def describe(sample: Sample) -> str:
    """The figures that a sample has, in one line."""
    parts = []
    if sample.requests:
        parts.append(f"{sample.requests_per_second:,.0f}/s")
    parts += [
        f"{share} {sample.latency_ms[share]:.2f} ms"
        for share in ("p50", "p99")
        if sample.percentile_ms(share) is not None
    ]
    parts += [
        _figure(name, value)
        for name, value in sample.figures.items()
        if not name.startswith((PREFIX, flow.PREFIX)) and name not in (*COSTS, PAUSE_START)
    ]
    if limit := flow.limit_in(sample.figures):
        parts.append(f"SATURATED ({limit})")
    if count := sample.verified_keys:
        parts.append(f"{count:,} {'key' if count == 1 else 'keys'} verified")
    if sample.failures:
        parts.append(f"{sample.failures:,} FAILED ({sample.first_failure})")
    return ", ".join(parts)


def _figure(name: str, value: float) -> str:
    words = f"{name.removesuffix(AT_LEAST)} at least" if name.endswith(PAUSE + AT_LEAST) else name
    return f"{words} {value:,.0f}" if abs(value) >= 1_000 else f"{words} {value:.4g}"
