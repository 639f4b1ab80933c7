"""A result has every condition of its run, and the report's tables can be read."""

import re
from dataclasses import replace

import duckdb
import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from etcray_bench.catalog.performance import CLUSTERS, PERFORMANCE, ROWS
from etcray_bench.commands.experiment import experiment_app
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import checking, variables
from etcray_bench.experiments.experiment import Settings
from etcray_bench.experiments.sweep import steps_of
from etcray_bench.load import Load
from etcray_bench.report import comparison, conditions, performance
from etcray_bench.report.contents import describe, environment_of
from etcray_bench.report.intervals import estimate
from etcray_bench.report.wording import interval, setting
from etcray_bench.results.reading import read_runs
from etcray_bench.results.records import RoleUse
from tests.benchmarks.laboratory.synthetic import (
    copy_stored_file,
    killed,
    point,
    repeated,
    run_of,
    sample,
    write_run,
)

pytestmark = pytest.mark.slow

SETTINGS = Settings(seconds=5.0, warmup_seconds=1.0, repetitions=2)


def conditions_of(options):
    load = Load(endpoints=("127.0.0.1:1",), seconds=5.0, warmup_seconds=1.0, **variables.load_of(options))
    return variables.cluster_conditions(variables.spec_of(options)) | variables.load_conditions(load)


def test_a_report_names_the_conditions_that_had_their_defaults(tmp_path):
    path, stored = tmp_path / "results.duckdb", conditions_of({"members": 1})
    write_run(path, "sweep", [{"members": 1}], lambda _: [sample(100, conditions=stored)])
    (run,) = read_runs(path)
    assert run.points[0].samples[0].conditions == stored
    said = conditions.sentence(run)
    for words in (
        "1 member",
        "64 clients",
        "value_bytes=256",
        "transport=ray",
        "durability=synced",
        "history=yes",
    ):
        assert words in said
    assert "election_timeout=600" in conditions.others(run)["other options"]


def test_a_file_without_conditions_is_read_and_added_to(tmp_path):
    path = tmp_path / "results.duckdb"
    copy_stored_file(1, path)
    with duckdb.connect(path) as connection:
        connection.execute("DROP TABLE conditions")
    assert conditions.sentence(read_runs(path)[0]).endswith("with 3 members")
    write_run(path, "sweep", [{"members": 1}], lambda _: [sample(100, conditions={"clients": 3})])
    assert [run.points[0].samples[0].conditions for run in read_runs(path)] == [{}, {"clients": 3}]


OPTIONS = st.fixed_dictionaries(
    {},
    optional={
        "system": st.sampled_from(["etcd", "etcray"]),
        "transport": st.sampled_from(["ray", "direct"]),
        "clients": st.sampled_from([1, 8]),
        "value_bytes": st.sampled_from([32, 4096]),
        "election_timeout": st.sampled_from([600, 900]),
    },
)


@given(st.lists(OPTIONS, min_size=4, max_size=4))
def test_every_condition_of_every_point_can_be_read_from_the_report(options):
    points = [{"a": a, "b": b} for a in "xy" for b in "xy"]
    run = run_of(points, lambda one: [sample(100, conditions=conditions_of(options[points.index(one)]))])
    for one in run.points:
        own = [f"{name}={value}" for name, value in one.variables.items()]
        rows = [text for where, text in conditions.table(run).rows if set(where.split(" and ")) <= set(own)]
        texts = [conditions.sentence(run).partition(", with ")[2], *conditions.others(run).values(), *rows]
        said = {part for text in texts for part in re.split(", | and ", text)}
        for name, value in one.samples[0].conditions.items():
            if name not in ("seconds", "warmup_seconds", "value_bytes_max"):
                assert said & {setting(name, value), f"{name}={value}"}, name
        assert sum(part.startswith("value_bytes=") for part in said) == 1


def test_a_comparison_names_other_conditions():
    before, after = (
        run_of([{"members": 1}], lambda _, size=size: repeated(100, conditions={"value_bytes": size}))
        for size in (256, 1024)
    )
    assert comparison.compare([before], [after]).differences == ("value_bytes: 256 -> 1024",)


def test_an_interval_that_says_nothing_has_no_digits():
    assert interval(estimate([200, 2000])) == "too wide"
    assert interval(estimate([200, 220])) == "114 to 384"
    assert interval(estimate([-1, 900])) == "-5,275 to 6,174"


