"""A user's own experiments, from a file or a notebook, against a gateway in this process."""

import asyncio
import sys
import threading
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from etcray.client import Client
from etcray_bench.commands.experiment import experiment_app
from etcray_bench.experiments.sweep import Clusters
from etcray_bench.lab import (
    Experiment,
    Fault,
    LaboratoryError,
    Network,
    Partition,
    Plot,
    kill,
    read_results,
    run,
)
from etcray_bench.report import comparison
from etcray_bench.report.charts import plots_of
from etcray_bench.results import environment
from etcray_bench.results.reading import read_runs
from etcray_bench.systems.given_system import GivenSystem
from etcray_bench.systems.machines import Reading, conditions
from etcray_bench.systems.system import System
from tests.benchmarks.laboratory.synthetic import ENVIRONMENT
from tests.gateway.serving import ServingGateway

slow = pytest.mark.slow
LOCK = threading.Lock()
BRIEFLY = {"seconds": 0.5, "warmup_seconds": 0.0, "repetitions": 1}


class OwnGateway(GivenSystem):
    """The test has started it, so experiments may empty it."""

    clear = System.clear


@pytest.fixture
def gateway(monkeypatch, tmp_path):
    """Stands in for every cluster. Results go to the test's directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    with ServingGateway() as serving:
        monkeypatch.setattr(Clusters, "_start", lambda self, spec, _: OwnGateway(spec, [serving.address]))
        yield serving


@slow
def test_setup_workload_faults_and_measures_make_a_frame_and_a_file(gateway, tmp_path):
    def blocking(client, worker):
        client.put(f"{worker.point['folder']}/{worker.number}", str(worker.step))
        worker.count("twice", 2)

    async def concurrent(client, worker):
        await client.put(f"{worker.point['folder']}/{worker.number}", str(worker.step))
        worker.count("twice", 2)

    def setup(trial):
        trial.figures["keys_before"] = len(trial.client.get_prefix(""))
        yield
        trial.figures["keys_after"] = len(trial.client.get_prefix("mine/"))

    done = []
    fault = Fault(
        "mine", lambda _: done.append("start"), at=0.1, stop=lambda _: done.append("stop"), until="60%"
    )
    experiment = Experiment(
        "own",
        "Does it work?",
        variables={"folder": "mine", "clients": 3},
        options=lambda point: {"processes": 2 if point["workload"] == "blocking" else 1},
        workload={"blocking": blocking, "concurrent": concurrent},
        setup=setup,
        faults=[fault],
        measures={"each": lambda trial: trial.figures["twice"] / trial.sample.requests},
        plots=[Plot("bars", x="workload", y="each")],
    )
    for seconds in (0.5, 3.0, 15.0):  # a busy machine may answer nothing in a short time
        done.clear()
        frame = run(experiment, **BRIEFLY | {"seconds": seconds})
        assert list(frame.error) == ["", ""]
        if frame.latency_ms_p50.notna().all():
            break

    assert list(frame.workload) == ["blocking", "concurrent"]
    assert (list(frame.keys_before), list(frame.keys_after)) == ([0, 0], [3, 3])
    assert done == ["start", "stop"] * 2
    for row in frame.itertuples():
        assert row.twice >= 2 * (row.requests - 3), "each worker may have counted just before the start"
        assert row.each == row.twice / row.requests
        assert 0 < row.latency_ms_p50 <= row.latency_ms_max
    assert read_results().equals(frame)
    stored = read_runs(tmp_path / "etcray-results.duckdb")[-1]
    assert stored.plan.question == "Does it work?"
    assert plots_of(stored)[0] == experiment.plots[0]
    assert [event.name for event in stored.points[0].samples[0].events] == ["mine", "healed"]


@slow
def test_an_open_loop_counts_the_time_that_operations_wait(gateway):
    experiment = Experiment(
        "open",
        variables={"clients": 1, "rate": 200, "arrivals": "fixed"},
        workload=lambda client, worker: time.sleep(0.05),
    )
    (row,) = run(experiment, **BRIEFLY | {"seconds": 1.0}).itertuples()
    assert row.requests <= 25
    assert row.latency_ms_p50 > 200, "a closed loop would report 50 ms"


@pytest.mark.slow
def test_a_cell_of_a_notebook_can_run_a_built_in_workload(gateway):
    async def cell():
        return run(Experiment("cell", variables={"clients": range(1, 2)}), {"value_bytes": "1K"}, **BRIEFLY)

    (row,) = asyncio.run(cell()).itertuples()
    assert (row.error, row.clients) == ("", 1)


FILE = """\
import os
from etcray_bench.lab import Experiment
from neighbour import write

