"""Warnings at the top of a report: reasons why its figures may not mean what they seem to."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from etcray_bench.load import flow
from etcray_bench.report.lines import in_order, only, varied_in
from etcray_bench.report.measures import P99, figures_of, has_too_few, lower_bounds
from etcray_bench.report.timelines import faults_of
from etcray_bench.report.wording import counted, number, settings
from etcray_bench.results.records import PAUSE, PLACES, PROBE_INTERVAL, REQUESTS_MIN, Run, Sample

OTHER_CORES_MIN: Final = 0.25
OTHER_SHARE_MIN: Final = 0.1
"""A machine is busy if other processes use this share of its cores, and at least OTHER_CORES_MIN."""
LOAD_PER_CORE_MIN: Final = 0.5
"""The threshold for the load average, used for files without `machine.` figures."""
NAMED_POINTS_MAX: Final = 3
WORKING_ROLES: Final = ("leader", "followers", "gateway", "history")


@dataclass(frozen=True, slots=True)
class Caution:
    title: str
    text: str
    """The evidence, the consequence and the remedy."""


def cautions_of(run: Run) -> list[Caution]:
    """The machine has no effect on a simulation."""
    of_machines = (_without_probes, _busy, _shared_cores, _generator, _failed_requests, _few_requests)
    checks = (_unended, *([_simulated] if run.is_simulated else of_machines), _repetitions)
    return [*_saturated(run), *(caution for check in checks if (caution := check(run)))]


def _saturated(run: Run) -> Iterator[Caution]:
    def has(limit: str, sample: Sample) -> bool:
        return flow.limit_in(sample.figures) == limit

    for limit, text in flow.LIMITS.items():
        if where := _where(run, partial(has, limit)):
            yield Caution("The rate was not reached.", f"{text.capitalize()} {where}. {flow.ADVICE[limit]}.")


def _samples(run: Run) -> list[Sample]:
    return [sample for point in run.points for sample in point.samples]


def _where(run: Run, holds: Callable[[Sample], bool]) -> str:
    """A phrase that names the repetitions and points for which `holds` is true; empty if there are none."""
    samples = _samples(run)
    count = sum(map(holds, samples))
    if count == len(samples):
        return "in every repetition" if count else ""
    points = [point for point in in_order(run) if any(map(holds, point.samples))]
    names = [settings(only(point.variables, varied_in(run))) for point in points[:NAMED_POINTS_MAX]]
    if len(points) > NAMED_POINTS_MAX:
        names.append(f"{len(points) - NAMED_POINTS_MAX} more")
    named = f" ({'; '.join(names)})" if len(points) < len(run.points) else ""
    return f"in {count} of {len(samples)} repetitions{named}" if count else ""


def _unended(run: Run) -> Caution | None:
    def bounds(sample: Sample) -> list[float]:
        return [bound for name in figures_of([sample]) for bound in lower_bounds([sample], name)]

    if not (where := _where(run, lambda sample: bool(bounds(sample)))):
        return None
    least = min(bound for sample in _samples(run) for bound in bounds(sample))
    return Caution(
        "A pause did not end.",
        f"It lasted at least {number(least)} ms {where}. Such a point has only a lower bound, and is left "
        "out of means, ratios and headlines. Raise --seconds to wait longer.",
    )


def _simulated(run: Run) -> Caution:
    return Caution(
        "These figures are simulated.",
        "Raft ran in virtual time, and each repetition is a seed. CPU time is not modelled, so they show "
        "what the protocol, the network and the disks cost, and not what a cluster can serve.",
    )


def _few_requests(run: Run) -> Caution | None:
    if not (where := _where(run, lambda sample: has_too_few([sample], P99))):
        return None
    return Caution(
        "There are too few requests for a p99.",
        f"Fewer than {REQUESTS_MIN['p99']} were answered {where}, so it is left out. Raise --seconds.",
    )


def _without_probes(run: Run) -> Caution | None:
    def lacks_probes(sample: Sample) -> bool:
        has_pause = PAUSE in sample.figures and bool(faults_of(sample))
        return has_pause and PROBE_INTERVAL not in sample.conditions

    if not any(map(lacks_probes, _samples(run))):
        return None
    return Caution(
        "The pauses were measured without probes.",
        "An earlier release counted its clients' timeouts in a pause, and cut it off at the end of the "
        "measured time. Repeat the run.",
    )


def _busy(run: Run) -> Caution | None:
    name, machine = "machine.other_cores", run.environment
    others = [sample.figures[name] for sample in _samples(run) if name in sample.figures]
    least = max(OTHER_CORES_MIN, OTHER_SHARE_MIN * machine.cpus)
    if where := _where(run, lambda sample: sample.figures.get(name, 0.0) >= least):
        evidence = f"Other processes used up to {number(max(others))} cores {where}."
    elif not others and machine.load_average >= LOAD_PER_CORE_MIN * machine.cpus:
        cores = counted(machine.cpus, "core")
        evidence = f"The load average was {machine.load_average:.2f} on {cores} when the run began."
    else:
        return None
    return Caution("The machine was busy.", f"{evidence} Repeat the run on an idle machine.")


def _is_local(sample: Sample) -> bool:
    return all(event.name != PLACES for event in sample.events)


def _shared_cores(run: Run) -> Caution | None:
    def shares(sample: Sample) -> bool:
        if "machine.shared_cores" in sample.figures:
            return bool(sample.figures["machine.shared_cores"])
        servers = sum(use.processes for role, use in sample.roles.items() if role in WORKING_ROLES)
        return _is_local(sample) and servers > 0 and servers + 1 > run.environment.cpus

    if not (where := _where(run, shares)):
        return None
    busiest = max(sample.figures.get("machine.busy_share", 0.0) for sample in _samples(run) if shares(sample))
    busy = f", and the cores were up to {100 * busiest:.0f} % busy" if busiest else ""
    return Caution(
        "Roles shared cores.",
        f"A machine had fewer cores than members, gateways and load generators {where}{busy}. Processes "
        "compete for CPU there, so these figures do not show how separate machines would scale.",
    )


def _generator(run: Run) -> Caution | None:
    def share(sample: Sample) -> float:
        # Older files have only the sum over all generators, and one generator if nothing ran elsewhere.
        total = sample.generator_cpu_seconds / sample.seconds if _is_local(sample) and sample.seconds else 0.0
        return sample.figures.get("machine.generator_share", total)

    if not (where := _where(run, lambda sample: share(sample) >= flow.GENERATOR_CPU_SHARE_MAX)):
        return None
    return Caution(
        "The load generator was the bottleneck.",
        f"A generator process used up to {100 * max(map(share, _samples(run))):.0f} % of a core {where}. The "
        "cluster may be faster than measured. Raise the variable `processes`, or compile the generator.",
    )


def _failed_requests(run: Run) -> Caution | None:
    """Warn of failed requests, except in samples with an injected fault."""

    def failed(sample: Sample) -> bool:
        return sample.failures > 0 and not faults_of(sample)

    if not (where := _where(run, failed)):
        return None
    samples = list(filter(failed, _samples(run)))
    first = f" The first error was: {samples[0].first_failure}" if samples[0].first_failure else ""
    count = counted(sum(sample.failures for sample in samples), "request")
    return Caution("Requests failed.", f"{count} failed {where}.{first}")


def _repetitions(run: Run) -> Caution | None:
    fewest = min((len(point.samples) for point in run.points if point.samples), default=0)
    consequence = {
        1: "one repetition, which gives no confidence interval to tell a difference from noise",
        2: "two repetitions, which give very wide confidence intervals",
    }.get(fewest)
    if consequence is None:
        return None
    count = sum(len(point.samples) == fewest for point in run.points)
    which = "Every point has" if count == len(run.points) else f"{count} of {len(run.points)} points had"
    remedy = "Use more seeds" if run.is_simulated else "Use --repetitions 5"
    return Caution("There are too few repetitions.", f"{which} {consequence}. {remedy}.")
