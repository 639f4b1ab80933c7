"""The rules of `model`: at every step of a run, in seeded sequences of events, and with planted faults."""

from __future__ import annotations

import itertools

import pytest

from etcray.maps.folder import files, folders, writer
from tests.gateway.serving import ServingGateway
from tests.maps.model import played
from tests.suites import seeds

pytestmark = pytest.mark.slow

SEEDS_PER_TEST = 10


@pytest.fixture(scope="module")
def stores():
    with ServingGateway() as one, ServingGateway() as other:
        yield [one.address, other.address]


@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize("seed", seeds(1, long=6))
def test_a_driver_is_killed_or_replaced_at_every_step(stores, fault, seed):
    def play(model):
        steps = model.run(fault=fault, at=at).steps
        model.run(fault="none")
        return steps

    for at in itertools.count(1):
        if played(seed, stores, play) < at:
            break
    assert at > 30


@pytest.mark.parametrize("group", seeds(1, long=40))
def test_no_result_is_lost_or_repeated(stores, group):
    for seed in range(group * SEEDS_PER_TEST, (group + 1) * SEEDS_PER_TEST):
        print("seed", seed)
        played(seed, stores)


def removes_before_it_merges(self, old):
    parts = [file.load() for file in old]
    self._remove(old)
    self.commit(parts, old)


PLANTED = {
    "a merge removes first": (writer.Writer, "_replace", removes_before_it_merges),
    "a replaced run goes on": (writer.Writer, "_is_replaced", lambda self: False),
    "a replaced run leaves its file": (writer.Writer, "_withdraw", lambda self, late: None),
    "readers get every file": (files.Catalog, "without_repetitions", lambda self: self.files),
    "files keep their schemas": (writer.Writer, "finish", writer.Writer.settle),
    "a damaged file stays": (folders, "set_aside", lambda folder, name: None),
}


@pytest.mark.long(part="seeds")
@pytest.mark.parametrize("fault", PLANTED)
def test_the_model_finds_a_planted_fault(stores, monkeypatch, fault):
    monkeypatch.setattr(*PLANTED[fault])
    with pytest.raises((AssertionError, ValueError)):  # noqa: PT012
        for seed in range(100):
            played(seed, stores)
