"""The options of a run's clusters and loads, as its samples have stored them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray_bench.report.lines import in_order, only, varied_in
from etcray_bench.report.wording import counted, settings
from etcray_bench.results.records import Point, Run, Value, Variables, canonical
from etcray_bench.systems.spec import ETCD
from etcray_bench.tables import Table

MAIN: Final = (
    *("system", "members", "gateways", "transport", "durability", "history", "file_system", "ray_nodes"),
    *("workload", "clients", "keys", "value_bytes", "faults"),
)
"""Named first, also when they have their defaults."""
DURATIONS: Final = ("seconds", "warmup_seconds")


def _of(run: Run, point: Point) -> Variables:
    """A file of an earlier release has only the options that the experiment set."""
    stored = point.samples[0].conditions if point.samples else {}
    elsewhere = "seed" if run.is_simulated else "hardware"  # pictures and `environment_of` name these
    stored = {name: value for name, value in stored.items() if name != elsewhere}
    return stored or {**run.plan.options.get(canonical(point.variables), {}), **point.variables}


def _measured(run: Run) -> list[Point]:
    return [point for point in in_order(run) if point.samples] or list(run.points)


def _fixed(run: Run) -> dict[str, Value]:
    """The conditions that all points share. Those that etcd lacks count if all points of etcray agree."""
    points = [_of(run, point) for point in _measured(run)]
    ours = [one for one in points if one.get("system") != ETCD] or points
    return {
        name: value
        for name, value in (ours[0] if ours else {}).items()
        if all(name in one for one in ours) and all(one.get(name, value) == value for one in points)
    }


def _named(run: Run) -> list[str]:
    chosen = (name for options in run.plan.options.values() for name in options)
    return [name for name in dict.fromkeys([*MAIN, *chosen]) if name not in DURATIONS]


def sentence(run: Run) -> str:
    """How the run was measured, with the main and the chosen conditions that all its points share."""
    plan, varied = run.plan, varied_in(run)
    state = ("" if run.finished_at else ", not finished") + (", quick" if plan.quick else "")
    constants = {
        name: value for one in run.points for name, value in one.variables.items() if name not in varied
    }
    fixed = only(_fixed(run), [name for name in _named(run) if name not in varied]) | constants
    each = f"{counted(plan.repetitions, 'repetition')} of {plan.seconds:g} s"
    each += f" after {plan.warmup_seconds:g} s of warm-up"
    if run.is_simulated:
        each = f"{counted(plan.repetitions, 'simulated seed')} of {plan.seconds:g} s of virtual time"
    return (
        f"{run.experiment}, run {run.run_id} of {run.started_at:%Y-%m-%d %H:%M} UTC{state}: "
        f"{counted(len(run.points), 'point')}, {each}"
        f"{f', with {settings(fixed)}' if fixed else ''}"
    )


def others(run: Run) -> dict[str, str]:
    """The shared conditions that `sentence` leaves out, as an entry of the environment."""
    said = {*_named(run), *DURATIONS}
    rest = ", ".join(f"{name}={value}" for name, value in _fixed(run).items() if name not in said)
    return {"other options": rest} if rest else {}


def table(run: Run) -> Table:
    """The conditions that differ between points. Each is listed by the one variable that decides it, or
    else by point."""
    points, varied, fixed = _measured(run), varied_in(run), _fixed(run)
    conditions = [_of(run, point) for point in points]
    names = dict.fromkeys([*MAIN, *(name for one in conditions for name in one)])
    rows: dict[tuple[str, ...], dict[str, dict[str, Value]]] = {}
    for name in names:
        if name in fixed and name not in DURATIONS:
            continue
        by = next(((one,) for one in varied if _decides(one, name, points, conditions)), tuple(varied))
        for point, value in _unsaid(run, name, points, conditions):
            where = settings(only(point.variables, by)) or "all points"
            rows.setdefault(by, {}).setdefault(where, {})[name] = value
    cells = [(where, settings(found)) for group in rows.values() for where, found in group.items()]
    return Table("Conditions that differ between points", ("with", "conditions"), cells, 2)


def _unsaid(
    run: Run, name: str, points: Sequence[Point], conditions: Sequence[Variables]
) -> list[tuple[Point, Value]]:
    """The condition's value at each point, unless the plan or the point's variables already give it."""
    if name == "value_bytes_max" and all(one.get(name) == one.get("value_bytes") for one in conditions):
        return []
    planned = getattr(run.plan, name) if name in DURATIONS else None
    return [
        (point, one[name])
        for point, one in zip(points, conditions, strict=True)
        if name in one and one[name] not in (planned, point.variables.get(name))
    ]


def _decides(variable: str, name: str, points: Sequence[Point], conditions: Sequence[Variables]) -> bool:
    pairs = {
        (point.variables.get(variable), one.get(name))
        for point, one in zip(points, conditions, strict=True)
        if name in one or one.get("system") != ETCD
    }
    return len(pairs) == len({value for value, _ in pairs})