os.remove("neighbour.py")  # as on another node
experiment = Experiment("members", variables={"clients": 1}, workload=lambda client, _: write(client))
"""


@slow
def test_a_file_runs_with_the_modules_beside_it(gateway, tmp_path, monkeypatch):
    (tmp_path / "mine.py").write_text(FILE)
    (tmp_path / "neighbour.py").write_text(
        "VALUE = 'shipped'\ndef write(client):\n    client.put('k', VALUE)\n"
    )
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    done = CliRunner().invoke(experiment_app, ["run", "mine.py", "--quick", "--seconds=0.5"])
    sys.modules.pop("neighbour", None)
    assert done.exit_code == 0, done.output
    assert "| clients |" in done.stdout
    with Client(gateway.address) as client:
        assert client.get("k").text == "shipped"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("x = 1", "mine.py defines no experiment"),
        ("x = (", "mine.py: SyntaxError"),
        ("1 / 0", "mine.py, line 2: ZeroDivisionError"),
        ("a, b = Experiment('a'), Experiment('b')", "mine.py:a, mine.py:b"),
        ("run(Experiment('a'))", "line 2: call run() under"),
        ("a = Experiment('a', workloads=1)", "no argument 'workloads'"),
        ("a = Experiment('a', variables={'x': [None]})", "numbers, strings or bools"),
        ("a = Experiment('a', variables={'member': [1]})", "did you mean members?"),
        ("a = Experiment('a', options={'client': 1})", "did you mean clients?"),
        ("a = Experiment('a', faults=[kill('king', at=1)])", "not 'king'"),
        ("a = Experiment('a', plots=[Plot('pie')])", "not 'pie'"),
        ("a = Experiment('a', plots=[Plot('bars', x='y')])", "'y', which is not a variable"),
        ("a = Experiment('a', faults=kill('leader', at=1))", "must be a list"),
    ],
)
def test_a_wrong_file_is_refused_with_its_place(text, problem, gateway, tmp_path):
    (tmp_path / "mine.py").write_text(f"from etcray_bench.lab import *\n{text}\n")
    done = CliRunner().invoke(experiment_app, ["run", "mine.py"])
    assert isinstance(done.exception, LaboratoryError)
    assert problem in str(done.exception)
    assert not (tmp_path / "etcray-results.duckdb").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "variables", "problem"),
    [
        ({"faults": [kill("leader", at=3)]}, {}, "does not fit into the 0.5 s"),
        ({"faults": [kill("leader", at="soon")]}, {}, "not 'soon'"),
        ({"faults": [kill("leader", at=0.1)], "workload": None}, {}, "faults need a workload"),
        ({"network": Network(partitions=(Partition("site1", 0.1, 9),))}, {}, "outlasts"),
        ({"network": Network()}, {"rtt_ms": 5}, "a function of the point"),
        ({"workload": lambda client, worker, lock=LOCK: 0}, {}, "cannot be sent"),
        ({"workload": lambda client, worker: 0}, {"read_ratio": 0.5}, "built-in workloads only"),
        ({"workload": lambda client: 0}, {}, r"workload\(client, worker\)"),
    ],
)
def test_what_cannot_work_is_refused_before_a_cluster_starts(arguments, variables, problem, tmp_path):
    with pytest.raises(LaboratoryError, match=problem):
        run(Experiment("wrong", **arguments), variables, results=tmp_path / "results", **BRIEFLY)
    assert not (tmp_path / "results").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "seconds", "problem"),
    [
        ({"options": {"system": "etcd"}}, 1, "a trace needs"),
        ({"workload": None}, 1, "a trace needs"),
        ({}, -1, "trace_seconds must be"),
        ({}, float("nan"), "trace_seconds must be"),
    ],
)
def test_a_trace_that_cannot_be_made_is_refused(arguments, seconds, problem, tmp_path):
    with pytest.raises(LaboratoryError, match=problem):
        run(Experiment("wrong", **arguments), results=tmp_path / "results", trace_seconds=seconds)


@slow
def test_an_error_in_the_users_code_fails_its_point_and_no_other(gateway):
    def workload(client, worker):
        if worker.point["broken"] == "workload":
            raise KeyError("mine")
        client.put("" if worker.point["broken"] == "requests" else "key", "value")

    experiment = Experiment(
        "broken",
        variables={"broken": ["workload", "requests", "fault", "measure", "nothing"], "clients": 1},
        workload=workload,
        faults=lambda point: [Fault("mine", lambda _: 1 / (point["broken"] != "fault"), at=0)],
        measures={"one": lambda trial: "1" if trial.point["broken"] == "measure" else 1},
    )
    errors = list(run(experiment, **BRIEFLY).error)
    line = workload.__code__.co_firstlineno + 2
    assert errors[0].endswith(f"the workload raised KeyError: 'mine' (in workload, line {line})")
    assert "every operation of the workload failed" in errors[1]
    assert errors[2].startswith("the fault 'mine' raised ZeroDivisionError")
    assert errors[3:] == ["the measure one must be a finite number, not '1'", ""]


@pytest.mark.slow
def test_an_interrupted_run_is_resumed_unless_its_code_has_changed(gateway, tmp_path):
    def experiment(factor):
        def measure(trial):
            calls = len((tmp_path / "calls").read_text()) + 1
            (tmp_path / "calls").write_text("x" * calls)
            if calls in (4, 5):
                raise KeyboardInterrupt
            return factor * calls

        return Experiment("resumed", variables={"x": [1, 2]}, workload=None, measures={"call": measure})

    (tmp_path / "calls").write_text("")
    for factor in (1, -1):
        with pytest.raises(KeyboardInterrupt):
            run(experiment(factor), repetitions=3)
    frame = run(experiment(1), repetitions=3)
    assert frame.attrs["run"] == 1
    assert [sorted(calls) for _, calls in frame.groupby("repetition").call] == [[1, 2], [3, 6], [7, 8]]
    assert [len(one.points) for one in read_runs(tmp_path / "etcray-results.duckdb")] == [2, 0]


def test_conditions_are_those_of_the_worst_machine_and_nodes_on_one_kernel_share_it():
    def reading(machine, at, busy, own, workers):
        return Reading(
            machine=machine,
            at=at,
            cores=4,
            busy_seconds=busy,
            interrupt_seconds=0,
            own_seconds={"1": own},
            workers=workers,
        )

    before = [reading("a", 0, 0, 0, 2), reading("a", 0, 0, 0, 2), reading("b", 5, 100, 50, 1)]
    after = [reading("a", 10, 30, 14, 2), reading("a", 10, 30, 15, 2), reading("b", 15, 120, 55, 1)]
    assert conditions(before, after) == {
        "machine.other_cores": 1.5,
        "machine.busy_share": 0.75,
        "machine.shared_cores": 0.0,
    }
    crowded = conditions([*before, reading("a", 0, 0, 0, 1)], [*after, reading("a", 10, 30, 1, 1)])
    assert crowded["machine.shared_cores"] == 1.0
    with_leader = replace(before[0], own_seconds={"1": 0, "killed": 100})
    restarted = replace(after[0], own_seconds={"1": 25, "successor": 5})
    assert conditions([with_leader], [restarted])["machine.other_cores"] == 0


@pytest.mark.slow
def test_a_run_never_mixes_two_versions_of_etcrays_code(gateway, tmp_path, monkeypatch):
    source, step = tmp_path / "edited/raft/leader.py", tmp_path / "step"
    source.parent.mkdir(parents=True)
    monkeypatch.setitem(sys.modules, "edited", SimpleNamespace(__path__=[tmp_path / "edited"]))
    monkeypatch.setattr(environment, "OWN_PACKAGES", ("edited",))

    def measure(trial):
        if trial.point["x"] == 2 and step.read_text() == "interrupt":
            raise KeyboardInterrupt
        if trial.point["x"] == 2 and step.read_text() == "edit":
            source.write_text("9")
        return int(source.read_text())

    experiment = Experiment("edited", variables={"x": [1, 2]}, workload=None, measures={"code": measure})

    def run_with(code, at_second_point=""):
        source.write_text(code)
        step.write_text(at_second_point)
        frame = run(experiment, **BRIEFLY)
        return frame.attrs["run"], list(frame.code)

    with pytest.raises(KeyboardInterrupt):
        run_with("1", "interrupt")
    assert run_with("2") == (2, [2, 2])
    with pytest.raises(LaboratoryError, match="changed during the run"):
        run_with("1", "edit")
    assert run_with("1") == (1, [1, 1])

    first, second = read_runs(tmp_path / "etcray-results.duckdb")
    older = replace(first, environment=ENVIRONMENT)
    for other, words in ((first, "code was the same"), (second, "code differed:"), (older, "is not known")):
        assert words in comparison.summary(comparison.compare([other], [first]))
