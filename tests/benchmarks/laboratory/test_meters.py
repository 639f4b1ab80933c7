"""The meters: real members fill them, and their records become rows."""

from __future__ import annotations

import random
import time
from datetime import UTC, datetime
from math import inf

import pytest

from etcray.member.member import Member
from etcray.protocol.raft_events import EventRow
from etcray.protocol.spec import Timing
from etcray_bench.experiments.recording import trace_start
from etcray_bench.meters import files, rows
from etcray_bench.meters.files import Arrival, Count, Meter, Position, Records, Sent
from etcray_bench.meters.member import Metering
from tests.member.local_cluster import LocalCluster, make_spec
from tests.transport.stream_cluster import StreamCluster
from tests.waiting import wait_for


@pytest.mark.slow
@pytest.mark.parametrize("kind", [LocalCluster, StreamCluster], ids=["calls", "direct"])
def test_meters_agree_with_the_members_own_counters_across_a_restart(kind, monkeypatch, tmp_path):
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    lives, open_member = [], Member.open

    def open_metered(member):
        open_member(member)
        lives.append(member._require_open())
        Metering(member.cluster, member.spec, lives[-1])

    monkeypatch.setattr(Member, "open", open_metered)
    directory = str(tmp_path)
    with kind(tmp_path, spec=make_spec(tmp_path, 3, Timing(heartbeat_ms=50, election_ms=400))) as cluster:
        cluster.open_session(1)
        assert not any(one.sent or one.arrivals or one.positions for one in files.read_records(directory))
        origin = time.time()
        files.open_window(directory, 0.01, origin, inf)
        cluster.put(1, 1, b"key", b"before")
        first = cluster.leader().spec
        cluster.stop(first.id)
        cluster.put(1, 2, b"key", bytes(5_000))
        cluster.start(first.id)
        cluster.wait_until_equal()

        def is_back():
            lag = rows.lag(files.read_records(directory), origin, inf)
            return [one.entries for one in lag if one.member == first.name][-1:] == [0]

        wait_for(is_back, "a sample of the former leader without lag")
    counts = files.close_window(directory)
    assert len(lives) == 4
    assert counts[Count.BYTES] == sum(peer.sent_bytes for life in lives for peer in life.peers.all)
    assert counts[Count.SYNCS] == sum(sum(life.writer.writes.counts) for life in lives)
    messages = rows.messages(files.read_records(directory), origin)
    assert 0 < len(messages) < counts[Count.MESSAGES]
    assert any(one.kind == "vote_response" and not one.is_refusal for one in messages)
    large = [one for one in messages if one.bytes > 5_000 and one.received_seconds is not None]
    assert first.name in {one.receiver for one in large}
    assert all(one.received_seconds is None or one.sent_seconds <= one.received_seconds for one in messages)


@pytest.mark.parametrize("seed", range(5))
def test_equal_messages_are_paired_with_their_own_arrivals_up_to_the_limit(seed, monkeypatch, tmp_path):
    monkeypatch.setattr(files, "RECORDS_MAX", 30)
    monkeypatch.setattr(rows, "MESSAGES_MAX", 30)
    draw, expected = random.Random(seed), []
    for second in range(100, 300):
        sender, receiver = (Meter(tmp_path, one, f"m-{one}.a") for one in draw.sample([1, 2, 2**63], 2))
        delay = draw.choice([None, 0.25, 7.5])
        sender.sent.add(Sent(second, receiver.member, 5, 1, 1, 0, 20, False))
        if delay is not None:
            receiver.arrivals.add(Arrival(second + delay, sender.member, second))
        expected.append((second - 100, delay and second - 100 + delay, sender.name, receiver.name))
    found = rows.messages(files.read_records(str(tmp_path)), 100.0)
    assert [(one.sent_seconds, one.received_seconds, one.sender, one.receiver) for one in found] == expected[
        :30
    ]
    files.open_window(str(tmp_path), 1.0, 0.0, 0.0)
    assert rows.messages(files.read_records(str(tmp_path)), 100.0) == ()


def test_lag_is_that_of_the_newest_leader_who_may_not_have_heard_of_a_follower():
    old = [Position(1, 1, 50, 2, 48), Position(1, 1, 50, 3, 40), Position(3, 1, 99, 2, 48)]
    new = [Position(2, 2, 60, 1, 0), Position(2, 2, 60, 3, 0), Position(4, 2, 70, 1, 70)]
    meters = [Records(1, "a", [], [], old), Records(2, "b", [], [], new), Records(3, "c", [], [], [])]
    found = [(one.at_seconds, one.member, one.entries) for one in rows.lag(meters, 0.0, 5.0)]
    assert found == [(1, "b", 2), (1, "c", 10), (2, "a", 10), (2, "c", 20), (4, "a", 0)]


def test_events_begin_with_each_members_role():
    def row(second, member, event, **more):
        return EventRow(time=datetime.fromtimestamp(second, UTC), member=member, event=event, **more)

    events = [
        row(1, "b", "role", term=0, role="follower", reason="started"),
        row(2, "a", "role", term=1, role="leader", peer="a"),
        row(3, "b", "role", term=1, role="follower", peer="a"),
        row(4, "b", "pre_vote_refused", term=1, role="follower", peer="c"),
        row(11, "b", "omitted", term=1),
        row(12, "b", "campaign", term=2, role="candidate"),
    ]
    found = [(one.at_seconds, one.member, one.role, one.peer) for one in rows.raft_events(events, 10.0)]
    assert found == [(0, "a", "leader", "a"), (0, "b", "follower", "a"), (2, "b", "candidate", "")]


def test_a_trace_holds_its_fault_and_begins_within_the_measurement():
    draw = random.Random(0)
    for _ in range(200):
        length, fault_at = draw.uniform(0.01, 20), draw.choice([None, 0.0, draw.uniform(0, 5)])
        start = trace_start(length, 5.0, fault_at)
        assert 0 <= start <= (2.5 if fault_at is None else fault_at) < start + length
