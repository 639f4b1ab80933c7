"""The routes under /cluster, with the supervisor and the gateway as real actors."""

from __future__ import annotations

import json
import urllib.request
from typing import Any

import pytest

from etcray import Cluster
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster


def ask(cluster: Cluster, path: str, body: object = None) -> list[Any]:
    """What each line has."""
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://{cluster.endpoints[0]}{path}", data, timeout=60) as response:
        return [json.loads(line) for line in response.read().splitlines()]


def test_a_follower_is_made_the_leader_over_http(cluster: Cluster) -> None:
    [seen] = ask(cluster, "/cluster")
    leader = next(member["name"] for member in seen["members"] if member["id"] == seen["leader"])

    def have_all_told() -> bool:
        [now] = ask(cluster, "/cluster")
        return {event["actor"] for event in now["events"]} >= {"supervisor", "gateway0", leader}

    wait_for(have_all_told, "the events of three actors")
    assert seen["history"]["phase"]
    follower = next(member["name"] for member in seen["members"] if not member["is_leader"])
    wanted = {"change": "lead", "member": follower}
    [forecast] = ask(cluster, "/cluster/changes", {**wanted, "dry_run": True})
    assert forecast["steps"] == [f"{follower} takes over from {leader} as the leader."]
    assert ask(cluster, "/cluster/changes", wanted)[-1] == {"done": True}
    status = cluster.status()
    assert next(member.name for member in status.members if member.id == status.leader) == follower
