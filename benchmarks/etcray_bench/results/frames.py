"""A run as a pandas DataFrame."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.results.records import Run, Sample

PERCENTILES: Final = ("p50", "p90", "p99", "p999", "max")
_FIELDS: Final = ("seconds", "requests", "failures", "requests_per_second")
COLUMNS: Final = ("repetition", *_FIELDS, *(f"latency_ms_{share}" for share in PERCENTILES), "error")
"""The columns that every frame has."""


def pandas() -> Any:
    """The module. Raises LaboratoryError if it is not installed."""
    try:
        import pandas  # type: ignore[import-untyped]
    except ImportError as error:
        raise LaboratoryError("results as a DataFrame need pandas: pip install 'etcray[lab]'") from error
    return pandas


def frame_of(run: Run) -> Any:
    """A row for each repetition, and one with the `error` of each failed point. Raises LaboratoryError."""
    rows = list(_rows(run))
    first = [*(run.plan.variables or run.plan.values), *COLUMNS[:-1]]
    others = [name for row in rows for name in row if name != "error"]
    frame = pandas().DataFrame(rows, columns=list(dict.fromkeys([*first, *others, "error"])))
    frame.attrs.update(experiment=run.experiment, run=run.run_id)
    return frame


def _rows(run: Run) -> Iterator[dict[str, Any]]:
    for point in run.points:
        for repetition, sample in enumerate(point.samples):
            yield {"repetition": repetition, **_measures(sample), "error": "", **point.variables}
        if point.error:
            yield {"repetition": len(point.samples), "error": point.error, **point.variables}


def _measures(sample: Sample) -> dict[str, Any]:
    return {
        **{name: getattr(sample, name) for name in _FIELDS},
        **{f"latency_ms_{share}": value for share, value in sample.latency_ms.items()},
        **sample.figures,
        "generator_cpu_seconds": sample.generator_cpu_seconds,
        **{f"{role}_cpu_seconds": use.cpu_seconds for role, use in sample.roles.items()},
    }
