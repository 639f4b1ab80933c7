"""Declares `etcray experiment`: names, options and help. The commands' code is imported when they run."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from etcray.cli.option_classes import Commands
from etcray_bench.commands.options import FRESH_HELP, RESULTS, RESULTS_HELP, RunOptions

experiment_app = Commands(
    help="Run experiments on real or simulated clusters, and report or compare their results.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


Output = Annotated[
    Path | None,
    typer.Option("--output", "-o", metavar="FILE", help="Output file.", show_default=False),
]


@experiment_app.command(name="list")
def list_experiments() -> None:
    """List all experiments, with their questions and variables."""
    from etcray_bench.commands import running

    running.show_list()


@experiment_app.command(name="variables")
def list_variables() -> None:
    """List the options of the cluster and the load that `sweep` and `run --set` can vary."""
    from etcray_bench.commands import running

    running.show_variables()


Address = Annotated[
    str | None,
    typer.Option(
        "--address",
        help="Address of a running Ray cluster, or auto. Members, gateways and generators are spread "
        "over its nodes.",
        show_default=False,
    ),
]


@experiment_app.command()
def run(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="A built-in experiment, or your own: FILE.py or FILE.py:NAME.",
            show_default=False,
        ),
    ],
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="VARIABLE=VALUE,...",
            help="Values of a variable, or of any option of the cluster or the load; may be repeated.",
        ),
    ] = None,
    address: Address = None,
    *,
    options: RunOptions,
) -> None:
    """Run an experiment on real clusters. Repeat the command to resume an interrupted run."""
    from etcray_bench.commands import running

    running.run(name, set_ or [], options, address or "")


@experiment_app.command()
def sweep(
    variables: Annotated[
        list[str],
        typer.Argument(
            metavar="VARIABLE=VALUE,...",
            help="Options of the cluster or the load, such as members=1,3,5 workload=put,ycsb-a.",
            show_default=False,
        ),
    ],
    name: Annotated[
        str, typer.Option(help="Name of the run. Reports show the latest run of each name.")
    ] = "sweep",
    address: Address = None,
    *,
    options: RunOptions,
) -> None:
    """Measure all combinations of these values. Repeat the command to resume an interrupted run."""
    from etcray_bench.commands import running

    running.sweep(variables, name, options, address or "")


@experiment_app.command()
def simulate(
    variables: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[VARIABLE=VALUE,...]...",
            help="members (up to 101), transport, rtt_ms, jitter_ms, loss, sync_ms, election_timeout, "
            "heartbeat_interval, rate, fault (pause, kill, partition, none or chaos), who (leader or "
            "follower), fault_seconds, notice_ms. Default: fault=pause,chaos.",
            show_default=False,
        ),
    ] = None,
    seeds: Annotated[
        int | None,
        typer.Option(min=1, max=100_000, help="Seeds per point, from 0. Default: 20.", show_default=False),
    ] = None,
    seed: Annotated[
        int | None, typer.Option(min=0, max=2**31, help="Run only this seed.", show_default=False)
    ] = None,
    seconds: Annotated[float, typer.Option(min=0.1, help="Virtual seconds per seed.")] = 2.0,
    results: Annotated[Path, typer.Option(metavar="FILE", help=RESULTS_HELP)] = RESULTS,
    fresh: Annotated[bool, typer.Option("--fresh", help=FRESH_HELP)] = False,
    address: Annotated[
        str,
        typer.Option(
            help="Address of a running Ray cluster, or auto. The seeds are spread over its CPUs.",
            show_default=False,
        ),
    ] = "",
) -> None:
    """Run the Raft core in virtual time, and check its safety at every step. CPU time is not modelled."""
    from etcray_bench.commands import simulating

    request = simulating.Request(
        seeds=simulating.seeds_of(seeds, seed), seconds=seconds, results=results, address=address, fresh=fresh
    )
    simulating.simulate(variables or [], request)


Given = Annotated[
    str,
    typer.Option(
        metavar="HOST:PORT,...",
        help="Use this running cluster instead of a new one. Loads write under new prefixes below bench/.",
    ),
]


@experiment_app.command(name="versus-etcd")
def versus_etcd(
    load: Annotated[
        list[str] | None,
        typer.Option(
            "--load",
            metavar="NAME,...",
            help="Loads to run, such as put-64,range-256, or all. put-256-1M-keys and failover run only if "
            "named.",
            show_default=False,
        ),
    ] = None,
    etcray_endpoints: Given = "",
    etcd_endpoints: Given = "",
    markdown: Annotated[bool, typer.Option("--markdown", help="Print the table as Markdown.")] = False,
    transport: Annotated[
        str,
        typer.Option(
            "--transport", help="etcray's transport: ray or direct. Default: both.", show_default=False
        ),
    ] = "",
    *,
    options: RunOptions,
) -> None:
    """Compare a three-member etcd and a three-member etcray under the same loads, run alternately."""
    from etcray_bench.commands import running

    endpoints = {"etcray": etcray_endpoints, "etcd": etcd_endpoints}
    running.versus_etcd(
        ",".join(load) if load else None, options, endpoints, markdown=markdown, transport=transport
    )


Source = Annotated[
    str,
    typer.Argument(
        metavar="FILE[#RUN]",
        help="Results file. Without #RUN, the latest run of each experiment is used.",
        show_default=False,
    ),
]


@experiment_app.command()
def report(source: Source, output: Output = None) -> None:
    """Write an HTML report with plots and tables, by default beside the results file.

    If --output ends with .pdf, .svg or .png, only the plots are written. With .json, all runs are written for
    the console, which shows two side by side.
    """
    from etcray_bench.commands import running

    running.report(source, output)


@experiment_app.command()
def compare(before: Source, after: Source, output: Output = None) -> None:
    """Compare two results files, or two runs of one file (FILE#RUN), at the points that both measured."""
    from etcray_bench.commands import running

    running.compare(before, after, output)


@experiment_app.command()
def fit(
    source: Annotated[
        str,
        typer.Argument(
            metavar="FILE[#RUN]",
            help="Results file with runs of the experiment calibrate.",
            show_default=False,
        ),
    ],
    output: Annotated[Path, typer.Option("--output", "-o", metavar="FILE", help="The model.")] = Path(
        "etcray-model.json"
    ),
) -> None:
    """Fit the CPU, sync and network costs of this machine, as a model for `predict`."""
    from etcray_bench.commands import predicting

    predicting.fit(source, output)


@experiment_app.command()
def predict(
    variables: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[VARIABLE=VALUE,...]...",
            help="The cluster, its load and its network, as for `sweep`; and its hardware: machines (own or "
            "shared), cores, cpu_speed, sync_ms, disk_mb_per_second.",
            show_default=False,
        ),
    ] = None,
    model: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="A model from `fit`. Default: the built-in one.", show_default=False
        ),
    ] = None,
    results: Annotated[
        str | None,
        typer.Option(
            metavar="FILE[#RUN]",
            help="Predict the points of these runs, and store the predictions with them for reports.",
            show_default=False,
        ),
    ] = None,
) -> None:
    """Predict throughput, latency and the bottleneck of a cluster, without starting it."""
    from etcray_bench.commands import predicting

    predicting.run_predictions(variables or [], model, results)
