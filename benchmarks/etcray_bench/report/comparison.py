"""Two results, point by point: what got better or worse, and what cannot be told from noise."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.report.cautions import Caution, cautions_of
from etcray_bench.report.intervals import HIGHER, LOWER, UNCLEAR, UNKNOWN, Contrast, contrast, estimate
from etcray_bench.report.lines import label
from etcray_bench.report.measures import STANDARD, at_least, better_when, figures_of, title_of, values
from etcray_bench.report.wording import change_cells, counted, listed, number
from etcray_bench.results.records import CODE, Point, Run, canonical
from etcray_bench.tables import BETTER, WORSE, Table

VERDICTS: Final = {
    WORSE: "worse",
    BETTER: "better",
    HIGHER: "higher",
    LOWER: "lower",
    UNCLEAR: "with no clear difference",
    UNKNOWN: "with too few repetitions to judge",
}
"""Each verdict's words in the summary, in the order of the table."""
TITLE: Final = "Geometric means and their ratio; up to 1 in 20 unchanged figures differs by chance"
HEADINGS: Final = ("experiment", "point", "measure", "before", "after", "ratio", "95 % CI", "verdict")

Key = tuple[str, str]
"""An experiment, and the canonical variables of a point."""


@dataclass(frozen=True, slots=True)
class Row:
    """One measure at one point."""

    experiment: str
    point: str
    measure: str
    contrast: Contrast
    better: str
    """HIGHER, LOWER, or empty if neither is known to be better."""
    title: str

    @property
    def verdict(self) -> str:
        if self.better and self.contrast.is_clear:
            return BETTER if self.contrast.verdict == self.better else WORSE
        return self.contrast.verdict


@dataclass(frozen=True, slots=True)
class Comparison:
    rows: tuple[Row, ...]
    only_before: tuple[str, ...]
    """Points that only the first result has."""
    only_after: tuple[str, ...]
    differences: tuple[str, ...]
    """Differences between the environments, which may also explain a change."""
    cautions: tuple[Caution, ...]
    code: tuple[str, ...]
    """Sentences that say whether the code differed."""
    unended: tuple[tuple[str, ...], ...]
    """The table's rows for pauses that have only a lower bound on either side."""


def compare(before: Sequence[Run], after: Sequence[Run]) -> Comparison:
    """Points match if experiment and variables are equal, and both are measured or both simulated. Raises
    LaboratoryError if one result is all measured and the other all simulated."""
    if {run.is_simulated for run in before}.isdisjoint(run.is_simulated for run in after):
        raise LaboratoryError(
            "one result is simulated and the other measured, so a difference would not be an effect of a "
            "change: read their reports side by side"
        )
    first, second = by_key(before), by_key(after)
    plans = {_experiment(run): run.plan for run in after}
    rows, unended = [], []
    for key in (key for key in first if key in second):
        old, new = first[key], second[key]
        for name in (*STANDARD, *figures_of(old.samples)):
            pair = (values(old.samples, name), values(new.samples, name))
            if all(pair):
                better, title = better_when(name, plans[key[0]]), title_of(name, new.samples)
                rows.append(Row(key[0], name_of(old), name, contrast(*pair), better, title))
            elif all(sides := (_side(old, name), _side(new, name))):
                unended.append((key[0], name_of(old), title_of(name), *sides, "", "", "a pause did not end"))
    compared = {row.experiment for row in rows} | {row[0] for row in unended}
    return Comparison(
        rows=tuple(rows),
        only_before=_only_in(first, second),
        only_after=_only_in(second, first),
        differences=(*environment_differences(before[-1], after[-1]), *_other_conditions(first, second)),
        cautions=(*_cautions("Before", before, compared), *_cautions("After", after, compared)),
        code=_code_sentences(before, after),
        unended=tuple(unended),
    )


def _experiment(run: Run) -> str:
    return f"{run.experiment} (simulated)" if run.is_simulated else run.experiment


def _side(point: Point, name: str) -> str:
    found = values(point.samples, name)
    return number(estimate(found).value) if found else at_least(point.samples, name)


