"""Answers that travel in pieces, from real members through a real gateway, on both transports.

Pieces and slices are made small here, so that a few hundred kilobytes take many of each.
"""

from __future__ import annotations

import base64
import json
import random
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice

import grpc
import pytest
from httpunk._httpunk import H2FrameData, H2FrameHeaders, H2FrameRstStream

from etcray.client import Client, Put
from etcray.gateway.dispatch import large_answers
from etcray.gateway.dispatch.routing import RESEND_SECONDS
from etcray.gateway.grpc.framing import frame
from etcray.gateway.watch import hub
from etcray.member.feeds import event_ring, past_events, watching
from etcray.member.reads import answers, held_answers, range_reader
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import ReadKind
from tests.gateway import raw_http2
from tests.gateway.grpc_calls import KV, unary
from tests.gateway.served_members import ServedByCalls, ServedBySockets
from tests.waiting import wait_for

PIECE_BYTES = 20_000
KEYS = 300
ALL = {"key": b"k/", "range_end": b"k0"}


@pytest.fixture(scope="module", autouse=True)
def small_pieces():
    with pytest.MonkeyPatch.context() as patch:
        for module in (api, answers, held_answers, range_reader):
            patch.setattr(module, "PIECE_BYTES", PIECE_BYTES)
        patch.setattr(range_reader, "SLICE_KEYS", 32)
        patch.setattr(answers, "REPLY_BYTES", 2 * PIECE_BYTES)
        yield


@pytest.fixture(scope="module", params=[ServedByCalls, ServedBySockets])
def served(request, tmp_path_factory, small_pieces):
    with request.param(tmp_path_factory.mktemp("members")) as cluster:
        yield cluster


@pytest.fixture
def cluster(served):
    """With `KEYS` keys of different sizes and versions. Nothing may be held afterwards."""
    rng = random.Random(1)
    with Client(served.endpoint) as kv:
        kv.delete("k/", prefix=True)
        numbers = [*range(KEYS), *rng.sample(range(KEYS), 100)]
        for begin in range(0, len(numbers), 100):
            puts = [
                Put(f"k/{n:03}", rng.randbytes(rng.choice([0, 50, 3_000]))) for n in numbers[begin:][:100]
            ]
            kv.txn().then(*puts).commit()
    served.calls.clear()
    yield served
    served.intercept = None
    large = served.server.dispatcher.large_answers
    wait_for(lambda: large.count == large.streamed.taken == large.whole.taken == 0)
    wait_for(lambda: served.held().count == served.held().admitted_bytes == 0)
    assert not served.server.dispatcher.failed.done()


def call(cluster, method, request, timeout=30):
    with grpc.insecure_channel(
        cluster.endpoint, options=[("grpc.max_receive_message_length", -1)]
    ) as channel:
        data = unary(channel, KV + method)(request.SerializeToString(), timeout=timeout)
    return getattr(rpc, method + "Response").FromString(data)


def whole(cluster, request, kind=ReadKind.RANGE):
    """As a member answers a gateway that takes no pieces."""
    read = api.ReadRequest(True, bytes([kind]), [request.SerializeToString()])
    reply = cluster.leader().read(api.encode(read))
    assert (reply.errors, reply.held) == ([0], None)
    return (rpc.RangeResponse if kind is ReadKind.RANGE else rpc.TxnResponse).FromString(reply.bodies[0])


def headless(response):
    response.ClearField("header")
    return response


class SlowReader:
    """A range whose client has taken only the first bytes."""

    def __init__(self, cluster, request, method="Range"):
        self.http = raw_http2.RawHttp2(int(cluster.endpoint.rpartition(":")[2]), initial_window=1_000)
        self.stream = self.http.open(KV + method)
        self.http.send_data(self.stream, frame(request.SerializeToString()))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.http.close()

    def begin(self):
        while not isinstance(received := self.http.receive(), H2FrameData):
            pass
        self.data = bytes(received.data)

    def finish(self):
        """The status, and the message."""
        for stream in (0, self.stream):
            self.http.send(raw_http2.WINDOW_UPDATE, 0, stream, (1 << 30).to_bytes(4, "big"))
        while True:
            received = self.http.receive()
            if isinstance(received, H2FrameData):
                self.data += received.data
            elif isinstance(received, H2FrameHeaders):
                return int(received.headers["grpc-status"]), self.data[5:]


