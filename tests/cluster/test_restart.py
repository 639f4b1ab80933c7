"""Every process of a cluster is replaced while a client writes."""

from __future__ import annotations

import re
import threading
from pathlib import Path

import pytest

from etcray import Cluster
from etcray.protocol.status import ClusterStatus
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]


def processes(status: ClusterStatus) -> set[int]:
    actors = (*status.members, *status.gateways, status.supervisor)
    return {actor.process_id for actor in actors}


def test_clients_go_on_while_every_process_is_replaced(tmp_path: Path) -> None:
    """Every acknowledged write is applied exactly once."""
    with Cluster.launch(
        name="restarted", data_dir=str(tmp_path), listen="127.0.0.1:0", gateways=2, history=False
    ) as cluster:
        before = processes(cluster.status())
        stop = threading.Event()
        answered = 0

        def write() -> None:
            nonlocal answered
            with cluster.client(timeout=60) as client:
                while not stop.wait(0.01):
                    client.put("counter", str(answered + 1))
                    answered += 1

        writer = threading.Thread(target=write)
        writer.start()
        steps: list[str] = []
        try:
            cluster.restart(tell=steps.append)
        finally:
            stop.set()
            writer.join()
        assert not before & processes(cluster.status())
        with cluster.client() as client:
            pair = client.get("counter")
        assert pair is not None
        assert (pair.text, pair.version) == (str(answered), answered)
        assert answered > 100
        assert steps[0] == "restarting the supervisor"
        log = tmp_path / "restarted" / "supervisor.log"
        restarted = {"supervisor", *(actor.name for actor in cluster.status().actors)}
        wait_for(lambda: set(re.findall(r" restarted who=(\S+)", log.read_text())) == restarted, "the events")
        assert " died " not in log.read_text()
