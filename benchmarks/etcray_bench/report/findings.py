"""What a plot shows, in sentences. A difference is stated only if its confidence interval supports it.

Without an interval, a sentence only reports the figures, in the past tense. `cautions` warns of that once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from statistics import median
from typing import Final

from etcray.support.quantities import OFF
from etcray_bench.experiments.experiment import Plot
from etcray_bench.load import flow
from etcray_bench.report.intervals import HIGHER, LOWER, UNCLEAR, UNKNOWN, Contrast, contrast, estimate
from etcray_bench.report.lines import Line, Mark, Panel, are_numbers
from etcray_bench.report.measures import (
    P50,
    THROUGHPUT,
    Quantity,
    counted_in,
    repetition_in,
    title_of,
    values,
)
from etcray_bench.report.wording import (
    counted,
    interval,
    listed,
    number,
    sentence,
    settings,
    with_interval,
)
from etcray_bench.results.records import Variables

SENTENCES_MAX: Final = 6
"""Sentences for one plot. More comparisons are only counted, and listed in the table of ratios."""


@dataclass(frozen=True, slots=True)
class Pair:
    """Two points that are compared in one measure."""

    measure: str
    before: Mark
    after: Mark

    @property
    def contrast(self) -> Contrast:
        return contrast(self.before.values, self.after.values)

    @property
    def common(self) -> Variables:
        return {name: v for name, v in self.before.variables.items() if self.after.variables.get(name) == v}

    @property
    def sides(self) -> tuple[str, str]:
        """The settings in which the two differ."""
        common = self.common
        first, second = (
            settings({name: value for name, value in mark.variables.items() if name not in common})
            for mark in (self.before, self.after)
        )
        return first, second


@dataclass(frozen=True, slots=True)
class Finding:
    sentences: Sequence[str]
    """The first is the headline."""
    pairs: Sequence[Pair] = ()
    """The table of ratios shows these pairs."""


def quantity_of(plot: Plot) -> Quantity:
    """A plot of throughput may name another unit than requests."""
    quantity = Quantity.of(plot.y)
    return replace(quantity, unit=plot.y_label) if plot.y == THROUGHPUT else quantity


def describe_change(quantity: Quantity, found: Contrast, before: str, after: str) -> str:
    """Describe a change in a sentence. `before` and `after` name the two conditions, each with its
    preposition: `with 3 members`."""
    again = number(found.after) if " " in quantity.unit else quantity.amount(found.after)
    first, second = f"{quantity.amount(found.before)} {before}", f"{again} {after}"
    if found.verdict == UNKNOWN:
        return f"{quantity.subject} was {first} and {second}"
    if found.verdict == UNCLEAR:
        what = "ratio" if found.is_ratio else "difference"
        return (
            f"there is no clear difference in {quantity.subject} between {first} and {second} "
            f"(95 % CI of the {what}: {interval(found.change)})"
        )
    verb = "rises" if found.verdict == HIGHER else "falls"
    change = "a ratio of" if found.is_ratio else "a difference of"
    return f"{quantity.subject} {verb} from {first} to {second}, {change} {with_interval(found.change)}"


def _remark(mark: Mark) -> str:
    return f" (saturated: {flow.LIMITS[mark.limit]})" if mark.limit else ""


def _compared(pair: Pair, plot: Plot) -> str:
    before, after = pair.sides
    text = describe_change(
        quantity_of(plot),
        pair.contrast,
        f"with {before}{_remark(pair.before)}",
        f"with {after}{_remark(pair.after)}",
    )
    return sentence(text, pair.common)


def _alone(mark: Mark, plot: Plot) -> str:
    quantity = quantity_of(plot)
    return sentence(
        f"{quantity.subject} is {with_interval(mark.estimate, quantity.unit)}{_remark(mark)}", mark.variables
    )


def _finding(panel: Panel, plot: Plot, stated: Sequence[tuple[Pair, str]], pairs: Sequence[Pair]) -> Finding:
    """Clear differences come first, and of those the one with the largest baseline. The size of a difference
    plays no part: choosing the largest would favour noise."""
    if not stated:
        return Finding([_alone(mark, plot) for mark in panel.marks[:SENTENCES_MAX]])
    if len(stated) > SENTENCES_MAX:
        return Finding([_tally([pair for pair, _ in stated], panel, plot)], pairs)
    ranked = sorted(stated, key=lambda one: (not one[0].contrast.is_clear, -one[0].before.middle))
    return Finding([text for _, text in ranked], pairs)


def _tally(pairs: Sequence[Pair], panel: Panel, plot: Plot) -> str:
    verdicts = [pair.contrast.verdict for pair in pairs]
    words = {
        HIGHER: "is higher in",
        LOWER: "is lower in",
        UNCLEAR: "shows no clear difference in",
        UNKNOWN: "has too few repetitions to judge in",
    }
    parts = [f"{text} {verdicts.count(verdict)}" for verdict, text in words.items() if verdict in verdicts]
    baselines, others = (list(dict.fromkeys(pair.sides[side] for pair in pairs)) for side in (0, 1))
    subject = quantity_of(plot).subject + (f" with {' or '.join(others)}" if len(others) <= 2 else "")
    text = f"{subject}, compared with {' or '.join(baselines)}, {listed(parts)} of {len(pairs)} cases"
    return sentence(text, panel.common)


def along(panel: Panel, plot: Plot) -> Finding:
    """Compare each line's points with its first. On a numeric axis, only the last point gets a sentence."""
    lines = [line for line in panel.lines if len(line.marks) > 1]
    if not lines and len(panel.lines) > 1:
        return across(panel, plot)
    pairs = [Pair(plot.y, line.marks[0], mark) for line in lines for mark in line.marks[1:]]
    if are_numbers(panel.xs):
        return _finding(panel, plot, [_trend(line, plot) for line in lines], pairs)
    return _finding(panel, plot, [(pair, _compared(pair, plot)) for pair in pairs], pairs)


