"""The prediction, with made-up costs from which the right answer can be calculated by hand."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest
from typer.testing import CliRunner

from etcray_bench.catalog.calibration import CALIBRATE, COUNTED, HELD_OUT
from etcray_bench.catalog.geo import GEO
from etcray_bench.commands import predicting
from etcray_bench.commands.experiment import experiment_app
from etcray_bench.errors import LaboratoryError
from etcray_bench.network import Network
from etcray_bench.prediction import fitting
from etcray_bench.prediction.configuration import Configuration, configuration_of
from etcray_bench.prediction.costs import BUILT_IN, ROLES, Cost, Costs, Model
from etcray_bench.prediction.simulation import simulate
from etcray_bench.results.reading import read_runs
from etcray_bench.results.records import Event, RoleUse, canonical
from etcray_bench.results.store import ResultsWriter
from etcray_storage.protocol.limits import GATEWAYS_MAX
from tests.benchmarks.laboratory.synthetic import ENVIRONMENT, plan, point, sample


def costs_of(sync_seconds=0.0, **roles):
    return Costs(
        roles={role: roles.get(role, Cost()) for role in ROLES},
        sync_seconds=sync_seconds,
        sync_seconds_per_byte=0.0,
        ranges={"members": (1, 5), "clients": (1, 64)},
    )


def outcome_of(costs, **options):
    return simulate(configuration_of({"transport": "direct", **options}), costs, rounds=20)


@pytest.mark.parametrize("transport", ["ray", "direct"])
def test_a_write_waits_for_each_step_in_turn(transport):
    leader, follower = Cost(batch=0.002, read_batch=0.002), Cost(call=0.003, read_batch=0.003)
    costs = costs_of(0.004, gateway=Cost(batch=0.001), leader=leader, follower=follower)
    found = outcome_of(costs, transport=transport, clients=1, rtt_ms=10.0)
    assert found.latency_ms_p50 == pytest.approx(1 + 2 + 10 + 3 + 4, rel=0.01)
    assert found.requests_per_second == pytest.approx(50, rel=0.1)
    assert found.bottleneck == "round trips"
    read = outcome_of(costs, transport=transport, clients=1, rtt_ms=10.0, workload="range")
    assert read.latency_ms_p50 == pytest.approx(10 + 3, rel=0.01), "the leader and a follower, in parallel"


@pytest.mark.slow
def test_learners_take_a_share_of_the_relays_work():
    costs = costs_of(leader=Cost(read_batch=0.001))

    def reads(learners):
        options = {"gateways": 256, "clients": 256, "learners": learners, "workload": "range"}
        return simulate(configuration_of(options), costs, rounds=4).requests_per_second

    assert reads(2) > 1.5 * reads(0)


def test_latency_follows_the_leader_and_its_nearest_quorum():
    def latency(**variables):
        network = GEO.network_at({"transport": "direct", **variables})
        chosen = Configuration(transport="direct", members=5, clients=1, network=network)
        return simulate(chosen, costs_of(0.001), rounds=20).latency_ms_p50

    assert latency(placement="3+1+1", leader="us-east") == pytest.approx(1, abs=0.1)
    assert latency(placement="2+2+1", leader="us-east") == pytest.approx(60 + 1, abs=0.1)
    assert latency(placement="2+2+1", leader="europe") == pytest.approx(80 + 80 + 1, abs=0.1)


def test_a_relay_takes_the_calls_of_many_gateways_from_the_leader():
    def outcome(relay_above):
        options = {"gateways": 16, "clients": 16, "relay_above_gateways": relay_above}
        return outcome_of(costs_of(leader=Cost(batch=0.001)), **options)

    alone, relayed = outcome(1_000), outcome(8)
    assert alone.bottleneck == "leader CPU"
    assert relayed.bottleneck == "follower CPU"
    assert relayed.utilization["leader CPU"] < 0.25


@pytest.mark.long(part="costly")
def test_at_the_limit_of_gateways_all_followers_relay():
    options = {"members": 5, "gateways": GATEWAYS_MAX, "clients": GATEWAYS_MAX}
    outcome = simulate(configuration_of(options), costs_of(leader=Cost(batch=0.0001)), rounds=1)
    assert outcome.requests_per_second == pytest.approx(4 / 0.0001, rel=0.15)
    assert outcome.bottleneck == "follower CPU"


SLOW = Cost(request=100e-6)


@pytest.mark.parametrize(
    ("costs", "options", "rate", "bottleneck"),
    [
        (costs_of(leader=SLOW), {}, 10_000, "leader CPU"),
        (costs_of(leader=SLOW), {"cpu_speed": 2.0}, 20_000, "leader CPU"),
        (costs_of(leader=SLOW), {"leader_cpu": 0.25}, 2_500, "leader CPU"),
        (costs_of(leader=SLOW), {"groups": 3}, 30_000, "leader CPU"),
        (costs_of(gateway=SLOW), {}, 40_000, "gateway CPU"),
        (costs_of(gateway=SLOW), {"machines": "shared", "cores": 2}, 20_000, "shared cores"),
        (costs_of(0.001, tables=SLOW), {}, 10_000, "table writes"),
        (costs_of(), {"disk_mb_per_second": 2.8}, 10_000, "disk"),
        (costs_of(), {"mbit_per_second": 22.4}, 10_000, "bandwidth"),
    ],
)
def test_the_busiest_resource_limits_the_throughput(costs, options, rate, bottleneck):
    found = outcome_of(costs, gateways=4, connections=4, clients=400, **options)
    assert (found.bottleneck, found.requests_per_second) == (bottleneck, pytest.approx(rate, rel=0.12))


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"workload": "txn"}, "workload txn is not modelled"),
        ({"rate": 100.0}, "rate=100.0 is not modelled"),
        ({"system": "etcd"}, "system=etcd is not modelled"),
        ({"read_ratio": 0.9}, "needs workload=mixed"),
        ({"members": 0}, "members must be from 1"),
        ({"cpu_speed": float("nan")}, "cpu_speed must be from"),
        ({"machines": "many"}, "own or shared"),
        ({"pinned": "leader"}, "machines=shared"),
        ({"rtt_ms": 600.0}, "election timeout"),
        ({"clients": 50_000}, "a gateway refuses more than 20,000"),
        ({"appends_in_flight": 0}, "appends_in_flight must be from 1"),
    ],
)
def test_what_is_not_modelled_is_refused(options, words):
    with pytest.raises(LaboratoryError, match=words):
        configuration_of(options)


def test_least_squares_finds_exact_coefficients_and_no_negative_one():
    rows = [[1, 10], [1, 200], [1, 3_000]]
    assert fitting.least_squares(rows, [25, 405, 6_005], [1, 1, 1]) == [5, 2]
    assert fitting.least_squares(rows, [5, 195, 2_995], [1, 1, 1]) == [0, pytest.approx(1, rel=0.01)]


def test_no_validated_configuration_is_fitted():
    here = {"machines": "shared"}
    fitted = [
        configuration_of({**CALIBRATE.options_at(one), "rate": "off", **here})
        for one in CALIBRATE.points({}, quick=False)
    ]
    assert len(HELD_OUT) == 10
    assert not [one for one in HELD_OUT.values() if configuration_of({**one, **here}) in fitted]


def store(path, name, samples_by_point, options_of, **more):
    points = [variables for variables, _ in samples_by_point]
    values = {one: tuple(dict.fromkeys(each[one] for each in points)) for one in points[0]}
    options = {canonical(each): options_of(each) for each in points}
    writer = ResultsWriter.begin(path, plan(name, values, options=options, **more), ENVIRONMENT, fresh=True)
    writer.add_points(point(variables, samples) for variables, samples in samples_by_point)
    writer.finish()


def counted(truth, clients, value_bytes, *, other_cores=0.0, factor=1.0, rate=None):
    """What one member with these costs would have counted in five seconds."""
    options = {"members": 1, "clients": clients, "value_bytes": value_bytes, "connections": 1}
    chosen = configuration_of({**options, "machines": "shared", "cores": ENVIRONMENT.cpus})
    options |= {"rate": rate} if rate else {}
    rate, cost = rate or simulate(chosen, truth, 20).requests_per_second, truth.roles["leader"]
    writes, batches = 5 * rate, 5 * rate / clients
    cpu = 5 * cost.second + batches * cost.batch + writes * (cost.request + chosen.request_bytes * cost.byte)
    figures = {
        "gateway_writes": writes,
        "gateway_write_batches": batches,
        "leader_cpu_seconds": cpu * factor,
        "leader_syncs": batches,
        "leader_sync_seconds": batches * truth.sync_seconds,
    }
    figures = {COUNTED + name: value for name, value in figures.items()} | {
        "machine.other_cores": other_cores
    }
    ray = {"ray": RoleUse(processes=3, cpu_seconds=0.1, resident_bytes=0)}
    return options, replace(sample(rate, figures=figures), roles=ray, generator_cpu_seconds=0.0)


@pytest.mark.slow
def test_a_fit_recovers_the_costs_and_leaves_out_disturbed_repetitions(tmp_path):
    leader = Cost(second=0.02, batch=0.002, request=20e-6, byte=10e-9)
    truth = msgspec.structs.replace(costs_of(0.003, leader=leader), network_seconds=200e-6)
    options, idle = counted(truth, 1, 100, rate=1.0)
    points = [(options, [idle])]
    for clients, size in [(one, size) for one in (1, 8, 64, 256) for size in (100, 4_000)]:
        options, quiet = counted(truth, clients, size)
        points.append((options, [quiet, counted(truth, clients, size, other_cores=1.0, factor=3.0)[1]]))
    results, output = tmp_path / "results.duckdb", tmp_path / "model.json"
    store(results, "calibrate", [({"rate": "off", **one}, samples) for one, samples in points], dict)
    predicting.fit(str(results), output)
    found = Model.read(output).transports["ray"]
    assert msgspec.structs.astuple(found.roles["leader"]) == pytest.approx(
        msgspec.structs.astuple(leader), rel=0.05, abs=1e-12
    )
    assert found.sync_seconds == pytest.approx(0.003)
    # With one member, overlap and network time can stand in for each other.
    assert 2 * found.network_seconds - found.overlap * leader.batch == pytest.approx(400e-6, rel=0.2)
    assert found.roles["ray"].second == 0.02
    assert found.ranges["clients"] == (1, 256)
    with pytest.raises(LaboratoryError, match="is not a model"):
        predicting.fit(str(results), results)


@pytest.fixture
def model(tmp_path):
    path = tmp_path / "model.json"
    path.write_bytes(Model(machine="a machine", cores=2, transports={"ray": costs_of(0.010)}).encode())
    return path


@pytest.mark.slow
def test_predictions_are_stored_beside_a_run_and_marked_where_they_extrapolate(tmp_path, model, capsys):
    path = tmp_path / "results.duckdb"
    killed = sample(100, events=(Event(at_seconds=1.0, name="kill"),))
    store(path, "faulty", [({"clients": 1}, [killed])], dict, question="?")
    store(path, "mine", [({"clients": 1}, [sample(80)]), ({"clients": 8}, [sample(800)])], dict, question="?")
    network = Network(rtt_ms=10).encode()
    store(
        path, "far", [({"clients": 1}, [sample(50)])], dict, question="?", networks={'{"clients":1}': network}
    )
    for _ in range(2):
        predicting.run_predictions(["clients=128"], model, str(path))
    faulty, mine, far = read_runs(path)
    assert not faulty.predictions
    assert "faulty: not predicted: faults are not modelled" in capsys.readouterr().err
    assert {
        one.variables["clients"]: (one.requests_per_second, one.extrapolated) for one in mine.predictions
    } == {
        1: (pytest.approx(100, rel=0.06), ""),
        8: (pytest.approx(800, rel=0.06), ""),
        128: (pytest.approx(12_800, rel=0.06), "clients"),
    }
    assert (far.predictions[0].latency_ms, far.predictions[0].extrapolated) == (
        {"p50": pytest.approx(20)},
        "network",
    )


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["memebrs=3"], "did you mean members"),
        (["cores=many"], "cores cannot be 'many'"),
        (["clients"], "expected VARIABLE=VALUE"),
        (["clients=1", "clients=2"], "given twice"),
        (["transport=direct"], "not fitted for the transport direct"),
    ],
)
def test_the_command_explains_wrong_variables(model, words, error):
    with pytest.raises(LaboratoryError, match=error):
        predicting.run_predictions(words, model, None)


def test_a_damaged_model_is_refused(model):
    model.write_text(model.read_text().replace("0.01", "-0.01"))
    with pytest.raises(LaboratoryError, match="out of range"):
        Model.read(model)
    model.write_text("{")
    with pytest.raises(LaboratoryError, match="is not a model"):
        Model.read(model)


@pytest.mark.slow
def test_the_built_in_model_predicts_a_cluster_that_was_never_measured():
    assert Model.read(BUILT_IN).transports.keys() == {"ray", "direct"}
    words = ["predict", "members=5", "gateways=8", "rtt_ms=30", "clients=8", "transport=direct"]
    printed = CliRunner().invoke(experiment_app, words, catch_exceptions=False).stdout
    cells = [cell.strip() for cell in printed.strip().splitlines()[-1].strip(" |").split("|")]
    assert (cells[0], cells[2]) == ("round trips", "gateways, machines, network")
    assert 30 < float(cells[-1]) < 70
