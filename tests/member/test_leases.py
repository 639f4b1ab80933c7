"""Leases on real members: who ends them, who keeps them alive, and what a leader change does."""

from __future__ import annotations

import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcray.member.leases import expiry
from etcray.member.leases.expiry import LEASE_ROUND_SECONDS
from etcray.member.leases.lessor import LEASE_CHECKPOINT_SECONDS_MIN
from etcray.member.member import Member
from etcray.member.opened import OpenMember
from etcray.protocol.member import (
    KeepAliveReply,
    KeepAliveRequest,
    Outcome,
    ReadReply,
    ReadRequest,
    RelayRequest,
    encode,
)
from etcray.protocol.methods import Kind
from etcray.protocol.spec import Timing
from etcray.raft.errors import NotLeaderError
from etcray.support.waiters import ReadWaiter, run
from etcray_storage.errors import CORRUPT
from etcray_storage.proto.rpc_pb2 import (
    AlarmRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
)
from etcray_storage.protocol.commands import Batch, CommandKind, ReadKind
from etcray_storage.protocol.types import Term
from tests.member.local_cluster import STEADY, LocalCluster
from tests.member.test_relay import relay_of
from tests.waiting import wait_for

SESSION = 77


class Client:
    """A gateway's part, for leases."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._sequence = 0
        cluster.open_session(SESSION)

    def run(self, kind: CommandKind, requests: list[bytes]) -> list[bytes]:
        self._sequence += 1
        kinds = bytes([kind]) * len(requests)
        reply = self.cluster.propose(Batch(SESSION, self._sequence, self._sequence - 1, kinds, requests))
        assert reply.answer is not None
        assert set(reply.answer.errors) == {0}, f"errors {set(reply.answer.errors)}"
        return reply.answer.bodies

    def grant(self, *leases: int, ttl_seconds: int) -> None:
        requests = [LeaseGrantRequest(ID=lease, TTL=ttl_seconds).SerializeToString() for lease in leases]
        for body in self.run(CommandKind.LEASE_GRANT, requests):
            response = LeaseGrantResponse.FromString(body)
            assert (response.error, response.TTL) == ("", ttl_seconds)

    def put(self, pairs: dict[bytes, int]) -> None:
        """Keys with their leases."""
        requests = [PutRequest(key=key, lease=lease).SerializeToString() for key, lease in pairs.items()]
        self.run(CommandKind.PUT, requests)

    def revoke(self, lease: int) -> None:
        self.run(CommandKind.LEASE_REVOKE, [LeaseRevokeRequest(ID=lease).SerializeToString()])

    def keep_alive(self, *leases: int) -> list[int]:
        """Ask until whoever leads answers, as a gateway does."""
        request = encode(KeepAliveRequest(list(leases)))

        def attempt() -> KeepAliveReply | None:
            try:
                reply = self.cluster.leader().keep_alive(request)
            except RuntimeError:
                return None
            return reply if reply.outcome is Outcome.ANSWERED else None

        return wait_for(attempt, "an answer to a renewal").ttls

    def time_to_live(self, lease: int) -> LeaseTimeToLiveResponse:
        request = LeaseTimeToLiveRequest(ID=lease, keys=True).SerializeToString()
        encoded = encode(ReadRequest(True, bytes([ReadKind.LEASE_TIME_TO_LIVE]), [request]))

        def attempt() -> ReadReply | None:
            reply = self.cluster.leader().read(encoded)
            return reply if reply.outcome is Outcome.ANSWERED else None

        reply = wait_for(attempt, "a time to live")
        assert reply.errors == [0]
        return LeaseTimeToLiveResponse.FromString(reply.bodies[0])

    def is_there(self, lease: int) -> bool:
        """Also after everything that was proposed before."""
        self.cluster.open_session(SESSION + 1)
        return self.time_to_live(lease).TTL != -1

    def wait_until_ended(self, lease: int) -> None:
        wait_for(lambda: self.time_to_live(lease).TTL == -1 or None, f"the end of lease {lease}")


def opened(member: Member) -> OpenMember:
    assert member._opened is not None
    return member._opened


class SteppedCluster(LocalCluster):
    """Its leases go by a clock that goes on when a test says so."""

    def __init__(self, directory: Path, timing: Timing | None = None) -> None:
        self.seconds = 0.0
        super().__init__(directory, timing=timing)

    def introduce(self) -> None:
        for member in self.board.members.values():  # before any of them can lead
            opened(member).leases._clock = lambda: self.seconds
        super().introduce()

    def pass_time(self, seconds: float) -> None:
        """With the leader's looks at its leases, as often as it has them."""
        end = self.seconds + seconds
        while self.seconds < end:
            self.seconds = min(self.seconds + LEASE_ROUND_SECONDS, end)
            opened(self.leader()).leases.do_round()


