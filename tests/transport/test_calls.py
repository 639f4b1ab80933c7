"""The carrier by calls makes few of them, and does not wait for one for ever."""

from __future__ import annotations

import math
import os
import queue
import threading
from concurrent.futures import Future, wait
from contextlib import closing
from types import SimpleNamespace

import pytest

from etcray.protocol.envelope import decode_envelope
from etcray.protocol.methods import Kind
from etcray.protocol.spec import Timing
from etcray.raft.messages import AppendResponse
from etcray.runtime.actor_settings import INLINE_BYTES
from etcray.transport import calls
from etcray.transport.calls import CallTransport, envelope_in_reply, envelope_in_request
from etcray.transport.large_replies import MARGIN_BYTES
from etcray.transport.link import MemberUnreachableError
from etcray.transport.ray import ABANDONED_CALLS_MAX, PREFIXED_BYTES_MAX, RayAddress, joined
from etcray_storage.protocol.limits import KIB
from tests.member import local_cluster
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

PATIENT = Timing(heartbeat_ms=1_000, election_ms=20_000)
EMPTY_REPLY = calls._REPLY.pack(0.0, False)


@pytest.fixture
def acks(monkeypatch):
    """How each acknowledgement travels: as a "return value", or in a "call"."""
    seen = []

    def note(how, envelope):
        if envelope and any(isinstance(one, AppendResponse) for one in decode_envelope(envelope).messages):
            seen.append(how)

    class Noted(local_cluster.Line):
        def __call__(self, kind, request):
            note("call", envelope_in_request(request))
            reply = super().__call__(kind, request)
            note("return value", envelope_in_reply(reply))
            return reply

    monkeypatch.setattr(local_cluster, "Line", Noted)
    return seen


def put_some(cluster):
    cluster.open_session(1)
    for number in range(1, 21):
        cluster.put(1, number, b"key", b"%d" % number)
    assert cluster.wait_until_equal() == {b"key": b"20"}


@pytest.mark.slow
def test_an_ack_is_the_return_value_of_its_append(tmp_path, monkeypatch, acks):
    monkeypatch.setattr("etcray.member.consensus.exchange.WRITE_SECONDS_MAX", 60.0)
    with LocalCluster(tmp_path, timing=PATIENT) as cluster:
        put_some(cluster)
        assert acks.count("return value") >= 20
        assert acks.count("call") <= 4, "only while the log's own thread writes what the election left"


@pytest.mark.slow
def test_with_a_slow_disk_the_ack_follows_in_a_call_of_its_own(tmp_path, monkeypatch, acks):
    monkeypatch.setattr("etcray.member.consensus.exchange.WRITE_SECONDS_MAX", 1e-9)
    with LocalCluster(tmp_path, timing=PATIENT) as cluster:
        put_some(cluster)
        assert "call" in acks


class Silent:
    """A callee that answers pings, and whatever else the test resolves."""

    def __init__(self):
        self.begun = queue.SimpleQueue()

    def begin(self, kind, request):
        call = Call()
        if kind == Kind.MESSAGES and not envelope_in_request(request):
            call.future.set_result(EMPTY_REPLY)
        else:
            self.begun.put(call)
        return call


class Call:
    def __init__(self):
        self.future = Future()
        self.abandoned = threading.Event()

    def answer(self, seconds):
        return self.future.result() if wait([self.future], seconds).done else None

    def abandon(self):
        self.abandoned.set()


class Observer:
    is_over = has_messages = False

    def __init__(self):
        self.events = []

    def __getattr__(self, name):
        return lambda *arguments: self.events.append((name, *arguments))


@pytest.mark.parametrize(("timeout", "interval"), [(0.6, 0.05), (3.0, 0.25), (300.0, 0.25)])
def test_a_call_with_a_long_timeout_wakes_less_often(timeout, interval):
    waits = []
    pending = SimpleNamespace(answer=lambda seconds: waits.append(seconds) or b"reply")
    link = CallTransport(1.0).link(2, SimpleNamespace(begin=lambda *_: pending))
    assert (link.call(Kind.HISTORY_ROWS, b"", timeout), waits) == (b"reply", [interval])


def test_one_envelope_is_in_flight_and_its_reply_is_received():
    callee, observer = Silent(), Observer()
    with closing(CallTransport(60.0).link(2, callee, observer)) as link:
        link.send(b"first", reply_to=1)
        assert not link.is_ready
        link.send(b"lost", reply_to=1)
        callee.begun.get().future.set_result(EMPTY_REPLY + b"ack")
        wait_for(lambda: ("flush",) in observer.events or None, "a link that is ready")
        assert link.is_ready
        assert ("received", b"ack") in observer.events
        assert callee.begun.empty()


