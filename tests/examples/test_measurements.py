"""Examples that measure. Those behind published figures run with much smaller sizes than printed."""

import json
import re
import sys

import pytest

from etcray_bench.report.charts import charts_of
from etcray_bench.results.reading import read_runs
from tests.etcd_tools import require_etcd
from tests.examples.blocks import example, examples

HOURS = 3 * 3600
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(HOURS)]

SMALLER = {
    "etcray experiment": "--quick --repetitions 1 --seconds 0.5 --warmup-seconds 0.2",
    "programs kills": "--items 2400 --kills 4",
    "programs waiters": "--waiters 30",
    "programs tasks": "--tasks 50 --turns 1",
    "programs crawler": "--pages 30 --turns 1",
    "programs soak": "--tasks 500",
    "programs adders": "--kills 2",
    "programs cache": "--keys 100 --hits 1000 --tasks 10",
    "programs sessions": "--sessions 200 --ttl 6",
    "programs busy": "--seconds 6 --sessions 10",
    "programs maps": "--items 100 --turns 1 --streamed 1000",
    "programs vectors": "--items 1000",
    "programs queues": "--items 100 --turns 1",
}


def commands(blocks):
    for line in "".join(blocks).replace("\\\n", " ").splitlines():
        options = [more for words, more in SMALLER.items() if words in line]
        yield " ".join([line.partition(" #")[0], *options])


@pytest.mark.long(part="experiments")
def test_experiments_and_reports(machine):
    require_etcd()
    assert "put-64" in machine.run(example("experiments.md", "experiment list"), seconds=HOURS)
    machine.run(example("experiments.md", "experiment report etcray-results"))
    assert "<svg" in (machine.home / "etcray-results.html").read_text()
    assert json.loads((machine.home / "report.json").read_text())
    assert "members" in machine.run(example("experiments.md", "after.duckdb"), seconds=HOURS)


@pytest.mark.long(part="experiments")
def test_chosen_rows_of_the_table(machine):
    require_etcd()
    printed = machine.run(example("experiments.md", "run performance"), seconds=HOURS)
    for load in ("Puts/s, 64 clients", "silent leader"):
        assert re.search(rf"{load} *\| ray, 3 gateways .*\| +\d+\.\d+ +\|", printed)
    assert "- command: etcray experiment run performance --set" in printed


def test_the_experiments_of_the_readme(machine):
    (machine.home / ".venv").symlink_to(sys.prefix)
    printed = machine.run(example("/README.md", "experiment sweep"), seconds=HOURS)
    assert "6 of 6 points done" in printed
    assert "1 of 1 points done" in printed
    assert printed.count(" verified") == 7
    assert "<svg" in (machine.home / "etcray-results.html").read_text()
    runs = read_runs(machine.home / "etcray-results.duckdb")
    assert {"scaling", "roles"} <= {chart.plot.kind for run in runs for chart in charts_of(run)}


@pytest.mark.long(part="experiments")
def test_latency_against_load(machine):
    require_etcd()
    assert "14 of 14 points done" in machine.run(example("experiments.md", "rates.pdf"), seconds=HOURS)
    assert (machine.home / "rates.pdf").read_bytes().startswith(b"%PDF")


@pytest.mark.long(part="experiments")
def test_the_pause_against_the_election_timeout(machine):
    require_etcd()
    printed = machine.run(example("experiments.md", "failover.pdf"), seconds=HOURS)
    assert "6 of 6 points done, run 1" in printed
    assert (machine.home / "failover.pdf").read_bytes().startswith(b"%PDF")


@pytest.mark.long(part="experiments")
def test_a_trace(machine):
    assert "1 of 1 points done" in machine.run(example("experiments.md", "traced.duckdb"), seconds=HOURS)
    (run,) = read_runs(machine.home / "traced.duckdb")
    for sample in run.points[0].samples:
        times = [message.sent_seconds for message in sample.messages]
        assert 0 < times[-1] - times[0] <= 1
    assert "<svg" in (machine.home / "traced.html").read_text()


@pytest.mark.long(part="experiments")
def test_simulations(machine):
    assert "split votes" in machine.run(example("experiments.md", "simulated.duckdb"), seconds=HOURS)
    assert "CPU time is not modelled" in (machine.home / "simulated.html").read_text()
    printed = machine.run(example("experiments.md", "--seeds 1000 --results"), seconds=HOURS)
    assert re.search(r"time to a new leader, ms *\| *1,000 ", printed)


@pytest.mark.long(part="experiments")
def test_simulated_and_real_runs(machine):
    machine.run(example("reference/experiments.md", "experiment simulate"), seconds=HOURS)
    simulated, real, _, _ = read_runs(machine.home / "etcray-results.duckdb")
    assert (simulated.is_simulated, real.is_simulated) == (True, False)
    for point in (*simulated.points, *real.points):
        assert point.samples[0].figures["raft_messages_per_request"] > 0


@pytest.mark.long(part="experiments")
def test_a_sweep(machine):
    printed = machine.run(example("experiments.md", "sweep members="), seconds=HOURS)
    assert "12 of 12 points done, run 1" in printed


@pytest.mark.long(part="figures")
def test_commands_behind_the_published_figures(machine):
    """Those for Ray programs also fail if a guarantee does not hold."""
    for command in commands(examples("/benchmarks/README.md", "sh")):
        printed = machine.run(command.replace("/usr/local/bin/etcd", str(require_etcd())), seconds=HOURS)
        assert re.search(r"\d", printed)


@pytest.mark.long(part="experiments")
def test_load_generator(serving):
    printed = serving.run(example("experiments.md", "etcray bench"))
    assert len(re.findall(r"p99", printed)) >= 2
