"""What the commands of `etcray experiment` do."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from etcray.client.retry import parse_endpoints
from etcray_bench.errors import LaboratoryError
from etcray_bench.etcd import EtcdNotFoundError, find_etcd
from etcray_bench.experiments.commands import Wishes
from etcray_bench.experiments.experiment import Experiment, Settings, shown
from etcray_bench.experiments.progress import Progress
from etcray_bench.experiments.registry import experiments, find
from etcray_bench.experiments.sweep import sweep
from etcray_bench.experiments.versus_etcd import LONG_LOADS, VersusEtcd
from etcray_bench.report.tables import Table, print_table
from etcray_bench.results.environment import describe_environment
from etcray_bench.results.reading import parse_source, read_runs, read_source
from etcray_bench.results.records import Plan, Value, canonical
from etcray_bench.results.store import ResultsWriter
from etcray_bench.systems.spec import ETCD, ETCRAY

WARMUP_SECONDS: Final = 2.0
QUICK_WARMUP_SECONDS: Final = 0.5
EXIT_SOME_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130
HEAD_BYTES: Final = 512
"""Enough of a file to recognize a report or a database."""


def show_list() -> None:
    rows = []
    for experiment in experiments().values():
        name = experiment.name
        if experiment.command:
            name += f"\n(etcray experiment {experiment.command})"
        variables = "\n".join(
            f"{variable.name}={','.join(shown(value).replace(',', '_') for value in variable.values)}"
            for variable in experiment.variables
        )
        rows.append((name, experiment.question, variables))
    print_table(Table("", ("experiment", "question", "variables"), rows, 3))


def parse_settings(experiment: Experiment, texts: Sequence[str]) -> dict[str, tuple[Value, ...]]:
    """`members=1,3` and so on. Raises LaboratoryError."""
    chosen: dict[str, tuple[Value, ...]] = {}
    for text in texts:
        name, mark, values = text.partition("=")
        if not mark:
            raise LaboratoryError(f"--set {text}: expected VARIABLE=VALUE,...")
        chosen[name] = experiment.variable(name).parse(values)
        if not chosen[name]:
            raise LaboratoryError(f"--set {text}: there is no value")
    return chosen


def run(name: str, texts: Sequence[str], wishes: Wishes, address: str) -> None:
    """Exits with 1 if points have failed, with 130 if it was interrupted."""
    experiment = find(name)
    if experiment.command:
        raise LaboratoryError(f"{name} has a command of its own: etcray experiment {experiment.command}")
    chosen = parse_settings(experiment, texts)
    run_id, failed = carry_out(experiment, chosen, wishes, address)
    (found,) = read_runs(wishes.results, run_id)
    if (summary := experiment.summary(found.points)) is not None:
        print_table(summary, markdown=not sys.stdout.isatty())
    print(f"etcray experiment report {wishes.results} writes a report", file=sys.stderr)
    if failed:
        sys.exit(EXIT_SOME_FAILED)


def carry_out(
    experiment: Experiment,
    chosen: Mapping[str, Sequence[Value]],
    wishes: Wishes,
    address: str = "",
    given: Mapping[str, tuple[str, ...]] | None = None,
) -> tuple[int, int]:
    """Sweep over all points; returns the number of the run, and how many points have failed. Exits if it is
    interrupted."""
    points = experiment.points(chosen, quick=wishes.quick)
    if not points:
        raise LaboratoryError(f"{experiment.name} has no points with these values")
    plan = plan_of(experiment, points, wishes, address, given or {})
    etcd = find_program(plan.etcd) if plan.etcd else None
    environment = describe_environment(etcd=etcd)
    if wishes.data_dir is not None:
        wishes.data_dir.mkdir(parents=True, exist_ok=True)
    writer = ResultsWriter.begin(wishes.results, plan, environment, fresh=wishes.fresh)
    with (
        Progress() as progress,
        tempfile.TemporaryDirectory(prefix="etcray-experiment-", dir=wishes.data_dir) as directory,
    ):
        settings = Settings(
            seconds=plan.seconds,
            warmup_seconds=plan.warmup_seconds,
            repetitions=plan.repetitions,
            quick=wishes.quick,
            address=address,
            given=plan.given,
            etcd=etcd,
            directory=Path(directory),
        )
        number = f"run {writer.run_id} in {wishes.results}"
        if writer.is_resumed:
            had = sum(canonical(point) in writer.done for point in points)
            progress.line(f"{experiment.name}: resuming {number}, which has {had} of {len(points)} points")
        else:
            progress.line(f"{experiment.name}: {len(points)} points, {number}")
        if writer.left_behind is not None:
            progress.line(f"run {writer.left_behind} was interrupted at another commit, and is not resumed")
        try:
            measured = sweep(experiment, points, settings, writer, progress)
        except KeyboardInterrupt:
            progress.line("interrupted; run the same command to resume")
            sys.exit(EXIT_INTERRUPTED)
    failed = sum(bool(point.error) for point in measured)
    note = f", {failed} FAILED" if failed else ""
    print(f"{experiment.name}: {len(measured)} points measured{note}, {number}", file=sys.stderr)
    return writer.run_id, failed


def needs_etcd(points: Sequence[Mapping[str, Value]]) -> bool:
    """Whether one of the points is about it."""
    return any(point.get("system") == "etcd" for point in points)


def find_program(choice: str) -> Path:
    """Raises LaboratoryError if there is no such etcd."""
    try:
        return find_etcd(choice)
    except EtcdNotFoundError as error:
        raise LaboratoryError(
            f"no etcd to compare with: {error}. Install etcd (Debian: etcd-server) or pass --etcd PATH; "
            "--set system=etcray leaves etcd out"
        ) from error


def plan_of(
    experiment: Experiment,
    points: Sequence[Mapping[str, Value]],
    wishes: Wishes,
    address: str,
    given: Mapping[str, tuple[str, ...]],
) -> Plan:
    quick = wishes.quick
    values = {
        variable.name: tuple(dict.fromkeys(point[variable.name] for point in points))
        for variable in experiment.variables
    }
    seconds = experiment.quick_seconds if quick else experiment.seconds
    warmup = QUICK_WARMUP_SECONDS if quick else WARMUP_SECONDS
    repetitions = experiment.quick_repetitions if quick else experiment.repetitions
    return Plan(
        experiment=experiment.name,
        values=values,
        repetitions=wishes.repetitions or repetitions,
        seconds=seconds if wishes.seconds is None else wishes.seconds,
        warmup_seconds=warmup if wishes.warmup_seconds is None else wishes.warmup_seconds,
        quick=quick,
        address=address,
        etcd=wishes.etcd if needs_etcd(points) and "etcd" not in given else "",
        given=given,
    )


def versus_etcd(
    load: str | None, wishes: Wishes, endpoints: Mapping[str, str], *, markdown: bool, transport: str = ""
) -> None:
    """Sweep, then print the tables. `endpoints` are by system, and empty for one that is to be started. Exits
    with 1 if points have failed."""
    from etcray_bench.report import versus
    from etcray_bench.report.contents import environment_of

    experiment = VersusEtcd()
    chosen = {} if load is None else {"load": experiment.parse_loads(load)}
    if endpoints.get(ETCRAY):
        if transport:
            raise LaboratoryError("--transport cannot be combined with endpoints")
        chosen["system"] = (ETCD, ETCRAY)
    elif transport:
        chosen["system"] = experiment.parse_transports(transport)
    try:
        given = {system: parse_endpoints(text) for system, text in endpoints.items() if text}
    except ValueError as error:
        raise LaboratoryError(str(error)) from error
    if given and (own := [name for name in chosen.get("load", ()) if name in LONG_LOADS]):
        raise LaboratoryError(f"{own[0]} starts its own clusters: omit the endpoints")
    run_id, failed = carry_out(experiment, chosen, wishes, given=given)
    (found,) = read_runs(wishes.results, run_id)
    for table in versus.tables_of(found):
        print_table(table, markdown=markdown)
    if markdown:
        print("\n".join(f"- {name}: {text}" for name, text in environment_of(found).items()))
    if failed:
        sys.exit(EXIT_SOME_FAILED)


def report(source: str, output: Path | None) -> None:
    from etcray_bench.report import contents, page

    path, run_id = parse_source(source)
    runs = read_source(source)
    target = output or path.with_suffix(".html")
    _check_replaceable(target, is_named=output is not None)
    if target.suffix == ".json":
        all_runs = [run for run in read_runs(path, run_id) if run.points]
        target.write_bytes(contents.report_json(all_runs, path.name))
    else:
        target.write_text(page.report_page(runs, path.name))
    print(target)


def compare(before: str, after: str, output: Path | None) -> None:
    from etcray_bench.report import comparison

    found = comparison.compare(read_source(before), read_source(after))
    if not found.rows:
        raise LaboratoryError(f"{before} and {after} have no point in common")
    print_table(comparison.table(found))
    print(comparison.summary(found))
    if output is not None:
        from etcray_bench.report import page

        _check_replaceable(output, is_named=True)
        output.write_text(page.comparison_page(found, before, after))
        print(output)


def _check_replaceable(target: Path, *, is_named: bool) -> None:
    """A report replaces an earlier report, or a file that --output names, but never a database of results."""
    if not target.is_file():
        return
    with target.open("rb") as file:
        head = file.read(HEAD_BYTES)
    if head[8:12] == b"DUCK":
        raise LaboratoryError(
            f"{target} is a DuckDB database and is not overwritten: choose another --output"
        )
    if not is_named and b"<title>etcray laboratory" not in head:
        raise LaboratoryError(f"{target} exists and is not an etcray report: choose a file with --output")