def _trend(line: Line, plot: Plot) -> tuple[Pair, str]:
    first, *between, last = line.marks
    pair = Pair(plot.y, first, last)
    text = _compared(pair, plot)
    if plot.ideal == "linear" and float(first.x) > 0 and pair.contrast.verdict != UNKNOWN:
        text += f" Linear scaling would give a ratio of {number(float(last.x) / float(first.x))}."
    for word, verdict, pick in (("peak", HIGHER, max), ("minimum", LOWER, min)):
        turn = pick(between, key=lambda mark: mark.middle, default=None)
        if turn and all(contrast(end.values, turn.values).verdict == verdict for end in (first, last)):
            text += f" Between them is a {word} of {number(turn.middle)} with {settings({plot.x: turn.x})}."
    return pair, text


def across(panel: Panel, plot: Plot) -> Finding:
    """Compare each line with the first line, at every x."""
    first, *others = panel.lines
    if not others:
        return along(panel, plot)
    base = {mark.x: mark for mark in first.marks}
    pairs = [Pair(plot.y, base[mark.x], mark) for line in others for mark in line.marks if mark.x in base]
    return _finding(panel, plot, [(pair, _compared(pair, plot)) for pair in pairs], pairs)


def extreme(panel: Panel, plot: Plot, *, lowest: bool = False) -> Finding:
    """The best point, and how many others cannot be told from it. It gives no ratio: the interval of a pair
    that was picked for being far apart would not hold."""
    quantity, marks = quantity_of(plot), panel.marks
    if len(marks) == 1:
        return Finding([_alone(marks[0], plot)])
    best = (min if lowest else max)(marks, key=lambda mark: mark.middle)
    verdicts = [contrast(mark.values, best.values).verdict for mark in marks if mark is not best]
    if set(verdicts) == {UNCLEAR}:
        text = f"there is no clear difference in {quantity.subject} between the best point and the other"
        return Finding([sentence(f"{text} {len(verdicts)}", panel.common)])
    where = settings({name: value for name, value in best.variables.items() if name not in panel.common})
    verb = "was" if UNKNOWN in verdicts else "is"
    text = f"{quantity.subject} {verb} {'lowest' if lowest else 'highest'} with {where}, at "
    text += quantity.amount(best.middle) + _remark(best)
    if plot.kind == "tradeoff" and (latencies := values(best.samples, P50)):
        text += f" and a median latency of {number(estimate(latencies).value)} ms"
    if UNCLEAR in verdicts:
        text += (
            f"; there is no clear difference to {verdicts.count(UNCLEAR)} of the other {len(verdicts)} points"
        )
    return Finding([sentence(text, panel.common)])


def knees(panel: Panel, plot: Plot) -> Finding:
    """Up to which rate each line keeps up. The headline has all lines."""
    if not any(values(mark.samples, f"{flow.PREFIX}saturated") for mark in panel.marks):
        return extreme(panel, plot)  # an earlier release has measured it
    return Finding([" ".join(filter(None, (_knee(line, plot) for line in panel.lines)))])


def _knee(line: Line, plot: Plot) -> str:
    marks = sorted((mark for mark in line.marks if mark.x != OFF), key=lambda mark: float(mark.x))
    if not marks:
        return ""
    kept = list(takewhile(lambda mark: not mark.limit, marks))
    parts = []
    if kept:
        parts.append(f"rates up to {number(float(kept[-1].x))} requests per second were served")
    if len(kept) == len(marks):
        parts.append("no point was saturated")
    else:
        first = marks[len(kept)]
        answers = counted_in(first.samples).replace("requests", "answers")
        parts.append(
            f"a rate of {number(float(first.x))} got {number(first.middle)} {answers} per second"
            + _remark(first)
        )
    context = {name: value for name, value in marks[0].variables.items() if name != plot.x}
    return sentence(", and ".join(parts), context)


def distribution(panel: Panel, plot: Plot) -> Finding:
    """The comparison of the lines, and the median and the maximum of each."""
    found, quantity = across(panel, plot), quantity_of(plot)
    extremes = [
        sentence(
            f"the median of {counted(len(mark.values), repetition_in(mark.samples))} is "
            f"{quantity.amount(median(mark.values))} and the maximum {quantity.amount(max(mark.values))}",
            mark.variables,
        )
        for mark in panel.marks[:SENTENCES_MAX]
    ]
    return replace(found, sentences=[*found.sentences, *extremes])


def cells_of(pair: Pair) -> tuple[str, ...]:
    """The text cells of the pair's row in the table of ratios."""
    return (
        title_of(pair.measure, (*pair.before.samples, *pair.after.samples)),
        settings(pair.common),
        *pair.sides,
    )
