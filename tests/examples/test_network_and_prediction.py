"""The examples of network emulation and prediction. Those that measure for minutes are made shorter."""

import re

import pytest

from tests.examples.blocks import example

SECONDS = 1800
pytestmark = [pytest.mark.cluster, pytest.mark.long(part="prediction"), pytest.mark.timeout(SECONDS)]


def shorter(block):
    return re.sub(r"--seconds \d", "--repetitions 1 --seconds 0.5", block)


def test_sweeps_with_a_network_and_cpu_limits(machine):
    assert "direct" in machine.run(example("experiments.md", "rtt_ms=0,30"), seconds=SECONDS)
    assert "2+2+1" in machine.run(example("experiments.md", "run geo"), seconds=SECONDS)
    assert "leader" in machine.run(example("experiments.md", "pinned=none"), seconds=SECONDS)


def test_a_partition_of_the_leaders_region(machine):
    printed = machine.python(example("experiments.md", "Partition("))
    rows = re.findall(r"(ray|direct) +([\d.]+) +([\d.]+)$", printed, re.MULTILINE)
    assert [transport for transport, _, _ in rows] == ["ray", "direct"]
    assert all(float(p50) > 75 and float(pause) > 500 for _, p50, pause in rows)


def test_predictions(machine):
    assert "65,536" in machine.run(example("reference/prediction.md", "rtt_ms=30"))
    machine.run(example("reference/prediction.md", "clients.duckdb"), seconds=SECONDS)
    assert "extrapolated" in (machine.home / "clients.html").read_text()


def test_fit_and_validation(machine):
    printed = machine.run(shorter(example("reference/prediction.md", "run calibrate")), seconds=SECONDS)
    assert "requests/s" in printed
    printed = machine.run(shorter(example("reference/prediction.md", "run validate")), seconds=SECONDS)
    assert "all-small" in printed
