"""Which points a sweep has, and what a wrong option is answered with."""

from __future__ import annotations

from itertools import groupby

import pytest
from typer.testing import CliRunner

from etcray.config.option_table import OPTIONS, options_from
from etcray.protocol.tuning import KNOBS
from etcray_bench.catalog.registry import experiments, find
from etcray_bench.commands.experiment import experiment_app
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.checking import check, notes, parse_settings
from etcray_bench.experiments.experiment import Experiment, Settings
from etcray_bench.experiments.sweep import steps_of
from etcray_bench.load import Load
from etcray_bench.results.records import canonical
from etcray_bench.systems.etcd_system import flags_of

ALL = list(experiments().values())
THRICE = Settings(seconds=60.0, warmup_seconds=0.0, repetitions=3)


@pytest.mark.parametrize("experiment", ALL, ids=lambda each: each.name)
def test_an_experiment_asks_a_question_of_variables_and_has_plots(experiment: Experiment) -> None:
    assert experiment.question.endswith("?")
    assert len({variable.name for variable in experiment.variables}) == len(experiment.variables) >= 1
    assert experiment.plots
    full, quick = experiment.points({}, quick=False), experiment.points({}, quick=True)
    assert len(full) >= len(quick) >= 1
    for variable in experiment.variables:
        assert {type(value) for value in (*variable.values, *variable.quick)} == {type(variable.values[0])}


@pytest.mark.slow
@pytest.mark.parametrize("experiment", ALL, ids=lambda each: each.name)
def test_every_point_has_a_cluster_and_a_load_that_can_be(experiment: Experiment) -> None:
    for quick in (False, True):
        check(experiment, experiment.points({}, quick=quick), THRICE)


@pytest.mark.parametrize("experiment", ALL, ids=lambda each: each.name)
def test_a_round_measures_every_point_and_starts_each_cluster_once(experiment: Experiment) -> None:
    points = experiment.points({}, quick=False)
    steps = list(steps_of(experiment, points, THRICE))
    for repetition in range(3):
        of_round = [step for step in steps if step.repetition == repetition]
        wanted = [point for point in points if repetition < experiment.repetitions_of(point, THRICE)]
        assert sorted(canonical(step.point) for step in of_round) == sorted(map(canonical, wanted))
        assert all(experiment.spec(step.point) in step.clusters for step in of_round)
        visits = [clusters for clusters, _ in groupby(step.clusters for step in of_round)]
        assert len(visits) == len(set(visits))


def test_points_are_interleaved_unless_the_experiment_says_no() -> None:
    def order(**more):
        experiment = Experiment("x", variables={"clients": [1, 2, 3, 4], "members": [1, 3]}, **more)
        return [step.point for step in steps_of(experiment, experiment.points({}, quick=False), THRICE)]

    assert [point["members"] for point in order()] == ([1] * 4 + [3] * 4) * 3
    assert [point["members"] for point in order(interleaved=False)] == [1] * 12 + [3] * 12
    clients = [point["clients"] for point in order()]
    assert len({tuple(clients[first : first + 4]) for first in (0, 8, 16)}) > 1


def test_points_are_all_combinations_of_the_chosen_values() -> None:
    members = find("members")
    chosen = parse_settings(members, ["members=1,3", "clients=2"])
    assert members.points(chosen, quick=True) == [{"members": 1, "clients": 2}, {"members": 3, "clients": 2}]


def test_values_that_are_compared_are_measured_in_turns() -> None:
    durability = find("durability")
    steps = list(steps_of(durability, durability.points({"clients": (1, 64)}, quick=True), THRICE))
    order = [(step.point["durability"], step.point["clients"]) for step in steps[:4]]
    assert order == [("synced", 1), ("written", 1), ("synced", 64), ("written", 64)]
    assert {len(step.clusters) for step in steps} == {2}


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("members", "expected VARIABLE=VALUE"),
        ("colour=1", "no variable 'colour'"),
        ("members=three", "cannot be 'three'"),
        ("members=-1", "cannot be '-1'"),
        ("members=", "there is no value"),
    ],
)
def test_wrong_values_are_named(text: str, problem: str) -> None:
    with pytest.raises(LaboratoryError, match=problem):
        parse_settings(find("members"), [text])


def test_words_are_those_that_an_experiment_knows() -> None:
    assert parse_settings(find("history"), ["history=no"]) == {"history": (False,)}
    assert parse_settings(find("keys"), ["keys=1_000"]) == {"keys": (1000,)}
    with pytest.raises(LaboratoryError, match=r"cannot be 'maybe'.*kept, lost"):
        parse_settings(find("history-rebuild"), ["files=maybe"])


@pytest.mark.slow
def test_every_option_of_the_cluster_and_the_load_is_a_variable() -> None:
    shown = set(CliRunner().invoke(experiment_app, ["variables"]).output.split())
    options = {row.keyword for row in OPTIONS.values()}
    reserved = {"nodes", "name", "address", "listen", "endpoints", "tune"}
    assert {*options, *KNOBS, *Load.__struct_fields__} - shown <= reserved


