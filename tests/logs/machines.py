"""The logs of a cluster whose members are on several machines, as seen from one of them."""

from __future__ import annotations

import json
import os
import signal
from typing import Any

from etcray.support.processes import descendants
from tests.cluster.hosts import Hosts
from tests.waiting import wait_for


def logs(hosts: Hosts, number: int, *arguments: str) -> list[dict[str, Any]]:
    told = hosts.run(number, "etcray", "logs", "--name", "jobs", "--json", *arguments)
    return [json.loads(line) for line in told.splitlines() if line.startswith("{")]


def check_that_any_machine_shows_the_logs_of_all(hosts: Hosts, data: str) -> None:
    """For a new cluster `jobs` on two hosts, which this stops."""
    actors = {
        "member1",
        "member2",
        "member3",
        "history",
        "history-2",
        "supervisor",
        "gateway-10.99.0.1",
        "gateway-10.99.0.2",
    }
    # `up` does not wait for the history, and actors write their events a little later.
    wait_for(lambda: actors <= {one["actor"] for one in logs(hosts, 1) if one["event"] == "opened"}, "all")
    for number in (1, 2):
        events = logs(hosts, number)
        assert {event["actor"] for event in events if event["event"] == "opened"} == actors
        assert [event["time"] for event in events] == sorted(event["time"] for event in events)
    follower = hosts.start(2, "etcray", "logs", "--name", "jobs", "--follow", "--tail", "1")
    try:
        assert follower.stdout is not None
        assert follower.stdout.readline()  # it looks from here on
        for name in ("member1", "member2"):  # whoever leads now, the second is then elected
            hosts.run(1, "etcray", "move-leader", "--name", "jobs", name)
        assert any("member2 leads" in line for line in follower.stdout)
    finally:
        for process in descendants(follower.pid):  # nsenter passes no signal on
            os.kill(process, signal.SIGTERM)
        follower.communicate(timeout=60)
    own = {event["actor"] for event in logs(hosts, 2, "--data-dir", data)}
    assert "gateway-10.99.0.2" in own
    assert own < actors, "only what is stored there"
    hosts.run(1, "etcray", "down", "--name", "jobs")
    assert {event["event"] for event in logs(hosts, 1, "--data-dir", data)} >= {"opened", "closed"}
