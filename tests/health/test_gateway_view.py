"""What a gateway can know without the supervisor, and what it says is unknown."""

from __future__ import annotations

import asyncio
import errno
import socket

import pytest
from msgspec.structs import replace

from etcray.health import kinds, rules
from etcray.health.diagnosis import diagnose
from etcray.health.unsupervised import view_of
from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.transport.direct.async_link import AsyncDirectLink
from etcray.transport.direct.handshake import Credentials
from etcray.transport.link import MemberUnreachableError
from tests.member.local_cluster import STEADY, LocalCluster
from tests.waiting import wait_for

HISTORY = HistoryStatus(
    process_id=1, revision=0, first_revision=0, lag_revisions=0, is_following=False, source=0, rows=0,
    parts=0, size_bytes=0, queries=0, query_count=0, problem="", damage=[],
)  # fmt: skip


@pytest.fixture(scope="module")
def statuses(tmp_path_factory):
    """Those of the leader and of two followers, which all hear each other."""
    with LocalCluster(tmp_path_factory.mktemp("view"), timing=STEADY) as cluster:
        leader = cluster.leader()
        members = sorted(cluster.board.members.values(), key=lambda one: one is not leader)
        wait_for(lambda: all(one.status().leader and one.status().members for one in members) or None)
        wait_for(lambda: [bool(one.match_index) for one in leader.status().peers] == [True, True])
        return [one.status() for one in members]


def test_silent_hosts_are_the_cause_of_a_lost_quorum(statuses):
    leader, *followers = statuses
    hosts = {one.member: f"10.0.0.{number}" for number, one in enumerate(followers, 2)}
    view = view_of("test", 1, [replace(leader, peers=[])], None, hosts)
    found = diagnose(view.conditions)
    assert [(one.name, one.host) for one in found.causes] == [("HostDown", host) for host in hosts.values()]
    assert found.step.startswith("Bring back 10.0.0.2, 10.0.0.3, and Ray's head")
    assert (view.leader, [one.role for one in view.members]) == ("", ["unknown"])


def test_a_host_that_the_leader_hears_is_not_down(statuses):
    view = view_of("test", 1, statuses[:2], None, {statuses[2].member: "10.0.0.3"})
    assert not kinds.HOST_DOWN.among(view.conditions)
    assert view.broken_links


def test_a_host_that_has_never_answered_a_new_leader_is_down(statuses):
    leader, follower, silent = statuses
    peers = [replace(one, match_index=0) if one.member == silent.member else one for one in leader.peers]
    view = view_of("test", 1, [replace(leader, peers=peers), follower], None, {silent.member: "10.0.0.3"})
    assert ([one.host for one in kinds.HOST_DOWN.among(view.conditions)], view.broken_links) == (
        ["10.0.0.3"],
        (),
    )


@pytest.mark.parametrize("has_schedule", [None, True, False])
def test_only_a_history_that_knows_can_say_that_no_backups_are_scheduled(statuses, has_schedule):
    view = view_of("test", 1, statuses, replace(HISTORY, has_backup_schedule=has_schedule))
    (failing,) = (one.name for one in view.conditions if kinds.BACKUPS in one.degrades)
    assert failing == ("NoBackupsScheduled" if has_schedule is False else "Unknown")


def test_the_history_names_the_member_that_it_cannot_follow(statuses):
    status = replace(HISTORY, problem=f"member {statuses[1].member:x} does not answer")
    (found,) = rules.of_copy("history", status, statuses)
    assert found.message == f"history is not recording: {statuses[1].name} does not answer"


@pytest.mark.parametrize(
    ("error", "is_silent"),
    [
        (TimeoutError(), True),
        (OSError(errno.EHOSTUNREACH, "no route"), True),
        (ConnectionRefusedError(errno.ECONNREFUSED, "refused"), False),
        (None, False),
    ],
    ids=["no answer", "no route", "the process has ended", "the process hangs"],
)
def test_a_link_tells_a_silent_host_from_a_silent_process(error, is_silent, monkeypatch):
    async def fail(*_, **__):
        raise error

    async def dial(port):
        if error is not None:
            monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", fail)
        address = StreamAddress(hostname="", unix_path="", host="127.0.0.1", port=port)
        link = AsyncDirectLink(Credentials(1, b"secret"), 2, address)
        with pytest.raises(MemberUnreachableError):
            await link.call(Kind.STATUS, b"")
        return link.silent_host

    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert asyncio.run(dial(listener.getsockname()[1])) == ("127.0.0.1" if is_silent else "")
