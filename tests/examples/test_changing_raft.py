"""The manual's change to Raft, in a copy of the source that stands in for an editable install."""

import re
import shutil
from pathlib import Path

import pytest

from tests.examples.blocks import example

SECONDS = 900
pytestmark = [pytest.mark.cluster, pytest.mark.long(part="prediction"), pytest.mark.timeout(2 * SECONDS)]


def test_a_commit_without_a_quorum_is_faster_and_loses_writes(machine):
    for name in ("actors", "storage", "benchmarks"):
        source = Path(__file__).parents[2] / name
        shutil.copytree(source, machine.home / name, ignore=shutil.ignore_patterns("*.so", "release.marshal"))
    machine.run(
        "PYTHONPATH=$PWD/actors:$PWD/storage:$PWD/benchmarks\ngit init -q\ngit add actors/etcray/raft/*.py"
    )

    compared = machine.run(example("experiments.md", "sed -i"), seconds=SECONDS)
    assert re.search(r"median latency.*better", compared)
    assert "etcray's code differed" in compared

    with pytest.raises(AssertionError, match=r"(?s)^exit code 1.*seed 0 .* Commit by Majority"):
        machine.run(example("experiments.md", "experiment simulate\n"), seconds=SECONDS)

    with pytest.raises(AssertionError, match=r"(?s)^exit code 1.*FAILED, CheckFailedError: .* written"):
        machine.run(example("experiments.md", "failover --set system=etcray"), seconds=SECONDS)

    machine.run(example("experiments.md", "git restore"))
    machine.run("git diff --quiet")
