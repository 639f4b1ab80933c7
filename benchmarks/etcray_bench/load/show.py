"""The output of `etcray bench`: a progress line, then the result as a table, JSON or CSV."""

from __future__ import annotations

import csv
import os
import platform
import sys
from collections.abc import Mapping
from typing import Any, Final, Literal

import msgspec
from rich import box
from rich.console import Console
from rich.table import Column, Table

from etcray.client import Client
from etcray.client.errors import EtcrayError
from etcray.errors import OptionsError
from etcray_bench.load import connection, flow
from etcray_bench.load.access import from_environment
from etcray_bench.load.errors import LoadError
from etcray_bench.load.latency import Latency
from etcray_bench.load.options import WORKLOADS, Load
from etcray_bench.load.own_keys import with_own_keys
from etcray_bench.load.result import LoadResult, OperationResult, Progress
from etcray_bench.load.run import run_load
from etcray_bench.results.environment import cpu_model, version_of

PERCENTILES: Final = (10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 99.0, 99.9, 99.99, 100.0)
COLUMN_GAP: Final = 3
FAILURES_SHOWN: Final = 5
STATUS_SECONDS_MAX: Final = 5.0

NOT_COMPILED: Final = (
    "the load generator is not compiled, and may be the bottleneck: ETCRAY_COMPILE_BENCH=1 pip install ."
)

Format = Literal["table", "json", "csv"]

_FIELDS: Final = {
    "warmup": "warmup_seconds",
    "key_size": "key_bytes",
    "value_size": "value_bytes",
    "value_size_max": "value_bytes_max",
    "lease_ttl": "lease_ttl_seconds",
    "request_timeout": "request_seconds_max",
}
"""Options whose names leave the unit to the help text."""


def load_from(options: Mapping[str, Any]) -> Load:
    """The `Load` for the command's options. Raises OptionsError."""
    if options["json"] and options["csv"]:
        raise OptionsError("--json and --csv are mutually exclusive")
    fields = {
        _FIELDS.get(name, name): value for name, value in options.items() if name not in ("json", "csv")
    }
    load = Load(**{name: value for name, value in fields.items() if value is not None})
    for field in msgspec.structs.fields(Load):
        if getattr(load, field.name) != field.default and (reason := load.why_ignored(field.name)):
            print(f"warning: an option has no effect: {reason}", file=sys.stderr)
    return load


def list_workloads(*, as_json: bool) -> None:
    if as_json:
        print(msgspec.json.encode(WORKLOADS).decode())
        return
    for name, text in WORKLOADS.items():
        print(f"{name:20}{text}")


def run(load: Load, output: Format) -> None:
    """Run the load and print its result. Raises LoadError; for failed operations, only after printing."""
    try:
        with with_own_keys(load) as own:
            result = run_load(own, on_progress=lambda progress: write_over(progress_text(progress)))
    finally:
        write_over("")
    setup = environment(load)
    if output == "json":
        print(json_of(result, setup))
    elif output == "csv":
        print_csv(result)
        if result.limit:
            print(_saturation(result), file=sys.stderr)
    else:
        print_table(result, setup)
    if result.failures and not load.tolerate_failures:
        raise LoadError(
            f"{result.failed} operations failed, the first with: {result.first_failure}. Use "
            "--tolerate-failures if failures are expected"
        )


