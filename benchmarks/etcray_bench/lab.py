"""The public API for experiments, in a file or a notebook cell. The manual is actors/docs/experiments.md.

def write(client, worker):
    client.put(f"key/{worker.number}", "value")

experiment = Experiment("mine", variables={"members": [1, 3]}, workload=write)
results = run(experiment)    # a DataFrame; also stored in etcray-results.duckdb
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from os import PathLike
from pathlib import Path
from typing import Any

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import files
from etcray_bench.experiments.experiment import Experiment, Plot, values_of
from etcray_bench.experiments.runner import Request, run_experiment
from etcray_bench.experiments.schedule import Fault, kill, pause, slow_disk, slow_peer
from etcray_bench.experiments.trial import Trial
from etcray_bench.load.own import Worker
from etcray_bench.network import Network, Partition
from etcray_bench.report import summary
from etcray_bench.results import frames
from etcray_bench.results.reading import parse_source, read_runs
from etcray_bench.results.records import Value

__all__ = [
    "Experiment",
    "Fault",
    "LaboratoryError",
    "Network",
    "Partition",
    "Plot",
    "Trial",
    "Worker",
    "kill",
    "pause",
    "read_results",
    "run",
    "slow_disk",
    "slow_peer",
]


def run(
    experiment: Experiment,
    variables: Mapping[str, Value | Iterable[Value]] | None = None,
    *,
    address: str | None = None,
    results: str | PathLike[str] = "etcray-results.duckdb",
    quick: bool = False,
    fresh: bool = False,
    repetitions: int | None = None,
    seconds: float | None = None,
    warmup_seconds: float | None = None,
    trace_seconds: float = 0.0,
    etcd: str = "system",
    data_dir: str | PathLike[str] | None = None,
) -> Any:
    """Run an experiment, store it in the results file, and return a pandas DataFrame with a row for each
    repetition. `variables` is `--set` of `etcray experiment run`; the other arguments are its flags.

    Raises LaboratoryError for an invalid experiment. A point that fails has a row with its `error`."""
    files.refuse_while_loading()
    frames.pandas()
    request = Request(
        results=Path(results),
        quick=quick,
        fresh=fresh,
        repetitions=repetitions,
        seconds=seconds,
        warmup_seconds=warmup_seconds,
        trace_seconds=trace_seconds,
        etcd=etcd,
        data_dir=None if data_dir is None else Path(data_dir),
        address=address or "",
    )
    chosen = {name: values_of(name, values) for name, values in (variables or {}).items()}
    found = run_experiment(experiment, chosen, request)
    print(summary.text_of(found), file=sys.stderr)
    return frames.frame_of(found)


def read_results(source: str | PathLike[str] = "etcray-results.duckdb") -> Any:
    """The DataFrame of the latest run in a file, or of `FILE#RUN`. Raises LaboratoryError."""
    runs = [one for one in read_runs(*parse_source(str(source))) if one.points]
    if not runs:
        raise LaboratoryError(f"{source} has no points that were measured")
    return frames.frame_of(runs[-1])
