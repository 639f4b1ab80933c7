"""The transport `ray` in somebody else's Ray, whose object store is full or whose connections are dropped."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress

import pytest

from etcray.support.release import VERSION
from tests.cluster.hosts import Hosts
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not shutil.which("nft"), reason="nft is not on PATH")]

ENDPOINT = f"{Hosts.address(1)}:2379"
PROGRAMS = ("python", "-m", "tests.cluster.crowded_programs")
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


def ports(host: Hosts, options: str, process: str) -> dict[int, tuple[int, int]]:
    """By local port, of the sockets of processes whose title begins so: the process and the remote port."""
    sockets = re.findall(
        rf':(\d+) +\S+:(\d+|\*) +users:\(\("{process}[^"]*",pid=(\d+)', host.run(1, "ss", options)
    )
    return {int(own): (int(pid), int(other.replace("*", "0"))) for own, other, pid in sockets}


def drop(host: Hosts, dropped: set[int]) -> None:
    """All packets from and to these ports, without an answer."""
    assert dropped
    listed = ", ".join(map(str, dropped))
    rules = (
        "add table inet lost",
        "add chain inet lost input { type filter hook input priority 0; }",
        *(f"add rule inet lost input tcp {side} {{ {listed} }} drop" for side in ("sport", "dport")),
    )
    host.run(1, "nft", "; ".join(rules))


def test_large_requests_and_replies_do_not_need_the_object_store(host: Hosts) -> None:
    host.run(1, *PROGRAMS, "use", ENDPOINT)


def test_silently_dropped_connections_between_all_actors_are_replaced(host: Hosts) -> None:
    before = status(host)
    listening = ports(host, "-Hltnp", "ray::")
    drop(host, {own for own, (_, other) in ports(host, "-Htnp", "ray::").items() if other in listening})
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


def test_a_gateway_that_cannot_reach_the_leader_says_so_until_a_request_moves_the_leader(host: Hosts) -> None:
    """The other members and the supervisor keep their connections to it."""
    now = status(host)
    (leader,) = (member for member in now["members"] if member["id"] == now["leader"])
    listening = ports(host, "-Hltnp", "ray::Member")
    (port,) = (own for own, (process, _) in listening.items() if process == leader["process_id"])
    drop(host, {own for own, (_, other) in ports(host, "-Htnp", "ray::Gateway").items() if other == port})
    host.run(1, "nft", f"add rule inet lost input tcp dport {port} tcp flags == syn drop")
    wait_for(lambda: status(host)["gateways"][0]["is_cut_off"], "a report of it")
    command = host.start(1, "etcray", "status")
    shown, _ = command.communicate()
    assert command.returncode == 3
    assert re.search(r"does not serve at gateway\S*, which cannot reach the leader", shown), shown
    assert f"has not reached the leader {leader['name']} for" in shown
    host.run(1, *PROGRAMS, "put", ENDPOINT)
    wait_for(lambda: status(host)["leader"] not in (leader["id"], "0"), "another leader")
    host.run(1, "nft", "delete table inet lost")
    wait_for(lambda: status(host)["ready"], "a new connection")
