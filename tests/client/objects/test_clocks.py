"""Limiters and TTLs in virtual time, on a real state machine: with outages and restarts of the store, lost
and late answers, processes that pause or die, and clocks that are wrong."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import pytest

from etcray.client import NotAnsweredError, Put, RateLimitedError, UnavailableError
from etcray.client.core import calls, expiry, steps
from etcray.client.core.steps import Pause
from etcray.client.objects import counters, rate_limits, updates
from etcray_storage.errors import Code
from etcray_storage.proto import rpc_pb2
from etcray_storage.protocol import deadlines, wire
from etcray_storage.protocol.commands import CommandKind, ReadKind
from tests.client.objects.interleaving import World
from tests.storage.machine_driver import MachineDriver
from tests.suites import seeds

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("seed", seeds(3, long=200))]

KINDS = {
    "Txn": "TXN",
    "LeaseGrant": "LEASE_GRANT",
    "Admit": "ADMIT",
    "Add": "ADD",
    "AddWithTtl": "ADD_WITH_TTL",
}
SKEWS = (0, 0, -0.3, 0.3, -3_600, 3_600)


class TimedWorld(World):
    def __init__(self, seed):
        super().__init__(None, seed, faults=0.05)
        self.driver, self.down_until, self.commands = MachineDriver(), 0.0, 0

    def _apply(self, call):
        if self.now < self.down_until:
            raise UnavailableError(Code.UNAVAILABLE, "no leader")
        method, driver = call.method.rpartition("/")[2], self.driver
        time_ms = int((1.7e9 + self.now) * 1000)
        if method == "LeaseTimeToLive":
            left = deadlines.time_ms_of(rpc_pb2.LeaseTimeToLiveRequest.FromString(call.request).ID) - time_ms
            return call.read_answer(wire.varint_field(3, left // 1000 if left > 0 else -1))
        if method == "Range":
            body = driver.machine.read(ReadKind.RANGE, call.request).body
        else:
            if method == "LeaseGrant":
                call = replace(call, request=call.request + wire.varint_field(2, driver.sequence + 1))
            driver.time_ms, self.commands = time_ms - 5, self.commands + 1
            answer = driver.apply_command(CommandKind[KINDS.get(method, method)], call.request)
            assert answer.errors == [0]
            body = answer.bodies[0]
        return call.read_answer(wire.revision_header(driver.revision) + body)

    def paused(self, protocol):
        """Answers are slow now and then, as in a failover."""
        send, result = protocol.send, None
        while True:
            try:
                step = send(result)
            except StopIteration as end:
                return end.value
            try:
                send, result = protocol.send, (yield step)
            except (NotAnsweredError, UnavailableError) as error:
                send, result = protocol.throw, error
            if self.random.random() < 0.03:
                yield Pause(self.random.uniform(0, 1.5))

    def lead(self, seconds, *, deletes=True):
        while self.now < seconds:
            yield Pause(0.25)
            if self.random.random() < 0.03:
                self.down_until = self.now + self.random.uniform(0.1, 3)
                self.driver.restart()
            elif deletes:
                self._apply_quietly(calls.PreparedCall("EXPIRE_KEYS", b"", bytes, writes=True))


def most_in_a_period(starts, per):
    """`starts` has each call's earliest and latest moment of admission, and its cost."""
    return max(
        sum(cost for since, until, cost in starts if at <= since and until < at + per) for at, _, _ in starts
    )


def test_waiting_callers_never_start_more_than_the_rate(seed):
    world, starts = TimedWorld(seed), []
    limit = rate_limits.Limit(b"/l/", 10, world.random.choice([0.5, 2]))

    def call(context):
        while world.now < 20 or not world.lost_answers:
            cost = world.random.choice([1, 1, 1, 4])
            with suppress(RateLimitedError):
                timeout = world.random.choice([None, None, 1])
                yield from world.paused(rate_limits.acquire(context, limit, "", cost, timeout))
                starts.append((world.now, world.now, cost))

    world.start(world.lead(30))
    callers = [world.start(call(world.context(skew))) for skew in SKEWS * 2]

    def kill():
        yield Pause(5)
        world.kill(callers[0])

    world.start(kill())
    world.run()
    assert 8 <= most_in_a_period(starts, limit.period_ms / 1000) <= 10