def test_no_table_has_an_empty_column_or_grows_with_measures_and_roles():
    roles = {name: RoleUse(processes=1, cpu_seconds=1.0, resident_bytes=2**20) for name in "abcdef"}
    samples = [replace(one, roles=roles, figures=dict.fromkeys("uvw", 1.0)) for one in repeated(100)]
    report = describe(run_of([{"members": 1}, {"members": 3}], lambda _: samples, "members"))
    assert len(report.tables) == 4
    for table in report.tables:
        assert len(table.headings) <= 10
        assert all(map(any, zip(*table.rows, strict=True))), table.title


def test_each_round_of_the_table_has_every_cell_and_one_cluster_at_a_time():
    points = PERFORMANCE.points({}, quick=False)
    checking.check(PERFORMANCE, points, SETTINGS)
    steps = list(steps_of(PERFORMANCE, points, SETTINGS))
    cells = len(ROWS) * len(CLUSTERS)
    assert [step.repetition for step in steps] == [0] * cells + [1] * cells
    assert {len(step.clusters) for step in steps} == {1}
    specs = {spec for step in steps for spec in step.clusters if spec.system == "etcray"}
    assert {(one.transport, one.gateways) for one in specs} == {
        (t, n) for t in ("ray", "direct") for n in (1, 3, 16)
    }


@pytest.mark.parametrize("chosen", [{"cluster": ["ray"]}, {"cluster": ["udp-3"]}, {"row": ["put"]}])
def test_an_unknown_row_or_cluster_is_refused_before_anything_starts(chosen):
    with pytest.raises(LaboratoryError):
        checking.check(PERFORMANCE, PERFORMANCE.points(chosen, quick=True), SETTINGS)


def test_a_rate_of_zero_is_shown_as_a_difference_and_not_as_a_ratio():
    points = PERFORMANCE.points({"row": ["put-64"], "cluster": ["etcd", "ray-3"]}, quick=False)
    failing = [replace(one, failures=64) for one in repeated(0)]
    run = run_of(points, lambda one: repeated(1000) if one["cluster"] == "etcd" else failing, "performance")
    assert "difference -1,000" in performance.table(run).rows[1]


def test_the_table_shows_wins_losses_and_failures():
    def samples_of(one):
        if one["row"] == "killed-leader":
            return [killed(ms * (5 if one["cluster"] == "etcd" else 1)) for ms in (200, 200)]
        return repeated({"etcd": 1000, "ray-3": 500, "direct-1": 2000}[one["cluster"]])

    chosen = {"row": ["put-64", "killed-leader"], "cluster": ["etcd", "ray-3", "direct-1"]}
    run = run_of(PERFORMANCE.points(chosen, quick=False), samples_of, "performance")
    run = replace(run, points=(*run.points[:-1], point(run.points[-1].variables, [], "it did not recover")))
    table = performance.table(run)
    assert [list(row[1:]) for row in table.rows[:3]] == [
        ["etcd 3.5.1", "1,000", "952 to 1,050", "", "", "0"],
        ["ray, 3 gateways", "500", "476 to 525", "0.50", "0.47 to 0.54", "0"],
        ["direct, 1 gateway", "2,000", "1,904 to 2,101", "2.00", "1.87 to 2.14", "0"],
    ]
    assert [(row[2], row[4]) for row in table.rows[3:]] == [("1,000", ""), ("200", "0.20"), ("FAILED", "")]


@pytest.mark.parametrize(
    "typed",
    [
        "run performance --set row=put-1,put-2kB --set 'cluster=etcd, ray-3' --etcd 3.7 --warmup-seconds 0",
        "sweep members=1,3 --name 'my sweep' --quick --address auto --data-dir d --seconds 1.5",
        "versus-etcd --load put-64 --transport direct --repetitions 7",
        "versus-etcd --etcray-endpoints 127.0.0.1:1,127.0.0.1:2",
    ],
)
def test_the_command_in_a_report_asks_for_the_same_run(typed, monkeypatch):
    asked = []

    def note(experiment, chosen, request):
        asked.append((experiment.name, experiment.points(chosen, quick=request.quick), request))
        raise KeyboardInterrupt

    monkeypatch.setattr("etcray_bench.commands.running.run_experiment", note)
    CliRunner().invoke(experiment_app, typed)
    run = run_of([{"members": 1}], lambda _: repeated(1), "members")
    run = replace(run, plan=replace(run.plan, command=asked[0][2].command))
    CliRunner().invoke(experiment_app, environment_of(run)["command"].removeprefix("etcray experiment "))
    assert asked[1] == asked[0]
