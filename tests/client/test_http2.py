"""The client's side of HTTP/2, against a server that is made of its frames."""

from __future__ import annotations

from itertools import cycle, pairwise
from unittest import mock

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.client.core import http2
from etcray.client.core.http2 import PING_ANSWER_SECONDS, PING_SECONDS, Http2, Http2Call
from etcray.client.errors import Reach
from etcray.protocol import http2_frames as frames
from etcray.protocol.http2_frames import Fault
from etcray_storage.errors import Code


class Server:
    """Reads what a connection writes, and writes what it is told to."""

    def __init__(self, settings: dict[int, int] | None = None) -> None:
        self.connection = Http2("store:2379", 0.0)
        self.requests: dict[int, bytes] = {}
        """What came on each stream."""
        self.heads: dict[int, dict[str, str]] = {}
        self.others: list[tuple[int, int, bytes]] = []
        """All other frames: kind, stream and content."""
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()
        self._rest = b""
        self.send(frames.settings(settings or {}))

    def send(self, data: bytes, now: float = 0.0) -> None:
        self.connection.received(data, now)
        self.read()

    def read(self) -> None:
        data = self._rest + bytes(self.connection.out).removeprefix(frames.PREFACE)
        self.connection.out.clear()
        while len(data) >= frames.FRAME_HEAD_BYTES:
            after = frames.FRAME_HEAD_BYTES + int.from_bytes(data[:3], "big")
            kind, stream, payload = data[3], int.from_bytes(data[5:9], "big"), data[9:after]
            if kind == frames.HEADERS:
                self.heads[stream] = {str(n): str(v) for n, v in self._decoder.decode(payload)}
                self.requests[stream] = b""
            elif kind == frames.DATA:
                self.requests[stream] += payload
            else:
                self.others.append((kind, stream, payload))
            data = data[after:]

    def begin(self, path: str = "/a", request: bytes = b"request") -> Http2Call:
        call = Http2Call(path)
        self.connection.begin(call, 0.0)
        self.connection.send(call, request, is_last=True)
        self.read()
        return call

    def fields(self, call: Http2Call, fields: dict[str, str], *, is_last: bool = False) -> None:
        flags = frames.END_HEADERS | (frames.END_STREAM if is_last else 0)
        self.send(frames.frame(frames.HEADERS, flags, call.number, self._encoder.encode(fields.items())))

    def begin_answer(self, call: Http2Call) -> None:
        self.fields(call, {":status": "200", "content-type": "application/grpc"})

    def reset(self, call: Http2Call, reason: int) -> None:
        self.send(frames.frame(frames.RST_STREAM, 0, call.number, reason.to_bytes(4, "big")))

    def say_goodbye(self, last: int) -> None:
        self.send(frames.frame(frames.GOAWAY, 0, 0, last.to_bytes(4, "big") + bytes(4)))


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


def reach_of(call: Http2Call) -> Reach:
    assert call.failure is not None
    return call.failure.reach


def test_answer_and_its_status_end_a_call() -> None:
    server = Server()
    good, bad = server.begin("/good", b"1"), server.begin("/bad", b"2")
    assert server.requests == {1: framed(b"1"), 3: framed(b"2")}
    assert (server.heads[3][":path"], server.heads[3][":authority"]) == ("/bad", "store:2379")
    server.begin_answer(good)
    server.send(frames.frame(frames.DATA, 0, good.number, framed(b"one")))
    assert not good.is_over
    server.fields(good, {"grpc-status": "0"}, is_last=True)
    assert (good.is_over, good.failure, server.connection.take(good)) == (True, None, b"one")
    server.fields(bad, {":status": "200", "grpc-status": "11", "grpc-message": "too%20new"}, is_last=True)
    assert bad.failure is not None
    assert bad.failure.args == (Code.OUT_OF_RANGE, "too new", Reach.ANSWERED)


def test_request_that_has_not_left_completely_was_acted_on_by_nobody() -> None:
    server = Server({frames.MAX_CONCURRENT_STREAMS: 2})
    sent, half_sent, waiting = server.begin(), server.begin(request=bytes(100_000)), server.begin()
    server.connection.lose("the cable was cut")
    assert [reach_of(call) for call in (sent, half_sent, waiting)] == [
        Reach.UNKNOWN,
        Reach.NOT_RECEIVED,
        Reach.NOT_RECEIVED,
    ]


def test_server_that_says_goodbye_looks_at_no_later_call() -> None:
    server = Server()
    first, second = server.begin(), server.begin()
    server.say_goodbye(first.number)
    assert (first.is_over, reach_of(second)) == (False, Reach.NOT_RECEIVED)
    assert not server.connection.is_usable
    assert not server.connection.is_done
    server.fields(first, {":status": "200", "grpc-status": "0"}, is_last=True)
    assert server.connection.is_done


def test_refused_call_was_acted_on_by_nobody_unless_its_answer_had_begun() -> None:
    server = Server()
    refused, answered, broken = server.begin(), server.begin(), server.begin()
    server.begin_answer(answered)
    server.reset(refused, frames.REFUSED_STREAM)
    server.reset(answered, frames.REFUSED_STREAM)
    server.reset(broken, frames.CANCEL)
    assert [reach_of(call) for call in (refused, answered, broken)] == [
        Reach.NOT_RECEIVED,
        Reach.UNKNOWN,
        Reach.UNKNOWN,
    ]