def test_a_flood_gets_the_rate_and_no_more_and_stays_out_of_the_log(seed):
    world, starts, refused = TimedWorld(seed), {"a": [], "b": []}, []
    limit = rate_limits.Limit(b"/l/", 5, 2)

    def call(context):
        while world.now < 8:
            key, began = world.random.choice("ab"), world.now
            admission = yield from rate_limits.try_acquire(context, limit, key, 1)
            (starts[key] if admission else refused).append((began, world.now, 1))
            assert admission or 0 < admission.retry_after <= 2

    leader = world.start(world.lead(8))
    for context in [world.context(skew) for skew in SKEWS[-3:]] * 3:
        world.start(call(context))
    world.run()
    assert leader not in world.processes
    for admitted in starts.values():
        assert 3 <= most_in_a_period(admitted, 1.999) <= 5
    assert world.commands < len(refused) / 4
    world.now, world.down_until = world.now + 2.1, 0
    world._apply(calls.PreparedCall("EXPIRE_KEYS", b"", bytes, writes=True))
    assert world.driver.machine.key_count == 0


@pytest.mark.parametrize("deletes", [True, False], ids=["in time", "in a backlog"])
def test_an_entry_is_served_until_its_deadline_and_no_longer(seed, deletes):
    world, lives = TimedWorld(seed), {}

    def write(context, name):
        for number in range(12):
            key, ttl, began = b"/d/%s%d" % (name, number), world.random.uniform(0.2, 4), world.now
            yield from steps.once(context, b"/d/", [], [Put(key, "1", lease=expiry.lease_of(ttl))])
            lives[key] = began + ttl - 0.002, world.now + ttl + 0.002
            yield Pause(0.5)

    def read(context, skew):
        """Until the store has deleted an entry, a reader whose clock is behind can see it."""
        grace = max(0, -skew)
        while world.now < 14:
            began, known = world.now, dict(lives)
            ways = [updates.snapshot(context, b"/d/", keys_only=only) for only in (False, True)]
            pairs = yield from world.paused(world.random.choice([*ways, updates.get_many(context, [*known])]))
            found = {pair.key for pair in pairs}
            for key, (earliest, latest) in known.items():
                assert key in found or world.now >= earliest
                assert key not in found or began <= latest + grace
            yield Pause(0.1)

    world.start(world.lead(14, deletes=deletes))
    for name, skew in zip((b"a", b"b", b"c"), SKEWS[-3:], strict=True):
        world.start(write(world.context(skew), name))
    for skew in SKEWS:
        world.start(read(world.context(skew), skew))
    world.run()
    assert len(lives) == 36


@pytest.mark.parametrize("deletes", [True, False], ids=["in time", "in a backlog"])
def test_set_if_absent_has_one_winner_and_a_counter_one_run_for_each_ttl(seed, deletes):
    world, wins, firsts, totals = TimedWorld(seed), [], [], []

    def compete(context):
        while world.now < 12:
            began, put = world.now, Put("/d/k", "1", lease=expiry.lease_of(1.5))
            if (yield from world.paused(updates.put_if_absent(context, b"/d/", b"/d/k", put))) is None:
                wins.append((began, world.now, 1))
            began = world.now
            totals.append((yield from world.paused(counters.add(context, b"/c/", 1, 1_500))))
            firsts.extend([(began, world.now, 1)] * (totals[-1] == 1))
            yield Pause(0.1)

    world.start(world.lead(12, deletes=deletes))
    for skew in SKEWS:
        world.start(compete(world.context(skew)))
    world.run()
    for runs in (wins, firsts):
        assert len(runs) >= 3
        assert most_in_a_period(runs, 1.499) <= 1
    assert totals.count(2) <= len(firsts)
