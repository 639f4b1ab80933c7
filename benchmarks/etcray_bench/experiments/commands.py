"""`etcray experiment`: names, options and help. What the commands do is imported when they run."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from etcray.cli.option_classes import Commands, Options

experiment_app = Commands(
    help="Questions about real clusters, measured: sweeps, reports, comparisons.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


@dataclass(frozen=True)
class Wishes(Options):
    """How to measure. None: what the experiment says."""

    quick: bool = typer.Option(False, "--quick", help="Few values, short loads: to see that it works.")
    results: Path = typer.Option(
        Path("etcray-results.duckdb"),
        metavar="FILE",
        help="A DuckDB file; made if it is not there, else added to.",
    )
    fresh: bool = typer.Option(
        False, "--fresh", help="Begin anew, also where a run like this was interrupted."
    )
    repetitions: int | None = typer.Option(None, min=1, help="Of each point.", show_default=False)
    seconds: float | None = typer.Option(
        None, min=0.1, help="Measured time of each load.", show_default=False
    )
    warmup_seconds: float | None = typer.Option(None, min=0.0, help="Before it.", show_default=False)
    etcd: str = typer.Option(
        "system", help="The etcd to compare with: system (first on PATH), a version on PATH, or a path."
    )
    data_dir: Path | None = typer.Option(
        None,
        metavar="DIR",
        help="Where clusters keep their data while they run: the disk that is measured. Default: the "
        "temporary directory.",
        show_default=False,
    )


Output = Annotated[
    Path | None, typer.Option("--output", "-o", metavar="FILE", help="An HTML page.", show_default=False)
]


@experiment_app.command(name="list")
def list_experiments() -> None:
    """Show all experiments: their questions and their variables."""
    from etcray_bench.experiments import running

    running.show_list()


@experiment_app.command()
def run(
    name: Annotated[str, typer.Argument(metavar="NAME", show_default=False)],
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="VARIABLE=VALUE,...", help="Other values for a variable; may be repeated."
        ),
    ] = None,
    address: Annotated[
        str | None,
        typer.Option(
            "--address",
            help="Of a running Ray, or auto: members, gateways and generators are spread over its nodes.",
            show_default=False,
        ),
    ] = None,
    *,
    wishes: Wishes,
) -> None:
    """Run an experiment on real clusters. Given again after it was interrupted, it goes on where it was."""
    from etcray_bench.experiments import running

    running.run(
        name,
        set_ or [],
        wishes,
        address or "",
    )


Given = Annotated[
    str,
    typer.Option(
        metavar="HOST:PORT,...",
        help="Load this running cluster in place of a new one. Keys below bench/ are deleted and written.",
    ),
]


@experiment_app.command(name="versus-etcd")
def versus_etcd(
    load: Annotated[
        list[str] | None,
        typer.Option(
            "--load",
            metavar="NAME,...",
            help="Such as put-64,range-256, or all. Only if asked for: put-256-1M-keys, failover.",
            show_default=False,
        ),
    ] = None,
    etcray_endpoints: Given = "",
    etcd_endpoints: Given = "",
    markdown: Annotated[bool, typer.Option("--markdown", help="Print the table as Markdown.")] = False,
    transport: Annotated[
        str, typer.Option("--transport", help="Of etcray: ray or direct. Default: both.", show_default=False)
    ] = "",
    *,
    wishes: Wishes,
) -> None:
    """A three-member etcd and a three-member etcray under the same loads, in turns, and the ratios."""
    from etcray_bench.experiments import running

    endpoints = {"etcray": etcray_endpoints, "etcd": etcd_endpoints}
    running.versus_etcd(
        ",".join(load) if load else None, wishes, endpoints, markdown=markdown, transport=transport
    )


Source = Annotated[
    str,
    typer.Argument(
        metavar="FILE[#RUN]", help="Of each experiment the newest run, or that one.", show_default=False
    ),
]


@experiment_app.command()
def report(source: Source, output: Output = None) -> None:
    """Write one HTML page with plots and tables, from a results file alone. Default: beside that file.

    If --output ends with .json it has all runs, for etcray's console: there two are seen side by side.
    """
    from etcray_bench.experiments import running

    running.report(source, output)


@experiment_app.command()
def compare(before: Source, after: Source, output: Output = None) -> None:
    """Compare what two files, or two runs of a file (FILE#RUN), measured at the same points."""
    from etcray_bench.experiments import running

    running.compare(before, after, output)
