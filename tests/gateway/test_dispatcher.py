"""The shell around the dispatch: silent members, dead calls, and defects that must not be swallowed."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Coroutine
from typing import Any

import pytest
import uvloop

from etcray.gateway.dispatch.dispatcher import PROBE_SECONDS_MAX, Dispatcher
from etcray.support.tick_clock import TICK_SECONDS
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import EtcdError
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import CommandKind, ReadKind
from etcray_storage.protocol.types import MemberId, Term
from tests.gateway.local_member import MEMBER_ID, LocalMember

OTHER = MemberId(77)
PUT = rpc.PutRequest(key=b"a", value=b"1").SerializeToString()
RANGE = rpc.RangeRequest(key=b"a").SerializeToString()


class DeadMember:
    """Every call fails."""

    async def call(self, kind, request):
        raise MemberUnreachableError("dead")


class BrokenMember(LocalMember):
    """Answers with something that is no reply."""

    async def propose(self, batch: bytes) -> bytes:
        return b"nonsense" + batch[:1]


def run(work: Coroutine[Any, Any, None]) -> None:
    asyncio.run(work)


def test_silent_leader_is_given_up_when_another_leads() -> None:
    async def story() -> None:
        member, silent = LocalMember(), LocalMember()
        silent.silent = True
        member.term = Term(8)
        dispatcher = Dispatcher({OTHER: silent, MEMBER_ID: member}, random.Random(1))
        dispatcher.router.observe_leader(OTHER, OTHER, Term(7))
        reply = await dispatcher.propose(CommandKind.PUT, PUT)
        assert (reply.revision, reply.member, reply.term) == (2, MEMBER_ID, 8)
        assert dispatcher.router.resend_count >= 1
        await dispatcher.stop()

    run(story())


def test_a_member_is_not_polled_during_its_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcray.gateway.dispatch.dispatcher.pause_after_poll", lambda seconds: 1e6)
    polls = Counter()

    class Answering(LocalMember):
        async def call(self, kind, request):
            polls["answered"] += 1
            return await super().call(kind, request)

    class Failing(DeadMember):
        async def call(self, kind, request):
            polls["failed"] += 1
            return await super().call(kind, request)

    async def story() -> None:
        dispatcher = Dispatcher({OTHER: Failing(), MEMBER_ID: Answering()}, random.Random(1))
        dispatcher.router.term = Term(1_000)  # the member's claim to lead is outdated
        waiting = dispatcher.propose(CommandKind.PUT, PUT)
        while polls["failed"] < 3 and not waiting.done():
            await asyncio.sleep(0.01)
        assert (polls["answered"], waiting.cancel()) == (1, True)
        await dispatcher.stop()

    run(story())


def test_a_leader_that_is_told_dead_is_given_up_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SILENCE_SECONDS", "RESEND_SECONDS"):
        monkeypatch.setattr(f"etcray.gateway.dispatch.routing.{name}", 1e9)

    async def story() -> None:
        member, silent = LocalMember(), LocalMember()
        silent.silent = True
        member.term = Term(8)
        dispatcher = Dispatcher({OTHER: silent, MEMBER_ID: member}, random.Random(1))
        dispatcher.router.observe_leader(OTHER, OTHER, Term(7))
        waiting = dispatcher.propose(CommandKind.PUT, PUT)
        await asyncio.sleep(0)
        dispatcher.member_died(OTHER)
        assert (await waiting).member == MEMBER_ID
        await dispatcher.stop()

    run(story())


def test_nobody_reads_less_than_was_told_before_at_the_same_gateway() -> None:
    """A member on this host may be behind: then the leader answers."""

    async def story() -> None:
        leader, follower = LocalMember(), LocalMember()
        dispatcher = Dispatcher({OTHER: follower, MEMBER_ID: leader}, random.Random(1))
        dispatcher.router.observe_leader(MEMBER_ID, MEMBER_ID, leader.term)
        dispatcher.router.local_members = frozenset({OTHER})
        before = await dispatcher.read(ReadKind.RANGE, RANGE, serializable=True)
        assert before.revision == 1
        assert dispatcher.router.resend_count == 0
        assert (await dispatcher.propose(CommandKind.PUT, PUT)).revision == 2
        after = await dispatcher.read(ReadKind.RANGE, RANGE, serializable=True)
        assert after.revision == 2
        assert dispatcher.router.resend_count == 1
        await dispatcher.stop()

    run(story())


@pytest.mark.slow
def test_a_request_outlives_a_standstill_of_the_machine() -> None:
    """It was on its way, and its time is over when the gateway goes on; but there was none."""

    class Member(LocalMember):
        standstill_seconds = 1.5

        async def propose(self, batch: bytes) -> bytes:
            time.sleep(self.standstill_seconds)
            await asyncio.sleep(0.06)  # so that all timers look at the clock
            self.standstill_seconds = 0.0
            return await super().propose(batch)

    async def story() -> None:
        dispatcher = Dispatcher({MEMBER_ID: Member()}, random.Random(1))
        dispatcher.router.request_seconds = 1.0
        assert (await dispatcher.propose(CommandKind.PUT, PUT)).revision == 2
        await dispatcher.stop()

    run(story())


def test_a_call_is_made_before_the_loops_next_turn() -> None:
    class Member(LocalMember):
        calls = 0

        def propose(self, batch: bytes) -> Coroutine[Any, Any, bytes]:
            self.calls += 1
            return super().propose(batch)

    async def story() -> None:
        member = Member()
        dispatcher = Dispatcher({MEMBER_ID: member}, random.Random(1))
        await dispatcher.propose(CommandKind.PUT, PUT)  # now the leader is known
        before = member.calls
        waiting = dispatcher.propose(CommandKind.PUT, PUT)
        await asyncio.sleep(0)
        assert member.calls == before + 1
        assert (await waiting).revision == 3
        await dispatcher.stop()

    run(story())


def test_dead_members_are_passed_over() -> None:
    async def story() -> None:
        dispatcher = Dispatcher({MemberId(1): DeadMember(), MEMBER_ID: LocalMember()}, random.Random(1))
        await dispatcher.propose(CommandKind.PUT, PUT)
        for serializable in (False, True):
            reply = await dispatcher.read(ReadKind.RANGE, RANGE, serializable=serializable)
            assert rpc.RangeResponse.FromString(reply.body).kvs[0].value == b"1"
        assert [status.member for status in await dispatcher.statuses()] == [MEMBER_ID]
        assert await dispatcher.has_leader()
        await dispatcher.stop()

    run(story())


@pytest.mark.parametrize("gateways", [1, 100])
def test_members_that_answer_slowly_still_have_a_leader(gateways: int) -> None:
    class Slow(LocalMember):
        async def call(self, kind, request):
            await asyncio.sleep(2 * PROBE_SECONDS_MAX)
            return await super().call(kind, request)

    async def story() -> None:
        dispatcher = Dispatcher({MEMBER_ID: Slow()}, random.Random(1))
        dispatcher.set_gateways(gateways, 0)
        assert await dispatcher.has_leader()
        await dispatcher.stop()

    run(story())


def test_new_channel_of_a_recreated_member_is_used() -> None:
    async def story() -> None:
        dispatcher = Dispatcher({MEMBER_ID: DeadMember()}, random.Random(1))
        waiting = dispatcher.propose(CommandKind.PUT, PUT)
        await asyncio.sleep(0.1)
        assert not waiting.done()
        dispatcher.set_links({MEMBER_ID: LocalMember()})
        assert (await waiting).revision == 2
        await dispatcher.stop()

    run(story())


def test_defect_in_the_background_ends_the_dispatcher_and_is_told() -> None:
    async def story() -> None:
        dispatcher = Dispatcher({MEMBER_ID: BrokenMember()}, random.Random(1))
        with pytest.raises(EtcdError):
            await dispatcher.propose(CommandKind.PUT, PUT)
        with pytest.raises(Exception, match=r"JSON|malformed|MessagePack|Expected|trailing") as caught:
            await dispatcher.failed
        assert not isinstance(caught.value, EtcdError)
        with pytest.raises(EtcdError, match="server stopped"):
            dispatcher.propose(CommandKind.PUT, PUT)

    run(story())


def test_defect_in_a_callback_ends_the_dispatcher_too() -> None:
    class Defect(random.Random):
        """Asked for the number of a session."""

        def getrandbits(self, bits: int, /) -> int:
            raise ZeroDivisionError(f"a defect, met with {bits} bits")

    async def story() -> None:
        dispatcher = Dispatcher({MEMBER_ID: LocalMember()}, Defect())
        with pytest.raises(EtcdError):
            await dispatcher.propose(CommandKind.PUT, PUT)
        with pytest.raises(ZeroDivisionError):
            await dispatcher.failed

    run(story())


def test_requests_after_an_answer_are_held_and_then_sent() -> None:
    """On uvloop, whose timers are coarser than asyncio's."""

    async def story() -> None:
        dispatcher = Dispatcher({MEMBER_ID: LocalMember()}, random.Random(1))
        for _ in range(50):
            first = [dispatcher.propose(CommandKind.PUT, PUT) for _ in range(3)]
            await asyncio.gather(*first)
            await asyncio.gather(dispatcher.propose(CommandKind.PUT, PUT))
        assert not dispatcher.failed.done()
        assert dispatcher.proposals.command_count == 200
        await dispatcher.stop()

    uvloop.run(story())