@pytest.mark.slow
def test_every_kind_of_range_is_the_same_in_pieces(cluster):
    rng = random.Random(2)
    revision = call(cluster, "Range", rpc.RangeRequest(key=b"k")).header.revision
    call(cluster, "DeleteRange", rpc.DeleteRangeRequest(key=b"k/100", range_end=b"k/150"))
    for _ in range(40):
        request = rpc.RangeRequest(
            **ALL,
            limit=rng.choice([0, 0, 1, 31, 32, 33, 64, 250, 299]),
            revision=rng.choice([0, 0, revision, revision - 1]),
            sort_order=rng.choice([0, 0, 1, 2]),
            sort_target=rng.choice([0, 0, 0, 1, 2, 3, 4]),
            keys_only=rng.random() < 0.3,
            min_mod_revision=rng.choice([0, 0, 0, revision - 1]),
            serializable=rng.random() < 0.3,
        )
        response = call(cluster, "Range", request)
        assert response.header.revision == revision + 1
        assert headless(response) == whole(cluster, request), request
    assert cluster.calls.count(Kind.PIECE) > 100
    assert cluster.largest_reply < 2 * PIECE_BYTES


@pytest.mark.slow
def test_transactions_and_deletes_come_in_pieces(cluster):
    listing = rpc.RequestOp(request_range=rpc.RangeRequest(**ALL))
    keys = rpc.RequestOp(request_range=rpc.RangeRequest(**ALL, keys_only=True))
    nested = rpc.RequestOp(request_txn=rpc.TxnRequest(success=[listing]))
    reading = rpc.TxnRequest(success=[listing, keys])
    assert headless(call(cluster, "Txn", reading)) == whole(cluster, reading, ReadKind.TXN)
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k/007", value=b"new"))
    writing = call(cluster, "Txn", rpc.TxnRequest(success=[put, listing, nested]))
    before = whole(cluster, rpc.RangeRequest(**ALL)).kvs
    assert writing.responses[1].response_range.kvs == before
    assert writing.responses[2].response_txn.responses[0].response_range.kvs == before
    deleted = call(cluster, "DeleteRange", rpc.DeleteRangeRequest(**ALL, prev_kv=True))
    assert (deleted.deleted, deleted.prev_kvs) == (KEYS, before)
    assert cluster.largest_reply < 2 * PIECE_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("is_live", [False, True])
def test_a_large_revision_reaches_a_watcher_in_pieces(cluster, monkeypatch, is_live):
    for module in (past_events, watching):
        monkeypatch.setattr(module, "HELD_EVENTS_BYTES", PIECE_BYTES)
    monkeypatch.setattr(past_events, "SLICE_KEYS", 32)
    monkeypatch.setattr(event_ring, "POLLED_REVISION_BYTES_MAX", PIECE_BYTES)
    monkeypatch.setattr(hub, "LARGE_RESPONSE_BYTES", PIECE_BYTES)
    before = whole(cluster, rpc.RangeRequest(**ALL)).kvs
    with Client(cluster.endpoint, timeout=30) as kv, ExitStack() as stack:
        start = kv.put("other", "key").revision + 1
        if not is_live:
            kv.delete("k/", prefix=True)
        watch = stack.enter_context(kv.watch("k/", prefix=True, prev_kv=True, start_revision=start))
        if is_live:
            kv.delete("k/", prefix=True)
        kv.put("k/last", "after")
        events = list(islice(watch, KEYS + 1))
    assert [(one.prev_kv.key, one.prev_kv.value) for one in events[:-1]] == [(p.key, p.value) for p in before]
    assert events[-1].kv.value == b"after"
    assert cluster.largest_reply < 2 * PIECE_BYTES


def test_the_json_api_gets_the_whole_answer(cluster):
    body = json.dumps({name: base64.b64encode(key).decode() for name, key in ALL.items()}).encode()
    with urllib.request.urlopen(f"http://{cluster.endpoint}/v3/kv/range", body, timeout=30) as response:
        found = [base64.b64decode(pair.get("value", "")) for pair in json.load(response)["kvs"]]
    assert found == [pair.value for pair in whole(cluster, rpc.RangeRequest(**ALL)).kvs]
    assert Kind.PIECE in cluster.calls


