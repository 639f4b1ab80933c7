"""A Ray cluster of several hosts: whatever runs on one uses the cluster by a gateway of that host, and nobody
has an error when another host is cut off."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.cluster.host_programs import Observer
from tests.cluster.hosts import Hosts
from tests.cluster.writers import wait_for
from tests.examples.blocks import example

pytestmark = pytest.mark.cluster

PROGRAMS = ("python", "-m", "tests.cluster.host_programs")


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    machine = Hosts(4)
    yield machine
    machine.end()


def observer_on(hosts: Hosts) -> Observer:
    program = hosts.start(1, *PROGRAMS, "tell")
    hosts.running.append(program)
    return Observer(program)


def member_on(told: dict[str, Any], number: int) -> str:
    """The name of the member that lives there."""
    (name,) = (member["name"] for member in told["members"] if member["node"] == Hosts.address(number))
    return str(name)


def say_enough(program: subprocess.Popen[str]) -> dict[str, Any]:
    out, err = program.communicate("enough\n", timeout=60)
    assert program.returncode == 0, err
    told: dict[str, Any] = json.loads(out.splitlines()[-1])
    return told


@pytest.mark.sample(1)
@pytest.mark.parametrize("transport", ["ray", "direct"])
def test_every_host_has_an_endpoint_and_one_that_is_cut_off_costs_nobody_an_error(hosts, transport):
    ray = hosts.start_ray(1, 2, 3)
    where = ("--address", ray, "--name", "jobs", "--data-dir", str(hosts.directory / "data"))
    hosts.run(1, "etcray", "up", *where, "--replace-after", "5", "--transport", transport, "--detach")
    observer = observer_on(hosts)
    assert observer.status()["endpoints"] == [f"10.99.0.{number}:2379" for number in (1, 2, 3)]

    # 1. A host that comes later has an endpoint, too; a task on each host uses its own.
    hosts.start_ray(4)
    wait_for(lambda: len(observer.serving()) == 4, "a fourth gateway")
    answers = json.loads(hosts.run(4, *PROGRAMS, "everywhere").splitlines()[-1])
    assert answers == {f"10.99.0.{number}": [f"10.99.0.{number}:2379", "a task"] for number in (1, 2, 3, 4)}
    program = example("ray-cluster.md", "@ray.remote")
    assert len(json.loads(hosts.run(4, "python", "-c", program).splitlines()[-1])) == 3
    assert hosts.run(4, "etcray", "get", "--print-value-only", "/from/10.99.0.1").strip() == "a task"

    # 2. The leader's host is cut off: no error for a client by way of its own host, nor for one that was
    # configured with the lost endpoint first.
    hosts.run(1, "etcray", "move-leader", "--name", "jobs", member_on(observer.status(), 3))
    programs = [
        hosts.start(2, *PROGRAMS, "go_on"),
        hosts.start(4, *PROGRAMS, "go_on", "10.99.0.3:2379", "10.99.0.1:2379"),
    ]
    for program in programs:
        assert program.stdout is not None
        assert program.stdout.readline() == "begun\n"
    hosts.unplug(3)
    left = {f"10.99.0.{number}:2379" for number in (1, 2, 4)}
    wait_for(lambda: observer.serving() == left, "three gateways")

    # 3. Its member is replaced by one on the host that had none.
    def voters() -> list[str]:
        members = observer.status()["members"]
        return sorted(one["node"] for one in members if one["phase"] == "serving" and not one["learner"])

    wait_for(lambda: voters() == [Hosts.address(number) for number in (1, 2, 4)], "a member elsewhere")
    before, after = (say_enough(program) for program in programs)
    assert before["count"] > 10
    assert after["count"] > 10


def test_a_host_that_is_told_to_end_has_given_everything_away_by_then(hosts: Hosts) -> None:
    ray = hosts.start_ray(1, 2, 3, 4)
    where = ("--address", ray, "--name", "jobs", "--data-dir", str(hosts.directory / "data"))
    wishes = ("--replicas", "1", "--leader-on", Hosts.address(3))
    hosts.run(1, "etcray", "up", *where, *wishes, "--detach")

    # 1. The host without a voter has a replica, which answers reads there.
    observer = observer_on(hosts)

    def replicas() -> list[str]:
        members = observer.status()["members"]
        return [member["node"] for member in members if member["replica"] and member["ready"]]

    wait_for(lambda: replicas() == [Hosts.address(4)], "a replica")

    # 2. The leader's host is preempted: by the time at which it ends nobody needs it, and nobody notices.
    told = observer.status()
    assert member_on(told, 3) in [member["name"] for member in told["members"] if member["role"] == "leader"]
    program = hosts.start(2, *PROGRAMS, "go_on")
    assert program.stdout is not None
    assert program.stdout.readline() == "begun\n"
    (node,) = {member["ray_node"] for member in told["members"] if member["node"] == Hosts.address(3)}
    why = ("--reason", "DRAIN_NODE_REASON_PREEMPTION", "--reason-message", "needed elsewhere")
    in_time = ("--deadline-remaining-seconds", "60")
    hosts.run(1, "ray", "drain-node", "--address", ray, "--node-id", node, *why, *in_time)

    def is_left() -> bool:
        voters = [member for member in observer.status()["members"] if not member["learner"]]
        return len(voters) == 3 and all(member["node"] != Hosts.address(3) for member in voters)

    wait_for(is_left, "three voters elsewhere")
    hosts.kill(3)
    wait_for(lambda: len(observer.serving()) == 3, "three gateways")
    assert say_enough(program)["count"] > 10


def test_hosts_speak_tls_with_each_other_and_with_clients(hosts: Hosts) -> None:
    """By certificates that nobody had to make."""
    ray = hosts.start_ray(1, 2)
    data = str(hosts.directory / "data")
    up = ["--address", ray, "--name", "jobs", "--data-dir", data, "--auto-tls", "--detach"]
    hosts.run(1, "etcray", "up", *up)
    observer = observer_on(hosts)
    assert observer.status()["endpoints"] == [f"https://10.99.0.{number}:2379" for number in (1, 2)]
    answers = json.loads(hosts.run(2, *PROGRAMS, "everywhere").splitlines()[-1])
    assert answers == {f"10.99.0.{number}": [f"https://10.99.0.{number}:2379", "a task"] for number in (1, 2)}
    own = hosts.directory / "host1" / "data" / "jobs"
    assert observer.status()["transport"] == "direct", "this Ray would send keys and values in the clear"
    assert "this Ray cluster has no token authentication" in (own / "up.log").read_text()


def test_behind_a_firewall_ray_serves_and_direct_names_the_port_that_it_needs(hosts: Hosts) -> None:
    for number in (1, 2):
        hosts.allow_only(number, "2379, 2390-2391")
    ray = hosts.start_ray(1, 2)
    data = str(hosts.directory / "data")
    up = ("etcray", "up", "--address", ray, "--name", "jobs", "--data-dir", data, "--no-history", "--detach")

    def serves_everywhere() -> None:
        for number in (1, 2):
            hosts.run(number, "etcray", "put", "key", str(number))
            assert hosts.run(3 - number, "etcray", "get", "key", "--print-value-only").strip() == str(number)

    def down() -> None:
        hosts.run(1, "etcray", "down", "--name", "jobs")

    hosts.run(1, *up)
    serves_everywhere()
    down()

    hosts.run(1, *up, "--transport", "direct", "--transport-ports", "2380-2381")  # one host has a quorum
    observer = observer_on(hosts)

    def is_named() -> bool:
        told = [member["explanation"] for member in observer.status()["members"]]
        return any(
            re.search(r"cannot reach member\d at 10\.99\.0\.2:2380 \(timed out\)", one) for one in told
        )

    wait_for(is_named, "the address in the status")
    observer.end()
    down()

    hosts.run(1, *up, "--transport-ports", "2390-2391")
    serves_everywhere()


def test_an_unsteady_host_and_the_loss_of_the_head_cost_no_acknowledged_write(hosts: Hosts) -> None:
    ray = hosts.start_ray(1, 2, 3)
    where = ("--name", "jobs", "--data-dir", str(hosts.directory / "data"))
    hosts.run(1, "etcray", "up", "--address", ray, *where, "--leader-on", Hosts.address(3), "--detach")
    program = hosts.start(2, *PROGRAMS, "go_on")
    assert program.stdout is not None
    assert program.stdout.readline() == "begun\n"

    # 1. Each host in turn is on and off: what it says and hears is late, or lost.
    for number in (3, 2, 1):
        for seconds in (0.1, 0.3, 0.5, 0.7):
            hosts.unplug(number)
            time.sleep(seconds)
            hosts.plug(number)
            time.sleep(seconds)

    # 2. Ray's control service is gone for good: members and gateways of the other hosts serve on.
    hosts.kill(1)
    time.sleep(15.0)
    told = say_enough(program)
    assert told["count"] > 50

    # 3. A new Ray on the hosts that are left finds two of three disks: that is a majority.
    for number in (2, 3):
        hosts.end_programs(number)
    ray = hosts.start_ray(2, 3, head=2)
    hosts.run(2, "etcray", "up", "--address", ray, *where, "--detach")
    assert hosts.run(3, "etcray", "get", "--print-value-only", "/count").strip() == str(told["count"] - 1)