def write_over(text: str) -> None:
    """Overwrite the last line of standard error, if that is a terminal."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)


def progress_text(progress: Progress) -> str:
    if progress.phase == "check":
        return "check: reading every key"
    what = "keys" if progress.phase == "preload" else "operations"
    text = f"{progress.phase} {progress.seconds:.1f}"
    if progress.of_seconds and progress.phase != "drain":
        text += f"/{progress.of_seconds:g}"
    text += f" s  {progress.operations:,} {what}  {progress.operations_per_second:,.0f}/s"
    if progress.p99_ms:
        text += f"  p99 {progress.p99_ms:.2f} ms"
    if progress.failures:
        text += f"  {progress.failures:,} failed"
    return text


def environment(load: Load) -> dict[str, str]:
    """What the figures depend on besides the load."""
    try:
        with Client(load.endpoints, STATUS_SECONDS_MAX, **from_environment()) as client:
            server = client.status().version
    except EtcrayError as error:
        server = f"unknown ({error})"
    return {
        "server": server,
        "generator": version_of("etcray"),
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "processor": cpu_model(),
        "cores": str(os.cpu_count()),
    }


def environment_line(found: Mapping[str, str]) -> str:
    return (
        f"server {found['server']}, etcray {found['generator']}, Python {found['python']}, "
        f"{found['system']}, {found['cores']} cores, {found['processor']}"
    )


def json_of(result: LoadResult, setup: Mapping[str, str]) -> str:
    """The whole result as JSON, with the derived rates and the environment."""
    content = msgspec.to_builtins(result) | {
        "operations_per_second": result.operations_per_second,
        "requests_per_second": result.requests_per_second,
        "generator_cpu_us_per_request": result.generator_cpu_us_per_request,
        "environment": dict(setup),
    }
    return msgspec.json.encode(content).decode()


def _rows(result: LoadResult) -> dict[str, OperationResult]:
    """The result for each kind of operation, and the total if there are several."""
    rows = dict(result.by_operation)
    if len(rows) != 1:
        rows["all"] = OperationResult(
            count=result.operations, latency=result.latency, service_time=result.service_time
        )
    return rows


def print_csv(result: LoadResult) -> None:
    writer = csv.writer(sys.stdout, lineterminator="\n")
    names = [_percentile_name(percentile) for percentile in PERCENTILES]
    writer.writerow(
        ["workload", "clients", "rate", "operation", "count", "per_second", "mean_ms"]
        + [f"{name}_ms" for name in names]
        + [f"service_{name}_ms" for name in names]
    )
    load = result.load
    for name, row in _rows(result).items():
        latencies = row.latency.percentiles_ms(PERCENTILES) + row.service_time.percentiles_ms(PERCENTILES)
        writer.writerow(
            [
                load.workload,
                load.clients,
                load.rate or "",
                name,
                row.count,
                f"{row.count / result.seconds:.1f}",
            ]
            + [f"{value:.3f}" for value in (row.latency.mean_ms, *latencies)]
        )


def print_table(result: LoadResult, setup: Mapping[str, str]) -> None:
    console = Console(highlight=False)
    load = result.load
    loop = (
        f"{load.clients} clients, closed loop"
        if load.rate is None
        else f"{load.rate:g}/s ({load.arrivals}), up to {load.clients} at once, open loop"
    )
    console.print(
        f"{load.workload}: {result.operations_per_second:,.0f} operations/s, {loop}, {result.seconds:.1f} s"
    )
    rows = _rows(result)
    columns = [
        [name, f"{row.count:,}", f"{row.count / result.seconds:,.0f}", *_milliseconds(row.latency)]
        for name, row in rows.items()
    ]
    if load.rate is not None:
        columns.append(["service time", "", "", *_milliseconds(result.service_time)])
    for table in _side_by_side(columns, console.width):
        console.print(table, end="")
    for line in (*_notes(result), environment_line(setup)):
        console.print(line, soft_wrap=True)
    if connection.__file__.endswith(".py"):
        console.print(NOT_COMPILED, soft_wrap=True, markup=False)


def _milliseconds(latency: Latency) -> list[str]:
    return [f"{value:.3f}" if latency.count else "-" for value in latency.percentiles_ms(PERCENTILES)]


def _side_by_side(columns: list[list[str]], width: int) -> list[Table]:
    """Lay the columns out in as many tables as needed to fit `width` without cutting a number."""
    names = ["latency in ms", "count", "per second", *map(_percentile_name, PERCENTILES)]
    groups: list[list[list[str]]] = []
    for column in columns:
        if groups and sum(max(map(len, one)) + COLUMN_GAP for one in (*groups[-1], column)) <= width:
            groups[-1].append(column)
        else:
            groups.append([names, column])
    tables = []
    for group in groups:
        (title, *headings), *rows = zip(*group, strict=True)
        numbers = (Column(heading, justify="right") for heading in headings)
        table = Table(title, *numbers, box=box.SIMPLE, pad_edge=False)
        for row in rows:
            table.add_row(*row, end_section=row[0] == "per second")
        tables.append(table)
    return tables


def _notes(result: LoadResult) -> list[str]:
    checked = result.checked
    found = [f"{checked.keys:,} keys"]
    if checked.puts:
        found.append(f"{checked.puts:,} writes counted")
    if checked.events:
        found.append(f"{checked.events:,} events")
    if checked.leases:
        found.append(f"{checked.leases:,} leases")
    lines = [f"checked: {', '.join(found)}"]
    if checked.unknown_outcomes:
        lines[0] += f"; {checked.unknown_outcomes:,} unanswered writes, either outcome accepted"
    if result.conflicts:
        lines.append(f"conflicts of guarded writes: {result.conflicts:,}")
    if result.load.rate is not None:
        lines.append(
            ", ".join(f"{count:,} {name}" for name, count in msgspec.structs.asdict(result.flow).items())
        )
    if result.limit:
        lines.append(_saturation(result))
    if result.connections_lost:
        pause = f"{'at least ' if result.is_pause_cut_short else ''}{result.longest_pause_ms:,.0f} ms"
        lines.append(
            f"connections lost: {result.connections_lost}; no responses for {pause}, timeouts included"
        )
    for text, count in list(result.failures.items())[:FAILURES_SHOWN]:
        lines.append(f"failed, {count:,} times: {text}")
    lines.append(
        f"generator: {result.generator_cpu_us_per_request:.1f} us of CPU per request, "
        f"{result.generator_cpu_seconds / result.seconds:.0%} of a core"
    )
    return lines


def _saturation(result: LoadResult) -> str:
    return (
        f"saturated: the rate was not reached, and {flow.LIMITS[result.limit]}. {flow.ADVICE[result.limit]}"
    )


def _percentile_name(percentile: float) -> str:
    return "max" if percentile == 100 else f"p{percentile:g}"