@pytest.mark.slow
def test_a_slow_client_gets_one_revision_while_others_write_and_compact(cluster):
    expected = whole(cluster, rpc.RangeRequest(**ALL))
    with SlowReader(cluster, rpc.RangeRequest(**ALL)) as reader:
        reader.begin()
        revision = call(cluster, "DeleteRange", rpc.DeleteRangeRequest(**ALL)).header.revision
        with Client(cluster.endpoint) as kv:
            kv.compact(revision)
        cluster.leader().defragment()
        assert cluster.calls.count(Kind.PIECE) <= 4, "pieces are fetched only as the client reads"
        status, message = reader.finish()
    response = rpc.RangeResponse.FromString(message)
    assert (status, response.header.revision) == (0, revision - 1)
    assert headless(response) == expected


def test_a_compaction_between_slices_makes_the_range_start_over(cluster, monkeypatch):
    step, steps = range_reader.RangeReader.step, []

    def interrupted(reader):
        steps.append(reader)
        if len(steps) == 3:
            with Client(cluster.endpoint) as kv:
                kv.delete("k/000")
                kv.compact(call(cluster, "Put", rpc.PutRequest(key=b"k/299")).header.revision)
        return step(reader)

    monkeypatch.setattr(range_reader.RangeReader, "step", interrupted)
    response = call(cluster, "Range", rpc.RangeRequest(**ALL))
    assert response.header.revision == response.kvs[-1].mod_revision
    assert headless(response) == whole(cluster, rpc.RangeRequest(**ALL))


def test_cancelling_stops_the_work(cluster):
    with SlowReader(cluster, rpc.RangeRequest(**ALL)) as reader:
        reader.begin()
        assert cluster.held().count == 1
        reader.http.send(raw_http2.RST_STREAM, 0, reader.stream, (8).to_bytes(4, "big"))
        wait_for(lambda: cluster.held().count == 0)
    assert cluster.calls.count(Kind.PIECE) <= 4


def test_a_stalled_client_loses_its_answer(cluster, monkeypatch):
    monkeypatch.setattr(large_answers, "STALLED_SECONDS", 0.1)
    with SlowReader(cluster, rpc.RangeRequest(**ALL)) as reader:
        wait_for(lambda: isinstance(reader.http.receive(), H2FrameRstStream), "the reset of the stream")


def test_a_range_continues_at_another_member_and_a_transaction_fails_clearly(cluster):
    request = rpc.RangeRequest(**ALL)
    expected, old = whole(cluster, request), cluster.leader()
    txn = rpc.TxnRequest(success=[rpc.RequestOp(request_range=request)])

    def cut(member, kind):
        if member == old.spec.id:
            raise MemberUnreachableError("lost")

    with SlowReader(cluster, request) as reader, SlowReader(cluster, txn, "Txn") as other:
        reader.begin()
        other.begin()
        call(cluster, "DeleteRange", rpc.DeleteRangeRequest(key=b"k/200", range_end=b"k0"))
        cluster.intercept = cut
        cluster.expect_elections()
        old.transfer_leadership(api.encode(api.TransferRequest(cluster.followers()[0])))
        status, message = reader.finish()
        assert other.finish()[0] == grpc.StatusCode.UNAVAILABLE.value[0]
    assert (status, headless(rpc.RangeResponse.FromString(message))) == (0, expected)
    held = old._require_open().calls.held
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(held_answers, "HELD_SECONDS", 0.0)
        wait_for(lambda: held.count == 0)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["member", "gateway"])
def test_concurrent_lists_queue_within_the_budget(cluster, monkeypatch, place):
    request = rpc.RangeRequest(**ALL)
    expected, budget = whole(cluster, request), 2 * KEYS * (range_reader.KEY_BYTES + 5)
    if place == "member":
        monkeypatch.setattr(held_answers, "HELD_BYTES_MAX", budget)
    else:
        monkeypatch.setattr(cluster.server.dispatcher.large_answers.streamed, "capacity", 4 * PIECE_BYTES)
    peaks = []
    cluster.intercept = lambda member, kind: peaks.append(cluster.held().admitted_bytes)
    with ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(lambda _: call(cluster, "Range", request), range(8)))
    assert all(headless(response) == expected for response in responses)
    assert 0 < max(peaks) <= (budget if place == "member" else 4 * budget)  # a drop reaches the member later


