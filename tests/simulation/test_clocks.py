"""Deadlines and a limiter keep true time while wall clocks step and differ, and members fail."""

from __future__ import annotations

import random

import pytest

from etcray.member.cluster_time import AGREED_MS, ClusterTime
from etcray_storage.proto.limiter_pb2 import AdmitRequest, AdmitResponse
from etcray_storage.proto.rpc_pb2 import PutRequest
from etcray_storage.protocol import deadlines, sliding_window, versions
from etcray_storage.protocol.commands import CommandKind
from tests.simulation import simulation as simulation_module
from tests.simulation.checker import ObservedMachine, ObservedRaft
from tests.simulation.profiles import ROUNDS, Profile
from tests.simulation.simulation import Simulation, machine_of, simulation_over
from tests.simulation.substitution import Replacements, substituted
from tests.suites import seeds

pytestmark = pytest.mark.slow

MINUTE = 4.0
"""Stands for `LASTING_MS`, so that a short run has steps that outlast it."""
TOLERANCE = AGREED_MS / 1000
ERRORS = (0.3, 2.0, 20.0, 3_600.0, 365 * 86_400.0)
TTLS = (1, 3, 6, 30 * 86_400)
LIMIT = AdmitRequest(key=b"limit", rate=3, period_ms=3_000, cost=1)


