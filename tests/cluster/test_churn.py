"""Five hosts under load that restart with new addresses and names, are drained, killed, added and removed.

No client sees an error, no acknowledged write is lost, the history has no gap, and the members end up spread.
"""

from __future__ import annotations

import json
import random
import re
import shlex
import time
from collections.abc import Iterator

import pytest

from etcray.supervisor.leftovers import PLACES_SHOWN_MAX
from tests.cluster.churn import PROGRAMS, WORKERS, Churn, Status, leader, voters
from tests.cluster.host_programs import NAME
from tests.cluster.hosts import PROGRAM_SECONDS, Hosts
from tests.examples.blocks import example
from tests.launching.test_identity import store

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
@pytest.mark.parametrize("transport", ["ray", pytest.param("direct", marks=pytest.mark.long(part="hosts"))])
def test_one_change_of_each_kind(hosts: Hosts, transport: str) -> None:
    wishes = ("--replace-after", "5", "--replicas", "1", "--leader-on", "host=4")
    churn = Churn(hosts, (2, 3, 4), "--transport", transport, *wishes)
    assert churn.status()["endpoints"] == [f"10.99.0.{number}:2379" for number in (1, 2, 3, 4)]
    restart_the_leaders_pod(churn)
    add_a_host(churn)
    preempt_the_leaders_host(churn)
    cut_off_the_leaders_host(churn)

    # The members are spread again when a host returns.
    other = store(hosts.disk(4) / "data" / NAME, "other", "foreign")
    churn.boot(4)
    status = churn.settle()
    assert (churn.voter_hosts(status), status["quorum_warning"]) == ([2, 4, 5], "")
    delete_what_the_status_reports(churn, f"{other.cluster_id:x}")
    assert churn.finish()["count"] > 100
    break_a_link(churn)
    pause_the_head(churn)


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
    program = example("ray-cluster.md", "def work")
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
    """No host is free, so only an operator replaces its member, and not by a clone of its disk. There is no
    error for a client that was configured with the lost endpoint first."""
    (lost,) = (voter for voter in voters(churn.status()) if churn.host_of(voter) == 3)
    reader = churn.start(2, *PROGRAMS, "read_on", "10.99.0.3:2379", "10.99.0.1:2379")
    churn.clone(lost, 2)
    assert reader.stdout.readline() == "begun\n"

    def leads(now: Status) -> bool:
        if now["leader"] != lost["id"]:
            churn.etcray("move-leader", lost["name"])
        return now["leader"] == lost["id"]

    churn.until(leads, "the leader on host 3")
    churn.hosts.unplug(3)
    churn.live.remove(3)
    churn.until(lambda now: "would give one machine a quorum" in now["membership"], "a wait for a host")
    churn.etcray("member", "replace", lost["name"])
    status = churn.settle()
    assert lost["name"] not in voter_names(status)
    assert "one more failure would cost the quorum: the loss of node" in status["quorum_warning"]
    out, err = reader.communicate("enough\n", timeout=60)
    assert reader.returncode == 0, err
    assert int(out) > 10
    churn.kill(3)


def delete_what_the_status_reports(churn: Churn, other: str) -> None:
    """Host 4 has another cluster's data, and hosts 2 and 4 have directories of replaced members."""
    hosts = churn.hosts

    def directories() -> set[tuple[int, str]]:
        found = ((n, path) for n in churn.live for path in hosts.disk(n).glob(f"data/{NAME}/*/identity.json"))
        return {(number, path.parent.name) for number, path in found}

    used = {(churn.host_of(member), member["name"]) for member in churn.status()["members"]}
    replaced = directories() - used - {(4, "foreign")}
    assert {number for number, _ in replaced} >= {2, 4}
    places = sorted(f"{name} on {hosts.addresses[number]}" for number, name in replaced)
    more = len(places) - PLACES_SHOWN_MAX
    listed = ", ".join(places[:PLACES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
    churn.until(lambda now: f"secrets: {listed}." in str(now["leftovers"]), "the replaced members")
    shown = hosts.run(1, "etcray", "status", "--name", NAME)
    print(shown)
    assert f": ANOTHER CLUSTER named {NAME!r} ({other}) has data" in shown
    of_other, of_replaced = re.findall(r"`(etcray delete .*)`", shown)
    hosts.run(1, *shlex.split(of_replaced), "--yes")
    assert directories() == used | {(4, "foreign")}
    hosts.run(1, *shlex.split(of_other), "--yes")
    assert directories() == used
    churn.until(lambda now: not now["leftovers"], "no warning about deleted data")
    churn.settle()


def degraded_healing(churn: Churn, *options: str) -> str:
    """The output of `etcray status` for a cluster that serves, but whose healing is degraded."""
    command = churn.hosts.start(1, "etcray", "status", "--name", NAME, "--require", "healing", *options)
    shown, errors = command.communicate(timeout=PROGRAM_SECONDS)
    assert command.returncode == 4, shown + errors
    return shown


def break_a_link(churn: Churn) -> None:
    """Between the two voters that do not lead. Both still reach the leader and the supervisor."""
    status = churn.until(lambda now: churn.host_of(leader(now)) == 4, "the leader of --leader-on")
    assert not any(member["unreachable"] for member in status["members"])
    first, second = (voter for voter in voters(status) if voter["id"] != status["leader"])
    route = ("blackhole", second["node"])
    churn.hosts.run(churn.host_of(first), "ip", "route", "add", *route)

    def is_named(now: Status) -> bool:
        return any(second["name"] in one["unreachable"] for one in voters(now) if one["id"] == first["id"])

    churn.until(is_named, "the broken link")
    assert re.search(rf"{first['name']} .* cannot reach .*{second['name']}", degraded_healing(churn))
    churn.hosts.run(churn.host_of(first), "ip", "route", "del", *route)
    churn.until(lambda now: not any(one["unreachable"] for one in now["members"]), "the repaired link")


def pause_the_head(churn: Churn) -> None:
    """Only Ray's control service stops: the supervisor on that host still answers the gateways."""
    (process,) = re.findall(r'"gcs_server",pid=(\d+)', churn.hosts.run(1, "ss", "-Hltnp"))
    churn.hosts.run(1, "sh", "-c", f"kill -STOP {process}")
    churn.until(lambda now: now["ray_warning"], "a warning about the head")
    for options in (("--endpoints", f"{churn.hosts.addresses[2]}:2379"), ()):
        # A gateway that has never asked for the supervisor cannot find it without the head.
        shown = degraded_healing(churn, *options)
        assert re.search(r"(?m)^(cause: .*\(|warning: )(RayHeadDown|SupervisorDown)", shown), shown
        churn.note(f"status {options}")
    churn.hosts.run(1, "sh", "-c", f"kill -CONT {process}")
    churn.until(lambda now: not now["ray_warning"], "no warning about the head")


@pytest.mark.long(part="churn")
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
    (spare,) = set(WORKERS) - churn.live
    churn.kill(number)
    churn.until(lambda now: "would give one machine a quorum" in now["membership"], "a wait for a host")
    churn.boot(spare)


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
