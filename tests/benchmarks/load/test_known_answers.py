"""Every printed rate and percentile can be worked out by hand. The measured time is from 1 s to 3 s."""

import csv

import msgspec
import pytest

from etcray.client import Client
from etcray_bench.load import Load, run_load, show
from tests.benchmarks.load.stand_in import Server, measured

pytestmark = pytest.mark.slow


@pytest.fixture
def check(capsys):
    def compare(result, rate, latency_ms, flow, limit=""):
        """`latency_ms` is a function of the percentile's share. `flow` is offered, sent, answered, failed and
        pending."""
        show.print_csv(result)
        (row,) = csv.DictReader(capsys.readouterr().out.splitlines())
        assert float(row["per_second"]) == pytest.approx(rate, abs=1)
        for percentile in show.PERCENTILES:
            name = "max_ms" if percentile == 100 else f"p{percentile:g}_ms"
            assert float(row[name]) == pytest.approx(latency_ms(percentile / 100), rel=0.02), name
        assert msgspec.structs.astuple(result.flow) == pytest.approx(flow, abs=2)
        assert result.limit == limit
        show.print_table(
            result, dict.fromkeys(("server", "generator", "python", "system", "cores", "processor"))
        )
        printed = capsys.readouterr().out
        assert f"put: {result.flow.answered / result.seconds:,.0f} operations/s" in printed
        assert ("saturated" in printed) == bool(limit)

    return compare


@pytest.mark.parametrize(("clients", "rate", "ms"), [(1, 100, 10), (2, 200, 10), (20, 200, 100)])
def test_a_closed_loop_follows_littles_law(check, clients, rate, ms):
    check(measured(Server(2, 0.01), clients=clients), rate, lambda _: ms, (*[2 * rate] * 3, 0, clients))


def test_an_open_loop_has_as_many_requests_in_flight_as_it_needs(check):
    check(measured(Server(1_000, 0.5), rate=400), 400, lambda _: 500, (800, 800, 800, 0, 200))


def test_a_high_rate_is_sent_in_groups_that_add_at_most_two_percent():
    server = Server(1_000, 0.1)
    result = measured(server, rate=2_000, connections=1)
    assert (result.limit, result.flow.answered) == ("", pytest.approx(4_000, abs=4))
    assert 100 < result.latency.mean_ms < result.latency.max_ms < 102.2
    assert server.socket_reads == pytest.approx(200 + 2.9 / 0.002, rel=0.01)


def test_twice_the_capacity_builds_a_queue_in_the_cluster(check):
    """A request that is due after t seconds waits for t seconds."""
    result = measured(Server(1, 0.005), rate=400)
    check(result, 200, lambda share: 1_005 + 2_000 * share, (800, 800, 400, 0, 600), "cluster")


def test_requests_that_were_never_sent_have_no_latency(check):
    """One client sends 100 of 1,000 requests a second, so the one that it sends at t was due at t / 10."""
    result = measured(Server(100, 0.01), rate=1_000, clients=1)
    check(result, 100, lambda share: 910 + 1_800 * share, (2_000, 200, 200, 0, 1), "clients")
    assert (result.unstarted, result.service_time.max_ms) == pytest.approx((2_000, 10), rel=0.01)


def test_a_pause_delays_every_request_that_is_due_in_it(check):
    result = measured(Server(1_000, 0.01, pause=(1.5, 2.3)), rate=500)
    check(result, 500, lambda share: 10 + max(0, 2_000 * (share - 0.6)), (1_000, 1_000, 1_000, 0, 5))
    assert result.longest_pause_ms == pytest.approx(800, rel=0.01)


@pytest.mark.parametrize(("timeout", "longest_ms"), [(10, 4_010), (2.95, 3_000)])
def test_a_request_that_is_pending_at_the_end_has_its_latency(check, timeout, longest_ms):
    result = measured(Server(1, 0.01, pause=(1.995, 6)), clients=1, request_seconds_max=timeout)
    check(result, 50, lambda share: longest_ms if share > 0.99 else 10, (100, 100, 100, 0, 1))
    assert result.longest_pause_ms == pytest.approx(1_000, rel=0.01)


@pytest.mark.parametrize("rate", [300, 2_000])
def test_a_slow_generator_is_not_taken_for_a_slow_cluster(rate):
    assert measured(Server(1_000, 0.001, generator_seconds=1.2 / rate), rate=rate).limit == "generator"


def test_no_request_is_lost_track_of_when_connections_are():
    cuts = tuple(1.1 + 0.1 * number for number in range(15))  # each at the time of an arrival
    result = measured(Server(100, 0.0099, cuts=cuts), rate=1_000, connections=1, tolerate_failures=True)
    assert result.connections_lost == len(cuts)
    assert result.flow.answered + result.flow.failed == pytest.approx(2_000, abs=2)
    assert 9 * len(cuts) <= result.flow.failed <= 10 * len(cuts)


@pytest.mark.cluster
@pytest.mark.parametrize("rate", [300.0, 30_000.0])
def test_the_revision_of_a_real_cluster_confirms_the_number_of_writes(cluster, prefix, rate):
    """Without a warm-up, every write was answered, pending, or due just before the end and sent after it."""
    load = Load(
        endpoints=cluster.endpoints,
        prefix=prefix,
        rate=rate,
        clients=200,
        seconds=1,
        warmup_seconds=0,
        keys=9,
        request_seconds_max=60,
    )
    with Client(cluster.endpoints, 60) as kv:
        before = kv.range(prefix).revision
        result = run_load(load)
        written, flow = kv.range(prefix).revision - before, result.flow
    assert (flow.failed, flow.sent, flow.answered) == (0, flow.answered + flow.pending, result.operations)
    assert flow.sent <= result.latency.count == flow.offered - result.unstarted <= written
    assert written == result.checked.puts <= flow.answered + load.clients
