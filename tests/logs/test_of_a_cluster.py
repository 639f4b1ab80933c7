"""The logs of a real cluster: its leader is killed, and they say so."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from etcray import Client, Cluster
from tests.cluster.leaders import (
    pause_leader,
)
from tests.cluster.writers import kill, wait_until_healed
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]


def logs(*arguments: str) -> list[dict[str, Any]]:
    command = [sys.executable, "-m", "etcray.cli", "logs", "--json", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    return [json.loads(line) for line in done.stdout.splitlines()]


def told() -> list[tuple[str, str]]:
    """Who has written what so far: each does so some time after it happened."""
    return [(event["actor"], event["event"]) for event in logs("--name", "told")]


def kill_logged_leader(cluster: Cluster) -> Any:
    logged, leader = set(told()), pause_leader(cluster)
    has_logged = {(leader.name, "opened"), (leader.name, "leads")} <= logged
    kill(leader, signal.SIGKILL if has_logged else signal.SIGCONT)
    return has_logged and leader


def test_the_log_says_why_the_leader_changed(tmp_path: Path) -> None:
    with Cluster.launch(name="told", nodes=3, data_dir=str(tmp_path), listen="127.0.0.1:0") as cluster:
        with Client(cluster.endpoints[0]) as client:
            client.put("a", "1")
            before = cluster.status()
            leader = wait_for(lambda: kill_logged_leader(cluster), "a leader that has logged its election")
            client.put("a", "2")
        wait_until_healed(cluster, before)

        def has_died() -> bool:
            return any(event["event"] == "death_cause" for event in logs("supervisor", "--name", "told"))

        wait_for(has_died, "the supervisor's word")
        wait_for(lambda: [event for _, event in told()].count("opened") >= 7, "everybody's word")
        events = logs("--name", "told")
        (died,) = [event for event in events if event["event"] == "died"]
        assert died["actor"] == "supervisor"
        assert died["who"] == leader.name
        assert died["process"] == leader.process_id
        assert Path(died["output"]).is_file(), "Ray's own log of that process"
        (cause,) = [event for event in events if event["event"] == "death_cause"]
        assert (cause["who"], cause["process"]) == (leader.name, leader.process_id)
        assert "SIGKILL" in cause["reason"]
        # Either the kernel or a failed Ray call can be the first to tell the supervisor.
        assert died["reason"] in (f"process {leader.process_id} ended", cause["reason"])
        assert [(one.name, one.cause) for one in cluster.status().deaths] == [(leader.name, cause["reason"])]
        opened = [event["actor"] for event in events if event["event"] == "opened"]
        assert sorted(opened) == sorted(
            ["gateway0", "history", "member1", "member2", "member3", "supervisor", leader.name]
        )
        leaders = [event["actor"] for event in events if event["event"] == "leads"]
        assert leader.name in leaders
        assert leaders[-1] != leader.name or len(leaders) > 2
        assert [event["time"] for event in events] == sorted(event["time"] for event in events)
    stopped = logs("--name", "told", "--data-dir", str(tmp_path))
    assert {event["actor"] for event in stopped if event["event"] == "closed"} >= {"gateway0", "history"}
