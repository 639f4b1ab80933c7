"""Hundreds of random schedules, each checked after every step; see `etcray_bench.simulation.schedule`."""

from __future__ import annotations

import pytest

from etcray_bench.simulation.schedule import Schedule

pytestmark = pytest.mark.slow


def test_random_schedule_is_safe_and_heals(simulation_seeds: range) -> None:
    committed = reads = 0
    for seed in simulation_seeds:
        simulation = Schedule(seed)
        try:
            simulation.run()
        except Exception as error:
            error.add_note(f"run again: etcray experiment simulate fault=chaos --seed {seed}")
            raise
        committed += len(simulation.checker.committed) - 1
        reads += simulation.checker.reads_answered
    assert committed >= 3 * len(simulation_seeds), "the schedules hinder every commit: they test nothing"
    assert reads >= len(simulation_seeds), "the schedules hinder every read: they test nothing"
