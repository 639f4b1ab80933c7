"""The transport `ray` in somebody else's Ray, whose object store is full or whose connections are dropped."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from etcray.support.log_files import Event, in_order
from etcray.support.release import VERSION
from tests.cluster.hosts import Hosts
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not shutil.which("nft"), reason="nft is not on PATH")]

ENDPOINT = f"{Hosts.address(1)}:2379"
PROGRAMS = ("python", "-m", "tests.cluster.crowded_programs")
CHAIN = "add table inet lost; add chain inet lost input { type filter hook input priority 0; }"
FETCH = """
import sys, urllib.error, urllib.request
try:
    print(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(sys.argv[1]).read().decode())
except urllib.error.HTTPError as error:
    print(error.read().decode())
"""


@pytest.fixture(scope="module")
def host() -> Iterator[Hosts]:
    hosts = Hosts(1)
    try:
        spill = hosts.directory / "spill"
        full = f"mkdir {spill}; mount -t tmpfs -o size=50m none {spill}; head -c 49m /dev/zero >{spill}/used"
        hosts.run(1, "sh", "-ec", full)
        ray = hosts.start_ray(1, options=[f"--object-spilling-directory={spill}"])
        data = str(hosts.directory / "data")
        hosts.run(1, "etcray", "up", "--detach", "--address", ray, "--data-dir", data, "--listen", ":2379")
        hosts.run(1, *PROGRAMS, "put", ENDPOINT)
        yield hosts
    finally:
        hosts.end()


def fetch(host: Hosts, path: str) -> dict:
    return json.loads(host.run(1, "python", "-IS", "-c", FETCH, f"http://{ENDPOINT}{path}"))


def status(host: Hosts) -> dict:
    return fetch(host, "/cluster")


def sockets(host: Hosts, options: str, process: str) -> list[tuple[int, int, int]]:
    """The local port, remote port and process of each socket of the processes whose title begins so."""
    found = re.findall(
        rf':(\d+) +\S+:(\d+|\*) +users:\(\("{process}[^"]*",pid=(\d+)', host.run(1, "ss", options)
    )
    return [(int(own), int(other.replace("*", "0")), int(pid)) for own, other, pid in found]


def drop(host: Hosts, process: str, targets: set[int]) -> None:
    """All packets of these processes' present connections to the target ports, without an answer.

    The rules name both ports, because Linux may give the same local port to a connection with another target,
    such as that of Ray's health check."""
    pairs = [(own, other) for own, other, _ in sockets(host, "-Htnp", process) if other in targets]
    assert pairs
    rules = [
        f"add rule inet lost input tcp sport {source} tcp dport {target} drop"
        for pair in pairs
        for source, target in (pair, pair[::-1])
    ]
    host.run(1, "nft", "; ".join([CHAIN, *rules]))


def test_large_requests_and_replies_do_not_need_the_object_store(host: Hosts) -> None:
    host.run(1, *PROGRAMS, "use", ENDPOINT)


def test_silently_dropped_connections_between_all_actors_are_replaced(host: Hosts) -> None:
    before = status(host)
    drop(host, "ray::", {own for own, _, _ in sockets(host, "-Hltnp", "ray::")})
    host.run(1, *PROGRAMS, "put", ENDPOINT)

    def is_well() -> bool:
        with suppress(KeyError):  # the gateway's call to the supervisor has failed
            now = status(host)
            return now["ready"] and all(actor["silent_seconds"] < 2 for actor in now["members"])
        return False

    wait_for(is_well, "answers to the supervisor")
    after = status(host)
    for kind in ("members", "gateways"):
        assert [one["process_id"] for one in after[kind]] == [one["process_id"] for one in before[kind]]
        assert {one["version"] for one in after[kind]} == {VERSION}
    assert fetch(host, "/health") == {"health": "true", "reason": ""}
    host.run(1, "nft", "delete table inet lost")


def cut_gateway_from(host: Hosts, members: list[dict]) -> None:
    """The other members and the supervisor keep their connections."""
    processes = {member["process_id"] for member in members}
    cut = {own for own, _, process in sockets(host, "-Hltnp", "ray::Member") if process in processes}
    for port in cut:
        host.run(1, "nft", f"{CHAIN}; add rule inet lost input tcp dport {port} tcp flags == syn drop")
    drop(host, "ray::Gateway", cut)


def cut_gateway_from_leader(host: Hosts) -> dict | None:
    """Returns the status before the cut; or undoes the cut, if another member had been elected by then."""
    before = wait_for(lambda: (now := status(host)).get("ready") and now, "a leader")
    (victim,) = [member for member in before["members"] if member["id"] == before["leader"]]
    cut_gateway_from(host, [victim])
    cut_at = datetime.now(UTC)
    host.run(1, *PROGRAMS, "put", ENDPOINT)
    wait_for(lambda: status(host)["leader"] != before["leader"], "another leader")

    def later_elections() -> list[Event]:
        lines = "".join(log.read_text() for log in host.disk(1).glob("data/*/*/leader.log")).splitlines()
        return [
            one for one in in_order(lines) if one.event == "leads" and one.fields["term"] > victim["term"]
        ]

    if datetime.fromisoformat(wait_for(later_elections, "the election in the log")[0].time) > cut_at:
        return before
    host.run(1, "nft", "delete table inet lost")
    return None


def test_a_leader_that_no_gateway_reaches_hands_over_and_a_gateway_that_is_cut_off_says_so(
    host: Hosts,
) -> None:
    before = wait_for(lambda: cut_gateway_from_leader(host), "a cut while its victim leads", seconds=180)

    def is_reported() -> bool:
        command = host.start(1, "etcray", "status")
        shown, _ = command.communicate()
        headline = re.search(r"does not serve at gateway\S*, which cannot reach the leader", shown)
        return command.returncode == 3 and bool(headline) and "has not reached the leader member" in shown

    cut_gateway_from(host, before["members"])
    health = fetch(host, "/health")
    assert (health["health"], health["advice"]) == (
        "false",
        "this gateway reaches no member: see `etcray status`",
    )
    wait_for(is_reported, "a report of it")
    host.run(1, "nft", "delete table inet lost")
    wait_for(lambda: fetch(host, "/health")["health"] == "true", "a new connection")