def _only_in(points: Mapping[Key, Point], others: Mapping[Key, Point]) -> tuple[str, ...]:
    return tuple(f"{key[0]}: {name_of(point)}" for key, point in points.items() if key not in others)


def _cautions(side: str, runs: Sequence[Run], compared: set[str]) -> Iterator[Caution]:
    for run in runs:
        for caution in cautions_of(run) if _experiment(run) in compared else ():
            yield Caution(f"{side}, {run.experiment}: {caution.title}", caution.text)


def _code_sentences(before: Sequence[Run], after: Sequence[Run]) -> tuple[str, ...]:
    """The runs of one file need not have the same code, so each experiment may get its own sentence."""
    older = {run.experiment: run for run in before}
    found = {run.experiment: _code(older[run.experiment], run) for run in after if run.experiment in older}
    if len(texts := set(found.values())) == 1:
        return tuple(texts)
    return tuple(f"{name}: {text}" for name, text in found.items())


def _code(before: Run, after: Run) -> str:
    old, new = (run.environment.versions.get(CODE) for run in (before, after))
    if old is None or new is None:
        return "Whether etcray's code differed is not known: an earlier release recorded only its commit."
    return "etcray's code was the same." if old == new else f"etcray's code differed: {old} -> {new}."


def by_key(runs: Sequence[Run]) -> dict[Key, Point]:
    """The points that have samples; of points that several runs have, the newest one's."""
    return {
        (_experiment(run), canonical(point.variables)): point
        for run in runs
        for point in run.points
        if point.samples
    }


def name_of(point: Point) -> str:
    return label(point.variables, list(point.variables))


def environment_differences(before: Run, after: Run) -> list[str]:
    old, new = before.environment, after.environment
    pairs = {
        "commit": (old.commit, new.commit),
        "cpu": (f"{old.cpus} x {old.cpu_model}", f"{new.cpus} x {new.cpu_model}"),
        "kernel": (old.kernel, new.kernel),
        **{
            name: (old.versions.get(name, "none"), new.versions.get(name, "none"))
            for name in dict.fromkeys([*old.versions, *new.versions])
            if name != CODE
        },
    }
    return [f"{name}: {first} -> {second}" for name, (first, second) in pairs.items() if first != second]


def _other_conditions(first: Mapping[Key, Point], second: Mapping[Key, Point]) -> list[str]:
    """The conditions in which points with equal variables differ, each once."""
    pairs = [
        (one.samples[0].conditions, second[key].samples[0].conditions)
        for key, one in first.items()
        if key in second
    ]
    lines = (
        f"{name}: {old[name]} -> {new[name]}"
        for old, new in pairs
        for name in old
        if old[name] != new.get(name, old[name])
    )
    return list(dict.fromkeys(lines))


def headline(comparison: Comparison) -> str:
    verdicts = [row.verdict for row in comparison.rows]
    parts = [
        f"{verdicts.count(verdict)} {words}" for verdict, words in VERDICTS.items() if verdict in verdicts
    ]
    return f"The comparison of {counted(len(verdicts), 'figure')} finds {listed(parts)}."


def remarks(comparison: Comparison) -> list[str]:
    """Lines about the points and the environment in which the two results differ."""
    sides = (("first", comparison.only_before), ("second", comparison.only_after))
    lines = [f"Only in the {which}: {counted(len(points), 'point')}." for which, points in sides if points]
    return [*lines, *comparison.code, *comparison.differences]


def summary(comparison: Comparison) -> str:
    """The warnings and the headline, for a terminal."""
    warnings = [f"warning: {caution.title} {caution.text}" for caution in comparison.cautions]
    return "\n".join([*warnings, headline(comparison), *remarks(comparison)])


def cells(row: Row) -> tuple[str, ...]:
    found = row.contrast
    means = (number(found.before), number(found.after))
    return (row.experiment, row.point, row.title, *means, *change_cells(found), row.verdict)


def table(comparison: Comparison) -> Table:
    """The comparison as a table: clear changes first, and within a verdict in the order of the points."""
    rows = sorted(comparison.rows, key=lambda row: list(VERDICTS).index(row.verdict))
    return Table(TITLE, HEADINGS, [*comparison.unended, *map(cells, rows)], 3)
