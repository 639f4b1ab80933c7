"""No reply of a Ray call is so large that Ray would put it into its object store."""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import Future
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import ray
from ray.exceptions import GetTimeoutError, RayError

from etcray.gateway import history_channel
from etcray.gateway.api.sql import HistoryUnreachableError
from etcray.gateway.history_channel import LinkedHistory
from etcray.history import actor as history_actor
from etcray.history.replication.peers import PeerUnreachableError
from etcray.member.actor import MemberActor
from etcray.protocol.methods import Kind
from etcray.transport import large_replies
from etcray.transport import ray as ray_transport
from etcray.transport.large_replies import KEPT_SECONDS, Assembly, LargeReplies
from etcray.transport.link import MemberUnreachableError
from etcray.transport.ray import ABANDONED_CALLS_MAX, RayAddress

RAY_LIMIT = 100 * 1024
PIECE = RAY_LIMIT - large_replies.MARGIN_BYTES
SIZES = [0, 1, PIECE, PIECE + 1, 3 * PIECE, 1_000_003]


class Reference(Future):
    def future(self):
        return self

    def __await__(self):
        return asyncio.wrap_future(self).__await__()


class Handle:
    """Calls an object as Ray would, and notes the largest argument or reply. While paused, calls hang."""

    def __init__(self, actor):
        self.actor, self.largest, self.called, self.is_paused = actor, 0, [], False

    def __getattr__(self, name):
        def remote(*arguments):
            self.called.append(name)
            reference = Reference()
            if self.is_paused:
                return reference
            try:
                reply = getattr(self.actor, name)(*arguments)
            except LookupError as error:
                reference.set_exception(RayError(str(error)))
                return reference
            sent = (*arguments, *(reply if isinstance(reply, tuple) else [reply]))
            self.largest = max([self.largest, *(len(one) for one in sent if isinstance(one, bytes))])
            reference.set_result(reply)
            return reference

        return SimpleNamespace(remote=remote)


@pytest.fixture(autouse=True)
def ray_with_defaults(monkeypatch):
    def get(reference, timeout):
        if not reference.done():
            raise GetTimeoutError("timed out")
        return reference.result()

    monkeypatch.delenv("RAY_max_direct_call_object_size", raising=False)
    monkeypatch.setattr(ray, "get", get)
    monkeypatch.setattr(ray, "wait", lambda calls, timeout: ([one for one in calls if one.done()], []))


def echoing_member():
    actor = MemberActor.__new__(MemberActor)
    actor._member, actor._large_replies = SimpleNamespace(answer=lambda _, request: request), LargeReplies()
    return actor


async def call_async(address, kind, request):
    return await address.call_async(kind, request)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("kind", [Kind.MESSAGES, Kind.READ, Kind.STATUS])
def test_a_reply_of_a_member_arrives_whole_in_small_pieces(kind, size):
    handle, data = Handle(echoing_member()), os.urandom(size)
    address = RayAddress(handle, "node")
    assert address.begin(kind, data).answer(1.0) == data
    assert asyncio.run(call_async(address, kind, data)) == data
    assert handle.largest < RAY_LIMIT
    assert ("rest" in handle.called) == (size > PIECE)
    assert not handle.actor._large_replies._kept


def test_a_raised_inline_limit_saves_the_further_calls(monkeypatch):
    monkeypatch.setenv("RAY_max_direct_call_object_size", str(4 << 20))
    assert LargeReplies().offer(bytes(3 << 20)) == bytes(3 << 20)


def test_a_wait_that_ends_between_two_pieces_is_resumed():
    handle, data = Handle(echoing_member()), os.urandom(3 * PIECE)
    call = RayAddress(handle, "node").begin(Kind.READ, data)
    handle.is_paused = True
    assert call.answer(0.0) is None
    handle.is_paused = False
    (number,) = handle.actor._large_replies._kept
    call._reference.set_result(handle.actor.rest(number, PIECE))
    assert call.answer(0.0) == data


def test_a_call_whose_reply_was_dropped_fails():
    handle = Handle(echoing_member())
    handle.actor.rest = LargeReplies().rest
    address = RayAddress(handle, "node")
    with pytest.raises(MemberUnreachableError, match="dropped before"):
        address.begin(Kind.READ, bytes(2 * PIECE)).answer(1.0)
    with pytest.raises(MemberUnreachableError, match="dropped before"):
        asyncio.run(call_async(address, Kind.READ, bytes(2 * PIECE)))


def test_kept_replies_are_bounded_in_size_and_in_time(monkeypatch):
    monkeypatch.setattr(large_replies, "KEPT_BYTES_MAX", 8 * PIECE)
    now = [0.0]
    replies = LargeReplies(lambda: now[0])
    (fetched, *_), (neglected, *_) = replies.offer(bytes(4 * PIECE)), replies.offer(bytes(4 * PIECE))
    replies.rest(fetched, PIECE)
    abandoned, *_ = replies.offer(bytes(4 * PIECE))
    assert replies._kept.keys() == {fetched, abandoned}
    now[0] = KEPT_SECONDS - 1
    replies.rest(fetched, 2 * PIECE)
    now[0] = KEPT_SECONDS + 1
    replies.expire()
    assert replies._kept.keys() == {fetched}
    with pytest.raises(LookupError):
        replies.rest(neglected, PIECE)
    assembly, larger_than_the_limit = Assembly(), os.urandom(9 * PIECE)
    whole = assembly.add(replies.offer(larger_than_the_limit))
    while whole is None:
        whole = assembly.add(assembly.fetch(Handle(replies)).result())
    assert whole == larger_than_the_limit


# A dropped connection is noticed only when something is sent on it.


def test_a_link_at_its_limit_still_sends_a_bounded_number_of_probes(monkeypatch):
    monkeypatch.setattr(ray_transport, "PROBE_SECONDS", 0.0)
    monkeypatch.setattr(ray_transport, "PROBES_MAX", 3)
    handle = Handle(None)
    handle.is_paused = True
    address = RayAddress(handle, "node")
    for _ in range(ABANDONED_CALLS_MAX):
        address.begin(Kind.READ, b"").abandon()
    for _ in range(5):
        with pytest.raises(MemberUnreachableError):
            address.begin(Kind.READ, b"")
    assert handle.called == ["call"] * ABANDONED_CALLS_MAX + ["probe"] * 3


def test_a_gateway_goes_on_sending_to_the_history_while_a_query_runs(monkeypatch):
    monkeypatch.setattr(history_channel, "PROBE_SECONDS", 0.001)
    monkeypatch.setattr(history_channel, "PROBES_MAX", 3)
    handle = Handle(None)
    handle.is_paused = True

    async def connect():
        return SimpleNamespace(call=partial(call_async, RayAddress(handle, "node")), close=lambda: None)

    async def run():
        with closing(LinkedHistory(connect)) as history:
            with pytest.raises(HistoryUnreachableError):
                await history.query(b"q")
            while history._silent_probes < 20:
                await asyncio.sleep(0.001)

    asyncio.run(asyncio.wait_for(run(), 60))
    assert handle.called == ["call", "probe", "probe", "probe"]


def test_a_copy_of_the_history_asks_a_silent_one_for_its_address_a_few_times(monkeypatch):
    monkeypatch.setattr(history_actor, "own_node", lambda: "node")
    handle = Handle(None)
    handle.is_paused = True
    peer = history_actor._Peer(None, handle)
    for _ in range(10):
        with pytest.raises(PeerUnreachableError):
            peer(b"", 0.0)
    assert len(handle.called) == history_actor.ADDRESS_CALLS_MAX