def test_an_envelope_without_a_reply_may_pass_the_one_in_flight():
    callee = Silent()
    with closing(CallTransport(60.0).link(2, callee, Observer())) as link:
        link.send(b"first", reply_to=1)
        link.send(b"urgent", reply_to=0)
        assert [callee.begun.get(timeout=5).abandoned.is_set() for _ in range(2)] == [False, True]
        assert not link.is_ready


def test_a_silent_peer_is_reported_and_tried_again():
    callee, observer = Silent(), Observer()
    with closing(CallTransport(0.05).link(2, callee, observer)) as link:
        link.send(b"envelope", reply_to=1)
        wait_for(lambda: ("flush",) in observer.events or None, "a link that is ready")
        assert callee.begun.get().abandoned.is_set()
        assert ("lost", True) in observer.events
        with pytest.raises(MemberUnreachableError, match="did not answer within"):
            link.call(Kind.STATUS, b"", 0.01)


def test_a_peer_is_heard_although_each_of_its_replies_is_late():
    callee, observer = Silent(), Observer()
    with closing(CallTransport(0.01).link(2, callee, observer)) as link:
        for number in range(3):
            link.send(b"envelope", reply_to=1)
            wait_for(lambda: link.is_ready or None, "a link that is ready")
            callee.begun.get().future.set_result(EMPTY_REPLY + b"%d" % number)
        received = [event[1] for event in observer.events if event[0] == "received"]
        assert received[:2] == [b"0", b"1"]


def test_a_call_that_fails_is_not_reported_as_late():
    callee, observer = Silent(), Observer()
    with closing(CallTransport(60.0).link(2, callee, observer)) as link:
        link.send(b"envelope", reply_to=1)
        callee.begun.get().future.set_exception(MemberUnreachableError("its process has ended"))
        wait_for(lambda: ("flush",) in observer.events or None, "a link that is ready")
        assert ("lost", False) in observer.events


def test_the_next_process_of_a_peer_does_not_wait_for_a_call_to_the_one_before():
    before, observer = Silent(), Observer()
    with closing(CallTransport(3_600.0).link(2, before, observer)) as link:
        link.send(b"envelope", reply_to=1)
        link.redirect(Silent())
        wait_for(lambda: link.is_ready or None, "a link that is ready")
        assert "lost" not in [event[0] for event in observer.events], (
            "that would say that the new process is dead"
        )


def test_a_gateway_calls_each_process_of_a_member_before_a_client_needs_it():
    first, second = Handle(), Handle()
    link = CallTransport(1.0).async_link(2, RayAddress(first, "node"))
    for handle in (first, second, second):
        link.redirect(RayAddress(handle, "node"))
    assert (len(first.arguments), len(second.arguments)) == (1, 1)


class Handle:
    """In place of an actor's, and of its methods and references."""

    def __init__(self):
        self.call = self.exchange = self
        self.arguments, self.futures = [], []

    def remote(self, *pieces):
        self.arguments.append(pieces)
        return self

    def future(self):
        self.futures.append(Future())
        return self.futures[-1]


@pytest.mark.parametrize("limit", [16 * KIB, 100 * KIB, INLINE_BYTES])
def test_a_request_has_few_arguments_and_none_that_ray_would_put_into_its_object_store(monkeypatch, limit):
    monkeypatch.setenv("RAY_max_direct_call_object_size", str(limit))
    piece = limit - MARGIN_BYTES
    for size in (
        0,
        1,
        PREFIXED_BYTES_MAX - 1,
        PREFIXED_BYTES_MAX,
        piece - 1,
        piece,
        piece + 1,
        3 * piece + 7,
    ):
        handle, request = Handle(), os.urandom(size)
        RayAddress(handle, "node").begin(Kind.READ, request)
        (arguments,) = handle.arguments
        assert max(map(len, arguments)) <= piece
        assert len(arguments) <= 1 + math.ceil(size / piece)
        assert joined(arguments) == (Kind.READ, request)


def test_calls_do_not_pile_up_at_a_paused_member():
    handle = Handle()
    address = RayAddress(handle, "node")
    for _ in range(ABANDONED_CALLS_MAX):
        address.begin(Kind.READ, b"").abandon()
    with pytest.raises(MemberUnreachableError, match="has not answered"):
        address.begin(Kind.READ, b"")
    handle.futures[0].set_result(b"late")
    address.begin(Kind.READ, b"")
    assert len(handle.arguments) == ABANDONED_CALLS_MAX + 1
