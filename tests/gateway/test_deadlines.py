"""Calls with a deadline: each has its own, although they share heads and timers."""

import asyncio

from etcray.gateway.grpc.deadlines import Deadlines, Limited
from etcray.gateway.http.request_head import CACHED_HEAD_BYTES_MAX, CACHED_HEADS_MAX, HeadCache
from etcray_storage.errors import Code
from tests.gateway.grpc_calls import KV
from tests.gateway.raw_http2 import RawHttp2
from tests.gateway.test_http2 import PUT


def fields(timeout, *more):
    return [(":method", b"POST"), (":scheme", b"http"), (":path", b"/a"), ("grpc-timeout", timeout), *more]


def noted(heads, given, size=100):
    head = heads.read(given, size)
    head.note = head.note or object()
    return head


def test_heads_that_differ_in_their_timeout_alone_share_a_note():
    heads = HeadCache()
    first, second = noted(heads, fields(b"1S")), noted(heads, fields(b"2S"))
    assert second.note is first.note
    assert (first.timeout, second.timeout, second.path) == (b"1S", b"2S", "/a")


def test_nobody_gets_the_note_of_another_token():
    heads = HeadCache()
    notes = {noted(heads, fields(b"1S", *token)).note for token in ([], [("token", b"a")], [("token", b"b")])}
    assert len(notes) == 3


def test_a_head_without_a_note_has_its_own_fields():
    heads = HeadCache()
    heads.read(fields(b"1S"), 100)
    assert heads.read(fields(b"2S"), 100).headers.get("grpc-timeout") == b"2S"


def test_a_timeout_in_the_wrong_place_is_malformed_also_after_a_good_one():
    heads = HeadCache()
    good = fields(b"1S")
    noted(heads, good)
    assert heads.read([good[-1], *good[:-1]], 100) is None


def test_few_and_small_heads_are_kept():
    heads = HeadCache()
    noted(heads, fields(b"1S"), CACHED_HEAD_BYTES_MAX + 1)
    assert not heads._known
    for number in range(3 * CACHED_HEADS_MAX):
        noted(heads, fields(b"1S", ("trace", b"%d" % number)))
        assert 1 <= len(heads._known) <= CACHED_HEADS_MAX


def test_each_call_of_a_connection_ends_at_its_own_deadline(gateway):
    gateway.member.silent = True
    with RawHttp2(gateway.port) as client:
        for timeout, code in (("1H", None), ("20m", Code.DEADLINE_EXCEEDED), ("1x", Code.INTERNAL)):
            stream = client.open(KV + "Put", **{"grpc-timeout": timeout})
            client.send_data(stream, PUT)
            if code is not None:
                assert client.receive_status(stream) == code


class Told(Limited):
    def __init__(self, heard):
        self.heard = heard

    def deadline_passed(self):
        self.heard.put_nowait(self)


def test_only_those_who_stay_are_told_and_nothing_is_left_behind():
    async def run():
        deadlines, heard = Deadlines(), asyncio.Queue()
        stays, leaves, late, patient = (Told(heard) for _ in range(4))
        begun = asyncio.get_running_loop().time()
        of_patient = deadlines.after(3_600, patient)
        passed = deadlines.after(0.05, stays)
        deadlines.after(0.05, leaves).leave(leaves)
        deadlines.after(0.1, late)
        assert [await heard.get(), await heard.get()] == [stays, late]
        assert asyncio.get_running_loop().time() >= begun + 0.099
        passed.leave(stays)
        for _ in range(2):
            of_patient.leave(patient)
        assert heard.empty()
        assert not deadlines.steps

    asyncio.run(run())
