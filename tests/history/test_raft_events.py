"""`raft_events`: real members, the history service and its sandbox, in one process."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest

from etcray.protocol.methods import Kind
from etcray.testing import LocalServer
from etcray_storage.query.views.schema import NAMES, reads_only_raft_events
from tests.history.local_history import ask_sql, rows_from, serving_history
from tests.member.local_cluster import STEADY, LocalCluster

VOTES_OF_THE_LAST_LEADER = """
    SELECT count(DISTINCT vote.member)
    FROM (FROM raft_events WHERE event = 'role' AND role = 'leader' ORDER BY term DESC LIMIT 1) won
    JOIN raft_events vote ON vote.event = 'vote' AND vote.term = won.term AND vote.peer = won.member
    WHERE vote.time <= won.time"""


@pytest.mark.slow
def test_an_election_is_explained_also_without_a_quorum(tmp_path: Path) -> None:
    with (
        LocalCluster(tmp_path, timing=STEADY) as cluster,
        serving_history(cluster, tmp_path / "history") as service,
    ):

        def warning(sql: str) -> str:
            metadata = pa.ipc.open_stream(ask_sql(service, sql, stale=True).arrow).schema.metadata
            return str(metadata.get(b"etcray.warning", b"").decode())

        deposed = cluster.leader().spec
        cluster.change_leader()
        assert rows_from(service, VOTES_OF_THE_LAST_LEADER)[0][0] >= 2
        why = "SELECT reason FROM raft_events WHERE previous_leader = ? AND member <> previous_leader"
        assert ("the leader's process ended",) in rows_from(service, why, parameters=[deposed.name])
        assert not warning("FROM raft_events")

        own = f"SELECT time, reason FROM raft_events WHERE member = '{deposed.name}' ORDER BY position"
        before = rows_from(service, own)
        gone, older = (member for member in cluster.spec.members if member.id != deposed.id)
        cluster.stop(deposed.id)
        cluster.start(deposed.id)
        cluster.introduce()
        cluster.stop(gone.id)
        cluster.isolate(older.id)
        del cluster.board.members[older.id].calls[Kind.RAFT_EVENTS]

        after = rows_from(service, own, stale=True)
        assert after[: len(before)] == before
        assert [reason for *_, reason in after].count("started") == 2
        missing = "SELECT member FROM raft_events WHERE event = 'missing' ORDER BY member"
        assert rows_from(service, missing, stale=True) == [(gone.name,), (older.name,)]
        assert f"{gone.name}, {older.name}" in warning("FROM raft_events WHERE false")
        assert not warning("SELECT 'raft_events'")


@pytest.mark.slow
def test_a_gateway_needs_no_leader_for_the_events_alone() -> None:
    with LocalServer(history=True) as server, server.client() as client:
        alone = client.sql("SELECT reason FROM raft_events WHERE role = 'leader'", timeout=60)
        assert (alone.stale, alone.fetchall()) == (True, [("elected with 1 of 1 votes",)])
        assert not client.sql("FROM raft_events, kv", timeout=60).stale


def test_a_query_that_names_another_table_still_waits_for_the_leader() -> None:
    assert reads_only_raft_events('SELECT member, role FROM "RAFT_EVENTS"')
    assert not reads_only_raft_events("SELECT 1")
    for name in NAMES - {"raft_events"}:
        for spelled in (name, name.upper(), f'"{name}"', f"main.{name}", f"/**/{name}(1)"):
            assert not reads_only_raft_events(f"FROM raft_events,{spelled}")
