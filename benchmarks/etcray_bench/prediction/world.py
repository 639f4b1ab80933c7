"""What the simulated actors share: the clock, the costs, the network and the disks."""

from __future__ import annotations

import random
from collections import defaultdict
from typing import NamedTuple

import msgspec

from etcray_bench.network.timing import Direction
from etcray_bench.prediction.configuration import Configuration
from etcray_bench.prediction.costs import Cost, Costs
from etcray_bench.prediction.machines import Action, Clock, Machine, Process

_QUOTAS = {"leader": "leader_cpu", "follower": "follower_cpu", "gateway": "gateway_cpu"}
_PINNED = {"leader": "leader", "followers": "follower", "gateway": "gateway"}


class Batch(NamedTuple):
    is_read: bool
    requests: int
    answer: Action
    """Sends the response, from the leader."""
    gateway: int | None = None
    """None for a relay's call."""


class World:
    def __init__(self, configuration: Configuration, costs: Costs, now: float) -> None:
        self.configuration = configuration
        self.clock = Clock(now)
        self.rng = random.Random(1)
        self.costs = {role: _faster(cost, configuration.cpu_speed) for role, cost in costs.roles.items()}
        self.processes: list[Process] = []
        self.busy: defaultdict[tuple[str, object], float] = defaultdict(float)
        """Seconds for which each resource other than a core was given work, by its kind and identity."""
        self.latencies: list[tuple[float, int]] = []
        """Pairs of a latency in seconds and its number of requests, until the simulation collects them."""
        self._fitted = costs
        self._machines: dict[object, Machine] = {}
        self._disk_busy_until: dict[int, float] = {}

    def process(self, role: str, host: object) -> Process:
        """`host` names its machine, if machines are not shared."""
        chosen = self.configuration
        cores = chosen.cores
        if chosen.machines == "shared":
            host = _PINNED.get(chosen.pinned) == role
            if chosen.pinned != "none":
                cores = 1 if host else cores - 1
        quota = getattr(chosen, _QUOTAS[role]) if role in _QUOTAS else 0.0
        machine = self._machines.setdefault(host, Machine(cores))
        self.processes.append(Process(self.clock, role, machine, quota))
        return self.processes[-1]

    def work(self, process: Process, fixed: float, variable: float, then: Action) -> None:
        """Run work on the process, then call `then`. `fixed` is the CPU seconds for calls and batches, of
        which the share `overlap` delays no request. `variable` is all other CPU seconds."""
        if process.is_crowded:
            fixed *= 1 + self._fitted.crowding
        process.run_beside(fixed * self._fitted.overlap)
        process.run(fixed * (1 - self._fitted.overlap) + variable, then)

    def sync(self, disk: int, size: int, then: Action) -> float:
        """The members on one machine share its disk's bandwidth. Returns the seconds for these bytes."""
        chosen, fitted = self.configuration, self._fitted
        if chosen.machines == "shared":
            disk = 0
        fixed = fitted.sync_seconds if chosen.sync_ms is None else chosen.sync_ms / 1e3
        rate = chosen.disk_mb_per_second
        seconds = size * (fitted.sync_seconds_per_byte if rate is None else 1e-6 / rate)
        self.busy["disk", disk] += seconds
        done = self._disk_busy_until[disk] = (
            max(self._disk_busy_until.get(disk, 0.0), self.clock.now) + seconds
        )
        self.clock.at(done + fixed, then)
        return seconds

    def wire(self, one: str, other: str) -> Wire:
        return Wire(self, one, other, self._fitted.network_seconds)


class Wire:
    """One direction between two actors at these sites."""

    def __init__(self, world: World, one: str, other: str, seconds: float) -> None:
        self._world = world
        self._path = world.configuration.network.path(one, other)
        self._direction = Direction(world.rng)
        self._seconds = seconds

    def send(self, size: int, then: Action) -> None:
        clock = self._world.clock
        self._world.busy["bandwidth", self] += size / self._path.bytes_per_second
        clock.at(self._direction.arrival(self._path, clock.now, size) + self._seconds, then)


def _faster(cost: Cost, speed: float) -> Cost:
    return Cost(**{name: value / speed for name, value in msgspec.structs.asdict(cost).items()})
