"""The options of all commands that run an experiment."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import typer

from etcray.cli.option_classes import Options

RESULTS: Final = Path("etcray-results.duckdb")
RESULTS_HELP: Final = "DuckDB results file; created if missing, otherwise appended to."
FRESH_HELP: Final = "Start a new run instead of resuming an interrupted one."


@dataclass(frozen=True)
class RunOptions(Options):
    """An option that is None takes the experiment's own value."""

    quick: bool = typer.Option(False, "--quick", help="Use few values and short loads, as a smoke test.")
    results: Path = typer.Option(RESULTS, metavar="FILE", help=RESULTS_HELP)
    fresh: bool = typer.Option(False, "--fresh", help=FRESH_HELP)
    repetitions: int | None = typer.Option(None, min=1, help="Repetitions per point.", show_default=False)
    seconds: float | None = typer.Option(None, min=0.1, help="Measured seconds per load.", show_default=False)
    warmup_seconds: float | None = typer.Option(
        None, min=0.0, help="Warm-up seconds per load.", show_default=False
    )
    trace_seconds: float = typer.Option(
        0.0,
        min=0.0,
        help="Trace every Raft message for so many seconds of each repetition, around its first fault.",
        show_default=False,
    )
    etcd: str = typer.Option(
        "system", help="The etcd to compare with: system (first on PATH), a version on PATH, or a path."
    )
    data_dir: Path | None = typer.Option(
        None,
        metavar="DIR",
        help="Data directory for the clusters, on the disk to be measured. Default: the temporary directory.",
        show_default=False,
    )
