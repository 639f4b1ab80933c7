"""What the pictures of Raft show, in sentences: a failover, the messages, the lag, and a request's costs."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from etcray.raft.events import EventKind, Role
from etcray_bench.experiments.experiment import Plot
from etcray_bench.report import findings, lanes, timelines
from etcray_bench.report.findings import Finding
from etcray_bench.report.lanes import Election
from etcray_bench.report.lines import Mark, Panel
from etcray_bench.report.measures import COSTS, LAG, at_least, values
from etcray_bench.report.wording import counted, listed, number, sentence, settings
from etcray_bench.results.records import PAUSE, SIMULATED, MemberEvent, Sample

NAMES_MAX: Final = 4
REASONS_MAX: Final = 3
LAG_COLUMNS_MAX: Final = 5


def _names(members: Sequence[str]) -> str:
    return listed(members) if len(members) <= NAMES_MAX else counted(len(members), "member")


def _ms(seconds: float) -> str:
    return f"{number(1e3 * seconds)} ms"


def _of_sample(text: str, mark: Mark, sample: Sample) -> str:
    return sentence(f"in {timelines.name_of(sample, mark.samples)}, {text}", mark.variables)


def reason_of(event: MemberEvent) -> str:
    """The reason without the details in which equal reasons differ."""
    return re.sub(r"( for [\d,]+ ms| \d+)$", "", event.reason.partition(":")[0]) or "no reason is known"


def failover(panel: Panel) -> Finding:
    """It has no sentences unless the repetition that is drawn has lanes, and a fault or an election."""
    mark = panel.marks[0]
    sample = timelines.typical(mark.samples)
    if sample is None or not sample.raft_events:
        return Finding([])
    election, faults = lanes.election_of(sample), lanes.injected(sample)
    if election is None and not faults:
        return Finding([])
    details = [*_giving_up(sample), *(_campaigns(election) if election else ()), *_aftermath(sample)]
    if sample.system != SIMULATED and (change := timelines.throughput_change(mark, sample)):
        details.append(f"over all repetitions, {change}" if len(mark.samples) > 1 else change)
    return Finding([_of_sample(_outcome(sample, election), mark, sample), *map(sentence, details)])


def _outcome(sample: Sample, election: Election | None) -> str:
    faults = lanes.injected(sample)
    since, cause = 0.0, ""
    if faults:
        since, hit = faults[0].at_seconds, _names(faults[0].members) or faults[0].detail
        leaders = [one for one in lanes.spans_of(sample) if one.role == Role.LEADER and one.when.has(since)]
        if any(faults[0].members == (one.member,) for one in leaders):
            hit = f"the leader {hit}"
        cause = f"the fault ({faults[0].name}{hit and ': '}{hit}) began at {since:.2f} s, and "
    if election is None or election.events[0].at_seconds < since:
        return f"{cause}no member campaigned"
    if election.won is None:
        return f"{cause}no new leader was elected"
    won = election.won
    after = f"{_ms(won.at_seconds - since)} later" if faults else f"at {won.at_seconds:.2f} s"
    return f"{cause}{after} {won.member} became the leader of term {won.term}"


def _giving_up(sample: Sample) -> Iterator[str]:
    since = min((one.at_seconds for one in lanes.injected(sample)), default=0.0)
    if first := next((one for one in lanes.giving_up(sample) if one.at_seconds >= since), None):
        who = f"{first.member}, at {first.at_seconds:.3f} s"
        yield f"the first to give up the leader was {who}: {first.reason}"


def _campaigns(election: Election) -> Iterator[str]:
    first, events = election.events[0], election.events
    candidates = list(dict.fromkeys(one.member for one in events if one.event in lanes.CAMPAIGNS))
    others = f", and later {_names(candidates[1:])}" if candidates[1:] else ""
    yield f"the first to campaign was {first.member}, at {first.at_seconds:.3f} s{others}"
    refusals = Counter(reason_of(one) for one in events if one.event in lanes.REFUSALS)
    if refusals:
        reasons = "; ".join(f"{reason} ({count})" for reason, count in refusals.most_common(REASONS_MAX))
        yield f"members gave {counted(refusals.total(), 'refusal')}: {reasons}"
    if won := election.won:
        if split := {one.term for one in events if one.event == EventKind.CAMPAIGN} - {won.term}:
            yield f"no candidate won a majority in {counted(len(split), 'term')}"
        ballot = (EventKind.VOTE, won.member, won.term)
        voters = list({one.member: None for one in events if (one.event, one.peer, one.term) == ballot})
        votes = f", with the votes of {_names(voters)}" if voters else ""
        yield f"the winning campaign took {_ms(election.campaign.seconds)}{votes}"


def pause_text(sample: Sample) -> str:
    """The length of the sample's longest pause; empty if that was not measured."""
    length = at_least([sample], PAUSE) or "".join(map(number, values([sample], PAUSE)))
    return length and f"{length} ms"


