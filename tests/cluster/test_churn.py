"""Five hosts under load that restart with new addresses and names, are drained, killed, added and removed.

No client sees an error, no acknowledged write is lost, the history has no gap, and the members end up spread.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Iterator

import pytest

from tests.cluster.churn import PROGRAMS, WORKERS, Churn, Status, leader, voters
from tests.cluster.host_programs import NAME
from tests.cluster.hosts import Hosts
from tests.examples.blocks import example

pytestmark = pytest.mark.cluster

LONG_SECONDS = 600


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    machine = Hosts(5)
    yield machine
    for log in machine.directory.glob(f"host*/data/{NAME}/supervisor.log"):
        print(log, log.read_text(), sep="\n")
    machine.end()


def voter_names(status: Status) -> set[str]:
    return {voter["name"] for voter in voters(status)}


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "transport", ["ray", pytest.param("direct", marks=pytest.mark.long("the other transport"))]
)
def test_one_change_of_each_kind(hosts: Hosts, transport: str) -> None:
    wishes = ("--replace-after", "5", "--replicas", "1", "--leader-on", "host=4")
    churn = Churn(hosts, (2, 3, 4), "--transport", transport, *wishes)
    assert churn.status()["endpoints"] == [f"10.99.0.{number}:2379" for number in (1, 2, 3, 4)]
    restart_the_leaders_pod(churn)
    add_a_host(churn)
    preempt_the_leaders_host(churn)
    cut_off_the_leaders_host(churn)

    # The members are spread again when a host returns.
    churn.boot(4)
    status = churn.settle()
    assert (churn.voter_hosts(status), status["quorum_warning"]) == ([2, 4, 5], "")
    assert churn.finish()["count"] > 100


def restart_the_leaders_pod(churn: Churn) -> None:
    """No host is free: leadership moves, and the member waits for its disk."""
    churn.settle()
    before = churn.until(lambda now: churn.host_of(leader(now)) == 4, "the leader of --leader-on")
    churn.hosts.signal_ray(4)
    churn.until(lambda now: churn.host_of(leader(now)) in (2, 3), "another leader")
    churn.until(lambda now: "one more failure would cost the quorum" in now["quorum_warning"], "a warning")
    churn.boot(4)
    assert voter_names(churn.settle()) == voter_names(before)


def add_a_host(churn: Churn) -> None:
    """It gets an endpoint and the replica; a task on each host uses that host's endpoint."""
    hosts = churn.hosts
    churn.boot(5)
    churn.until(
        lambda now: [churn.host_of(one) for one in now["members"] if one["replica"] and one["ready"]] == [5],
        "the replica on the host without a voter",
    )
    churn.settle()
    answers = json.loads(hosts.run(5, *PROGRAMS, "everywhere").splitlines()[-1])
    assert answers == {address: [f"{address}:2379", "a task"] for address in hosts.addresses.values()}
    program = example("ray-cluster.md", "@ray.remote")
    assert len(json.loads(hosts.run(5, "python", "-c", program).splitlines()[-1])) == 3
    assert hosts.run(5, "etcray", "get", "--print-value-only", "/from/10.99.0.1").strip() == "a task"


def preempt_the_leaders_host(churn: Churn) -> None:
    """A host is free: by the time the drained one ends, nobody needs it."""
    churn.until(lambda now: churn.host_of(leader(now)) == 4, "the leader of --leader-on")
    churn.drain(4)
    churn.until(lambda now: churn.voter_hosts(now) == [2, 3, 5], "three voters elsewhere")
    churn.kill(4)
    churn.settle()


def cut_off_the_leaders_host(churn: Churn) -> None:
    """Its member is replaced, although another host has a clone of its disk. Nor is there an error for a
    client that was configured with the lost endpoint first."""
    (lost,) = (voter for voter in voters(churn.status()) if churn.host_of(voter) == 3)
    reader = churn.start(2, *PROGRAMS, "read_on", "10.99.0.3:2379", "10.99.0.1:2379")
    churn.clone(lost, 2)
    churn.etcray("move-leader", lost["name"])
    assert reader.stdout.readline() == "begun\n"
    churn.hosts.unplug(3)
    churn.live.remove(3)
    status = churn.settle()
    assert lost["name"] not in voter_names(status)
    assert "one more failure would cost the quorum: the loss of node" in status["quorum_warning"]
    out, err = reader.communicate("enough\n", timeout=60)
    assert reader.returncode == 0, err
    assert int(out) > 10
    churn.kill(3)


@pytest.mark.long("ten minutes of churn")
@pytest.mark.timeout(3 * LONG_SECONDS)
@pytest.mark.parametrize("transport", ["ray", "direct"])
def test_ten_minutes_of_changes(hosts: Hosts, transport: str) -> None:
    churn = Churn(hosts, WORKERS[:3], "--transport", transport, "--replace-after", "20")
    rng = random.Random(transport)
    churn.settle()
    end, due = time.monotonic() + LONG_SECONDS, []
    while time.monotonic() < end:
        due = due or rng.sample(CHANGES, len(CHANGES))
        change, number = due.pop(), rng.choice(churn.voter_hosts(churn.status()))
        churn.note(f"--- {change.__name__}, host {number}")
        change(churn, number)
        status = churn.settle()
        assert (len(set(churn.voter_hosts(status))), status["quorum_warning"]) == (3, "")
    assert churn.finish()["count"] > 1_000


def delete_pod(churn: Churn, number: int) -> None:
    churn.hosts.terminate(number)
    churn.boot(number)


def reboot(churn: Churn, number: int) -> None:
    churn.kill(number)
    churn.boot(number)


def lose_until_replaced(churn: Churn, number: int) -> None:
    churn.kill(number)
    churn.settle()
    churn.boot(number)


def scale_up_and_down(churn: Churn, number: int) -> None:
    """To four workers and five voters, and back to three of each; the host that goes is drained."""
    for absent in set(WORKERS) - churn.live:
        churn.boot(absent)
    churn.settle()
    churn.etcray("resize", "5")
    churn.settle(5)
    churn.etcray("resize", "3")
    churn.settle()
    churn.drain(number)
    others = sorted(churn.live - {1, number})
    churn.until(lambda now: churn.voter_hosts(now) == others, "three voters elsewhere")
    churn.kill(number)


def reboot_and_kill_supervisor(churn: Churn, number: int) -> None:
    process = churn.status()["supervisor"]["process_id"]
    churn.kill(number)
    churn.hosts.run(1, "sh", "-c", f"kill -9 {process}")
    churn.boot(number)


CHANGES = [delete_pod, reboot, lose_until_replaced, scale_up_and_down, reboot_and_kill_supervisor]
