"""The emulated network: its rules, and real members behind it on both transports."""

from __future__ import annotations

import asyncio
import random
import time
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.protocol.spec import Timing, Transport
from etcray.transport import selection
from etcray.transport.calls import CallTransport
from etcray.transport.direct.transport import DirectTransport
from etcray.transport.link import MemberUnreachableError
from etcray.transport.memory import MemoryAddress
from etcray_bench.errors import LaboratoryError
from etcray_bench.network import Network, Partition, links, network_of
from etcray_bench.network.description import PERFECT, Path
from etcray_bench.network.links import EmulatedTransport, Emulator, Wiring
from etcray_bench.network.timing import Direction
from tests.member.local_cluster import LocalCluster, make_spec
from tests.transport.stream_cluster import StreamCluster
from tests.waiting import wait_for

SITES = ("us", "eu", "asia")


def arrivals(path, times, size=100):
    direction = Direction(random.Random(1))
    return [direction.arrival(path, now, size) for now in times]


def test_delay_does_not_throttle_and_bandwidth_does():
    assert arrivals(Path(delay=0.05), [1.0] * 100) == [1.05] * 100
    limited = Network(rtt_ms=100, mbit_per_second=8).path("site1", "site2")
    assert arrivals(limited, [1.0, 1.0, 5.0], size=1_000_000) == pytest.approx([2.05, 3.05, 6.05])


def test_jitter_spreads_evenly_and_keeps_the_order():
    path = Path(delay=0.05, jitter=0.01)
    delays = sorted(at % 1 for at in arrivals(path, range(1_000)))
    assert (delays[0], delays[500], delays[-1]) == pytest.approx((0.04, 0.05, 0.06), abs=0.001)
    close = arrivals(path, [number / 1e4 for number in range(1_000)])
    assert close == sorted(close)


def test_a_lost_message_is_retransmitted_later():
    delays = [round(at % 100, 3) for at in arrivals(Path(delay=0.05, loss=0.1), range(0, 200_000, 100))]
    assert sorted(set(delays))[:3] == [0.05, 0.35, 0.95]
    assert delays.count(0.05) == pytest.approx(1_800, abs=50)


def test_a_matrix_counts_in_both_directions_and_survives_encoding():
    matrix = {"us": {"us": 1, "eu": 80, "asia": 160}, "asia": {"eu": 220}}
    network = Network(
        sites=SITES, rtt_ms=matrix, loss={"eu": {"us": 0.1}}, partitions=(Partition("us", 2, 3),)
    )
    assert Network.decode(network.encode()) == network
    assert network.path("eu", "us") == network.path("us", "eu") == Path(delay=0.04, loss=0.1)
    assert (network.path("us", "us").delay, network.path("eu", "eu")) == (0.0005, PERFECT)
    assert [network.is_cut("eu", "us", at) for at in (1.9, 2, 4.9, 5)] == [False, True, True, False]
    assert not network.is_cut("eu", "asia", 3)
    assert [(event.at_seconds, event.name) for event in network.events()] == [(2, "partition"), (5, "healed")]


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: Network(sites="us"), "list of site names"),
        (lambda: Network(sites=("us", "us")), "different names"),
        (lambda: Network(sites=SITES, members=("mars",)), "no site 'mars'"),
        (lambda: Network(sites=SITES, loss={"us": {"mars": 0.1}}), "no site 'mars'"),
        (lambda: Network(sites=SITES, rtt_ms={"us": {"eu": 80}}), "no value between us and asia"),
        (lambda: Network(sites=SITES, rtt_ms={("us", "eu"): 80}), "a matrix such as"),
        (lambda: Network(sites=SITES, loss={"us": {"eu": 0.1}, "eu": {"us": 0.2}}), "two different values"),
        (lambda: Network(rtt_ms=-1), "rtt_ms must be from 0"),
        (lambda: Network(jitter_ms=float("nan")), "jitter_ms must be from 0"),
        (lambda: Network(loss=5), "loss must be from 0 to 0.9"),
        (lambda: Network(sites=SITES, partitions=(Partition(SITES, 0, 1),)), "both sides"),
        (lambda: Partition("us", at=1, seconds=0), "seconds > 0"),
        (lambda: Network(sites=SITES, leader="asia").leader_site(2), "no voting member"),
        (lambda: network_of({"sites": 1}), "sites must be from 2"),
    ],
)
def test_a_network_that_makes_no_sense_is_refused(make, words):
    with pytest.raises(LaboratoryError, match=words):
        make()


def test_without_a_network_nothing_is_wrapped(tmp_path):
    spec = msgspec.structs.replace(make_spec(tmp_path, 1, Timing()), transport=Transport.DIRECT)
    assert network_of({"members": 3}) is None
    assert type(selection.transport_of(spec)) is DirectTransport
    assert (
        type(selection.transport_of(msgspec.structs.replace(spec, transport=Transport.RAY))) is CallTransport
    )


