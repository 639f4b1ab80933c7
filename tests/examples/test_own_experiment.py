"""The manual's example of a user's experiment, on one machine and on three hosts."""

import re

import pytest

from etcray_bench.results.reading import read_runs
from tests.cluster.hosts import PROGRAMS, Hosts
from tests.examples.blocks import example
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.long(part="laboratory"), pytest.mark.timeout(1800)]

EXPERIMENT = example("experiments.md", "def increment")
ACTORS = """
import ray
ray.init(address="auto", logging_level="ERROR")
print(*(one["ActorClassName"] for one in ray._private.state.actors().values() if one["State"] != "DEAD"))
"""


def check(run):
    assert [(point.variables["counters"], point.error) for point in run.points] == [(1, ""), (100, "")]
    few, many = (point.samples[0] for point in run.points)
    assert few.figures["conflict_share"] > many.figures["conflict_share"]
    assert {"kill", "election"} <= {event.name for event in few.events}


def run_own_experiment(machine):
    """`test_installing` does the same after the documented installation."""
    (machine.home / "contention.py").write_text(EXPERIMENT)
    command = example("experiments.md", "contention.py --quick\n")
    machine.run(f"(cd\n{command})")
    cell = EXPERIMENT + example("experiments.md", "results = run(experiment, {")
    (machine.home / "cell.py").write_text(cell)
    assert "conflict_share" in machine.run("(cd && python cell.py 2>/dev/null)")
    for run in read_runs(machine.home / "etcray-results.duckdb"):
        check(run)


def test_on_one_machine(machine):
    run_own_experiment(machine)


@pytest.fixture
def hosts():
    started = Hosts(3)
    yield started
    started.end()


def test_on_three_hosts_beside_another_user_who_presses_ctrl_c(hosts):
    hosts.start_ray(1, 2, 3)
    here = (
        f"cd {hosts.directory} && export TMPDIR=$PWD PATH={PROGRAMS}:$PATH && exec env --default-signal=INT"
    )
    sweep = "etcray experiment sweep members=1 history=no gateways=4 rate=20 seconds=2,900 --quick"
    other = hosts.start(2, "sh", "-c", f"echo $$ >{hosts.directory}/pid; {here} {sweep} --address auto")
    hosts.running.append(other)
    while not re.search(r"seconds 2: (FAILED|[\d,]+/s)", line := other.stderr.readline()):
        assert line, "the sweep has ended"
    assert "FAILED" not in line

    (hosts.disk(1) / "contention.py").write_text(EXPERIMENT)
    hosts.run(1, "sh", "-c", f"{here} {example('experiments.md', '--address auto')}")
    (run,) = read_runs(hosts.disk(1) / "etcray-results.duckdb")
    check(run)
    (places,) = (event.detail for event in run.points[0].samples[0].events if event.name == "places")
    assert [("generator" in one, "leader" in one or "follower" in one) for one in places.split(";")] == [
        (True, True)
    ] * 3

    assert "Generator" in hosts.run(3, "python", "-c", ACTORS)
    hosts.run(2, "sh", "-c", f"kill -INT $(cat {hosts.directory}/pid)")
    assert other.wait(180) == 130
    wait_for(lambda: not hosts.run(3, "python", "-c", ACTORS).strip(), "the actors to end")
    assert [path for number in (1, 2, 3) for path in hosts.disk(number).glob("*experiment-*")] == []
    (run,) = read_runs(hosts.disk(2) / "etcray-results.duckdb")
    (places,) = (event.detail for event in run.points[0].samples[0].events if event.name == "places")
    assert sorted(one.count("gateway") for one in places.split(";")) == [1, 1, 2]
