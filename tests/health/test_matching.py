"""Each follower's match index and lag, from the members' statuses to what `etcray status` prints."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from etcray.cli.cluster.screen import describe, match_cells
from etcray.health.matching import match_fields
from etcray.health.unsupervised import view_of
from etcray.protocol.member import PeerView
from etcray.protocol.status import as_json, from_json
from etcray.supervisor import report
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.records import MemberRecord
from tests.member.local_cluster import STEADY, LocalCluster
from tests.supervisor.test_alarm_reports import cluster_status
from tests.waiting import wait_for


def status(role: str, term: int, match_index: int = 7) -> SimpleNamespace:
    return SimpleNamespace(role=role, term=term, last_index=10, peers=[PeerView(2, match_index, 0.0, False)])


@pytest.mark.parametrize(
    ("answered", "expected"),
    [
        ([status("leader", 3), status("follower", 3)], {"match_index": 7, "match_lag": 3}),
        ([status("leader", 2), status("leader", 3, 10)], {"match_index": 10, "match_lag": 0}),
        ([status("leader", 2), status("follower", 3)], {}),
        ([status("leader", 3, 0)], {}),
        ([], {}),
    ],
    ids=["behind", "two leaders", "a deposed leader", "nothing acknowledged", "no answer"],
)
def test_only_the_newest_leader_knows(answered: list, expected: dict) -> None:
    assert match_fields(answered, 2) == expected
    assert match_fields(answered, 3) == {}


@pytest.mark.slow
def test_a_follower_that_is_cut_off_falls_behind(tmp_path) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        leader = cluster.leader()
        near, far = (one for one in cluster.board.members.values() if one is not leader)
        cluster.open_session(1)
        held = leader.status().last_index
        wait_for(lambda: all(one.match_index == held for one in leader.status().peers) or None, "all entries")
        cluster.isolate(far.spec.id)
        for sequence in (1, 2, 3):
            cluster.put(1, sequence, b"k", b"v")
        statuses = [one.status() for one in (leader, near, far)]
    expected = [["-", "-"], [str(held + 3), "0"], [str(held), "3"]]
    viewed = {one.name: one for one in view_of("test", 1, statuses).members}
    assert [match_cells(viewed[one.name]) for one in statuses] == expected

    records = {one.spec.name: MemberRecord("test", one.spec, 0) for one in (leader, near, far)}
    for record, answer in zip(records.values(), statuses, strict=True):
        record.status, record.silent_seconds = answer, lambda _now: 0.0
    lifecycle = SimpleNamespace(records=records, clock=lambda: 0.0, node_name="")

    def reported():
        reports = [one.report(report._common(lifecycle, one, 0.0), {}) for one in records.values()]
        return from_json(as_json(replace(cluster_status(), members=report._listed(lifecycle, reports))))

    def printed(shown) -> list[list[str]]:
        return [line.split()[5:7] for line in describe(shown, "") if line.split()[0] in records]

    assert printed(reported()) == expected
    older = as_json(reported())
    older["members"] = [{k: v for k, v in one.items() if "match" not in k} for one in older["members"]]
    unknown = [["-", "-"], ["?", "?"], ["?", "?"]]
    assert printed(from_json(older)) == unknown
    records[leader.spec.name].silent_seconds = lambda _now: SILENT_SECONDS
    assert printed(reported()) == unknown