def test_a_stream_delays_its_envelopes_side_by_side_in_order_and_up_to_a_limit(monkeypatch):
    monkeypatch.setattr(links, "QUEUED_BYTES_MAX", 200)
    sent, flushes = [], []
    inner = SimpleNamespace(
        is_ready=True, close=lambda: None, send=lambda data, reply_to: sent.append((data, time.monotonic()))
    )
    observer = SimpleNamespace(is_over=False, flush=lambda: flushes.append(None))
    emulator = Emulator(member=1)
    emulator.wiring = Wiring(network=Network(rtt_ms=1_000), members={1: "site1", 2: "site2"})
    with closing(
        EmulatedTransport(SimpleNamespace(link=lambda *_: inner), emulator).link(2, None, observer)
    ) as link:
        began = time.monotonic()
        link.send(bytes(200), reply_to=1)
        assert not link.is_ready or sent
        for number in range(200):
            link.send(bytes([number]), reply_to=1)
        emulator.wiring = None
        link.send(b"last", reply_to=1)
        wait_for(lambda: (len(sent) == 202 and flushes) or None, "all envelopes; in turn they take 100 s")
    assert [data for data, _ in sent] == [bytes(200), *(bytes([number]) for number in range(200)), b"last"]
    assert sent[0][1] >= began + 0.5


class Wired:
    """Three members, each at its own site, and a gateway's carrier at the first."""

    def __init__(self, monkeypatch, kind, directory):
        self.emulators = {}

        def wrap(carrier, member):
            emulator = Emulator(gateway=0) if member is None else Emulator(member=member.id)
            return EmulatedTransport(carrier, self.emulators.setdefault(member and member.id, emulator))

        monkeypatch.setattr(selection, "wrapper", wrap)
        self.cluster = kind(directory, spec=make_spec(directory, 3, Timing(heartbeat_ms=50, election_ms=400)))
        self.carrier = selection.transport_of(self.cluster.spec)
        self.sites = {member.id: site for member, site in zip(self.cluster.spec.members, SITES, strict=True)}

    def set(self, **described):
        wiring = Wiring(network=Network(sites=SITES, **described), members=self.sites, began=time.time())
        for emulator in self.emulators.values():
            emulator.wiring = wiring

    def address(self, member):
        running = self.cluster.board.members[member]
        return running.status().stream or MemoryAddress(running.answer)


@pytest.fixture(params=[LocalCluster, StreamCluster], ids=["calls", "direct"])
def wired(request, monkeypatch, tmp_path):
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    wired = Wired(monkeypatch, request.param, tmp_path)
    with wired.cluster:
        yield wired


@pytest.mark.slow
def test_a_write_takes_a_round_trip_and_a_partition_replaces_the_leader(wired):
    cluster = wired.cluster
    cluster.open_session(1)
    wired.set(rtt_ms=60)
    began = time.monotonic()
    cluster.put(1, 1, b"key", b"before")
    assert time.monotonic() - began >= 0.06

    deposed = cluster.leader()
    wired.set(partitions=(Partition(wired.sites[deposed.spec.id], at=0, seconds=3_600),))
    wait_for(lambda: cluster.leader() is not deposed or None, "a leader in the majority")
    cluster.put(1, 2, b"key", b"during")
    revision = cluster.leader().status().revision
    assert deposed.status().revision < revision
    wired.set()
    wait_for(lambda: deposed.status().revision == revision or None, "the former leader to catch up")


@pytest.mark.slow
def test_calls_are_delayed_side_by_side_and_fail_in_a_partition(wired, monkeypatch):
    monkeypatch.setattr(links, "GIVE_UP_SECONDS", 0.05)
    near, far, _ = wired.sites

    async def ask(count):
        with closing(wired.carrier.async_link(far, wired.address(far))) as link:
            return await asyncio.gather(*(link.call(Kind.STATUS, b"") for _ in range(count)))

    wired.set(rtt_ms=200)
    began = time.monotonic()
    assert {api.decode_status(answer).member for answer in asyncio.run(ask(64))} == {far}
    assert 0.2 <= time.monotonic() - began < 64 * 0.2
    with closing(wired.carrier.link(far, wired.address(far))) as link:
        assert not link.is_local()
        began = time.monotonic()
        link.call(Kind.STATUS, b"", 30.0)
        assert time.monotonic() - began >= 0.2
        with pytest.raises(MemberUnreachableError):
            link.call(Kind.STATUS, b"", 0.05)
        wired.set(partitions=(Partition("eu", at=0, seconds=3_600),))
        with pytest.raises(MemberUnreachableError, match="emulated network"):
            link.call(Kind.STATUS, b"", 3_600.0)
    with pytest.raises(MemberUnreachableError, match="emulated network"):
        asyncio.run(ask(1))
    with closing(wired.carrier.link(near, wired.address(near))) as link:
        assert link.is_local()
        assert api.decode_status(link.call(Kind.STATUS, b"", 30.0)).member == near
