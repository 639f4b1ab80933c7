"""Throughput over time: which events are faults, which repetition is drawn, and what the fault did."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import Final

from etcray_bench.report.findings import SENTENCES_MAX, Finding, describe_change
from etcray_bench.report.intervals import contrast
from etcray_bench.report.lines import Mark, Panel
from etcray_bench.report.measures import ELECTION_MS, THROUGHPUT, Quantity, repetition_in, title_of, values
from etcray_bench.report.wording import counted, number, sentence
from etcray_bench.results.records import AT_LEAST, ELECTION, PAUSE, PLACES, SIMULATED, UNTIMED, Event, Sample

STEPS_MAX: Final = 400


def faults_of(sample: Sample) -> list[Event]:
    """Injected events, also those that end a fault, in order."""
    found = [event for event in sample.events if event.name not in (PLACES, ELECTION)]
    return sorted(found, key=lambda event: event.at_seconds)


def elections_of(sample: Sample) -> list[Event]:
    return [event for event in sample.events if event.name == ELECTION]


def election_times(sample: Sample) -> list[float]:
    return [event.at_seconds for event in elections_of(sample) if not event.detail.endswith(UNTIMED)]


def has_events(sample: Sample) -> bool:
    return bool(sample.series and (faults_of(sample) or elections_of(sample)))


def typical(samples: Sequence[Sample]) -> Sample | None:
    """The repetition with the median pause, election or throughput, of those with the most to show."""

    def detail(sample: Sample) -> tuple[bool, ...]:
        return (
            bool(sample.raft_events),
            has_events(sample),
            bool(sample.series or sample.messages or sample.lag),
        )

    most = max(map(detail, samples), default=())
    found = [sample for sample in samples if any(most) and detail(sample) == most]
    found.sort(
        key=lambda sample: (
            PAUSE + AT_LEAST in sample.figures,
            sample.figures.get(PAUSE, sample.figures.get(ELECTION_MS, sample.requests_per_second)),
        )
    )
    return found[len(found) // 2] if found else None


def name_of(sample: Sample, samples: Sequence[Sample]) -> str:
    """`seed 17`, or `repetition 2 of 5`."""
    place = next(place for place, one in enumerate(samples) if one is sample)
    if sample.system == SIMULATED:
        return f"seed {sample.conditions.get('seed', place)}"
    return f"repetition {place + 1} of {len(samples)}"


def steps(sample: Sample) -> tuple[list[float], list[float]]:
    """The rate of each step of a timeline, and the times of the steps' edges. Slices after the measured time
    are empty and left out. A long sample's slices are merged."""
    series = [one for one in sample.series if one.at_seconds + one.slice_seconds / 2 < sample.seconds]
    series = series or list(sample.series)
    size = -(-len(series) // STEPS_MAX)
    groups = [series[begin : begin + size] for begin in range(0, len(series), size)]
    rates = [sum(one.requests for one in group) / sum(one.slice_seconds for one in group) for group in groups]
    return rates, [
        *(group[0].at_seconds for group in groups),
        series[-1].at_seconds + series[-1].slice_seconds,
    ]


def rate_between(sample: Sample, begin: float, end: float) -> float | None:
    """Requests per second over the slices whose midpoint is between `begin` and `end`; None without any."""
    inside = [one for one in sample.series if begin <= one.at_seconds + one.slice_seconds / 2 < end]
    seconds = sum(one.slice_seconds for one in inside)
    return sum(one.requests for one in inside) / seconds if seconds else None


def finding(panel: Panel) -> Finding:
    marks = panel.marks[:SENTENCES_MAX]
    return Finding([sentence(text, mark.variables) for mark in marks for text in _effects(mark)])


def _effects(mark: Mark) -> list[str]:
    drawn = typical(mark.samples)
    if drawn is None:
        return []
    elected = sum(bool(elections_of(sample)) for sample in mark.samples)
    elections = (
        f"there was an election in {elected} of {counted(len(mark.samples), repetition_in(mark.samples))}"
    )
    faults = faults_of(drawn)
    if not faults:
        return [f"no fault was injected, but {elections}"] if elected else []
    found = [throughput_change(mark, drawn) or f"{_first_fault(drawn)} began at {faults[0].at_seconds:.1f} s"]
    others = [elections] if elected else []
    if pauses := values(mark.samples, PAUSE):
        of = f" (median of {len(pauses)})" if len(pauses) > 1 else ""
        others.insert(0, f"the longest pause is {number(median(pauses))} ms{of}")
    return [*found, ", and ".join(others)] if others else found


def _first_fault(sample: Sample) -> str:
    fault = faults_of(sample)[0]
    return f"the fault ({fault.name}{fault.detail and ': '}{fault.detail})"


def throughput_change(mark: Mark, drawn: Sample) -> str:
    """What the first fault did to the throughput of all repetitions; empty if that is not known."""
    rates = [pair for sample in mark.samples if (pair := _around_first_fault(sample))]
    if not rates or not faults_of(drawn):
        return ""
    change = contrast([before for before, _ in rates], [after for _, after in rates])
    begin, end, *_ = _edges(drawn)
    quantity = Quantity("throughput", title_of(THROUGHPUT, mark.samples))
    return describe_change(
        quantity, change, f"before {_first_fault(drawn)}", f"in the next {end - begin:.1f} s"
    )


def _edges(sample: Sample) -> list[float]:
    """The times of the injected events, and the end."""
    return [*sorted({event.at_seconds for event in faults_of(sample)}), sample.seconds]


def _around_first_fault(sample: Sample) -> tuple[float, float] | None:
    """Throughput before the first fault, and from the fault until the next injected event or the end."""
    times = _edges(sample)
    if len(times) < 2:
        return None
    before, after = rate_between(sample, 0.0, times[0]), rate_between(sample, times[0], times[1])
    return None if before is None or after is None else (before, after)
