"""How a run's predictions compare with its measurements, in sentences and in a table."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from etcray_bench.experiments.experiment import shown
from etcray_bench.report.intervals import Estimate, estimate
from etcray_bench.report.lines import predicted_value, varied_in
from etcray_bench.report.measures import P50, THROUGHPUT, Quantity, title_of, values
from etcray_bench.report.wording import counted, interval, number, sentence
from etcray_bench.results.records import Prediction, Run
from etcray_bench.tables import NO_INTERVAL, Table

TARGETS: Final = {THROUGHPUT: 0.20, P50: 0.15}
"""The error that the model aims to stay within."""


def _beside(run: Run, measure: str) -> Iterator[tuple[Prediction, float, Estimate | None]]:
    """Each prediction of the measure, and its measurement if there is one."""
    for prediction in run.predictions:
        samples = [
            one for point in run.points if point.variables == prediction.variables for one in point.samples
        ]
        measured = values(samples, measure)
        if (value := predicted_value(prediction, measure)) is not None:
            yield prediction, value, estimate(measured) if measured and min(measured) > 0 else None


def sentences(run: Run) -> list[str]:
    found = []
    for measure, target in TARGETS.items():
        errors = [abs(value / real.value - 1) for _, value, real in _beside(run, measure) if real]
        if errors:
            within = f"{sum(error <= target for error in errors)} of {counted(len(errors), 'point')}"
            text = (
                f"the predicted {Quantity.of(measure).subject} is within {100 * target:.0f} % of the "
                f"measurement at {within}; the largest error is {100 * max(errors):,.0f} %"
            )
            found.append(sentence(text))
    if outside := sum(bool(prediction.extrapolated) for prediction in run.predictions):
        text = f"the model extrapolates beyond what it was fitted on at {outside} of"
        found.append(sentence(f"{text} {counted(len(run.predictions), 'predicted point')}"))
    return found


def tables(run: Run) -> Iterator[Table]:
    """The interval of an error comes from the measurement alone; the model has none of its own."""
    names = varied_in(run)
    headings = (
        *names,
        "bottleneck",
        "extrapolated",
        "predicted",
        "measured",
        "95 % CI",
        "error, %",
        "95 % CI",
    )
    for measure in TARGETS:
        rows = [
            (
                *(shown(prediction.variables.get(name, "")) for name in names),
                prediction.bottleneck,
                prediction.extrapolated or "no",
                number(value),
                *(_error_cells(value, real) if real else ("not measured", "", "", "")),
            )
            for prediction, value, real in _beside(run, measure)
        ]
        yield Table(f"Prediction and measurement: {title_of(measure)}", headings, rows, len(names) + 2)


def _error_cells(predicted: float, measured: Estimate) -> tuple[str, str, str, str]:
    def error(value: float) -> str:
        return f"{100 * (predicted / value - 1):+,.0f}"

    bounds = " to ".join(map(error, reversed(measured.interval))) if measured.interval else NO_INTERVAL
    return number(measured.value), interval(measured), error(measured.value), bounds