def test_stop_answers_everything_that_waits() -> None:
    async def story() -> None:
        member = LocalMember()
        member.silent = True
        dispatcher = Dispatcher({MEMBER_ID: member}, random.Random(1))
        waiting = [dispatcher.propose(CommandKind.PUT, PUT) for _ in range(3)]
        waiting.append(dispatcher.read(ReadKind.RANGE, RANGE, serializable=True))
        await asyncio.sleep(0.05)
        await dispatcher.stop()
        for future in waiting:
            with pytest.raises(EtcdError):
                await future

    run(story())


def test_the_clock_has_long_ticks_only_while_no_request_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcray.gateway.dispatch.dispatcher.IDLE_AFTER_SECONDS", 0.3)

    async def story() -> None:
        member = LocalMember()
        dispatcher = Dispatcher({MEMBER_ID: member}, random.Random(1))
        dispatcher.router.observe_leader(MEMBER_ID, MEMBER_ID, Term(1))
        for _ in range(2):
            async with asyncio.timeout(30):
                while dispatcher.clock.tick_seconds == TICK_SECONDS:
                    await asyncio.sleep(0.02)
            put = dispatcher.propose(CommandKind.PUT, PUT)
            await asyncio.sleep(0)
            assert dispatcher.clock.tick_seconds == TICK_SECONDS
            await put
        await dispatcher.stop()

    run(story())
