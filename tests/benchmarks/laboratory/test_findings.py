"""What a report says: headlines, warnings, and the plots that it chooses. Nothing is drawn."""

from __future__ import annotations

import math
from dataclasses import replace
from itertools import product

import pytest

from etcray_bench.experiments.measuring import phase_text
from etcray_bench.experiments.progress import describe
from etcray_bench.load import Progress
from etcray_bench.report import predictions
from etcray_bench.report.cautions import cautions_of
from etcray_bench.report.charts import PANELS_MAX, charts_of
from etcray_bench.report.contents import ratios_of
from etcray_bench.report.summary import table_of, text_of
from etcray_bench.results.records import PLACES, Event, Prediction
from tests.benchmarks.laboratory.synthetic import ENVIRONMENT, killed, repeated, run_of, sample


def grid(**values):
    return [dict(zip(values, one, strict=True)) for one in product(*values.values())]


def headline(rates, name="members") -> str:
    run = run_of(grid(**{name: rates}), lambda each: [sample(rate) for rate in rates[each[name]]])
    return charts_of(run)[0].finding.sentences[0]


def test_a_clear_difference_is_a_sentence_with_its_interval() -> None:
    assert headline({1: (990, 1000, 1010), 3: (495, 500, 505)}) == (
        "Throughput falls from 1,000 requests per second with 1 member to 500 with 3 members, a ratio of "
        "0.50 (95 % CI 0.48 to 0.52)."
    )


def test_repetitions_from_256_to_1018_show_no_clear_difference() -> None:
    assert headline({1: (1150, 1200, 1250), 3: (256, 500, 1018)}) == (
        "There is no clear difference in throughput between 1,199 requests per second with 1 member and 507 "
        "with 3 members (95 % CI of the ratio: 0.076 to 2.36)."
    )


def test_one_repetition_claims_nothing() -> None:
    assert headline({"ray": (1000,), "direct": (9000,)}, "transport") == (
        "Throughput was 1,000 requests per second with transport=ray and 9,000 with transport=direct."
    )


def test_one_repetition_is_warned_of_once_and_no_interval_is_promised() -> None:
    run = run_of(grid(clients=(1, 16), members=(1, 3)), lambda each: [sample(60 * each["clients"])])
    assert text_of(run).count("one repetition") == 1
    assert "Throughput was highest" in text_of(run)
    assert table_of(run).headings[2] == "requests/s"


def test_progress_shows_fractions_of_a_second_and_what_was_verified() -> None:
    assert phase_text(Progress(phase="warm-up", seconds=0.26, of_seconds=0.5)) == "warm-up 0.3 of 0.5 s"
    assert describe(sample(100, verified_keys=1200)).endswith(" ms, 1,200 keys verified")
    assert "verified" not in describe(sample(100))


def test_the_terminals_table_has_the_values_of_the_headlines() -> None:
    figures = {"retries": 4.0, "machine.busy_share": 0.5}
    table = table_of(
        run_of(grid(members=(3,)), lambda _: [sample(x, figures=figures) for x in (256, 500, 1018)])
    )
    assert table.headings == ["members", "requests/s (95 % CI)", "p50 ms", "p99 ms", "retries"]
    assert table.rows == [["3", "507 (91.2 to 2,817)", "2.00", "20.0", "4.00"]]


def test_a_peak_between_equal_ends_is_named() -> None:
    text = headline({1: (99, 100, 101), 8: (495, 500, 505), 64: (98, 100, 102)}, "clients")
    assert text.endswith("Between them is a peak of 500 with 8 clients.")


def test_a_repetition_in_which_every_request_failed_counts() -> None:
    run = run_of([{}], lambda _: [sample(900), sample(900), sample(0, failures=7)])
    assert (
        charts_of(run)[0].finding.sentences[0].startswith("Throughput is 600 requests per second (95 % CI -")
    )


def test_a_sweep_gets_a_plot_for_each_variable_and_heat_maps() -> None:
    points = grid(members=(1, 3, 5), value_bytes=(256, 4096), workload=("put", "ycsb-a"))
    run = run_of(points, lambda each: repeated(6000 / each["members"]), question="A sweep")
    charts = charts_of(replace(run, points=run.points[::-1]))
    rates = [chart for chart in charts if chart.plot.y == "requests_per_second"]
    assert [(chart.plot.kind, chart.plot.x) for chart in rates] == [
        *(("scaling", name) for name in points[0]),
        *[("heatmap", "members")] * 2,
    ]
    assert "with workload=put and 6,000 with workload=ycsb-a" in rates[2].finding.sentences[0]
    assert rates[3].finding.sentences[0].endswith("no clear difference to 1 of the other 5 points.")
    rows = ratios_of(rates).rows
    assert len(rows) == 8 + 6 + 6
    assert rows[0][2:] == ("1 member", "3 members", "6,000", "2,000", "0.33", "0.31 to 0.36", "lower")