@pytest.mark.slow
@pytest.mark.parametrize("others", ["are smaller", "wait for its memory"])
def test_a_list_completes_while_others_keep_arriving(cluster, monkeypatch, others):
    expected = whole(cluster, rpc.RangeRequest(**ALL))
    monkeypatch.setattr(cluster.server.dispatcher.large_answers._calls, "capacity", 1)
    monkeypatch.setattr(large_answers, "PAUSE_SECONDS", 0.001)
    if others == "wait for its memory":
        monkeypatch.setattr(held_answers, "HELD_BYTES_MAX", 1)
    cluster.intercept = lambda member, kind: time.sleep(0.005)  # calls are slower than clients
    is_complete = threading.Event()

    def list_again_and_again():
        while not is_complete.is_set():
            assert len(call(cluster, "Range", rpc.RangeRequest(**ALL, limit=40)).kvs) == 40

    with SlowReader(cluster, rpc.RangeRequest(**ALL)) as reader, ThreadPoolExecutor(9) as pool:
        reader.begin()
        listers = [pool.submit(list_again_and_again) for _ in range(8)]
        try:
            wait_for(lambda: cluster.server.dispatcher.large_answers.count > 6)
            status, message = pool.submit(reader.finish).result(20)
        finally:
            is_complete.set()
    assert [one.exception() for one in listers] == [None] * 8
    assert (status, headless(rpc.RangeResponse.FromString(message))) == (0, expected)


def test_a_range_above_the_budget_does_not_wait_for_held_bodies(cluster, monkeypatch):
    """Bodies are held without waiting, so on a busy member there is always one."""
    request = rpc.RangeRequest(**ALL)
    expected = whole(cluster, request)
    with SlowReader(cluster, rpc.TxnRequest(success=[rpc.RequestOp(request_range=request)]), "Txn") as other:
        other.begin()
        monkeypatch.setattr(held_answers, "HELD_BYTES_MAX", 1)
        assert headless(call(cluster, "Range", request)) == expected
        assert cluster.held().admitted_bytes > 0
        assert other.finish()[0] == 0


@pytest.mark.slow
@pytest.mark.parametrize("limit", [(held_answers, "HELD_ANSWERS_MAX"), (large_answers, "LARGE_ANSWERS_MAX")])
def test_past_the_limit_a_list_is_refused_and_small_reads_pass(cluster, monkeypatch, limit):
    monkeypatch.setattr(*limit, 1)
    with SlowReader(cluster, rpc.RangeRequest(**ALL)) as reader:
        reader.begin()
        with pytest.raises(grpc.RpcError, match="too many requests"):
            call(cluster, "Range", rpc.RangeRequest(**ALL))
        assert len(call(cluster, "Range", rpc.RangeRequest(**ALL, limit=2)).kvs) == 2
        assert reader.finish()[0] == 0


def test_a_batch_of_reads_is_answered_only_as_far_as_one_reply_holds(cluster):
    call(cluster, "Put", rpc.PutRequest(key=b"k/big", value=bytes(PIECE_BYTES - 100)))
    request = rpc.RangeRequest(key=b"k/big").SerializeToString()
    dispatcher = cluster.server.dispatcher

    async def read_many():
        reads = [dispatcher.read(ReadKind.KEY, request, serializable=False) for _ in range(20)]
        return [await one for one in reads]

    assert {len(reply.body) > PIECE_BYTES - 100 for reply in cluster.run(read_many())} == {True}
    assert cluster.largest_reply < 4 * PIECE_BYTES


@pytest.mark.slow
def test_a_slow_read_is_sent_once_and_outlives_the_request_timeout(cluster, monkeypatch):
    release, of_reads = threading.Event(), answers.Answers.of_reads

    def slowly(self, request):
        release.wait(30)
        return (yield from of_reads(self, request))

    monkeypatch.setattr(answers.Answers, "of_reads", slowly)
    monkeypatch.setattr(cluster.server.dispatcher.router, "request_seconds", RESEND_SECONDS)
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(call, cluster, "Range", rpc.RangeRequest(**ALL, limit=1))
        time.sleep(RESEND_SECONDS + 0.5)
        release.set()
        assert reading.result().count == KEYS
    assert cluster.calls.count(Kind.READ) + cluster.calls.count(Kind.CHECKED_READ) == 1
