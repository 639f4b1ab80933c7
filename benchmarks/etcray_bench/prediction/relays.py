"""Simulated relays, with etcray's own choice of a relay and its merging policy.

The fit has no relays. A gateway's call is assumed to cost a relay what it costs the leader."""

from __future__ import annotations

from functools import partial
from math import inf

from etcray.gateway.dispatch.relays import Relays
from etcray.member.consensus.merging import GatewayCall, Merged, MergeQueue
from etcray.support.waiters import Waiter
from etcray_bench.prediction.members import Follower, Leader
from etcray_bench.prediction.world import Batch, World
from etcray_storage.protocol.types import NOBODY, MemberId


class Relay:
    """One follower's merging of writes and of reads."""

    def __init__(self, world: World, leader: Leader, follower: Follower) -> None:
        self._world = world
        self._leader = leader
        self._process = follower.process
        self.site = follower.site
        self._out, self._back = world.wire(self.site, leader.site), world.wire(leader.site, self.site)
        self._queues = {is_read: MergeQueue() for is_read in (False, True)}
        self._timer_at = inf

    def receive(self, batch: Batch) -> None:
        def add() -> None:
            call = GatewayCall(batch, self._leader.sizes(batch)[0], Waiter(), inf)
            is_added = self._queues[batch.is_read].add(self._world.clock.now, call)
            assert is_added, "a relay has room for all batches of all gateways"
            self._advance()

        self._world.work(self._process, self._call_seconds(batch) / 2, 0.0, add)

    def _call_seconds(self, batch: Batch) -> float:
        return self._leader.cost.read_batch if batch.is_read else self._leader.cost.batch

    def _advance(self) -> None:
        clock = self._world.clock
        for is_read, queue in self._queues.items():
            if merged := queue.take(clock.now):
                self._send(is_read, merged)
            elif (due_at := queue.due_at()) is not None and due_at < self._timer_at:
                self._timer_at = due_at
                clock.at(due_at, self._hold_over)

    def _hold_over(self) -> None:
        self._timer_at = inf
        self._advance()

    def _send(self, is_read: bool, merged: Merged) -> None:
        """For reads, the leader only confirms an index."""
        work = partial(self._world.work, self._process, self._leader.cost.call / 2, 0.0)

        def answer() -> None:
            self._back.send(back, partial(work, partial(self._answered, is_read, merged)))

        batch = Batch(is_read, 0 if is_read else sum(call.request.requests for call in merged), answer)
        out, back = self._leader.sizes(batch)
        work(partial(self._out.send, out, partial(self._leader.receive, batch)))

    def _answered(self, is_read: bool, merged: Merged) -> None:
        self._queues[is_read].answered(self._world.clock.now, merged)
        cost = self._leader.cost
        for call in merged:
            batch: Batch = call.request
            reading = batch.requests * cost.read + self._leader.sizes(batch)[1] * cost.read_byte
            self._world.work(
                self._process, self._call_seconds(batch) / 2, reading if is_read else 0.0, batch.answer
            )
        self._advance()


def relays_of(world: World, leader: Leader) -> list[Relay | None]:
    """Each gateway's relay to this leader, or None if it calls the leader itself."""
    chosen = world.configuration
    relays = {MemberId(at + 1): Relay(world, leader, one) for at, one in enumerate(leader.followers)}
    found = []
    for gateway in range(chosen.gateways):
        choice = Relays()
        choice.set_gateways(chosen.gateways, gateway, chosen.tuning.relay_above_gateways)
        found.append(relays.get(choice.choose(list(relays), NOBODY)))
    return found
