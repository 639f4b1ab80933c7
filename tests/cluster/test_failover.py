"""Processes are killed under load; clients with default timeouts see a pause, and nothing is lost."""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from itertools import islice
from pathlib import Path

import pytest
import ray

from etcray import Client, Cluster
from etcray.launching.finding import find_supervisor
from etcray.protocol.spec import decode_spec, member_actor_name
from etcray.runtime.log_readers import raft_events_of
from etcray.runtime.ray_runtime import find_actor
from etcray.supervisor.records import MemberRecord, records_of
from etcray.supervisor.runtime import RayRuntime
from etcray.support.processes import descendants
from etcray_bench import failures
from tests.cluster.leaders import kill_leader, pause_leader, term_of
from tests.cluster.writers import Writers, is_gone, kill, wait_until_healed
from tests.elections import LONG_ELECTION_MS, leader_changes
from tests.suites import REPEAT
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]


@pytest.fixture(scope="module", params=["ray", pytest.param("direct", marks=REPEAT)])
def victim(request, own_ray, tmp_path_factory):
    """Unlike the shared cluster, it has the default election timeout."""
    options = {"data_dir": tmp_path_factory.mktemp("failover"), "transport": request.param, "history": False}
    with Cluster.launch(nodes=3, name="failover", listen="127.0.0.1:0", **options) as launched:
        wait_until_healed(launched, launched.status())
        yield launched


def test_the_leader_is_killed_and_no_client_sees_an_error(victim: Cluster) -> None:
    """The leader is killed twice, and the supervisor in between."""
    earlier = set(leader_logs(victim))
    with Writers(victim.endpoints[0]) as writers:
        for is_last in (False, True):
            writers.progress()
            if is_last:
                kill_supervisor(victim)
                writers.progress()
            leader = kill_leader(victim)
            writers.progress()
            after = wait_until_healed_while_writing(victim, leader.process_id)
            assert leader.id in after
    with Client(victim.endpoints[0]) as client:
        writers.check(client)
    wait_until_healed(victim, victim.status())
    reasons = "\n".join(sorted(set(leader_logs(victim)) - earlier))
    assert "the leader's process ended" in reasons or "a call to the leader failed" in reasons, reasons
    events = raft_events_of(victim.status())
    last = [row for row in events if row.event == "role" and row.role == "leader"][-1]
    votes = {
        row.member for row in events if (row.event, row.term, row.peer) == ("vote", last.term, last.member)
    }
    assert len(votes) >= 2, events
    assert sum(row.member == leader.name and row.reason == "started" for row in events) >= 2, events


def kill_supervisor(cluster: Cluster) -> None:
    """Its successor finds the others as they are."""
    before = cluster.status()
    failures.kill(before.supervisor.process_id)

    def has_found_them() -> bool:
        status = cluster.status()
        return status.supervisor.process_id != before.supervisor.process_id and [
            member.process_id for member in status.members
        ] == [member.process_id for member in before.members]

    wait_for(has_found_them, "a successor with the same members")


def test_writes_go_on_while_a_new_supervisor_has_not_heard_from_the_members(victim: Cluster) -> None:
    """As when Ray's head ends just after it has restarted the supervisor."""
    before = victim.status()
    members = [find_actor(member_actor_name(victim.name, one.name)) for one in before.members]

    def in_members(function) -> None:
        ray.get([member.__ray_call__.remote(function) for member in members])

    def has_reached_the_gateways() -> bool:
        status = victim.status()
        is_new = status.supervisor.process_id != before.supervisor.process_id
        return is_new and all(one.phase == "serving" for one in status.gateways)

    with Writers(victim.endpoints[0]) as writers:
        in_members(lambda actor: actor._member._opening.acquire())
        try:
            failures.kill(before.supervisor.process_id)
            wait_for(has_reached_the_gateways, "a successor")
            writers.progress()
            assert {one.phase for one in victim.status().members} == {"opening"}
            assert not any(one.problem for one in victim.status().gateways)
        finally:
            in_members(lambda actor: actor._member._opening.release())
    with Client(victim.endpoints[0]) as client:
        writers.check(client)
    wait_until_healed(victim, before)