class Run:
    """One member's clock is never to be trusted. All clocks take steps that end within `MINUTE`, and one that
    stays."""

    def __init__(self, seed: int) -> None:
        profile = Profile("true time", members=((3, 1, 3, 5)[seed % 4],), gateways=1, clients=0, watchers=0)
        self.simulation = Simulation(seed, profile, random.Random(seed))
        self.world, self.rng = self.simulation.world, random.Random(seed)
        self.hosts = list(self.simulation.hosts.hosts.values())
        self.wrong = self.rng.choice(self.hosts) if len(self.hosts) > 1 else None
        self.ends: dict[bytes, tuple[float, float]] = {}
        """By key, the earliest and the latest true time at which its TTL may end."""
        self.admitted: list[tuple[float, float]] = []
        """When each admitted call began and ended."""
        self.deleted: set[bytes] = set()
        self.is_asking = True
        self.paused = 0.0
        self._checked = 0

    def error(self) -> float:
        return self.rng.choice(ERRORS) * self.rng.choice((-1, 1))

    def ask(self) -> None:
        gateway, world, began = self.simulation.gateways[0], self.world, self.world.now
        key, ttl = b"%f" % began, self.rng.choice(TTLS)

        def put(result) -> None:
            assert result.error is None
            self.ends[key] = began + ttl, world.now + ttl

        def decided(result) -> None:
            response = AdmitResponse.FromString(result.body)
            if sliding_window.decide(response.window, LIMIT, response.time_ms).window:
                self.admitted.append((began, world.now))

        request = PutRequest(key=key, lease=deadlines.of_ttl(ttl * 1000))
        self.ends[key] = began + ttl, float("inf")
        gateway.command(CommandKind.PUT, request.SerializeToString(), put)
        gateway.command(CommandKind.ADMIT, LIMIT.SerializeToString(), decided)

    def during(self, seconds: float) -> None:
        for _ in range(round(seconds / 0.25)):
            if self.is_asking:
                self.ask()
                if self.wrong is not None and self.rng.random() < 0.05:
                    self.wrong.wall_offset = self.paused + self.error()
            self.world.run(until=self.world.now + 0.25)
            changes = self.simulation.checker.changes
            for change in changes[self._checked :]:
                if change.key in self.ends and not change.pair:
                    early = self.ends[change.key][0] - self.world.now
                    assert early <= TOLERANCE, f"an entry was deleted {early} s early"
                    self.deleted.add(change.key)
            self._checked = len(changes)

    def step_all(self) -> None:
        error = self.error()
        for step, seconds in ((error, MINUTE * 0.75), (-error, 1.5)):
            for host in self.hosts:
                host.wall_offset += step
            self.during(seconds)

    def pause_all(self) -> None:
        """A pause that only the wall clocks notice. It may end what was written before it."""
        self.is_asking = False
        self.during(0.5)
        self.check_limit()
        self.paused = self.rng.choice((2.0, 20.0, 3_600.0))
        for host in self.hosts:
            host.wall_offset += self.paused
        self.ends = {key: (earliest - self.paused, latest) for key, (earliest, latest) in self.ends.items()}
        self.admitted, self.is_asking = [], True
        self.during(MINUTE * 2.5)
        time = machine_of(self.simulation.leaders()[0]).time_ms / 1000
        assert abs(1.7e9 + self.world.now + self.paused - time) < 1, "the pause does not count"

    def check_limit(self) -> None:
        for began, _ in self.admitted:
            end = began + LIMIT.period_ms / 1000 - TOLERANCE
            within = [call for call in self.admitted if began <= call[0] and call[1] < end]
            assert len(within) <= LIMIT.rate, "the limiter has admitted too much"

    def lose_one(self) -> None:
        host = self.rng.choice([*self.simulation.leaders(), self.rng.choice(self.hosts)])
        host.is_away = True
        self.simulation.hosts.crash(host)
        self.during(self.rng.choice((0.5, MINUTE * 1.5)))
        host.is_away = False
        self.simulation.hosts.start(host)
        self.during(1.5)

    def stop_all(self) -> None:
        self.simulation.faults.crash_all()
        self.during(4.5)

    def stand_still(self) -> None:
        self.simulation.faults.stand_still()
        self.during(2.5)

    def transfer(self) -> None:
        self.simulation.faults.transfer()
        self.during(1.0)

    def run(self) -> None:
        if self.wrong is not None:
            self.wrong.wall_offset = self.error()
        self.simulation.begin()
        self.simulation.controller.start()
        while not all(
            one.is_open and machine_of(one).cluster_version == versions.NEWEST for one in self.hosts
        ):
            assert self.world.now < 10, "no start"
            self.world.run(until=self.world.now + 0.05)
        faults = [self.step_all, self.lose_one, self.lose_one, self.stop_all, self.stand_still, self.transfer]
        for fault in self.rng.sample(faults, len(faults)):
            fault()
        assert len(self.admitted) > 3 * LIMIT.rate
        self.pause_all()
        self.is_asking = False
        self.during(3.0)

        due = {key for key, (_, latest) in self.ends.items() if latest + 1 + TOLERANCE < self.world.now}
        assert len(due) > 20
        assert due <= self.deleted, "an entry lives too long"
        assert len(self.admitted) >= 2 * LIMIT.rate
        self.check_limit()


def run(seed: int, plant=lambda _: None) -> None:
    with substituted(ObservedRaft, ObservedMachine, {}) as replacements:
        for name, value in (ROUNDS | {"LASTING_MS": MINUTE * 1000}).items():
            replacements.limit(name, value)
        upkeep = simulation_module.Upkeep
        replacements.set(simulation_module, "Upkeep", lambda **_: upkeep(cluster_version=versions.NEWEST))
        plant(replacements)
        made = Run(seed)
        try:
            made.run()
        finally:
            simulation_over(made.simulation)


@pytest.mark.parametrize("seed", seeds(4, long=100))
def test_no_entry_goes_early_or_late_and_the_limit_holds(seed: int) -> None:
    run(seed)


def test_a_leader_that_goes_by_its_wall_clock_is_caught() -> None:
    def plant(replacements: Replacements) -> None:
        replacements.set(ClusterTime, "__call__", lambda self: self._wall_ms())

    with pytest.raises(AssertionError, match=r"early|too long|too much"):
        run(1, plant)


def test_a_leader_that_notes_no_lead_is_caught() -> None:
    with pytest.raises(AssertionError, match=r"early|too much"):
        run(1, lambda replacements: replacements.set(ClusterTime, "lead_ms", lambda _: 0))
