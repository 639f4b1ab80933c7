"""A simulated Raft group: etcray's own consensus core, with fitted costs in place of its shell."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from functools import lru_cache, partial
from math import inf
from typing import Final

from etcray.member.consensus.group_commit import GroupCommit
from etcray.member.consensus.merging import Merged
from etcray.member.consensus.raft_config import APPEND_DELAY_SECONDS
from etcray.protocol.spec import DEFAULT_TIMING, Transport
from etcray.raft.config import RaftConfig
from etcray.raft.messages import AppendRequest, Message
from etcray.raft.raft import Raft
from etcray.support.waiters import Steps, Waiter
from etcray_bench.prediction.configuration import Configuration
from etcray_bench.prediction.machines import Action, Process
from etcray_bench.prediction.world import Batch, World
from etcray_storage.protocol.types import Entry, HardState, Index, MemberId, Membership, Term

STARTED_AT: Final = 10.0
"""The simulated time by which every group has a leader."""

_UNLIMITED: Final = 1 << 60
_NO_ELECTION_SECONDS: Final = 1e6
_TIMER_STEP_SECONDS: Final = 0.001
_WAIT_SECONDS_MIN: Final = 1e-6
_MESSAGE_BYTES: Final = 100
_RESPONSE_BYTES: Final = 16

_payload: Final = lru_cache(maxsize=4_096)(bytes)


class _EmptyLog:
    """The core keeps every entry in its cache, so it reads none from here."""

    base_index = last_index = Index(0)
    base_term = Term(0)

    def term(self, index: Index) -> Term:
        return Term(0)

    def entries(self, first: Index, last: Index, bytes_max: int) -> list[Entry]:
        raise AssertionError(f"entry {first} is not cached")


def _elected(chosen: Configuration) -> list[Raft]:
    """The Raft cores of a group, after the first has been elected."""
    voters = tuple(MemberId(number + 1) for number in range(chosen.members))
    learners = tuple(MemberId(chosen.members + number + 1) for number in range(chosen.learners))
    membership, cores = Membership(voters, learners), []
    for member in (*voters, *learners):
        config = RaftConfig(
            member=member,
            election_s=_NO_ELECTION_SECONDS,
            heartbeat_s=DEFAULT_TIMING.heartbeat_seconds,
            append_delay_s=APPEND_DELAY_SECONDS[Transport(chosen.transport)],
            append_bytes_max=chosen.tuning.append_bytes,
            appends_in_flight_max=chosen.tuning.appends_in_flight,
            uncommitted_bytes_max=_UNLIMITED,
            log_cache_bytes=_UNLIMITED,
        )
        state = HardState(Term(0), MemberId(0), Index(0))
        cores.append(Raft(config, _EmptyLog(), state, membership, Index(0), random.Random(member), 0.0))
    cores[0].state.election_deadline = 0.0
    cores[0].tick(STARTED_AT)
    while waiting := [core for core in cores if core.has_ready()]:
        ready = waiting[0].ready()
        if ready.record is not None and ready.record.entries:
            waiting[0].stable_to(ready.record.entries[-1].index, ready.record.entries[-1].term)
        for message in (*ready.messages, *ready.messages_after_sync):
            cores[message.recipient - 1].step(message, STARTED_AT)
    return cores


def _entries(messages: Iterable[Message]) -> list[Entry]:
    return [entry for message in messages if isinstance(message, AppendRequest) for entry in message.entries]


def _size(entries: Iterable[Entry]) -> int:
    return sum(len(entry.data) for entry in entries)


class _Member:
    """The base of leader and followers: a log that syncs all pending entries in one write."""

    def __init__(self, world: World, core: Raft, role: str, host: int) -> None:
        self.world = world
        self.core = core
        self.process = world.process(role, ("member", host))
        self.cost = world.costs[role]
        self.site = world.configuration.network.site_of_member(host)
        self._host = host
        self._unsynced: list[tuple[Sequence[Entry], Action]] = []
        self._is_syncing = False

    def after_sync(self, entries: Sequence[Entry], then: Action) -> None:
        """Call `then` once these entries and all earlier ones are durable."""
        if not entries and not self._is_syncing:
            then()
            return
        self._unsynced.append((entries, then))
        if not self._is_syncing:
            self._sync()

    def _sync(self) -> None:
        records, self._unsynced = self._unsynced, []
        size = sum(_size(entries) for entries, _ in records)
        self._is_syncing = True
        if size:
            self.note_serial(self.world.sync(self._host, size, partial(self._synced, records)))
        else:
            self._synced(records)

    def _synced(self, records: list[tuple[Sequence[Entry], Action]]) -> None:
        for entries, then in records:
            if entries:
                self.core.stable_to(entries[-1].index, entries[-1].term)
            then()
        self._is_syncing = False
        if self._unsynced:
            self._sync()

    def note_serial(self, seconds: float) -> None:
        """Account for time during which this member can do nothing else."""

    def store(self, size: int) -> int:
        """Queue the background work of writing the tables. Returns the number of requests in `size` bytes."""
        requests, cost = size // self.world.configuration.request_bytes, self.world.costs["tables"]
        self.process.run_beside(requests * cost.request + size * cost.byte, "tables")
        return requests


class Follower(_Member):
    def __init__(self, world: World, core: Raft, host: int, leader: Leader) -> None:
        super().__init__(world, core, "follower", host)
        self._leader = leader
        self.inward, self._outward = world.wire(leader.site, self.site), world.wire(self.site, leader.site)
        self.outbox: list[Message] = []
        """The leader's messages to this follower."""
        self.is_called = False

    def note_serial(self, seconds: float) -> None:
        if self._leader.uses_calls:  # one call at a time, which syncs and applies
            self.world.busy["follower CPU and sync", self] += seconds

    def receive(self, messages: list[Message]) -> None:
        entries, cost = _entries(messages), self.cost
        fixed = cost.call + len(entries) * cost.batch
        self.world.work(self.process, fixed, _size(entries) * cost.byte / 2, partial(self._step, messages))

    def check_term(self, then: Action) -> None:
        self.world.work(self.process, self.cost.read_batch, 0.0, then)

    def _step(self, messages: list[Message]) -> None:
        for message in messages:
            self.core.step(message, self.world.clock.now)
        entries: list[Entry] = []
        responses: list[Message] = []
        committed = 0
        while self.core.has_ready():
            ready = self.core.ready()
            entries += ready.record.entries if ready.record is not None else ()
            responses += (*ready.messages, *ready.messages_after_sync)
            committed += _size(ready.committed)
        self.after_sync(entries, partial(self._respond, responses, committed))

    def _respond(self, responses: list[Message], committed: int) -> None:
        send = partial(
            self._outward.send, _MESSAGE_BYTES, partial(self._leader.receive_responses, self, responses)
        )
        seconds = self.store(committed) * self.cost.request + committed * self.cost.byte / 2
        self.note_serial(seconds + committed * self.cost.byte / 2)
        if self._leader.uses_calls:
            self.process.run(seconds, send)  # the call returns when the entries are applied
        else:
            send()
            self.process.run(seconds, lambda: None)


