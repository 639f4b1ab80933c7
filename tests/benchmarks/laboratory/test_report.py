"""A page is made from a results file alone, and has the data that is in it."""

from __future__ import annotations

import math
import random
import re
import sys
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterator
from dataclasses import replace
from html.parser import HTMLParser
from itertools import combinations, pairwise
from pathlib import Path

import pytest

from etcray_bench.catalog.registry import experiments
from etcray_bench.commands import running
from etcray_bench.errors import LaboratoryError
from etcray_bench.load import flow
from etcray_bench.report import drawing, summary
from etcray_bench.report.charts import charts_of
from etcray_bench.report.page import report_page
from etcray_bench.report.percentiles import curve
from etcray_bench.report.plots import KINDS, draw, figure_of
from etcray_bench.report.style import COLOURS
from etcray_bench.results.reading import read_source
from etcray_bench.results.records import PLACES, Event, Prediction, Slice, Variables
from tests.benchmarks.laboratory.synthetic import killed, point, repeated, run_of, sample, write_run
from tests.suites import seeds

pytestmark = pytest.mark.slow

SVG = "{http://www.w3.org/2000/svg}"


class Page:
    """What a reader, or a program, finds on it."""

    def __init__(self, html: str) -> None:
        self.html = html
        self.titles = re.findall(r"<h3>(.*?)</h3>", html)
        self.plots = [
            ElementTree.fromstring(text) for text in re.findall(r"<svg.*?</svg>", html, flags=re.DOTALL)
        ]
        """Each is XML that can be parsed."""

    def plot(self, title: str) -> ElementTree.Element:
        (found,) = [p for p in self.plots if title in p.attrib["aria-label"]]
        return found


def by_id(plot: ElementTree.Element, start: str) -> dict[str, ElementTree.Element]:
    return {
        element.attrib["id"]: element
        for element in plot.iter()
        if element.attrib.get("id", "").startswith(start)
    }


def heights(line: ElementTree.Element) -> list[float]:
    """The vertical places of a line's points; larger is lower on the page."""
    path = next(line.iter(f"{SVG}path"))
    return [float(place) for place in re.findall(r"[ML] [\d.]+ ([\d.]+)", path.attrib["d"])]


def texts(plot: ElementTree.Element) -> list[str]:
    return ["".join(element.itertext()).strip() for element in plot.iter(f"{SVG}text")]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "results.duckdb"


def page_of(path: Path) -> Page:
    return Page(report_page(read_source(str(path)), path.name))


def test_throughput_is_drawn_with_the_ideal_line_and_its_title_says_what_was_found(path: Path) -> None:
    rates = {1: 1000.0, 2: 2000.0, 4: 3000.0}
    points: list[Variables] = [{"workload": "put", "clients": count} for count in rates]
    write_run(path, "clients", points, lambda each: repeated(rates[int(each["clients"])]))
    plot = page_of(path).plot(
        "Throughput rises from 1,000 requests per second with 1 client to 3,000 with 4 clients, a ratio of "
        "3.00 (95 % CI 2.80 to 3.22). Linear scaling would give a ratio of 4.00."
    )
    assert len(by_id(plot, "interval-0")["interval-0"]) == 3
    measured, ideal = heights(by_id(plot, "line-0")["line-0"]), heights(by_id(plot, "ideal-0")["ideal-0"])
    assert len(measured) == len(ideal) == 3
    # 1000, 2000, 3000 and 1000, 2000, 4000 on one axis.
    assert measured[0] == pytest.approx(ideal[0], abs=0.1)
    unit = measured[0] - measured[1]
    assert measured[0] - measured[2] == pytest.approx(2 * unit, rel=0.01)
    assert ideal[0] - ideal[2] == pytest.approx(3 * unit, rel=0.01)
    assert {"1", "2", "4", "clients", "requests per second"} <= set(texts(plot))