def test_own_measures_are_plotted_even_under_the_name_of_a_built_in_experiment() -> None:
    def samples(each):
        figures = [{"drift": each["locks"] - 2 + noise, "broken": math.nan} for noise in (-0.1, 0, 0.1)]
        return [replace(sample(0), latency_ms={}, figures=one) for one in figures]

    (chart,) = charts_of(run_of(grid(locks=(1, 4)), samples, "members", question="Mine?"))
    assert " ".join(chart.finding.sentences) == (
        "The measure drift rises from -1.00 with locks=1 to 2.00 with locks=4, a difference of 3.00 "
        "(95 % CI 2.65 to 3.35)."
    )


@pytest.mark.slow
def test_many_comparisons_are_counted_and_many_panels_are_limited() -> None:
    points = grid(a=(1, 2), b=range(8), c=range(PANELS_MAX + 2))
    charts = charts_of(run_of(points, lambda each: repeated(100 * each["a"] if each["b"] else 100)))
    assert " ".join(charts[0].finding.sentences) == (
        "With c=0, throughput with a=2, compared with a=1, is higher in 7 and shows no clear difference in "
        "1 of 8 cases."
    )
    assert [chart.omitted for chart in charts[: PANELS_MAX + 1]] == [*[0] * (PANELS_MAX - 1), 2, 0]


def test_an_election_without_a_fault_gets_a_timeline() -> None:
    elected = replace(killed(500), events=(Event(at_seconds=1.5, name="election"),))
    calm = replace(elected, events=())
    run = run_of(grid(members=(3, 5)), lambda each: [calm, elected if each["members"] == 5 else calm, calm])
    (chart,) = [chart for chart in charts_of(run) if chart.plot.kind == "timeline"]
    assert chart.finding.sentences == [
        "With 5 members, no fault was injected, but there was an election in 1 of 3 repetitions."
    ]


CALM = {"other_cores": 0.05, "shared_cores": 0, "busy_share": 0.97, "generator_share": 0.4}


@pytest.mark.parametrize(
    ("changed", "wanted"),
    [
        ({"other_cores": 0.8}, "The machine was busy. Other processes used up to 0.80 cores"),
        ({"shared_cores": 1}, "Roles shared cores."),
        (
            {"generator_share": 0.96},
            "The load generator was the bottleneck. A generator process used up to 96 %",
        ),
    ],
)
def test_a_warning_comes_first_and_names_the_points(changed, wanted) -> None:
    def samples(each):
        machine = CALM | changed if each["members"] == 3 else CALM
        figures = {f"machine.{name}": value for name, value in machine.items()}
        return [sample(100, figures=figures)] * 3

    assert cautions_of(run_of(grid(members=(1,)), samples)) == []
    first, second, *_ = text_of(run_of(grid(members=(1, 3)), samples)).splitlines()
    assert first.startswith(f"warning: {wanted}")
    assert "in 3 of 6 repetitions (3 members)" in first
    assert not second.startswith("warning")


def test_files_without_machine_figures_are_judged_by_load_average_and_cpu_time() -> None:
    def titles(samples, **machine):
        run = replace(run_of([{}], lambda _: samples), environment=replace(ENVIRONMENT, **machine))
        return [caution.title for caution in cautions_of(run)]

    plain, working = sample(100), replace(sample(100), generator_cpu_seconds=4.9)
    assert titles([plain] * 3, cpus=4) == []
    assert titles([plain] * 3, cpus=3) == ["Roles shared cores."]
    assert titles([plain] * 3, cpus=4, load_average=3.0) == ["The machine was busy."]
    assert titles([working] * 3, cpus=4) == ["The load generator was the bottleneck."]
    assert titles([replace(working, events=(Event(at_seconds=0, name=PLACES),))] * 3, cpus=2) == []
    assert titles([plain] * 2, cpus=4) == ["There are too few repetitions."]
    assert titles([replace(plain, failures=3)] * 3, cpus=4) == ["Requests failed."]
    assert titles([replace(killed(100), failures=3)] * 3, cpus=4) == []


def test_predictions_are_compared_with_the_measurements() -> None:
    predicted = tuple(
        Prediction(
            variables={"gateways": count},
            requests_per_second=rate,
            latency_ms={"p50": 2.2},
            bottleneck="leader CPU",
            extrapolated="8 gateways" if count == 8 else "",
        )
        for count, rate in ((1, 1100.0), (2, 1500.0), (8, 4000.0))
    )
    run = replace(run_of(grid(gateways=(1, 2)), lambda _: repeated(1000)), predictions=predicted)
    assert " ".join(predictions.sentences(run)) == (
        "The predicted throughput is within 20 % of the measurement at 1 of 2 points; the largest error is "
        "50 %. The predicted median latency is within 15 % of the measurement at 2 of 2 points; the largest "
        "error is 10 %. The model extrapolates beyond what it was fitted on at 1 of 3 predicted points."
    )
    rows = next(predictions.tables(run)).rows
    assert rows[0] == ("1", "leader CPU", "no", "1,100", "1,000", "952 to 1,050", "+10", "+5 to +16")
    assert rows[2][:5] == ("8", "leader CPU", "8 gateways", "4,000", "not measured")
