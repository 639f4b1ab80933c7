"""One simulated load, and what limits it."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.prediction.configuration import Configuration
from etcray_bench.prediction.costs import Costs
from etcray_bench.prediction.gateways import Gateway
from etcray_bench.prediction.machines import Machine
from etcray_bench.prediction.members import STARTED_AT, Leader
from etcray_bench.prediction.relays import relays_of
from etcray_bench.prediction.world import World
from etcray_bench.systems.throttling import PERIOD_SECONDS

ROUNDS: Final = 60
"""Requests of each client, on average, in the measured time. The warm-up has a quarter as many."""
ROUNDS_MIN: Final = 15
"""The rounds are divided by the number of groups, which yields as many batches, but never fall below this."""
STEPS_MAX: Final = 400_000
"""A phase ends after so many events, whatever its rounds: that takes a few seconds."""
SATURATED: Final = 0.8
"""A resource that is busier than this is the bottleneck."""
WAITING: Final = "round trips"
"""The bottleneck if no resource is saturated: the clients wait for each step in turn."""

_IDLE_STEP_SECONDS: Final = 0.02
_STEPS_PER_CHECK: Final = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class SteadyState:
    requests_per_second: float
    latency_ms_p50: float
    utilization: Mapping[str, float]
    """The utilization of the busiest resource of each kind, from 0 to 1. Busiest first."""

    @property
    def bottleneck(self) -> str:
        name, share = next(iter(self.utilization.items()), (WAITING, 0.0))
        return name if share >= SATURATED else WAITING


def simulate(configuration: Configuration, costs: Costs, rounds: int = ROUNDS) -> SteadyState:
    """The same arguments give the same outcome. Raises LaboratoryError."""
    world = World(configuration, costs, STARTED_AT)
    _start(world)
    rounds = max(ROUNDS_MIN, rounds // configuration.groups)
    _run(world, rounds / 4)
    began = world.clock.now
    world.busy.clear()
    for process in world.processes:
        process.work.clear()
    latencies = sorted(_run(world, rounds))
    seconds = world.clock.now - began
    totals = list(accumulate(number for _, number in latencies))
    if not totals or not seconds:
        raise LaboratoryError("no request was answered in the simulated time")
    utilization = _utilization(world, seconds)
    # Background work can pile up in so short a time. A real member slows its writes down until it keeps up.
    excess = max([1.0, *utilization.values()])
    return SteadyState(
        requests_per_second=totals[-1] / seconds / excess,
        latency_ms_p50=1e3 * excess * latencies[bisect_left(totals, totals[-1] / 2)][0],
        utilization={name: share / excess for name, share in utilization.items()},
    )


def _start(world: World) -> None:
    chosen = world.configuration
    world.process("ray", "head")
    history = world.process("history", "history") if chosen.history else None
    leaders = [Leader(world, group, history) for group in range(chosen.groups)]
    generators = [
        world.process("generator", ("generator", number))
        for number in range(chosen.gateways if chosen.machines == "own" else 1)
    ]
    relays = {leader: relays_of(world, leader) for leader in leaders}
    gateways = [
        Gateway(
            world,
            number,
            [(one, relays[one][number]) for one in leaders],
            generators[number % len(generators)],
        )
        for number in range(chosen.gateways)
    ]
    connections = chosen.open_connections
    for connection in range(connections):
        gateways[connection % len(gateways)].ask(
            connection, len(range(connection, chosen.clients, connections))
        )

    def idle() -> None:
        for process in world.processes:
            process.run_beside(world.costs[process.role].second * _IDLE_STEP_SECONDS)
            if process.role in ("leader", "follower"):
                process.run_beside(world.costs["tables"].second * _IDLE_STEP_SECONDS, "tables")
        world.clock.after(_IDLE_STEP_SECONDS, idle)

    idle()


def _run(world: World, rounds: float) -> list[tuple[float, int]]:
    """Simulate `rounds` rounds, also for the farthest clients, and at least several periods of a CPU
    quota."""
    chosen, clock = world.configuration, world.clock
    has_quota = any(process.quota for process in world.processes)
    network, leader = chosen.network, chosen.network.leader_site(chosen.members)
    farthest = max(network.path(network.site_of_gateway(one), leader).delay for one in range(chosen.gateways))
    until = clock.now + rounds * max(4 * farthest, PERIOD_SECONDS / 6 if has_quota else 0.0)
    latencies: list[tuple[float, int]] = []
    left = rounds * chosen.clients
    for _ in range(STEPS_MAX // _STEPS_PER_CHECK):
        for _ in range(_STEPS_PER_CHECK):
            clock.step()
        left -= sum(number for _, number in world.latencies)
        latencies += world.latencies
        world.latencies.clear()
        if left <= 0 and clock.now >= until:
            break
    return latencies


def _utilization(world: World, seconds: float) -> dict[str, float]:
    found: dict[str, float] = {}
    by_machine: dict[Machine, float] = {}

    def note(name: str, busy: float) -> None:
        found[name] = max(found.get(name, 0.0), busy / seconds)

    for process in world.processes:
        if process.role == "history":  # it may lag, so it limits nothing
            continue
        total = sum(process.work.values())
        by_machine[process.machine] = by_machine.get(process.machine, 0.0) + total
        if process.role != "ray":
            name = f"{'load generator' if process.role == 'generator' else process.role} CPU"
            note(name, max(process.work[process.role], total / (process.quota or process.machine.cores)))
            note("table writes", process.work["tables"])
    for machine, total in by_machine.items():
        if machine.processes > 1:
            note("shared cores", total / machine.cores)
    for (name, _), busy in world.busy.items():
        note(name, busy)
    return {name: found[name] for name in sorted(found, key=lambda name: -found[name]) if found[name]}
