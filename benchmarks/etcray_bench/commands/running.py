"""Implements `etcray experiment` list, variables, run, sweep, versus-etcd, report and compare."""

from __future__ import annotations

import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from threading import current_thread, main_thread
from typing import Final

from etcray.client.core.retry import parse_endpoints
from etcray_bench.catalog.registry import experiments, find
from etcray_bench.catalog.versus_etcd import LONG_LOADS, VersusEtcd
from etcray_bench.commands.options import RunOptions
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import files, variables
from etcray_bench.experiments.checking import parse_settings
from etcray_bench.experiments.experiment import Experiment, shown
from etcray_bench.experiments.runner import Request, run_experiment
from etcray_bench.report import conditions, summary
from etcray_bench.report.contents import environment_of
from etcray_bench.results.reading import parse_source, read_runs, read_source
from etcray_bench.results.records import Run, Value
from etcray_bench.systems.spec import ETCD, ETCRAY
from etcray_bench.tables import Table, print_table

EXIT_SOME_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130
VALUES_LISTED_MAX: Final = 20
HEAD_BYTES: Final = 512
"""This much of a file is enough to recognize a report or a database."""
OWN_TITLES: Final = (b"<title>etcray laboratory", b"tEXtTitle\0etcray laboratory")
"""A report has one of these near its start: the first in HTML and SVG, the second in PNG."""


def show_list() -> None:
    rows = []
    for experiment in experiments().values():
        name = experiment.name
        if experiment.command:
            name += f"\n(etcray experiment {experiment.command})"
        listed = "\n".join(f"{one.name}={_listed(one.values)}" for one in experiment.variables)
        rows.append((name, experiment.question, listed))
    print_table(Table("", ("experiment", "question", "variables"), rows, 3))


def _listed(values: Sequence[Value]) -> str:
    first = ",".join(shown(value).replace(",", "_") for value in values[:VALUES_LISTED_MAX])
    left = len(values) - VALUES_LISTED_MAX
    return f"{first} and {left} more" if left > 0 else first


def show_variables() -> None:
    rows = [
        (name, setting.kind, setting.default)
        for name, setting in variables.SETTINGS.items()
        if name not in variables.INTERNAL
    ]
    print_table(Table("", ("variable", "of the", "default"), rows, 3))


def run(name: str, texts: Sequence[str], options: RunOptions, address: str) -> None:
    """Exits with 1 if points have failed, and with 130 if it was interrupted."""
    experiment = files.load(name) if files.is_file(name) else find(name)
    if experiment.command:
        raise LaboratoryError(f"{name} has a command of its own: etcray experiment {experiment.command}")
    experiment = experiment.variant([text.partition("=")[0] for text in texts])
    words = ["run", name, *(word for text in texts for word in ("--set", text))]
    request = Request(**asdict(options), address=address, words=words)
    _run_and_print(experiment, parse_settings(experiment, texts), request)


def sweep(texts: Sequence[str], name: str, options: RunOptions, address: str) -> None:
    """The exit codes are those of `run`."""
    chosen = parse_settings(Experiment(name), texts)
    if len(chosen) < len(texts):
        raise LaboratoryError("a variable is given twice: separate its values by commas")
    varied = [variable.replace("_", " ") for variable, values in chosen.items() if len(set(values)) > 1]
    listed = " and ".join(filter(None, [", ".join(varied[:-1]), *varied[-1:]]))
    question = f"How do throughput and latency depend on {listed}?" if varied else "How fast is it?"
    experiment = Experiment(name, question, variables=chosen)
    words = ["sweep", *texts, "--name", name]
    _run_and_print(experiment, {}, Request(**asdict(options), address=address, words=words))


def _run_and_print(experiment: Experiment, chosen: Mapping[str, Sequence[Value]], request: Request) -> None:
    found = _run_with_signals(experiment, chosen, request)
    if (table := experiment.summary(found.points) or summary.table_of(found)).rows:
        print_table(table, markdown=not sys.stdout.isatty())
    _print_conditions(found)
    print(summary.text_of(found))
    print(f"etcray experiment report {request.results} writes a report", file=sys.stderr)
    if any(point.error for point in found.points):
        sys.exit(EXIT_SOME_FAILED)


def _print_conditions(found: Run) -> None:
    """Print what has to be published with the figures, as a list in Markdown."""
    named = [*conditions.table(found).rows, *environment_of(found).items()]
    print(f"- {conditions.sentence(found)}", *(f"- {name}: {text}" for name, text in named), sep="\n")


def _run_with_signals(experiment: Experiment, chosen: Mapping[str, Sequence[Value]], request: Request) -> Run:
    """SIGTERM and SIGHUP stop the clusters as Ctrl-C does, unless they are ignored, as under nohup."""
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) == signal.SIG_DFL and current_thread() is main_thread():
                signal.signal(number, signal.default_int_handler)
                stack.callback(signal.signal, number, signal.SIG_DFL)
        try:
            return run_experiment(experiment, chosen, request)
        except KeyboardInterrupt:
            sys.exit(EXIT_INTERRUPTED)


def versus_etcd(
    load: str | None,
    options: RunOptions,
    endpoints: Mapping[str, str],
    *,
    markdown: bool,
    transport: str = "",
) -> None:
    """Sweep, then print the tables. `endpoints` are by system, and empty for one that is to be started. Exits
    with 1 if points have failed."""
    from etcray_bench.report import versus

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
    words = [
        "versus-etcd",
        *(["--load", load] if load else []),
        *(["--transport", transport] if transport else []),
    ]
    found = _run_with_signals(experiment, chosen, Request(**asdict(options), given=given, words=words))
    for table in versus.tables_of(found):
        print_table(table, markdown=markdown)
    _print_conditions(found)
    for warning in summary.warnings_of(found):
        print(warning, file=sys.stderr)
    if any(point.error for point in found.points):
        sys.exit(EXIT_SOME_FAILED)


def report(source: str, output: Path | None) -> None:
    from etcray_bench.report import contents, figures, page

    path, run_id = parse_source(source)
    runs = read_source(source)
    target = output or path.with_suffix(".html")
    if target.suffix.lower() in figures.SUFFIXES:
        written = figures.files_of(runs, target)
    elif target.suffix == ".json":
        all_runs = [run for run in read_runs(path, run_id) if run.points]
        written = {target: contents.report_json(all_runs, path.name)}
    else:
        _refuse_image(target, ".html, .pdf, .svg, .png or .json")
        written = {target: page.report_page(runs, path.name).encode()}
    for file in written:
        _check_replaceable(file, is_named=file == output)
    for file, content in written.items():
        file.write_bytes(content)
        print(file)


def _refuse_image(target: Path, supported: str) -> None:
    if target.suffix.lower() in (".pdf", ".svg", ".png", ".jpg", ".jpeg", ".eps"):
        raise LaboratoryError(f"this command cannot write {target.suffix}: let the name end in {supported}")


def compare(before: str, after: str, output: Path | None) -> None:
    from etcray_bench.report import comparison

    found = comparison.compare(read_source(before), read_source(after))
    if not found.rows:
        raise LaboratoryError(f"{before} and {after} have no point in common")
    print_table(comparison.table(found))
    print(comparison.summary(found))
    if output is not None:
        from etcray_bench.report import page

        _refuse_image(output, ".html")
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
    if not is_named and not any(title in head for title in OWN_TITLES):
        raise LaboratoryError(f"{target} exists and is not an etcray report: choose a file with --output")