def test_the_leader_is_paused_and_no_client_sees_an_error(victim: Cluster) -> None:
    with Writers(victim.endpoints[0]) as writers:
        leader = pause_leader(victim)
        try:
            writers.progress()
        finally:
            os.kill(leader.process_id, signal.SIGCONT)
        writers.progress()
    with Client(victim.endpoints[0]) as client:
        writers.check(client)
    wait_until_healed(victim, victim.status())


def test_writes_reads_renewals_and_watches_go_through_relays_while_the_leader_is_killed(
    tmp_path: Path,
) -> None:
    options = {"data_dir": str(tmp_path), "history": False, "tune": {"relay_above_gateways": 0}}
    with (
        Cluster.launch(3, 2, name="relayed", listen="127.0.0.1:0", **options) as cluster,
        Client(cluster.endpoints[1]) as client,
    ):
        lease = client.lease(600)
        first = client.put("watched", "before", lease=lease).revision
        with client.watch("watched", start_revision=first) as events:
            with Writers(cluster.endpoints[0]) as writers:
                writers.progress()
                kill_leader(cluster)
                writers.progress()
            client.put("watched", "after")
            assert [event.value for event in islice(events, 2)] == [b"before", b"after"]
        assert lease.keep_alive_once() == 600
        writers.check(client)


def test_a_gateway_and_a_history_that_hang_are_restarted(cluster: Cluster) -> None:
    wait_for(lambda: (history := cluster.status().history).is_usable and history.process_id, "the history")
    before = wait_until_healed(cluster, cluster.status())
    for record in records_of(decode_spec(ray.get(find_supervisor(cluster.name).spec.remote()))):
        if not isinstance(record, MemberRecord):
            record.handle = find_actor(record.ray_name)
            assert RayRuntime({}).look_at(record).result(60), f"{record.name} is idle, but it answers"
    hung = {before.gateways[0].process_id, before.history.process_id}
    assert all(hung), "a signal to process 0 would stop this test"
    try:
        for process in hung:
            failures.expect("died", matching=" hung .*because it hung", process=process)
            send(process, signal.SIGSTOP)
        wait_for(lambda: all(map(is_gone, hung)), "the end of the hung processes", 120)
    finally:
        for process in hung:
            send(process, signal.SIGCONT)
    wait_until_healed(cluster, before)
    with Client(cluster.endpoints[0]) as client:
        client.put("after", "the hang")
        client.sql("SELECT count(*) FROM history")


def test_a_pause_of_the_whole_machine_causes_no_election(cluster: Cluster) -> None:
    """Every process of the cluster and of Ray is paused for longer than the longest election timeout."""
    status, term, processes = cluster.status(), term_of(cluster), descendants(os.getpid())
    assert {actor.process_id for actor in status.members} < set(processes)
    try:
        for process in processes:
            send(process, signal.SIGSTOP)
        time.sleep(2 * LONG_ELECTION_MS / 1000 + 0.5)
    finally:
        for process in processes:
            send(process, signal.SIGCONT)
    with Client(cluster.endpoints[0]) as client:
        client.put("still", "there")
    wait_until_healed(cluster, status)
    assert term_of(cluster) == term, leader_logs(cluster)


def send(process: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        os.kill(process, number)


def leader_logs(cluster: Cluster) -> list[str]:
    return leader_changes(member.data_directory for member in cluster.status().members)


def wait_until_healed_while_writing(cluster: Cluster, old_process: int) -> set[int]:
    """Applied indexes never agree under load; wait until every member has a living process."""

    def whole() -> bool:
        members = cluster.status().members
        return all(
            member.phase == "serving" and member.process_id != old_process and not is_gone(member.process_id)
            for member in members
        )

    wait_for(whole, "the killed member's successor")
    return {member.id for member in cluster.status().members}


def test_the_gateway_is_killed_and_clients_reconnect_to_its_successor(cluster: Cluster) -> None:
    with Writers(cluster.endpoints[0], retries=True) as writers:
        writers.progress()
        kill(cluster.status().gateways[0])
        writers.progress()
    with Client(cluster.endpoints[0]) as client:
        writers.check(client)
    wait_until_healed(cluster, cluster.status())