def _aftermath(sample: Sample) -> Iterator[str]:
    if length := pause_text(sample):
        pause = lanes.pause_of(sample)
        when = f", from {pause.begin:.3f} to {pause.end:.3f} s" if pause else ""
        yield f"the longest pause of writes was {length}{when}"
    terms = {one.term for one in lanes.spans_of(sample) if one.role == Role.LEADER}
    if len(terms) > 2:
        yield f"there were leaders in {len(terms)} terms; the close-up shows one election"


def traced(samples: Sequence[Sample]) -> Sample | None:
    """The sample whose messages are drawn: one that broke a rule, if there is any."""
    found = [one for one in samples if one.messages]
    return next(filter(lanes.violation_of, found), None) or timelines.typical(found)


def messages(panel: Panel) -> Finding:
    mark = panel.marks[0]
    if (sample := traced(mark.samples)) is None:
        return Finding([])
    _, drawn = lanes.diagram_of(sample)
    begin, end = min(one.sent_seconds for one in drawn), max(one.sent_seconds for one in drawn)
    lost = sum(one.received_seconds is None for one in drawn)
    text = f"members sent {counted(len(drawn), 'message')} in the {_ms(end - begin)} from {begin:.3f} s"
    text += f", of which {lost:,} did not arrive" if lost else ""
    if violation := lanes.violation_of(sample):
        return Finding([_of_sample(f"a rule was broken: {violation.detail}", mark, sample), sentence(text)])
    details = [f"The results file has all {len(sample.messages):,} that were traced."]
    return Finding([_of_sample(text, mark, sample), *details[: len(drawn) < len(sample.messages)]])


def lag_columns(panel: Panel) -> list[tuple[Mark, Sample]]:
    """The points whose lag is drawn, spread evenly from the first to the last, each with one repetition."""
    found = [
        (mark, sample)
        for mark in panel.marks
        if (sample := timelines.typical([one for one in mark.samples if one.lag]))
    ]
    if len(found) <= LAG_COLUMNS_MAX:
        return found
    return [found[round(at * (len(found) - 1) / (LAG_COLUMNS_MAX - 1))] for at in range(LAG_COLUMNS_MAX)]


def lag(panel: Panel) -> Finding:
    columns = lag_columns(panel)
    if not columns:
        return Finding([])
    peaks = [(max(sample.lag, key=lambda one: one.entries), mark) for mark, sample in columns]
    peak, mark = max(peaks, key=lambda one: one[0].entries)
    if not peak.entries:
        return Finding([sentence("no follower was behind the leader when its lag was read", panel.common)])
    own = settings({name: value for name, value in mark.variables.items() if name not in panel.common})
    entries = f"{peak.entries:,} {'entry' if peak.entries == 1 else 'entries'}"
    text = f"the largest lag that is drawn is {entries}, of {peak.member} at {peak.at_seconds:.1f} s"
    return Finding([sentence(text + (f" with {own}" if own else ""), panel.common)])


def cost_panels(panel: Panel) -> dict[str, Panel]:
    """The panel's points in each cost that they have. The lag alone is not worth a figure."""
    found = {name: other for name in (*COSTS, LAG) if (other := panel.in_measure(name)).marks}
    return found if found.keys() - {LAG} else {}


def costs(panel: Panel, plot: Plot) -> Finding:
    """One sentence for each cost."""
    found = [
        findings.along(
            replace(other, lines=tuple(line for line in other.lines if line.marks)),
            replace(plot, y=name, ideal=""),
        )
        for name, other in cost_panels(panel).items()
    ]
    return Finding([one.sentences[0] for one in found], [pair for one in found for pair in one.pairs])
