"""GET /cluster and POST /cluster/changes at a gateway with real members."""

from __future__ import annotations

import http.client
import json
import time
from pathlib import Path
from typing import Any

import pytest

from etcray.client import Client
from etcray.gateway.operations.pages import CHANGES_MAX
from etcray.protocol.goals import Replace
from etcray.runtime.log_readers import LocalLogs
from etcray.support.event_log import EventLog
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor
from tests.waiting import wait_for


def ask(cluster: ServedCluster, method: str, path: str, body: object = None) -> tuple[int, list[Any]]:
    """The status, and what each line has."""
    connection = http.client.HTTPConnection(cluster.address, timeout=20)
    try:
        connection.request(method, path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        return response.status, [json.loads(line) for line in response.read().splitlines()]
    finally:
        connection.close()


@pytest.mark.slow
def test_one_look_has_members_gateways_and_who_leads(
    cluster: ServedCluster, supervisor: PlanningSupervisor
) -> None:
    status, [seen] = ask(cluster, "GET", "/cluster")
    leader = cluster.leader().spec
    assert status == 200
    assert (seen["leader"], seen["ready"], seen["problem"]) == (f"{leader.id:x}", True, "")
    assert [(one["name"], one["id"]) for one in seen["members"] if one["is_leader"]] == [
        (leader.name, f"{leader.id:x}")
    ]
    assert all(one["memory_bytes"] > 0 and one["free_bytes"] > 0 for one in seen["members"])
    assert [one["is_this"] for one in seen["gateways"]] == [True]


@pytest.mark.slow
def test_who_follows_sees_what_happens_in_a_second_and_in_the_logs(
    cluster: ServedCluster, supervisor: PlanningSupervisor, tmp_path: Path
) -> None:
    log = EventLog(tmp_path / "member1.log", "member1")
    log.note("opened", process=1)
    log.write()
    feed = cluster.server.feed
    feed.logs = lambda *_: LocalLogs(tmp_path)
    connection = http.client.HTTPConnection(cluster.address, timeout=20)
    with Client(cluster.address) as client:
        connection.request("GET", "/cluster?follow=true")
        response = connection.getresponse()
        first = json.loads(response.readline())
        assert [event["event"] for event in first["events"]] == ["opened"]
        assert first["writes_per_second"] == 0
        for _ in range(20):
            client.put("k", "v")
        log.note("slow_write", seconds=0.4)
        log.write()
        events, latency = [], {}
        while not events or latency.get(("call", "put"), {}).get("times", 0) < 20:
            seen = json.loads(response.readline())
            events += seen["events"]
            latency = {(one["stage"], one["what"]): one for one in seen["latency"]}
        assert [(event["event"], event["seconds"]) for event in events] == [("slow_write", 0.4)]
        assert seen["writes_per_second"] > 0
        assert latency["call", "put"]["times"] == 20
        assert 0 < latency["call", "put"]["median_ms"] <= latency["call", "put"]["p99_ms"]
        assert ("log", cluster.leader().spec.name) in latency
    response.close()
    connection.close()
    wait_for(lambda: feed.followers == 0)
    asked = supervisor.asked
    time.sleep(1.2)
    assert supervisor.asked == asked, "nobody looks, and it is asked all the same"
    feed.logs = None
    log.close()


def test_while_the_supervisor_is_away_the_last_that_it_said_is_shown(
    cluster: ServedCluster, supervisor: PlanningSupervisor
) -> None:
    ask(cluster, "GET", "/cluster")
    supervisor.is_dead = True
    _, [seen] = ask(cluster, "GET", "/cluster")
    assert "supervisor does not answer" in seen["problem"]
    assert len(seen["members"]) == 3
    assert ask(cluster, "POST", "/cluster/changes", {"change": "add"})[0] == 503


def test_a_change_is_said_before_and_while_it_is_made(
    cluster: ServedCluster, supervisor: PlanningSupervisor
) -> None:
    follower = cluster.followers()[0]
    wanted = {"change": "replace", "member": cluster.name_of(follower)}
    status, [forecast] = ask(cluster, "POST", "/cluster/changes", {**wanted, "dry_run": True})
    assert status == 200
    assert forecast["refusal"] == ""
    assert "member4 is promoted to a voter" in forecast["steps"][1]
    assert supervisor.goals == []
    status, lines = ask(cluster, "POST", "/cluster/changes", wanted)
    assert status == 200
    assert supervisor.goals == [Replace(follower, "member4")]
    assert [line["doing"] for line in lines[:-1]] == forecast["steps"]
    assert lines[-1] == {"done": True}


@pytest.mark.slow
def test_changes_whose_clients_have_left_count(
    cluster: ServedCluster, supervisor: PlanningSupervisor
) -> None:
    wanted = json.dumps({"change": "replace", "member": cluster.name_of(cluster.followers()[0])})
    for _ in range(CHANGES_MAX):
        connection = http.client.HTTPConnection(cluster.address, timeout=20)
        connection.request("POST", "/cluster/changes", wanted)
        connection.getresponse().close()
        connection.close()
    assert ask(cluster, "POST", "/cluster/changes", {"change": "add"})[0] == 429
    wait_for(lambda: ask(cluster, "POST", "/cluster/changes", {"change": "add"})[0] == 200)
    assert len(supervisor.goals) == CHANGES_MAX + 1


@pytest.mark.parametrize(
    ("body", "status", "why"),
    [
        ({"change": "explode"}, 400, "Invalid enum value"),
        ({"change": "remove", "member": "nobody"}, 400, "no member 'nobody'"),
        ({"change": "add", "name": "a b"}, 400, "is not a valid member name"),
        ({"change": "resize", "voters": 4}, 400, "1, 3, 5 or 7"),
        ({"change": "add", "name": "x" * 5000}, 413, "4096 bytes"),
    ],
)
def test_what_makes_no_sense_is_refused(
    cluster: ServedCluster, supervisor: PlanningSupervisor, body: dict[str, Any], status: int, why: str
) -> None:
    found, [answer] = ask(cluster, "POST", "/cluster/changes", body)
    assert found == status
    assert why in answer["message"]
    assert supervisor.goals == []


def test_a_name_that_is_taken_is_refused(cluster: ServedCluster, supervisor: PlanningSupervisor) -> None:
    name = cluster.spec.members[0].name
    found, [answer] = ask(cluster, "POST", "/cluster/changes", {"change": "add", "name": name})
    assert (found, answer["message"]) == (400, f"a member {name} already exists")


def test_other_methods_and_paths(cluster: ServedCluster, supervisor: PlanningSupervisor) -> None:
    assert ask(cluster, "POST", "/cluster")[0] == 405
    assert ask(cluster, "GET", "/cluster/changes")[0] == 405
    assert ask(cluster, "GET", "/cluster/other")[0] == 404
