"""Runs many seeds: one after the other in this process, or as tasks on a Ray cluster."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Final

from etcray.runtime import ray_connection, ray_runtime
from etcray_bench.errors import LaboratoryError
from etcray_bench.results.environment import code_digest
from etcray_bench.simulation.outcome import SeedOutcome, simulate
from etcray_bench.simulation.scenario import Scenario

TASKS_PER_CPU: Final = 2
TASK_SEEDS_MAX: Final = 20

Runner = Callable[[Scenario, range, int], Generator[SeedOutcome, None, None]]
"""Yields the outcomes of these seeds in their order. The last argument is the seed that keeps its details."""


def here(scenario: Scenario, seeds: range, detailed: int) -> Generator[SeedOutcome]:
    for seed in seeds:
        yield simulate(scenario, seed, is_detailed=seed == detailed)


@contextmanager
def runner_at(address: str) -> Iterator[Runner]:
    """Without an address, seeds run in this process. Raises RayError or LaboratoryError."""
    if not address:
        yield here
        return
    session = ray_connection.join(address)
    try:
        cpus = int(sum(node["Resources"].get("CPU", 0) for node in ray_runtime.living_nodes()))
        if not cpus:
            raise LaboratoryError(f"the Ray cluster at {address} has no CPUs for tasks: leave out --address")
        yield partial(_on_ray, cpus)
    finally:
        ray_connection.leave(session)


def _on_ray(cpus: int, scenario: Scenario, seeds: range, detailed: int) -> Generator[SeedOutcome]:
    import ray

    task: Any = ray.remote(_run_task)
    size = max(1, min(TASK_SEEDS_MAX, len(seeds) // (TASKS_PER_CPU * cpus)))
    waiting = deque(seeds[first : first + size] for first in range(0, len(seeds), size))
    running: deque[Any] = deque()
    try:
        while waiting or running:
            while waiting and len(running) < TASKS_PER_CPU * cpus:
                running.append(task.remote(scenario, waiting.popleft(), detailed, _loaded_code()))
            outcomes = ray.get(running.popleft())
            if outcomes is None:
                raise LaboratoryError(
                    "a node has other code of etcray than this machine: install the same on every node, or "
                    "leave out --address"
                )
            yield from outcomes
    except ray.exceptions.RayError as error:
        raise LaboratoryError(f"a seed could not run on Ray: {ray_runtime.problem_of(error)}") from error
    finally:
        for reference in running:
            ray_runtime.cancel(reference)


def _run_task(scenario: Scenario, seeds: range, detailed: int, code: str) -> list[SeedOutcome] | None:
    """None if this node would simulate another Raft than the caller has."""
    return list(here(scenario, seeds, detailed)) if _loaded_code() == code else None


@cache
def _loaded_code() -> str:
    return code_digest()
