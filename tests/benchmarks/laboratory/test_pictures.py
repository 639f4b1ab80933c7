"""The pictures of Raft have the data of their samples, and say where those come from."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any

import pytest

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.progress import describe
from etcray_bench.report import comparison, contents, drawing, figures, lane_plots, lanes, summary
from etcray_bench.report.cautions import cautions_of
from etcray_bench.report.charts import Chart, charts_of
from etcray_bench.report.measures import COSTS, P99
from etcray_bench.report.page import report_page
from etcray_bench.report.plots import figure_of
from etcray_bench.report.wording import SIMULATION, TOO_FEW
from etcray_bench.results.records import (
    HEALED,
    PAUSE,
    PAUSE_START,
    SIMULATED,
    VIOLATION,
    Event,
    Lag,
    MemberEvent,
    Run,
    Sample,
    TracedMessage,
)
from tests.benchmarks.laboratory.synthetic import ENVIRONMENT, killed, repeated, run_of, sample

BEHIND = "the candidate's log is behind"


def event(
    at: float, member: int, kind: str, term: int, role: str, peer: int = 0, why: str = ""
) -> MemberEvent:
    names = {"member": f"m{member}", "peer": f"m{peer}" if peer else ""}
    return MemberEvent(at_seconds=at, event=kind, term=term, role=role, reason=why, **names)


def message(at: float, sender: int, receiver: int, kind: str = "vote") -> TracedMessage:
    """Whatever is sent to m1 is lost."""
    names = {"sender": f"m{sender}", "receiver": f"m{receiver}"}
    arrival = None if receiver == 1 else at + 0.001
    return TracedMessage(sent_seconds=at, received_seconds=arrival, kind=kind, term=2, **names)


def failover(members: int = 3, **more: Any) -> Sample:
    """m1 is killed at 1 s and is back at 3 s. m3 is refused at 1.2 s, and m2 wins from 1.5 to 1.505 s."""
    others = range(3, members + 1)
    events = [
        event(0, 1, "role", 1, "leader"),
        *(event(0, one, "role", 1, "follower", 1) for one in (2, *others)),
        event(1.199, 3, "role", 1, "follower", 0, "the leader's process ended"),
        event(1.2, 3, "pre_campaign", 1, "pre-candidate"),
        event(1.201, 2, "pre_vote_refused", 1, "follower", 3, f"{BEHIND}: entry 4 of term 1"),
        event(1.5, 2, "pre_campaign", 1, "pre-candidate"),
        event(1.502, 2, "campaign", 2, "candidate"),
        event(1.502, 2, "vote", 2, "candidate", 2),
        *(event(1.503, one, "vote", 2, "follower", 2) for one in others),
        event(1.505, 2, "role", 2, "leader", 2),
        event(3, 1, "role", 2, "follower", 2),
    ]
    fields = {
        "events": (Event(at_seconds=1.0, name="kill", members=("m1",)),),
        "figures": {PAUSE: 500.0, PAUSE_START: 1.012},
        "raft_events": tuple(events),
        "messages": tuple(message(1.502, 2, one) for one in (1, *others)),
        "lag": tuple(
            Lag(at_seconds=at, member=f"m{one}", entries=at * one) for at in (1, 2) for one in others
        ),
    }
    return replace(killed(500.0), **fields | more)


def simulated(seeds: int) -> Run:
    def seed(number: int) -> Sample:
        figures = {"election_ms": 100.0 + number, "split_vote_share": float(number % 4 == 0)}
        return failover(system=SIMULATED, figures=figures, conditions={"seed": 70 + number})

    run = run_of([{}], lambda _: list(map(seed, range(seeds))), "simulate", is_simulated=True)
    return replace(run, environment=replace(ENVIRONMENT, load_average=50.0))


def chart_of(samples: Sequence[Sample] | Run, kind: str) -> Chart:
    run = samples if isinstance(samples, Run) else run_of([{}], lambda _: samples)
    (chart,) = (one for one in charts_of(run) if one.plot.kind == kind)
    return chart


def axes_of(chart: Chart) -> list[Any]:
    with drawing.style():
        return list(figure_of(chart)[0].axes)


def drawn(axes: Any, name: str) -> list[Any]:
    return [one for one in axes.get_children() if name in (one.get_gid(), one.get_label())]


def bars(axes: Any, name: str) -> list[tuple[float, ...]]:
    """The lane, the start and the end of each bar."""
    boxes = (path.get_extents() for one in drawn(axes, name) for path in one.get_paths())
    return sorted((round((box.y0 + box.y1) / 2), box.x0, box.x1) for box in boxes)


def test_the_sentences_explain_a_failover() -> None:
    headline, *details = chart_of([failover()], "roles").finding.sentences
    assert headline == (
        "In repetition 1 of 1, the fault (kill: the leader m1) began at 1.00 s, and 505 ms later m2 became "
        "the leader of term 2."
    )
    assert details == [
        "The first to give up the leader was m3, at 1.199 s: the leader's process ended.",
        "The first to campaign was m3, at 1.200 s, and later m2.",
        f"Members gave 1 refusal: {BEHIND} (1).",
        "The winning campaign took 5.00 ms, with the votes of m2 and m3.",
        "The longest pause of writes was 500 ms, from 1.012 to 1.512 s.",
        "Throughput was 800 requests per second before the fault (kill) and 700 in the next 4.0 s.",
    ]


@pytest.mark.parametrize(("until", "outcome"), [(1.1, "no member campaigned"), (1.504, "no new leader")])
def test_a_fault_without_a_new_leader_is_not_called_a_failover(until: float, outcome: str) -> None:
    events = tuple(one for one in failover().raft_events if one.at_seconds < until)
    assert outcome in chart_of([failover(raft_events=events)], "roles").finding.sentences[0]


@pytest.mark.slow
def test_the_timeline_has_the_roles_the_fault_the_pause_and_close_ups_of_both_attempts() -> None:
    overview, first, last, clients = axes_of(chart_of([failover()], "roles"))
    assert bars(overview, "role-leader") == [(0, 0, 1), (1, 1.505, 5)]
    assert bars(overview, "outage") == [(0, 1, 3)]
    (pause,) = drawn(clients, "pause")
    assert (pause.get_x(), pause.get_width()) == pytest.approx((1.012, 0.5))
    assert drawn(first, f"refuses: {BEHIND}")[0].get_xydata().tolist() == [[1.201, 1.26]]
    assert drawn(first, "gives-up")[0].get_xydata().tolist() == [[1.199, 2]]
    (diagram,) = axes_of(chart_of([failover()], "messages"))
    assert {one.get_xlabel() for one in (first, last, diagram)} == {"ms after the fault at 1.000 s"}
    assert drawn(last, "votes")[0].get_xydata().tolist() == [[1.503, 2.26]]
    assert 1.499 < last.get_xlim()[0] < 1.5 < 1.505 < last.get_xlim()[1] < 1.506
    assert {"term 1", "leader, term 2"} <= {one.get_text() for one in overview.texts}


@pytest.mark.slow
def test_a_refusal_has_the_same_mark_whatever_others_there_are() -> None:
    def markers(reasons: Sequence[str]) -> dict[str, str]:
        made = failover(
            raft_events=tuple(event(1, 2, "vote_refused", 1, "follower", 3, why) for why in reasons)
        )
        with drawing.style():
            axes = drawing.new_figure().add_subplot()
            lane_plots.Lanes(made).events(axes, lanes.whole(made), with_answers=True)
        return {str(one.get_label()): str(one.get_marker()) for one in axes.lines}

    reasons = [f"{start} 2" for start in (*lane_plots.REFUSAL_MARKS, "unheard of")]
    every = markers(reasons)
    assert len(set(every.values())) == len(reasons)
    assert all(markers([one]).items() <= every.items() for one in reasons)


@pytest.mark.parametrize("seed", range(20))
def test_every_event_falls_in_one_span_of_its_role_and_an_outage_ends_when_it_is_healed(seed: int) -> None:
    rng = random.Random(seed)
    times = sorted(rng.uniform(0, 6) for _ in range(30))
    events = [
        event(at, rng.randint(1, 3), "role", rng.randint(1, 2), rng.choice(["leader", "follower"]))
        for at in times
    ]
    begin, end = sorted(rng.uniform(0, 5) for _ in range(2))
    faults = tuple(
        Event(at_seconds=at, name=name, members=("m2",)) for at, name in ((begin, "pause"), (end, HEALED))
    )
    made = failover(raft_events=tuple(events), events=faults)
    spans = list(lanes.spans_of(made))
    for one in events:
        own = [span for span in spans if span.member == one.member and span.when.begin <= one.at_seconds]
        assert (own[-1].role, own[-1].term, own[-1].when.has(one.at_seconds)) == (one.role, one.term, True)
        assert all(left.when.end == right.when.begin for left, right in pairwise(own))
    assert [(one.member, *one.when) for one in lanes.outages_of(made)] == [("m2", begin, end)]


@pytest.mark.slow
@pytest.mark.parametrize("members", [25, 101])
def test_many_lanes_fit_a_slide_and_their_names_do_not_overlap(members: int) -> None:
    with drawing.style():
        figure, _ = figure_of(chart_of([failover(members)], "roles"))
        figure.draw_without_rendering()
        names = figure.axes[0].get_yticklabels()
        assert all(a.get_window_extent().y0 >= b.get_window_extent().y1 for a, b in pairwise(names))
        assert figure.legends[0].get_window_extent().x1 <= figure.bbox.x1
    assert {"m1", "m2"} & {one.get_text() for one in names} == ({"m1", "m2"} if members == 25 else {"m1"})
    assert len(names) >= 25
    assert figure.get_figheight() < 0.7 * figure.get_figwidth()


@pytest.mark.slow
def test_the_diagram_has_a_line_for_each_message_and_a_cross_for_a_lost_one() -> None:
    chart = chart_of([failover()], "messages")
    (axes,) = axes_of(chart)
    lost, arrived = (line.ravel().tolist() for one in drawn(axes, "messages") for line in one.get_segments())
    assert arrived == pytest.approx([1.502, 1, 1.503, 2])
    assert drawn(axes, "lost")[0].get_xydata().tolist() == [lost[2:]]
    assert 0 < lost[3] < 1
    assert "2 messages" in chart.finding.sentences[0]
    assert "1 did not arrive" in chart.finding.sentences[0]


@pytest.mark.parametrize("cause", ["election", "violation", "none"])
def test_a_long_trace_is_cut_to_what_matters_and_has_no_holes(cause: str) -> None:
    trace = tuple(message(1.4 + number / 2_000, 2, 3) for number in range(1_000))
    made = failover(messages=trace, **({} if cause == "election" else {"raft_events": (), "events": ()}))
    if cause == "violation":
        made = replace(made, events=(Event(at_seconds=1.9, name=VIOLATION),))
    window, shown = lanes.diagram_of(made)
    assert window.has({"election": 1.505, "violation": 1.9, "none": 1.4}[cause])
    first = trace.index(shown[0])
    assert tuple(shown) == trace[first : first + len(shown)]
    assert 30 <= len(shown) <= 60


@pytest.mark.slow
def test_a_seed_that_broke_a_rule_is_the_one_that_is_drawn(tmp_path: Path) -> None:
    run = simulated(3)
    *good, last = run.points[0].samples
    broken = replace(last, events=(Event(at_seconds=1.6, name=VIOLATION, detail="two leaders"),))
    run = replace(run, points=(replace(run.points[0], samples=(*good, broken), error="two leaders"),))
    assert "seed 72, a rule was broken: two leaders" in chart_of(run, "messages").finding.sentences[0]
    figures.write_diagram(broken, path := tmp_path / "seed.svg", "seed 72: <two> $leaders$")
    assert all(
        text in path.read_text()
        for text in ("seed 72: &lt;two&gt; $leaders$", SIMULATION, "a rule is broken")
    )


@pytest.mark.slow
def test_costs_and_lag_stand_beside_the_throughput_and_etcd_has_only_that() -> None:
    def samples(point: Any) -> list[Sample]:
        size, rate = point["members"], 9_000 / point["members"]
        if point["system"] == "etcd":
            return [sample(rate)]
        costs = {name: float(size * place) for place, name in enumerate(COSTS, start=1)}
        return [failover(size, figures=costs, requests_per_second=rate)]

    run = run_of(
        [{"members": size, "system": name} for size in (3, 9) for name in ("etcd", "etcray")], samples
    )
    throughput, *costs, lag = axes_of(chart_of(run, "costs"))
    assert list(drawn(throughput, "line-0")[0].get_ydata()) == pytest.approx([3_000, 1_000])
    for place, axes in enumerate(costs, start=1):
        assert not drawn(axes, "line-0")
        assert list(drawn(axes, "line-1")[0].get_ydata()) == pytest.approx([3 * place, 9 * place])
    assert list(drawn(lag, "line-1")[0].get_ydata()) == pytest.approx([4.5, 13.5])
    *above, small, large = axes_of(chart_of(run, "lag"))
    assert all(drawn(axes, "throughput") for axes in above)
    assert [one.get_xydata().tolist() for one in drawn(small, "lag")] == [[[1, 3], [2, 6]]]
    assert [one.get_label() for one in drawn(small, "lag")] == ["m3"]
    assert [max(one.get_ydata()) for one in drawn(large, "lag")] == [6, 8, 10, 12, 14, 16, 18]


def test_a_thousand_seeds_give_one_timeline_and_distributions_and_no_warning_about_the_machine() -> None:
    run = simulated(1_000)
    assert [chart.plot.kind for chart in charts_of(run)] == ["distribution", "roles", "messages", "lag"]
    assert "in seed 570," in chart_of(run, "roles").finding.sentences[0]
    assert "median of 1,000 seeds is 600 ms" in chart_of(run, "distribution").finding.sentences[1]
    (caution,) = cautions_of(run)
    assert "CPU time is not modelled" in caution.text


@pytest.mark.slow
def test_everything_about_a_simulation_says_so_in_the_consoles_report() -> None:
    (run,) = json.loads(contents.report_json([simulated(3)], "file"))["runs"]
    texts = [text for plot in run["plots"] for text in (plot["title"], *plot["details"])]
    assert all(text.startswith("Simulated: ") for text in [*texts, *(one["title"] for one in run["tables"])])
    assert [SIMULATION in plot["svg"] for plot in run["plots"]] == [True] * 4
    assert all(one["point"].endswith("simulated") for one in run["measures"])


def test_a_simulation_is_never_compared_with_a_measurement() -> None:
    virtual = simulated(3)
    real = replace(virtual, plan=replace(virtual.plan, is_simulated=False))
    with pytest.raises(LaboratoryError, match="one result is simulated and the other measured"):
        comparison.compare([real], [virtual])
    found = comparison.compare([virtual, real], [virtual])
    assert {row.experiment for row in found.rows} == {"simulate (simulated)"}
    assert "CPU time is not modelled" in comparison.summary(found)


@pytest.mark.parametrize("requests", [3, 99, 100])
def test_no_p99_is_stated_of_a_point_with_a_repetition_of_too_few_requests(requests: int) -> None:
    few = replace(sample(100), requests=requests)
    run = run_of(
        [{"keys": 1}, {"keys": 2}], lambda each: [sample(100), few if each["keys"] == 1 else sample(99)]
    )
    is_enough = requests >= 100
    marks = [mark for chart in charts_of(run) if chart.plot.y == P99 for mark in chart.panel.marks]
    assert {mark.variables["keys"] for mark in marks} == ({1, 2} if is_enough else {2})
    assert summary.table_of(run).rows[0][3] == ("20.0" if is_enough else TOO_FEW)
    assert list(contents.figure_tables(run)[0].rows[0][6:9]) == [
        "2.00",
        "20.0" if is_enough else TOO_FEW,
        TOO_FEW,
    ]
    assert sum(row.measure == P99 for row in comparison.compare([run], [run]).rows) == 1 + is_enough
    assert ("p99" in describe(few)) == is_enough
    assert any("p99" in one.title for one in cautions_of(run)) != is_enough


@pytest.mark.slow
@pytest.mark.parametrize("xs", [(1, 2, 3), (1, 64, 4_096)])
def test_whiskers_of_equal_lines_do_not_hide_each_other(xs: Sequence[int]) -> None:
    run = run_of([{"keys": x, "mode": mode} for x in xs for mode in "abcd"], lambda _: repeated(100))
    (axes,) = axes_of(charts_of(run)[0])
    axes.autoscale_view()
    whiskers = [line for place in range(4) for line in drawn(axes, f"interval-{place}")[0].get_segments()]
    pixels = [axes.transData.transform(line[0])[0] for line in whiskers]
    assert len(pixels) == 12
    assert min(abs(a - b) for a, b in combinations(pixels, 2)) > 5


@pytest.mark.slow
def test_a_plot_comes_before_its_sentences() -> None:
    html = report_page([run_of([{}], lambda _: [killed(100.0)])], "file")
    plots = html.split("<figure")[1:]
    assert plots
    assert all(one.index("</svg>") < one.index("<h3>") for one in plots)