@pytest.mark.parametrize("repetitions", [1, 3])
def test_captions_and_tables_name_intervals_only_if_there_are_any(repetitions: int) -> None:
    points: list[Variables] = [{"members": count} for count in (1, 3)]
    run = run_of(points, lambda _: repeated(100, figures={"retries": 2.0})[:repetitions])
    assert ("95 %" in report_page([run], "results")) == (repetitions > 1)
    points = [{**one, "workload": name} for one in points for name in ("put", "range")]
    chart = charts_of(run_of(points, lambda _: repeated(100)[:repetitions]))[0]
    for kind in ("scaling", "bars", "ratios", "heatmap"):
        note = draw(replace(chart, plot=replace(chart.plot, kind=kind))).note
        assert ("95 %" in note) == (repetitions > 1), kind


def test_no_two_lines_have_similar_colours_in_either_theme() -> None:
    for theme in COLOURS.split("@media"):
        colours = map(bytes.fromhex, re.findall(r"--series-\d: #(\w+)", theme))
        assert min(math.dist(*pair) for pair in combinations(colours, 2)) > 65


def test_latency_by_throughput_names_the_load_at_its_points(path: Path) -> None:
    points: list[Variables] = [{"workload": w, "clients": c} for w in ("put", "range") for c in (1, 16, 256)]
    write_run(
        path, "clients", points, lambda each: [sample(100.0 * int(each["clients"]), int(each["clients"]) / 4)]
    )
    plot = page_of(path).plot("at 25,600 requests per second and a median latency of 64.0 ms")
    for name in ("p50-0", "p50-1", "p99-0", "p99-1"):
        assert len(heights(by_id(plot, name)[name])) == 3
    assert [text for text in texts(plot) if text in ("1", "16", "256")].count("256") >= 2
    assert {"put p50", "range p99"} <= set(texts(plot))


def test_percentiles_are_those_of_the_histograms(path: Path) -> None:
    slow, quick = [sample(100, 4.0)], [sample(100, 2.0)]
    points = curve([*slow, *quick, *quick])
    for share, expected_ms in ((0.5, 2.0), (0.9, 4.0), (0.999, 40.0)):
        ms = next((ms for at, ms in points if at >= share - 1e-9), points[-1][1])
        assert ms == pytest.approx(expected_ms, rel=0.01)
    shares = [share for share, _ in points]
    assert shares == sorted(shares)
    assert 0.999 <= shares[-1] < 0.9999, "3,000 requests say nothing about one in ten thousand"

    variables: list[Variables] = [{"durability": name, "clients": 64} for name in ("synced", "written")]
    write_run(path, "durability", variables, lambda each: slow if each["durability"] == "synced" else quick)
    plot = page_of(path).plot("P99 latency was 40.0 ms with durability=synced")
    assert "20.0 ms with durability=written" in plot.attrib["aria-label"]
    assert {"50 %", "90 %", "99 %", "99.9 %"} <= set(texts(plot))
    tops = [min(heights(by_id(plot, name)[name])) for name in ("line-0", "line-1")]
    assert tops[0] < tops[1], "the slower line does not go higher"


def test_a_timeline_marks_the_fault_and_the_pauses_are_ranked(path: Path) -> None:
    pauses = {"etcray": [100.0, 200.0, 300.0], "etcd": [900.0, 1000.0, 4000.0]}
    points: list[Variables] = [{"system": name, "writers": 8} for name in pauses]
    write_run(path, "failover", points, lambda each: [killed(ms) for ms in pauses[str(each["system"])]])
    page = page_of(path)
    timeline = page.plot("800 requests per second before the fault (SIGKILL")
    assert "With etcray, the longest pause is 200 ms (median of 3)." in page.html
    assert "With etcd, the longest pause is 1,000 ms (median of 3)." in page.html
    assert by_id(timeline, "event-SIGKILL")
    assert "SIGKILL" in texts(timeline)
    assert {"line-0", "line-1"} <= by_id(timeline, "line-").keys()
    assert "With etcd, the median of 3 repetitions is 1,000 ms and the maximum 4,000 ms." in page.html
    distribution = page.plot("the longest pause between")
    assert {"line-0", "line-1"} <= by_id(distribution, "line-").keys()


