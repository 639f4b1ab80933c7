"""The options of all commands that run an experiment."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import typer

from etcray.cli.option_classes import Options


@dataclass(frozen=True)
class RunOptions(Options):
    """An option that is None takes the experiment's own value."""

    quick: bool = typer.Option(False, "--quick", help="Use few values and short loads, as a smoke test.")
    results: Path = typer.Option(
        Path("etcray-results.duckdb"),
        metavar="FILE",
        help="DuckDB results file; created if missing, otherwise appended to.",
    )
    fresh: bool = typer.Option(
        False, "--fresh", help="Start a new run instead of resuming an interrupted one."
    )
    repetitions: int | None = typer.Option(None, min=1, help="Repetitions per point.", show_default=False)
    seconds: float | None = typer.Option(None, min=0.1, help="Measured seconds per load.", show_default=False)
    warmup_seconds: float | None = typer.Option(
        None, min=0.0, help="Warm-up seconds per load.", show_default=False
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
