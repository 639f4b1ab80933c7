"""The laboratory's actors in a real cluster."""

from __future__ import annotations

import time

import pytest
from ray.experimental import internal_kv

from etcray import Cluster
from etcray.config.options import LaunchOptions
from etcray_bench import failures
from etcray_bench.network import Network
from etcray_bench.systems import slowed
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

SECONDS = 120.0


def test_a_network_moves_the_leader_and_outlasts_a_restart(tmp_path):
    far = {"clients": {"one": 100, "two": 100}, "one": {"two": 0}}
    network = Network(
        sites=("one", "two", "clients"),
        rtt_ms=far,
        members=("one", "one", "two"),
        gateways=("clients",),
        leader="two",
    )
    options = LaunchOptions(
        name="slowed", nodes=3, history=False, data_dir=str(tmp_path), listen="127.0.0.1:0"
    )
    with Cluster.launch_with(options, factories=slowed.FACTORIES) as cluster:
        cluster.wait_ready(SECONDS)
        wait_for(lambda: all(one.ready for one in cluster.status().members), "every member", SECONDS)
        control = slowed.Control(cluster)

        def has_moved():
            """A loaded machine may cause another election."""
            control.set_network(network.encode())
            return cluster.status().members[2].role == "leader"

        def quickest_put():
            with cluster.client(timeout=SECONDS) as client:
                times = [time.monotonic()]
                for _ in range(3):
                    client.put("key", "value")
                    times.append(time.monotonic())
            return min(map(float.__sub__, times[1:], times))

        wait_for(has_moved, "the leader at its site", SECONDS)
        assert quickest_put() > 0.09
        assert control.counts()["gateway_writes"] >= 3

        killed = cluster.status().gateways[0].process_id
        failures.kill(killed)

        def is_back():
            (gateway,) = cluster.status().gateways
            return gateway.phase == "serving" and gateway.process_id not in (0, killed)

        wait_for(is_back, "the next gateway", SECONDS)
        assert quickest_put() > 0.09
        control.close()
        assert not internal_kv._internal_kv_list(b"etcray-network/")