@pytest.mark.slow
def test_a_lease_that_is_not_renewed_ends_on_all_members_with_its_keys(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        client = Client(cluster)
        began = time.monotonic()
        client.grant(1, 2, ttl_seconds=2)
        client.grant(3, ttl_seconds=600)
        client.put({b"a": 1, b"b": 1, b"c": 2, b"d": 3, b"e": 0})
        client.put({b"b": 3})
        assert cluster.wait_until_equal() == {b"a": b"", b"b": b"", b"c": b"", b"d": b"", b"e": b""}
        client.wait_until_ended(1)
        assert time.monotonic() - began >= 2
        client.wait_until_ended(2)
        assert cluster.wait_until_equal() == {b"b": b"", b"d": b"", b"e": b""}
        # One revision for each lease, whatever the number of its keys.
        assert cluster.leader().status().revision == 1 + 5 + 1 + 2


@pytest.mark.slow
def test_renewals_keep_a_lease_alive_and_others_answer_0(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=2)
        client.grant(2, ttl_seconds=600)
        client.put({b"a": 1})
        for _ in range(5):
            cluster.pass_time(1.9)
            assert client.keep_alive(1, 2, 99) == [2, 600, 0]
        assert client.time_to_live(1).keys == [b"a"]
        client.revoke(1)
        assert client.keep_alive(1, 2) == [0, 600]
        assert cluster.wait_until_equal() == {}


@pytest.mark.slow
@pytest.mark.parametrize("way", ["renewal", "relayed renewal", "time to live"])
def test_a_lease_is_reported_as_ended_only_once_its_keys_are_deleted(tmp_path, monkeypatch, way):
    monkeypatch.setattr(expiry.LeaseManager, "do_round", lambda self: None)
    monkeypatch.setattr(expiry, "LEASE_EXPIRIES_PER_ROUND_MAX", 3)
    monkeypatch.setattr(expiry, "LEASE_EXPIRY_KEYS_PER_ROUND_MAX", 4)
    rng = random.Random(way)
    with SteppedCluster(tmp_path, timing=STEADY) as cluster:
        client = Client(cluster)
        ttls = {lease: rng.choice([2, 2, 600]) for lease in range(1, 25)}
        for lease, ttl_seconds in ttls.items():
            client.grant(lease, ttl_seconds=ttl_seconds)
        keys = {b"%d" % number: rng.choice(list(ttls)) for number in range(40)}
        client.put(keys)
        cluster.seconds += 10
        asked = rng.choices([*ttls, 99], k=20)
        if way == "time to live":
            assert {client.time_to_live(lease).TTL for lease in ttls} == {0, 590}
            return
        request = encode(KeepAliveRequest(asked))
        if way == "renewal":
            reply = cluster.leader().keep_alive(request)
        else:
            relayed = encode(RelayRequest(Kind.KEEP_ALIVE, 1, request))
            reply = run(relay_of(cluster).waiting_calls[Kind.RELAY](relayed))
        assert reply.ttls == [600 if ttls.get(lease) == 600 else 0 for lease in asked]
        assert reply.revision == cluster.leader().status().revision
        left = {key for key, lease in keys.items() if ttls[lease] == 600 or lease not in asked}
        assert cluster.dump(cluster.leader().spec.id).keys() == left != keys.keys()


@pytest.mark.slow
def test_the_renewal_of_an_overdue_lease_moves_to_the_pool_before_it_may_block(tmp_path, monkeypatch):
    """On `direct`, only a ReadWaiter takes a call off the thread of the gateway's connection."""
    monkeypatch.setattr(expiry.LeaseManager, "do_round", lambda self: None)
    with SteppedCluster(tmp_path, timing=STEADY) as cluster:
        Client(cluster).grant(1, ttl_seconds=2)
        leader = opened(cluster.leader())
        steps = leader.leases.renew([1], 30)
        with ThreadPoolExecutor(1) as pool, leader.applier.state:
            cluster.seconds += 10
            wait = pool.submit(next, steps).result(timeout=30)
        assert isinstance(wait.waiter, ReadWaiter)
        assert not wait.is_brief_then
        assert run(steps).ttls == [0]


@pytest.mark.slow
def test_a_lease_that_cannot_be_ended_is_not_reported_as_ended(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path, timing=STEADY) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=2)
        client.grant(2, ttl_seconds=600)
        alarm = AlarmRequest(action="ACTIVATE", memberID=99, alarm="CORRUPT")
        client.run(CommandKind.ALARM, [alarm.SerializeToString()])
        cluster.pass_time(10)
        assert cluster.leader().keep_alive(encode(KeepAliveRequest([1, 2]))).errors == [CORRUPT.number, 0]


