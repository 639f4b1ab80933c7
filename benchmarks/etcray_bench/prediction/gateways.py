"""Simulated gateways, with etcray's own batching policy, and their clients in a closed loop."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from functools import partial
from math import ceil, floor
from typing import Final, NamedTuple

from etcray.gateway.dispatch.batch_policy import FURTHER_COMMANDS_MIN, FURTHER_READS_MIN, BatchPolicy
from etcray.gateway.dispatch.reads import ANSWER_BYTES
from etcray.gateway.dispatch.routing import RELAYED_BYTES_MAX
from etcray_bench.prediction.costs import Cost
from etcray_bench.prediction.machines import Process
from etcray_bench.prediction.members import Leader
from etcray_bench.prediction.relays import Relay
from etcray_bench.prediction.world import Batch, World

_CHECK_BYTES: Final = 100
_TICK_SECONDS: Final = 0.001
"""The resolution of a gateway's clock, which is that of its event loop."""
_DRAWN_MAX: Final = 32
"""Up to this many requests choose their kind and group at random. Larger numbers are split proportionally."""


class _Requests(NamedTuple):
    """Requests that were sent together on one connection."""

    connection: int
    began: float
    number: int


class _Queue:
    """The writes, or the reads, of one gateway for one group."""

    def __init__(
        self, world: World, site: str, leader: Leader, relay: Relay | None, *, is_read: bool
    ) -> None:
        chosen, tuning = world.configuration, world.configuration.tuning
        self.leader = leader
        self.is_read = is_read
        self.share = (chosen.read_ratio if is_read else 1 - chosen.read_ratio) / chosen.groups
        self.out, self.back = world.wire(site, leader.site), world.wire(leader.site, site)
        self.relayed = relay and (relay, world.wire(site, relay.site), world.wire(relay.site, site))
        checked = leader.nearest_quorum() if is_read else []
        self.checks = [(one, world.wire(site, one.site), world.wire(one.site, site)) for one in checked]
        if is_read:
            further, in_flight = FURTHER_READS_MIN, tuning.gateway_read_batches_in_flight
            most = min(tuning.gateway_read_batch_requests, ANSWER_BYTES // chosen.request_bytes)
        else:
            further, in_flight = FURTHER_COMMANDS_MIN, tuning.gateway_batches_in_flight
            most = min(tuning.gateway_batch_requests, tuning.gateway_batch_bytes // chosen.request_bytes)
        self.policy = BatchPolicy(further_min=further, batch_max=max(1, most), in_flight_max=in_flight)
        self.waiting: deque[_Requests] = deque()
        self.pending = self.unanswered = self.in_flight = 0

    def take(self) -> list[_Requests]:
        taken, left = [], self.policy.batch_max
        while self.waiting and left:
            first = self.waiting.popleft()
            if first.number > left:
                self.waiting.appendleft(first._replace(number=first.number - left))
                first = first._replace(number=left)
            taken.append(first)
            left -= first.number
        return taken

    def seconds(self, cost: Cost, request_bytes: int) -> float:
        """The CPU seconds of one request."""
        if self.is_read:
            return cost.read + request_bytes * cost.read_byte
        return cost.request + request_bytes * cost.byte


class Gateway:
    """A simulated gateway. Half of each cost is paid on the way in, and half on the way out."""

    def __init__(
        self, world: World, number: int, groups: Sequence[tuple[Leader, Relay | None]], generator: Process
    ) -> None:
        chosen = world.configuration
        self._world = world
        self._number = number
        self._process = world.process("gateway", ("gateway", number))
        self._cost, self._request_bytes = world.costs["gateway"], chosen.request_bytes
        self._generator = generator
        site = chosen.network.site_of_gateway(number)
        queues = [_Queue(world, site, *group, is_read=kind) for group in groups for kind in (False, True)]
        self._queues = [queue for queue in queues if queue.share]
        self._is_advancing = self._is_holding = False

    def ask(self, connection: int, number: int) -> None:
        """Have `number` clients send their next request."""
        began, counts = self._world.clock.now, self._divide(number)
        seconds = sum(
            count * queue.seconds(self._cost, self._request_bytes) for queue, count in counts.items()
        )

        def submit() -> None:
            for queue, count in counts.items():
                queue.waiting.append(_Requests(connection, began, count))
                queue.pending += count
            self._advance_soon()

        self._world.work(self._process, self._cost.call / 2, seconds / 2, submit)

    def _divide(self, number: int) -> Counter[_Queue]:
        queues = self._queues
        counts = Counter({one: int(number * one.share) for one in queues if number > _DRAWN_MAX})
        shares = [queue.share for queue in queues]
        counts.update(self._world.rng.choices(queues, shares, k=number - counts.total()))
        return +counts

    def _advance_soon(self) -> None:
        """Schedule `_advance` after the work that has arrived, as an event loop would."""
        if not self._is_advancing:
            self._is_advancing = True
            self._process.run(0.0, self._advance)

    def _advance(self) -> None:
        self._is_advancing = False
        now = self._now()
        for queue in self._queues:
            policy = queue.policy
            while queue.pending and policy.may_send(now, pending=queue.pending, in_flight=queue.in_flight):
                self._send(queue, now)
            if queue.pending and now < policy.hold_until and not self._is_holding:
                self._is_holding = True
                ticks = max(1, ceil((policy.hold_until - now) / _TICK_SECONDS - 1e-3))
                self._world.clock.at(now + (ticks + 1e-3) * _TICK_SECONDS, self._hold_over)

    def _now(self) -> float:
        return floor(self._world.clock.now / _TICK_SECONDS) * _TICK_SECONDS

    def _hold_over(self) -> None:
        self._is_holding = False
        self._advance_soon()

    def _send(self, queue: _Queue, now: float) -> None:
        taken = queue.take()
        number = sum(requests.number for requests in taken)
        queue.pending -= number
        queue.unanswered += number
        queue.in_flight += 1
        fixed = (self._cost.read_batch / 2 if queue.is_read else self._cost.batch) / 2
        work = partial(self._world.work, self._process, fixed, 0.0)

        missing = 1

        def replied() -> None:
            nonlocal missing
            missing -= 1
            if not missing:
                self._answered(queue, taken, now)

        def answer() -> None:
            inward.send(back, partial(work, replied))

        batch = Batch(queue.is_read, number, answer, self._number)
        out, back = queue.leader.sizes(batch)
        direct = (queue.leader, queue.out, queue.back)
        member, outward, inward = queue.relayed if queue.relayed and out <= RELAYED_BYTES_MAX else direct
        work(partial(outward.send, out, partial(member.receive, batch)))
        checks = queue.checks if member is queue.leader else []
        missing += len(checks)
        for follower, there, here in checks:
            reply = partial(here.send, _CHECK_BYTES, partial(work, replied))
            work(partial(there.send, _CHECK_BYTES, partial(follower.check_term, reply)))

    def _answered(self, queue: _Queue, taken: list[_Requests], sent_at: float) -> None:
        number = sum(requests.number for requests in taken)
        queue.unanswered -= number
        queue.in_flight -= 1
        queue.policy.answered(
            self._now(),
            sent_at=sent_at,
            count=number,
            pending=queue.pending,
            unanswered=queue.unanswered,
        )
        by_connection = defaultdict(list)
        for requests in taken:
            by_connection[requests.connection].append(requests)
        each = queue.seconds(self._cost, self._request_bytes)
        for group in by_connection.values():
            seconds = each * sum(requests.number for requests in group)
            respond = partial(self._respond, queue, group, len(by_connection))
            self._world.work(self._process, self._cost.call / 2, seconds / 2, respond)
        self._advance_soon()

    def _respond(self, queue: _Queue, group: list[_Requests], connections: int) -> None:
        """Deliver responses on one connection. The batch had requests from `connections` connections."""
        cost, number = self._world.costs["generator"], sum(requests.number for requests in group)

        def completed() -> None:
            now = self._world.clock.now
            self._world.latencies += [(now - requests.began, requests.number) for requests in group]
            self.ask(group[0].connection, number)

        fixed = cost.call + (cost.read_batch if queue.is_read else cost.batch) / connections
        self._generator.run(fixed + number * queue.seconds(cost, self._request_bytes), completed)