def test_calls_above_the_limit_of_the_server_wait_for_their_turn() -> None:
    server = Server({frames.MAX_CONCURRENT_STREAMS: 1})
    first, second, third = server.begin(), server.begin("/b", b"second"), server.begin("/c", b"third")
    assert list(server.requests) == [first.number]
    server.connection.cancel(second)
    server.connection.cancel(first)
    server.read()
    assert server.requests[third.number] == framed(b"third")
    assert len(server.requests) == 2


def test_what_is_no_grpc_server_is_found_out_by_its_first_bytes() -> None:
    with pytest.raises(Fault, match="does not speak gRPC"):
        Http2("web", 0.0).received(b"HTTP/1.1 400 Bad Request\r\n\r\n", 0.0)


def test_silent_server_is_asked_and_then_given_up() -> None:
    server = Server()
    assert server.connection.check_keepalive(1000.0) == PING_SECONDS  # without a call nobody minds
    call = Http2Call("/a")
    server.connection.begin(call, 1000.0)
    assert server.connection.check_keepalive(1000.0 + PING_SECONDS - 1) == 1.0
    # The process stood still: the server had no chance to answer yet.
    asked_at = 2000.0
    assert server.connection.check_keepalive(asked_at) == PING_ANSWER_SECONDS
    server.read()
    assert server.others[-1][0] == frames.PING
    server.send(frames.frame(frames.PING, frames.ACK, 0, bytes(8)), asked_at + 1)
    assert server.connection.check_keepalive(asked_at + PING_ANSWER_SECONDS) > 0.0
    asked_at = 3000.0
    server.connection.check_keepalive(asked_at)
    with pytest.raises(Fault, match="stopped responding"):
        server.connection.check_keepalive(asked_at + PING_ANSWER_SECONDS)


@settings(deadline=None)
@given(st.lists(st.tuples(st.integers(1, 30), st.integers(0, 30)), min_size=1, max_size=5), st.booleans())
def test_no_pattern_of_calls_hides_a_silence_or_causes_many_pings(pattern, answers_pings) -> None:
    """Each call times out after some seconds, and a pause follows."""
    server = Server()
    connection, pings = server.connection, []

    def call_in_vain() -> None:
        now, waited = 100.0, 0
        for timeout, pause in cycle(pattern):
            call = Http2Call("/a")
            connection.begin(call, now)
            for _ in range(timeout):
                connection.check_keepalive(now)
                server.others.clear()
                server.read()
                if any(kind == frames.PING for kind, _, _ in server.others):
                    pings.append(now)
                    if answers_pings:
                        server.send(frames.frame(frames.PING, frames.ACK, 0, bytes(8)), now)
                now, waited = now + 1, waited + 1
                if waited > (60 if answers_pings else PING_SECONDS + PING_ANSWER_SECONDS):
                    return
            connection.cancel(call)
            now += pause

    if answers_pings:
        call_in_vain()
        assert all(later - earlier >= PING_SECONDS for earlier, later in pairwise(pings))
    else:
        with pytest.raises(Fault, match="stopped responding"):
            call_in_vain()
        assert pings[0] <= 100 + min(PING_SECONDS, pattern[0][0]) + pattern[0][1]


@settings(deadline=None)
@given(paths=st.lists(st.sampled_from([f"/etcdserverpb.Service/Method{number}" for number in range(60)])))
def test_server_reads_the_head_of_every_call(paths: list[str]) -> None:
    """Also when its table has no room for all of them."""
    server = Server()
    for path in paths:
        call = server.begin(path)
        assert server.heads[call.number][":path"] == path


@pytest.mark.slow
@settings(deadline=None)
@given(
    sizes=st.lists(st.integers(0, 300_000), max_size=12),
    pieces=st.lists(st.integers(1_000, 2 * frames.FRAME_BYTES_MAX), min_size=1, max_size=5),
)
def test_answers_of_any_size_arrive_within_their_windows(sizes: list[int], pieces: list[int]) -> None:
    """However the bytes are cut, and although messages are taken only when nothing else comes any more."""
    window = 100_000
    with mock.patch.object(http2, "STREAM_WINDOW_BYTES", window):
        server = Server()
        call = server.begin()
        server.begin_answer(call)
        data, taken, credit, cuts = b"".join(framed(bytes(size)) for size in sizes), [], window, cycle(pieces)
        while data or call.messages:
            size = min(next(cuts), credit, frames.FRAME_BYTES_MAX, len(data))
            if size > 0:
                server.send(frames.frame(frames.DATA, 0, call.number, data[:size]))
                data, credit = data[size:], credit - size
            else:
                assert call.messages, "the server may send nothing more, and there is nothing to take"
                taken.append(len(server.connection.take(call)))
                server.read()
            credit += sum(
                int.from_bytes(more, "big")
                for kind, stream, more in server.others
                if (kind, stream) == (frames.WINDOW_UPDATE, call.number)
            )
            server.others.clear()
            assert call.kept_bytes <= 2 * window + max(sizes)
    assert taken == sizes


def test_calls_that_wait_when_the_stream_ids_run_out_can_be_sent_elsewhere() -> None:
    server = Server({frames.MAX_CONCURRENT_STREAMS: 1})
    server.connection._next_number = frames.STREAM_MAX - 4
    first, last, waiting = server.begin(), server.begin(), server.begin()
    server.fields(first, {":status": "200", "grpc-status": "0"}, is_last=True)
    assert (last.is_over, reach_of(waiting), server.connection.is_usable) == (
        False,
        Reach.NOT_RECEIVED,
        False,
    )
    server.fields(last, {":status": "200", "grpc-status": "0"}, is_last=True)
    assert (last.failure, server.connection.is_done) == (None, True)