@pytest.mark.slow
def test_the_leader_tells_the_seconds_that_are_left(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path, timing=STEADY) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=600)
        client.put({b"b": 1, b"a": 1})
        cluster.pass_time(1.1)
        found = client.time_to_live(1)
        assert (found.ID, found.grantedTTL, found.TTL, list(found.keys)) == (1, 600, 598, [b"a", b"b"])
        assert client.keep_alive(1) == [600]
        assert client.time_to_live(1).TTL == 600
        unknown = client.time_to_live(5)
        assert (unknown.ID, unknown.TTL, unknown.grantedTTL) == (5, -1, 0)


@pytest.mark.slow
@pytest.mark.parametrize(("timeouts", "rounds"), [(1000, [1, 1, 2, 2]), (0, [1, 2, 3, 4])])
def test_only_known_leases_are_renewed_on_a_recent_round(tmp_path, monkeypatch, timeouts, rounds):
    monkeypatch.setattr("etcray.member.consensus.calls.RENEWAL_ELECTION_TIMEOUTS", timeouts)
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=60)
        state = cluster.leader()._require_open().driver._raft.state
        for lease, count in zip([1, 1, 2, 1], rounds, strict=True):
            assert client.keep_alive(lease) == [60 if lease == 1 else 0]
            assert state.last_read_token == count


def test_only_the_leader_renews(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=600)
        leader = cluster.leader()
        cluster.wait_until_equal()
        for member in cluster.board.members.values():
            if member is not leader:
                reply = member.keep_alive(encode(KeepAliveRequest([1])))
                assert (reply.outcome, reply.leader) == (Outcome.NOT_LEADER, leader.spec.id)


@pytest.mark.slow
def test_a_lease_survives_a_leader_change_and_ends_under_the_new_leader(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=3)
        client.put({b"a": 1})
        cluster.pass_time(2.9)
        cluster.change_leader()
        assert client.keep_alive(1) == [3]
        cluster.pass_time(2.9)
        assert client.is_there(1)
        cluster.pass_time(0.2)
        client.wait_until_ended(1)
        assert cluster.wait_until_equal() == {}


@pytest.mark.slow
def test_a_renewed_lease_lives_its_whole_ttl_although_a_checkpoint_said_less(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=3)

        def recorded_ms() -> int:
            lease = opened(cluster.leader()).applier.machine.leases.get(1)
            assert lease is not None
            return lease.remaining_ms

        cluster.pass_time(2.0)
        wait_for(lambda: recorded_ms() < 2_000 or None, "a checkpoint")
        assert client.keep_alive(1) == [3]
        assert recorded_ms() == 3_000
        cluster.change_leader()
        client.keep_alive(99)  # the new one knows its leases
        cluster.pass_time(2.9)
        assert client.is_there(1)
        cluster.pass_time(0.1 + cluster.spec.timing.election_seconds + LEASE_ROUND_SECONDS)
        client.wait_until_ended(1)


@pytest.mark.slow
def test_an_isolated_leader_does_not_end_a_lease_that_is_renewed_at_the_new_one(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, timing=Timing(heartbeat_ms=50, election_ms=1500)) as cluster:
        cluster.campaign(cluster.spec.members[0].id)
        client = Client(cluster)
        client.grant(1, ttl_seconds=600)
        client.put({b"a": 1})
        cluster.wait_until_equal()
        old = cluster.leader()
        before = old.status()
        cluster.isolate(old.spec.id)
        opened(old).leases._clock = lambda: time.monotonic() + 1_000
        wait_for(
            lambda: old.status().last_index > before.last_index or None, "the end in the old leader's log"
        )
        for member in cluster.board.members.values():
            member.member_died(old.spec.id)
        assert client.keep_alive(1) == [600]
        assert cluster.leader() is not old
        assert old.keep_alive(encode(KeepAliveRequest([1]))).outcome is Outcome.NOT_LEADER
        cluster.heal()
        assert client.keep_alive(1) == [600]
        assert cluster.wait_until_equal() == {b"a": b""}
        assert opened(old).applier.machine.leases.get(1) is not None