class Leader(_Member):
    """Leads one group. The leaders of several groups are on different machines, as far as there are any."""

    def __init__(self, world: World, group: int, history: Process | None) -> None:
        chosen = world.configuration
        site = chosen.network.leader_site(chosen.members)
        first = next(host for host in range(chosen.members) if chosen.network.site_of_member(host) == site)
        hosts = [(first + group + number) % chosen.members for number in range(chosen.members)]
        hosts += range(chosen.members, chosen.members + chosen.learners)
        cores = _elected(chosen)
        super().__init__(world, cores[0], "leader", hosts[0])
        self.uses_calls = chosen.transport == Transport.RAY
        self._history = history
        self.followers = [Follower(world, cores[at], hosts[at], self) for at in range(1, len(hosts))]
        self._has_group_commit = self.uses_calls and chosen.members > 1
        self._group_commit = GroupCommit(lambda: world.clock.now, self._start_group)
        self._writes: dict[int, Batch] = {}
        self._reads: dict[int, Batch] = {}
        self._tick_at = inf
        self._perform()

    def sizes(self, batch: Batch) -> tuple[int, int]:
        """The bytes of the batch's request and of its response."""
        large = batch.requests * self.world.configuration.request_bytes
        small = batch.requests * _RESPONSE_BYTES
        return (small, large) if batch.is_read else (large, small)

    def receive(self, batch: Batch) -> None:
        cost, (size, _) = self.cost, self.sizes(batch)
        if batch.is_read:
            self.world.work(self.process, cost.read_batch / 2, 0.0, partial(self._begin, batch))
        else:
            self.world.work(self.process, cost.batch / 2, size * cost.byte / 2, partial(self._begin, batch))

    def _begin(self, batch: Batch) -> None:
        if batch.is_read and batch.gateway is not None:  # a checked read
            self._answer(batch)
            return
        if batch.is_read:
            self._reads[self.core.read_index(self.world.clock.now)] = batch
            self._perform()
            return
        grouping, (size, _) = self._group_commit, self.sizes(batch)
        gateway = batch.gateway if self._has_group_commit else None
        if gateway is None or not grouping.admits(gateway, batch.requests, size):
            self._propose([batch])
            return
        waiter: Waiter[bool] = Waiter()

        def answer() -> None:
            waiter.resolve(True)
            batch.answer()

        steps = grouping.join(batch._replace(answer=answer), size, waiter, inf)
        waiter.then(steps.close)
        self._resume(steps)

    def _resume(self, steps: Steps[None]) -> None:
        if (wait := next(steps, None)) is not None and wait.seconds < inf:
            self.world.clock.after(max(wait.seconds, _WAIT_SECONDS_MIN), partial(self._resume, steps))

    def _start_group(self, group: Merged) -> None:
        self._propose([call.request for call in group])

    def _propose(self, batches: list[Batch]) -> None:
        """Each batch is an entry of its own, as the fit counts them, but they share their messages."""
        written = 0
        for batch in batches:
            size, _ = self.sizes(batch)
            self._writes[self.core.propose(_payload(size), self.world.clock.now)] = batch
            written += size
        self._perform()
        self.process.run(written * self.cost.byte / 2, lambda: None)  # it writes its log after it has sent

    def nearest_quorum(self) -> list[Follower]:
        """The followers whose terms a gateway checks for a read."""
        chosen = self.world.configuration
        voters = self.followers[: chosen.members - 1]
        voters.sort(key=lambda one: chosen.network.path(self.site, one.site).delay)
        return voters[: chosen.read_calls - 1]

    def receive_responses(self, follower: Follower, responses: list[Message]) -> None:
        def step() -> None:
            follower.is_called = False
            for response in responses:
                self.core.step(response, self.world.clock.now)
            self._perform()

        self.world.work(self.process, self.cost.call / 2, 0.0, step)

    def _perform(self) -> None:
        answers: list[Batch] = []
        while self.core.has_ready():
            ready = self.core.ready()
            for message in ready.messages:
                self.followers[message.recipient - 2].outbox.append(message)
            if ready.record is not None and ready.record.entries:
                self.after_sync(ready.record.entries, self._perform)
            answers += [self._writes.pop(entry.index) for entry in ready.committed]
            answers += [self._reads.pop(read.token) for read in ready.read_states]
        for follower in self.followers:
            if follower.outbox and not follower.is_called:
                self._send(follower)
        for batch in answers:
            self._answer(batch)
        if (deadline := self.core.next_deadline()) < self._tick_at:
            self._tick_at = max(deadline, self.world.clock.now + _TIMER_STEP_SECONDS)
            self.world.clock.at(self._tick_at, partial(self._tick, self._tick_at))

    def _tick(self, due: float) -> None:
        if due == self._tick_at:
            self._tick_at = inf
            self.core.tick(max(due, self.world.clock.now))
            self._perform()

    def _send(self, follower: Follower) -> None:
        messages, follower.outbox = follower.outbox, []
        follower.is_called = self.uses_calls
        size = _MESSAGE_BYTES + _size(_entries(messages))
        leave = partial(follower.inward.send, size, partial(follower.receive, messages))
        self.world.work(self.process, self.cost.call / 2, 0.0, leave)

    def _answer(self, batch: Batch) -> None:
        cost, size = self.cost, max(self.sizes(batch))
        if batch.is_read:
            seconds = batch.requests * cost.read + size * cost.read_byte
            self.world.work(self.process, cost.read_batch / 2, seconds, batch.answer)
            return
        self.world.work(self.process, cost.batch / 2, self.store(size) * cost.request, batch.answer)
        if self._history is not None:
            copying = self.world.costs["history"]
            self._history.run_beside(batch.requests * copying.request + size * copying.byte)
