"""Implements `etcray experiment fit` and `etcray experiment predict`."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import product
from math import prod
from pathlib import Path
from typing import Final

import msgspec

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import variables as table
from etcray_bench.experiments.experiment import shown
from etcray_bench.prediction.configuration import HARDWARE, configuration_of
from etcray_bench.prediction.costs import BUILT_IN, Costs, Model
from etcray_bench.prediction.observations import fit_model
from etcray_bench.prediction.predicting import predict, predict_run
from etcray_bench.report import predictions as comparing
from etcray_bench.results.predictions import write_predictions
from etcray_bench.results.reading import parse_source, read_runs, read_source
from etcray_bench.results.records import Value
from etcray_bench.tables import Table, print_table

CLIENTS: Final = (64, 1_024, 8_192)
POINTS_MAX: Final = 1_000
_BUSIEST: Final = 3

_UNITS: Final = {
    "second": ("idle, % of a core", 100),
    "call": ("call, µs", 1e6),
    "batch": ("write batch, µs", 1e6),
    "request": ("write, µs", 1e6),
    "byte": ("written byte, ns", 1e9),
    "read_batch": ("read batch, µs", 1e6),
    "read": ("read, µs", 1e6),
    "read_byte": ("read byte, ns", 1e9),
}


def _say(text: str) -> None:
    print(text, file=sys.stderr)


def _print(table: Table) -> None:
    print_table(table, markdown=not sys.stdout.isatty())


def fit(source: str, output: Path) -> None:
    if output.exists():
        try:
            Model.read(output)
        except LaboratoryError as error:
            raise LaboratoryError(f"{output} exists and is not a model: choose another --output") from error
    model = fit_model(read_runs(*parse_source(source)), lambda text: _say(f"warning: {text}"))
    try:
        output.write_bytes(model.encode())
    except OSError as error:
        raise LaboratoryError(f"{output} cannot be written: {error.strerror}") from error
    for transport, costs in model.transports.items():
        _print_costs(transport, costs)
    _say(f"etcray experiment predict --model {output} uses it")


def _print_costs(transport: str, costs: Costs) -> None:
    rows = [
        [role, *(_number(getattr(cost, name) * factor) for name, (_, factor) in _UNITS.items())]
        for role, cost in costs.roles.items()
    ]
    _print(Table(f"CPU time on {transport}", ["role", *(unit for unit, _ in _UNITS.values())], rows, 1))
    print(
        f"Sync: {costs.sync_seconds * 1e3:.2f} ms, and {costs.sync_seconds_per_byte * 1e9:.1f} ns a byte. "
        f"Network: {costs.network_seconds * 1e6:.0f} µs a message. Overlap: {costs.overlap:.0%}. Crowding: "
        f"{costs.crowding:.0%}.\nMedian error of the throughput at the fitted points: {costs.error:.0%}."
    )


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def run_predictions(texts: Sequence[str], model_path: Path | None, source: str | None) -> None:
    chosen = _parse(texts)
    model = Model.read(model_path or BUILT_IN)
    _say(f"{model_path or 'the built-in model'} was fitted on {model.machine}")
    if source is None:
        _print(_table_of(model, chosen if "clients" in chosen else {**chosen, "clients": CLIENTS}))
        return
    path, _ = parse_source(source)
    has_any = False
    for run in read_source(source):
        predictions, problems = predict_run(model, run, chosen)
        for problem in problems:
            _say(f"{run.experiment}: {'some points are ' if predictions else ''}not predicted: {problem}")
        if predictions:
            has_any = True
            write_predictions(path, run.run_id, predictions)
            for compared in comparing.tables(replace(run, predictions=tuple(predictions))):
                _print(replace(compared, title=f"{run.experiment}: {compared.title}"))
    if not has_any:
        raise LaboratoryError(f"no point of {source} can be predicted")
    _say(f"etcray experiment report {source} draws the predictions")


def _parse(texts: Sequence[str]) -> dict[str, tuple[Value, ...]]:
    chosen: dict[str, tuple[Value, ...]] = {}
    for text in texts:
        name, _, values = text.partition("=")
        name, words = name.replace("-", "_"), [word.strip() for word in values.split(",") if word.strip()]
        if not words:
            raise LaboratoryError(f"{text}: expected VARIABLE=VALUE,...")
        if name in chosen:
            raise LaboratoryError(f"{name} is given twice: separate its values by commas")
        if name not in HARDWARE and name not in table.SETTINGS:
            raise LaboratoryError(f"there is no variable {name!r}: {table.unknown(name, HARDWARE)}")
        chosen[name] = tuple(_value(name, word) for word in words)
    if prod(map(len, chosen.values())) > POINTS_MAX:
        raise LaboratoryError(f"these are more than {POINTS_MAX:,} combinations")
    return chosen


def _value(name: str, word: str) -> Value:
    if name not in HARDWARE:
        return table.parse(name, word)
    try:
        value: Value = msgspec.convert(word, HARDWARE[name], strict=False)
    except msgspec.ValidationError as error:
        raise LaboratoryError(f"{name} cannot be {word!r}: {error}") from error
    return value


def _table_of(model: Model, chosen: Mapping[str, Sequence[Value]]) -> Table:
    points = [dict(zip(chosen, values, strict=True)) for values in product(*chosen.values())]
    configurations = [configuration_of(point) for point in points]
    varied = [name for name, values in chosen.items() if len(values) > 1]
    rows = []
    for point, configuration in zip(points, configurations, strict=True):
        outcome, extrapolated = predict(model, configuration)
        busiest = [f"{name} {share:.0%}" for name, share in outcome.utilization.items()][:_BUSIEST]
        rows.append(
            [
                *(shown(point[name]) for name in varied),
                outcome.bottleneck,
                ", ".join(busiest),
                extrapolated or "no",
                _number(float(f"{outcome.requests_per_second:.3g}")),
                _number(outcome.latency_ms_p50),
            ]
        )
    headings = [*varied, "bottleneck", "utilization", "extrapolated", "requests/s", "p50 ms"]
    return Table("Predicted, not measured", headings, rows, len(varied) + 3)