def test_what_was_decided_in_one_term_cannot_be_proposed_in_another(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        leader = opened(cluster.leader())
        term = leader.driver.soft_state.term
        for other in (term - 1, term + 1):
            with pytest.raises(NotLeaderError):
                leader.driver.propose(b"", Term(other))


@pytest.mark.slow
def test_leases_are_there_after_all_members_were_stopped(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path) as cluster:
        client = Client(cluster)
        client.grant(1, ttl_seconds=2)
        client.grant(2, ttl_seconds=600)
        client.put({b"a": 1, b"b": 2})
        cluster.stop_all()
        for spec in cluster.spec.members:
            cluster.start(spec.id)
        assert client.keep_alive(2) == [600]
        cluster.pass_time(2 + cluster.spec.timing.election_seconds + LEASE_ROUND_SECONDS)
        client.wait_until_ended(1)
        assert cluster.wait_until_equal() == {b"b": b""}
        found = client.time_to_live(2)
        assert (found.grantedTTL, list(found.keys)) == (600, [b"b"])


@pytest.mark.slow
def test_over_twenty_leader_changes_no_lease_ends_early_and_none_lives_forever(tmp_path: Path) -> None:
    with SteppedCluster(tmp_path) as cluster:
        client = Client(cluster)
        ttls = {1: 2, 2: 4, 3: 8, 4: 12}
        for lease, ttl_seconds in ttls.items():
            client.grant(lease, ttl_seconds=ttl_seconds)
        client.grant(9, ttl_seconds=3)
        client.put({b"1": 1, b"2": 2, b"3": 3, b"4": 4, b"9": 9})
        for _ in range(20):
            cluster.change_leader()
            assert client.keep_alive(9) == [3], "a renewed lease ended"
            cluster.pass_time(0.7)
            for lease, ttl_seconds in ttls.items():
                assert client.is_there(lease) or cluster.seconds >= ttl_seconds
        cluster.pass_time(max(ttls.values()) + cluster.spec.timing.election_seconds + LEASE_ROUND_SECONDS)
        for lease in (*ttls, 9):
            client.wait_until_ended(lease)
        assert cluster.wait_until_equal() == {}


@pytest.mark.slow
def test_over_twenty_leader_changes_a_lease_lives_no_longer_than_is_stated(tmp_path: Path) -> None:
    """The bound of `lessor`, on real members: leaders change every half of a TTL."""
    ttl_seconds = 2
    interval = max(ttl_seconds / 8, LEASE_CHECKPOINT_SECONDS_MIN)
    with SteppedCluster(tmp_path) as cluster:
        client = Client(cluster)
        lease, ended = 0, 0
        granted, term = 0.0, cluster.leader().status().term
        for _ in range(20):
            if lease == ended:
                lease += 1
                client.grant(lease, ttl_seconds=ttl_seconds)
                granted, term = cluster.seconds, cluster.leader().status().term
            cluster.pass_time(ttl_seconds / 2)
            cluster.change_leader()
            lived = cluster.seconds - granted
            if not client.is_there(lease):
                assert lived >= ttl_seconds
                ended = lease
                continue
            changes = cluster.leader().status().term - term
            bound = ttl_seconds * 1.5 + changes * (interval + LEASE_ROUND_SECONDS)
            assert lived <= bound + cluster.spec.timing.election_seconds + LEASE_ROUND_SECONDS
        assert ended >= 2, "the bound was hardly tried"


@pytest.mark.slow
def test_ten_thousand_leases_end_together_in_small_entries_and_without_an_election(tmp_path: Path) -> None:
    """The limit on an entry's work is what keeps the leader's heartbeats going at any election timeout."""
    count = 10_000
    with SteppedCluster(tmp_path, timing=STEADY) as cluster:
        client, leader = Client(cluster), cluster.leader()
        for first in range(1, count, 1_000):
            leases = range(first, first + 1_000)
            client.grant(*leases, ttl_seconds=60)
            client.put({b"%d" % lease: lease for lease in leases})
        before = leader.status()
        cluster.seconds += 60
        wait_for(lambda: leader.status().revision == before.revision + count, "the end of each lease")
        assert leader.status().commit_index - before.commit_index >= count // 1_000
        assert cluster.wait_until_equal() == {}
        assert leader.status().term == before.term
