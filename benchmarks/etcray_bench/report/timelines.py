"""Throughput over time: which events are faults, which repetition is drawn, and what the fault did."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

from etcray_bench.report.findings import SENTENCES_MAX, Finding, describe_change
from etcray_bench.report.intervals import contrast
from etcray_bench.report.lines import Mark, Panel
from etcray_bench.report.measures import THROUGHPUT, Quantity, title_of, values
from etcray_bench.report.wording import counted, number, sentence
from etcray_bench.results.records import AT_LEAST, ELECTION, PAUSE, PLACES, UNTIMED, Event, Sample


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
    """The repetition with the median pause or throughput. Repetitions with events are preferred."""
    found = [sample for sample in samples if has_events(sample)] or [one for one in samples if one.series]
    found.sort(
        key=lambda sample: (
            PAUSE + AT_LEAST in sample.figures,
            sample.figures.get(PAUSE, sample.requests_per_second),
        )
    )
    return found[len(found) // 2] if found else None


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
    elections = f"there was an election in {elected} of {counted(len(mark.samples), 'repetition')}"
    faults = faults_of(drawn)
    if not faults:
        return [f"no fault was injected, but {elections}"] if elected else []
    fault = f"the fault ({faults[0].name}{faults[0].detail and ': '}{faults[0].detail})"
    found = []
    if rates := [pair for sample in mark.samples if (pair := _around_first_fault(sample))]:
        change = contrast([before for before, _ in rates], [after for _, after in rates])
        begin, end, *_ = _edges(drawn)
        after = f"in the next {end - begin:.1f} s"
        quantity = Quantity("throughput", title_of(THROUGHPUT, mark.samples))
        found.append(describe_change(quantity, change, f"before {fault}", after))
    else:
        found.append(f"{fault} began at {faults[0].at_seconds:.1f} s")
    others = [elections] if elected else []
    if pauses := values(mark.samples, PAUSE):
        of = f" (median of {len(pauses)})" if len(pauses) > 1 else ""
        others.insert(0, f"the longest pause is {number(median(pauses))} ms{of}")
    return [*found, ", and ".join(others)] if others else found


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
