"""One seed in virtual time: a first election, then writes at a steady rate, and a fault after a third of the
time. The run goes on beyond its time until a lost leader is replaced, so that no slow election is left out.

Writes arrive as a Poisson process, at one gateway beside the leader. Like a real one with few clients, it has
one batch in flight, which is one entry. It sends a batch that was not committed to the next leader.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

import msgspec

from etcray.member.consensus.raft_config import raft_config
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray.raft.errors import NotLeaderError
from etcray.raft.events import EventKind, RaftEvent, Role
from etcray.raft.messages import Message
from etcray.raft.ready import Ready
from etcray_bench.results.records import ELECTION, HEALED, Lag
from etcray_bench.simulation.checked import CheckedCluster
from etcray_bench.simulation.cluster import Member
from etcray_bench.simulation.links import Links
from etcray_bench.simulation.processes import Agenda, Process
from etcray_bench.simulation.recording import Flight, name_of
from etcray_bench.simulation.scenario import Fault, Scenario, Who
from etcray_storage.protocol.types import NOBODY, Index, MemberId, Term

FAULT_SHARE: Final = 1 / 3
PATIENCE_ELECTION_TIMEOUTS: Final = 30
"""How long to wait for a first leader, and beyond the measured time for a new one."""
LAG_SAMPLES: Final = 30
TRACE_MARGIN_SECONDS: Final = 0.02
"""The trace has an election and this much around it, plus the round trips of the first commit."""
TRACE_SECONDS: Final = 0.1
"""The length of the trace if no leader is lost, plus those round trips."""
TRACE_ROUND_TRIPS: Final = 3
VALUE: Final = b"write".ljust(256, b".")


class _Batch(NamedTuple):
    entry: Index
    at: float
    writes: int


class Costs(NamedTuple):
    """Totals since the start."""

    writes: int
    messages: int
    syncs: int


class Failover:
    """What follows a fault of the leader. A time is None until that has happened."""

    def __init__(self, at: float) -> None:
        self.at = at
        self.first_campaign_at: float | None = None
        self.first_term: Term | None = None
        """The first term in which a member asked for votes."""
        self.elected_at: float | None = None
        self.is_split = False

    def observe(self, now: float, event: RaftEvent) -> None:
        if self.elected_at is not None:
            return
        if event.kind is EventKind.PRE_CAMPAIGN and self.first_campaign_at is None:
            self.first_campaign_at = now
        elif event.kind is EventKind.CAMPAIGN and self.first_term is None:
            self.first_term = event.term
        elif event.kind is EventKind.ROLE and event.role is Role.LEADER:
            self.elected_at = now
            self.is_split = self.first_term is not None and event.term > self.first_term


class TimedRun(CheckedCluster):
    """Call `run` once. The attributes then hold what was measured."""

    def __init__(self, scenario: Scenario, seed: int) -> None:
        config = msgspec.structs.asdict(
            raft_config(MemberId(1), scenario.timing, scenario.transport, DEFAULT_TUNING)
        )
        del config["member"]
        super().__init__(range(1, scenario.members + 1), (), seed, **config)
        self.scenario = scenario
        self.latencies_us: Counter[int] = Counter()
        """From a proposal until its leader may apply it."""
        self.acknowledged: list[tuple[float, int, float]] = []
        """For each entry: when, how many writes, and its latency."""
        self.longest_pause = self.longest_pause_start = 0.0
        self.waiting_since: float | None = None
        """Since when writes have waited without any acknowledgement."""
        self.healthy = Costs(0, 0, 0)
        """Those of the time before the fault."""
        self.elections = 0
        self.failover: Failover | None = None
        self.lag: list[Lag] = []
        self._traced: list[Flight] | None = None
        self._traced_since = inf
        self._rng = random.Random(f"timed {seed}")
        self._agenda = Agenda(self)
        self._links = Links(self, self._agenda, scenario, random.Random(f"links {seed}"))
        self._leader = MemberId(1)
        self._term = Term(0)
        """The newest leader and its term."""
        self._cut_off = NOBODY
        self._arrived = 0
        self._fault_at = -inf
        self._has_served = False
        self._unproposed = 0
        self._batch: _Batch | None = None
        self._round_trip = 2 * (scenario.path.delay + scenario.path.jitter) + scenario.sync_seconds

    def run(self) -> None:
        scenario, agenda = self.scenario, self._agenda
        for member in self.members.values():
            self._start(member).step(self.find_peers, member.id)
        self._wait_for(lambda: len(self.checker.committed) > 1)
        # The random part keeps the fault from always falling at the same point between two heartbeats.
        agenda.run_until(self.now + self._round_trip + scenario.timing.heartbeat_seconds * self._rng.random())
        self.recording.begin(self.now, [member.raft.state for member in self.members.values()])
        self.elections, began, before = 0, self.now, self._costs()
        self._expect_write()
        for number in range(LAG_SAMPLES):
            agenda.at(began + scenario.seconds * (number + 0.5) / LAG_SAMPLES, self._note_lag)
        agenda.run_until(began + scenario.seconds * FAULT_SHARE)
        if scenario.fault is Fault.NONE or scenario.who is Who.FOLLOWER:
            self._trace(self.now, TRACE_SECONDS)
        if scenario.fault is Fault.NONE:
            agenda.run_until(began + scenario.seconds)
        self.healthy = Costs(*(after - first for first, after in zip(before, self._costs(), strict=True)))
        if scenario.fault is not Fault.NONE:
            self._inject()
            agenda.run_until(began + scenario.seconds)
            self._wait_for(self._has_recovered)
        self.checker.check_durable()

    def _wait_for(self, is_done: Callable[[], bool]) -> None:
        timing = self.scenario.timing
        limit = self.now + PATIENCE_ELECTION_TIMEOUTS * timing.election_seconds
        while not is_done() and self.now < limit:
            self._agenda.run_until(self.now + timing.heartbeat_seconds)

    def _has_recovered(self) -> bool:
        process = self._links.processes[self._leader]
        state = process.member.raft.state
        if not process.is_running or self._leader == self._cut_off or state.leading is None:
            return False
        return state.applied >= state.leading.first_index and not self.is_paused

    @property
    def is_paused(self) -> bool:
        """Whether writes wait, and none has got through since the fault or the last election."""
        return self.waiting_since is not None and not self._has_served

    def _start(self, member: Member) -> Process:
        process = Process(member, self._agenda, self.scenario.sync_seconds, self._links.flush)
        self._links.processes[member.id] = process
        return process

    # --- what the members do ------------------------------------------------------------------

    def send(self, message: Message) -> None:
        self._links.queue(message)

    def observe(self, member: Member, ready: Ready) -> None:
        super().observe(member, ready)
        for event in ready.events:
            if self.failover is not None:
                self.failover.observe(self.now, event)
            if event.kind is EventKind.ROLE and event.role is Role.LEADER and event.term > self._term:
                self._follow(member.id, event.term)
        batch = self._batch if member.id == self._leader else None
        if batch and any((one.index, one.term) == (batch.entry, self._term) for one in ready.committed):
            self._acknowledge(batch)

    def _follow(self, leader: MemberId, term: Term) -> None:
        self._leader, self._term = leader, term
        self.elections += 1
        self._has_served = False
        self.recording.note(self.now, ELECTION, f"{name_of(leader)} leads term {term}")
        self._unproposed += self._batch.writes if self._batch else 0
        self._batch = None
        self._agenda.at(self.now, self._offer)
        if (failover := self.failover) is not None and failover.elected_at == self.now:
            self._trace((failover.first_campaign_at or self.now) - TRACE_MARGIN_SECONDS, TRACE_MARGIN_SECONDS)

    # --- writes -------------------------------------------------------------------------------

    def _expect_write(self) -> None:
        if self.scenario.rate:
            self._agenda.at(self.now + self._rng.expovariate(self.scenario.rate), self._write)

    def _write(self) -> None:
        self._arrived += 1
        self._unproposed += 1
        if self.waiting_since is None:
            self.waiting_since = self.now
        self._expect_write()
        self._offer()

    def _offer(self) -> None:
        process = self._links.processes[self._leader]
        if self._unproposed and self._batch is None and process.is_running:
            process.step(self._propose, process.member)

    def _propose(self, leader: Member) -> None:
        try:
            index = leader.raft.propose(VALUE, self.now)
        except NotLeaderError:
            return
        self._batch = _Batch(index, self.now, self._unproposed)
        self._unproposed = 0
        leader.perform()

    def _acknowledge(self, batch: _Batch) -> None:
        latency = self.now - batch.at
        self._has_served = batch.at >= self._fault_at
        self.latencies_us[round(latency * 1e6)] += batch.writes
        self.acknowledged.append((self.now, batch.writes, latency))
        assert self.waiting_since is not None, "a write was acknowledged that did not wait"
        if self.now - self.waiting_since >= self.longest_pause:
            self.longest_pause, self.longest_pause_start = self.now - self.waiting_since, self.waiting_since
        self.waiting_since = self.now if self._unproposed else None
        self._batch = None
        self._agenda.at(self.now, self._offer)

    # --- the fault ----------------------------------------------------------------------------

    def _inject(self) -> None:
        scenario, victim = self.scenario, self._leader
        self._fault_at, self._has_served = self.now, False
        if scenario.who is Who.LEADER:
            self.failover = Failover(self.now)
            self._traced_since = self.now  # An election narrows the window.
        else:
            victim = self._rng.choice([member for member in self.members if member != self._leader])
        process = self._links.processes[victim]
        if scenario.fault is Fault.KILL:
            process.is_alive = False
            process.member.crash(self._rng.randint(0, len(process.member.writes)))
            for other in self._links.processes.values():
                other.at(self.now + scenario.notice_seconds, self._notice, other.member, victim)
        elif scenario.fault is Fault.PAUSE:
            process.pause()
        else:
            self._cut_off = victim
            self.isolate(victim)
        self.recording.note(self.now, scenario.fault.value, f"the {scenario.who}", victim)
        self._agenda.at(self.now + scenario.fault_seconds, self._heal, process)

    def _notice(self, member: Member, dead: MemberId) -> None:
        member.raft.leader_suspected(dead, "the leader's process ended", self.now, is_dead=True)
        member.perform()

    def _heal(self, process: Process) -> None:
        member = process.member
        if process.is_alive:
            self.recording.note(self.now, HEALED, f"the {self.scenario.who}", member.id)
            self._cut_off = NOBODY
            self.cuts.clear()
            process.resume()
        else:
            self._start(member).step(self.restart, member.id)
        self._offer()

    # --- measuring ----------------------------------------------------------------------------

    def _costs(self) -> Costs:
        syncs = sum(process.syncs for process in self._links.processes.values())
        return Costs(self._arrived, self._links.messages_sent, syncs)

    def _note_lag(self) -> None:
        process = self._links.processes[self._leader]
        state, at = process.member.raft.state, self.now - self.recording.origin
        if process.is_running and state.leading is not None:
            self.lag += [
                Lag(at_seconds=at, member=name_of(peer), entries=state.log.last_index - progress.match_index)
                for peer, progress in state.leading.progress.items()
            ]

    def _trace(self, since: float, seconds: float) -> None:
        """Keep the messages from `since` until `seconds` and a few round trips from now."""
        self._traced_since = since
        self._agenda.at(self.now + seconds + TRACE_ROUND_TRIPS * self._round_trip, self.trace)

    def trace(self) -> list[Flight]:
        """The messages of the traced window, which the first call ends."""
        if self._traced is None:
            self._traced = [flight for flight in self.recording.flights if flight.sent >= self._traced_since]
        return self._traced