def test_any_option_can_be_set_on_a_built_in_experiment() -> None:
    texts = ["value-bytes=4K", "transport=direct", "cache_bytes=64M", "append_bytes=1000", "rate=off"]
    texts += ["keys=50", "members_on=a+b", "history=no", "members=5"]
    experiment = find("value-size")
    (point,) = experiment.points(parse_settings(experiment, texts), quick=True)
    load = Load(endpoints=("127.0.0.1:1",), **experiment.load(point))
    assert (load.value_bytes, load.rate, load.keys, load.clients) == (4096, None, 50, 64)
    options = options_from(experiment.spec(point).keywords)
    assert (options.nodes, options.transport, options.history) == (5, "direct", False)
    assert (options.cache_bytes, options.tune, options.members_on) == (2**26, {"append_bytes": 1000}, "a,b")


def test_etcd_gets_the_options_that_it_has_and_the_others_are_named() -> None:
    experiment = find("failover")
    texts = ["system=etcd", "election_timeout=600", "quota_backend_bytes=1G", "transport=direct"]
    points = experiment.points(parse_settings(experiment, texts), quick=True)
    assert flags_of(experiment.spec(points[0])) == {
        "--election-timeout": "600",
        "--quota-backend-bytes": str(2**30),
    }
    assert list(notes(experiment, points, THRICE)) == ["warning: etcd is measured without transport"]


@pytest.mark.parametrize(
    "variables", [{"read_ratio": 0.9}, {"workload": ["put", "mixed"], "read_ratio": [0, 1]}]
)
def test_a_variable_that_is_only_set_or_ignored_at_some_points_gets_a_warning(variables) -> None:
    experiment = Experiment("x", variables=variables)
    points = experiment.points({}, quick=False)
    check(experiment, points, THRICE)
    assert "the load ignores read_ratio" in "".join(notes(experiment, points, THRICE))


def test_the_list_names_every_experiment_with_its_variables() -> None:
    shown = CliRunner().invoke(experiment_app, ["list"])
    assert shown.exit_code == 0
    for experiment in ALL:
        assert experiment.name in shown.output
        for variable in experiment.variables:
            assert f"{variable.name}=" in shown.output


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["run", "nothing"], "no experiment 'nothing'"),
        (["run", "versus-etcd"], "a command of its own"),
        (["run", "failover", "--etcd", "/nowhere/etcd"], "no etcd"),
        (["run", "durability", "--set=durability=maybe"], "synced or written"),
        (["run", "watchers", "--set=clients=4"], "it is called writers there"),
        (["run", "memory", "--set=value_bytes=4096"], "it runs no load"),
        (["run", "parts", "--set=members=1"], "has only part, puts"),
        (["run", "parts", "--address=127.0.0.1:1"], "this machine only"),
        (["run", "nowhere.py"], "there is no file"),
        (["sweep", "member=1,3"], "did you mean members?"),
        (["sweep", "value-size=1"], "did you mean value_bytes?"),
        (["sweep", "nodes=1,3"], "it is called members"),
        (["sweep", "members=1", "members=3"], "given twice"),
        (["sweep", "members=1,2"], "members 2: --nodes must be one of 1, 3, 5, 7"),
        (["sweep", "clients=1,0"], "clients 0: --clients must be from 1"),
        (["sweep", "workload=put,putt"], "there is no workload 'putt'"),
        (["sweep", "transport=pigeon"], "pigeon"),
        (["sweep", "append_bytes=0"], "append_bytes must be from 1"),
        (["sweep", "election_timeout=10"], "five times"),
        (["sweep", "arrivals=soon"], "arrivals cannot be 'soon'"),
        (["sweep", "rate=nan"], "rate cannot be 'nan'"),
        (["sweep", "read_ratio=0,0.5"], "would measure the same: read_ratio needs workload=mixed"),
        (["sweep", "arrivals=fixed,poisson"], "arrivals needs a rate"),
        (["sweep", "zipfian_theta=0.5,0.9"], "needs distribution=zipfian"),
        (["sweep", "workload=lease-grant", "value_bytes=50,500"], "another workload than lease-grant"),
        (["run", "members", "--set=keys_per_range=1,9"], "needs workload=range or serializable-range"),
        (["sweep", "seconds=0"], "durations must be above 0"),
        (["sweep", "generators_on=left"], "add --address"),
        (["sweep", "system=etcd", "rtt_ms=10"], "etcd has no emulated network"),
        (["sweep", "leader_cpu=0.5", "--address=127.0.0.1:1"], "this machine only"),
        (
            ["sweep", *(f"{name}=1,2,3,4,5,6,7" for name in ("clients", "keys", "seed", "rate", "seconds"))],
            "10,000",
        ),
        (["versus-etcd", "--transport", "pigeon"], "ray, direct or ray,direct"),
        (["report", "nowhere.duckdb"], "no results file"),
    ],
)
def test_a_command_that_cannot_be_says_why(arguments: list[str], problem: str) -> None:
    result = CliRunner().invoke(experiment_app, arguments)
    assert isinstance(result.exception, LaboratoryError)
    assert problem in str(result.exception)