def test_values_that_are_compared_stand_side_by_side(path: Path) -> None:
    points: list[Variables] = [
        {"durability": name, "workload": "put", "clients": c}
        for c in (1, 64)
        for name in ("synced", "written")
    ]
    write_run(
        path,
        "durability",
        points,
        lambda each: repeated(1000.0 if each["durability"] == "synced" else 1800.0),
    )
    plot = page_of(path).plot("with durability=synced to 1,800 with durability=written, a ratio of 1.80")
    assert by_id(plot, "bar-").keys() == {"bar-0-1", "bar-0-64", "bar-1-1", "bar-1-64"}
    assert texts(plot).count("1,800") == 2


def test_every_figure_is_in_the_table_and_every_failure_is_said(path: Path) -> None:
    from etcray_bench.results.store import ResultsWriter
    from tests.benchmarks.laboratory.synthetic import ENVIRONMENT, plan

    writer = ResultsWriter.begin(path, plan("members", {"members": (1, 3)}), ENVIRONMENT)
    writer.add_points(
        [
            point({"members": 1, "clients": 64}, [sample(1234.0), sample(1300.0), sample(1400.0)]),
            point({"members": 3, "clients": 64}, [], "LoadError: <lost> & gone"),
        ]
    )
    html = page_of(path).html
    cells = re.findall(r"<td[^>]*>(.*?)</td>", html)
    assert {"1,310", "1,119 to 1,533", "1,234", "1,400", "2.00", "20.0"} <= set(cells)
    assert "LoadError: &lt;lost&gt; &amp; gone" in html
    for fact in ("A Processor", "Linux 6.1", "0123456789ab", "etcd 3.5.1", "not finished", "with 64 clients"):
        assert fact in html


class Outside(HTMLParser):
    """Everything that would be fetched."""

    def __init__(self) -> None:
        super().__init__()
        self.found: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if name in ("src", "href", "xlink:href", "data") and not (value or "").startswith("#"):
                self.found.append(f"{tag} {name}={value}")
        if tag in ("script", "link", "iframe"):
            self.found.append(tag)


def test_a_page_needs_nothing_from_outside_and_follows_light_and_dark(path: Path) -> None:
    write_run(
        path, "clients", [{"workload": "put", "clients": c} for c in (1, 8)], lambda each: [sample(100)]
    )
    html = page_of(path).html
    outside = Outside()
    outside.feed(html)
    assert outside.found == []
    assert "url(http" not in html
    assert "prefers-color-scheme: dark" in html
    assert "var(--series-0)" in html
    drawn = "".join(re.findall(r"<svg.*?</svg>", html, flags=re.DOTALL))
    own_colours = set(re.findall(r"#[0-9a-f]{6}\b", drawn)) - {"#ffffff"}
    assert own_colours == set(), "a colour that does not follow the page"


