"""Implements `etcray experiment simulate`."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from etcray_bench.commands.running import EXIT_INTERRUPTED, EXIT_SOME_FAILED
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.progress import Progress, name_of
from etcray_bench.report.wording import counted
from etcray_bench.results.environment import describe_environment, load_average
from etcray_bench.results.reading import read_runs
from etcray_bench.results.records import Plan, Point, Sample, Value, Variables, canonical
from etcray_bench.results.store import ResultsWriter, Stored, now
from etcray_bench.simulation import scenario as scenarios
from etcray_bench.simulation.distributions import table_of
from etcray_bench.simulation.outcome import SeedOutcome
from etcray_bench.simulation.seeds import Runner, runner_at
from etcray_bench.tables import print_table

NAME: Final = "simulate"
QUESTION: Final = "What does Raft do in virtual time?"
CAVEAT: Final = "All figures are simulated, in virtual time. CPU time is not modelled."
WITHOUT_VARIABLES: Final = ("fault=pause,chaos",)
SEEDS: Final = 20
SAVE_SECONDS: Final = 5.0
"""Finished seeds are stored this often, so an interrupted run loses little."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    seeds: range
    seconds: float
    results: Path
    address: str = ""
    fresh: bool = False

    def command(self, texts: Sequence[str], seeds: range) -> str:
        which = ["--seed", str(seeds.start)] if len(seeds) == 1 else ["--seeds", str(len(seeds))]
        return shlex.join(["etcray", "experiment", NAME, *texts, *which, "--seconds", repr(self.seconds)])


def seeds_of(count: int | None, only: int | None) -> range:
    if only is None:
        return range(count or SEEDS)
    if count is not None:
        raise LaboratoryError("--seed runs one seed: leave out --seeds")
    return range(only, only + 1)


def simulate(texts: Sequence[str], request: Request) -> None:
    """Exits with 1 at the first broken rule, and with 130 if it was interrupted."""
    if not __debug__:
        raise LaboratoryError("the simulation's checks are assertions: run Python without -O")
    texts = texts or WITHOUT_VARIABLES
    chosen = scenarios.parse(texts)
    points = [(point, scenarios.scenario_of(point, request.seconds)) for point in scenarios.points_of(chosen)]
    with runner_at(request.address) as runner, Progress() as progress:
        plan = _plan_of(chosen, request, request.command(texts, request.seeds))
        writer = ResultsWriter.begin(request.results, plan, describe_environment(), fresh=request.fresh)
        size = f"{counted(len(points), 'point')} of {counted(len(request.seeds), 'seed')}"
        progress.line(
            f"{NAME}: {size}, {'resuming ' * writer.is_resumed}run {writer.run_id} in {writer.path}"
        )
        progress.begin(len(points) * len(request.seeds))
        try:
            for point, scenario in points:
                if broken := _run_point(point, scenario, request.seeds, runner, writer, progress):
                    break
        except KeyboardInterrupt:
            progress.line("interrupted; run the same command to resume")
            sys.exit(EXIT_INTERRUPTED)
    writer.finish()
    if broken:
        _explain(point, broken, request, writer.run_id)
        sys.exit(EXIT_SOME_FAILED)
    (run,) = read_runs(request.results, writer.run_id)
    print_table(table_of(run), markdown=not sys.stdout.isatty())
    print(f"No rule of Raft was broken. {CAVEAT}")
    print(f"etcray experiment report {request.results} writes a report", file=sys.stderr)


def _plan_of(chosen: Mapping[str, tuple[Value, ...]], request: Request, command: str) -> Plan:
    return Plan(
        experiment=NAME,
        values=chosen,
        variables=tuple(chosen),
        repetitions=len(request.seeds),
        seconds=request.seconds,
        warmup_seconds=0.0,
        quick=False,
        question=QUESTION,
        digest=f"seeds from {request.seeds.start}",
        command=command,
        is_simulated=True,
    )


def _run_point(
    point: Variables,
    scenario: scenarios.Scenario,
    seeds: range,
    runner: Runner,
    writer: ResultsWriter,
    progress: Progress,
) -> SeedOutcome | None:
    """Run and store the seeds that the file lacks. Returns the first outcome that broke a rule."""
    samples: list[Sample] = []
    started_at, saved_at = now(), time.monotonic()

    def save(error: str = "") -> None:
        if samples:
            done = Point(
                variables=point,
                error=error,
                started_at=started_at,
                finished_at=now(),
                load_average=load_average(),
                samples=tuple(samples),
            )
            writer.add_points([done])
            samples.clear()

    stored = writer.done.get(canonical(point), Stored(0)).samples
    with closing(runner(scenario, seeds[stored:], seeds.start)) as outcomes:
        for number, outcome in enumerate(outcomes, stored):
            samples.append(outcome.sample)
            if outcome.violation:
                save(f"seed {seeds[number]}: {outcome.violation}")
                return outcome
            progress.measuring(point, number, len(seeds))
            progress.doing("simulating")
            progress.advance()
            if time.monotonic() > saved_at + SAVE_SECONDS:
                save()
                saved_at = time.monotonic()
    save()
    return None


def _explain(point: Variables, broken: SeedOutcome, request: Request, run_id: int) -> None:
    seed = int(broken.sample.conditions["seed"])
    title = f"seed {seed} ({name_of(point)}) broke a rule. {broken.violation}"
    print("The members' last steps:", *(f"  {line}" for line in broken.story), sep="\n")
    print(f"FAILED: {title}")
    again = request.command([f"{name}={value}" for name, value in point.items()], range(seed, seed + 1))
    print(f"To repeat it: {again}")
    path = request.results.with_name(f"{request.results.stem}-run{run_id}-seed{seed}.svg")
    try:
        from etcray_bench.report import figures

        figures.write_diagram(broken.sample, path, title)
    except LaboratoryError as error:
        print(f"There is no diagram: {error}")
    else:
        print(f"Its diagram: {path}")