def test_plots_without_matplotlib_say_what_to_install(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_run(path, "members", [{"members": 1, "clients": 1}], lambda each: [sample(100)])
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    with pytest.raises(LaboratoryError, match=re.escape("pip install 'etcray[lab]'")):
        page_of(path)


def test_an_experiment_that_this_version_does_not_know_is_shown_all_the_same(path: Path) -> None:
    write_run(path, "of-old", [{"colour": "red"}], lambda each: [sample(4321.0)])
    assert "4,321" in page_of(path).html


def test_a_heat_map_has_a_cell_for_each_pair_of_values() -> None:
    points = [{"members": members, "mode": mode} for members in (1, 3) for mode in ("$a$", "<b>")]
    rates = {(1, "$a$"): 4000.0, (3, "$a$"): 1000.0, (1, "<b>"): 2000.0}
    run = run_of(points, lambda each: repeated(rate) if (rate := rates.get(tuple(each.values()))) else [])
    chart = next(chart for chart in charts_of(run) if chart.plot.kind == "heatmap")
    plot = ElementTree.fromstring(draw(chart).svg)
    shades = {
        name: float(re.findall(r"opacity: ([\d.]+)", cell[0].attrib["style"])[0])
        for name, cell in by_id(plot, "cell-").items()
    }
    assert sorted(shades, key=shades.get) == ["cell-1-0", "cell-0-1", "cell-0-0"]
    assert {"4,000", "3,808 to 4,202", "no result", "$a$", "<b>", "members", "mode"} <= set(texts(plot))


def test_a_timeline_of_a_users_experiment_marks_faults_and_elections_where_they_happened() -> None:
    events = (
        Event(at_seconds=0.0, name=PLACES, detail="a: leader"),
        Event(at_seconds=1.0, name="partition"),
        Event(at_seconds=2.0, name="election", detail="member 2, term 5"),
        Event(at_seconds=4.0, name="healed"),
    )
    measured = killed(1000.0)
    series = (*measured.series, Slice(at_seconds=5.0, slice_seconds=0.05, requests=0))
    run = run_of([{}], lambda _: [replace(measured, events=events, series=series)] * 3, question="What if?")
    (chart,) = [chart for chart in charts_of(run) if chart.plot.kind == "timeline"]
    plot = ElementTree.fromstring(draw(chart).svg)
    at = {name: float(line[0].attrib["d"].split()[1]) for name, line in by_id(plot, "event-").items()}
    assert at.keys() == {"event-partition", "event-healed"}
    (election,) = by_id(plot, "election-0")["election-0"].iter(f"{SVG}use")
    begin, end = at.values()
    assert float(election.attrib["x"]) == pytest.approx(begin + (end - begin) / 3, abs=0.1)
    steps = heights(by_id(plot, "line-0")["line-0"])
    assert steps[-1] == steps[0], "the empty slice after the end is no drop"
    assert {"partition", "healed", "election"} <= set(texts(plot))


@pytest.mark.parametrize("xs", [(1, 2, 8), ("one", "two", "eight")])
def test_a_prediction_is_drawn_beside_the_measurement_and_extrapolation_is_marked(xs) -> None:
    predictions = tuple(
        Prediction(
            variables={"size": x}, requests_per_second=rate, latency_ms={}, bottleneck="CPU", extrapolated=why
        )
        for x, rate, why in zip(xs, (1000.0, 1500.0, 2000.0), ("", "", "too large"), strict=True)
    )
    run = replace(run_of([{"size": x} for x in xs[:2]], lambda _: repeated(1000.0)), predictions=predictions)
    plot = ElementTree.fromstring(draw(charts_of(run)[0]).svg)
    fitted, beyond = (
        list(by_id(plot, name)[name].iter(f"{SVG}use")) for name in ("predicted-0", "extrapolated-0")
    )
    first, second, third = (float(one.attrib["y"]) for one in (*fitted, *beyond))
    assert first - second == pytest.approx(second - third, abs=0.1)
    assert first > second
    assert ["fill-opacity: 0" in one.attrib["style"] for one in (*fitted, *beyond)] == [False, False, True]
    assert {"predicted", "predicted, extrapolated"} <= set(texts(plot))


def test_warnings_stand_above_the_plots_and_at_the_top_of_a_page_with_several_runs() -> None:
    busy = run_of([{}], lambda _: repeated(100.0, figures={"machine.other_cores": 1.0}), "busy")
    calm = run_of([{}], lambda _: [], "calm")
    html = report_page([calm, busy], "file")
    assert html.index("busy:</strong> The machine was busy.") < html.index("<section")
    assert html.index("Other processes used up to 1.00 cores") < html.index("<figure")
    assert "machine.other_cores" not in html


def test_small_values_stay_apart_and_lines_differ_without_colour() -> None:
    rates = {(1, 1): 82, (1, 3): 32, (256, 1): 9_000, (256, 3): 6_000}
    points = [{"clients": clients, "members": members} for clients, members in rates]
    drawn = draw(charts_of(run_of(points, lambda each: [sample(rates[*each.values()])]))[0])
    first, second = by_id(ElementTree.fromstring(drawn.svg), "line-").values()
    assert heights(second)[0] - heights(first)[0] > 15
    assert ["dasharray" in line[0].attrib["style"] for line in (first, second)] == [False, True]
    assert drawn.note == ""


@pytest.mark.parametrize("limit", flow.LIMITS)
def test_a_saturated_point_is_marked_in_the_table_the_plot_and_the_sentence(limit: str) -> None:
    def samples(each):
        figures = flow.as_figures(flow.Flow(), limit if each["rate"] > 500 else "")
        return [sample(min(each["rate"], 700), figures=figures)]

    run = run_of([{"rate": 500.0}, {"rate": 2_000.0}], samples)
    assert [row[-1] for row in summary.table_of(run).rows] == ["", f"yes: {limit}"]
    assert all(flow.LIMITS[limit] in chart.finding.sentences[0] for chart in charts_of(run))
    drawn = draw(charts_of(run)[0])
    assert "up to 500 requests per second were served, and a rate of 2,000 got 700 answers" in drawn.title
    assert {f"saturated: {limit}", "answered requests per second"} <= {
        *texts(ElementTree.fromstring(drawn.svg))
    }


def test_the_name_of_the_output_chooses_its_format(path: Path) -> None:
    write_run(path, "durability", [{"durability": "synced", "clients": 1}], lambda each: [sample(100)])
    for name in ("a.pdf", "a.svg", "a.svg", "a.png", "a.png"):
        running.report(str(path), path.with_name(name))
    assert path.with_name("a.pdf").read_bytes().startswith(b"%PDF")
    assert ElementTree.parse(path.with_name("a-2.svg")).getroot().tag == f"{SVG}svg"
    assert "var(" not in path.with_name("a.svg").read_text()
    assert path.with_name("a-2.png").read_bytes().startswith(b"\x89PNG")
    path.with_name("b-2.svg").write_text("a drawing")
    for name, problem in (("b.svg", "is not an etcray report"), ("b.jpg", "cannot write .jpg")):
        with pytest.raises(LaboratoryError, match=problem):
            running.report(str(path), path.with_name(name))


def kinds() -> Iterator[str]:
    for experiment in experiments().values():
        for plot in experiment.plots:
            yield plot.kind


def test_every_plot_is_of_a_kind_that_can_be_drawn_and_of_variables_that_exist() -> None:
    assert set(kinds()) <= KINDS.keys()
    for experiment in experiments().values():
        names = {variable.name for variable in experiment.variables}
        for plot in experiment.plots:
            assert {plot.x, *plot.lines} - {""} <= names, experiment.name


def test_on_several_nodes_the_page_says_what_ran_where(path: Path) -> None:
    places = "10.0.0.1: leader, gateway, generator; 10.0.0.2: follower, generator"
    told = (Event(at_seconds=0.0, name=PLACES, detail=places),)
    write_run(path, "gateways", [{"gateways": 1}], lambda each: [sample(100.0, events=told)] * 2)
    assert page_of(path).html.count(places) == 1


@pytest.mark.parametrize("seed", seeds(2, long=8))
def test_the_labels_of_the_horizontal_axis_do_not_overlap(seed: int) -> None:
    of_the_manual = [1_000, 4_000, 8_000, 12_000, 24_000, 32_000, 48_000]
    xs = random.Random(seed).sample(range(10 ** (seed + 1)), 2 * seed) if seed else of_the_manual
    chart = charts_of(run_of([{"keys": x} for x in xs], lambda _: [sample(100_000)]))[0]
    with drawing.style():
        (axes,) = figure_of(chart)[0].axes
        axes.figure.draw_without_rendering()
        boxes = [one.get_window_extent() for one in axes.get_xticklabels() if one.get_text()]
    assert len(boxes) >= min(len(xs), 3)
    assert all(left.x1 + 3 < right.x0 for left, right in pairwise(boxes))


def test_a_sweep_of_watchers_counts_deliveries() -> None:
    points: list[Variables] = [{"workload": "watch", "watchers": count} for count in (1, 10)]
    run = run_of(points, lambda each: [sample(900, conditions=each)])
    for text in (report_page([run], "file"), summary.text_of(run), str(summary.table_of(run).headings)):
        assert "deliveries" in text
        assert "request" not in text.lower()
